/**
 * A round-robin nginx with default settings in front of a cluster.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { CA, HOSTS } from "../../support/certificates.ts";
import { startNginxWith } from "../../support/e2e/nginx.ts";
import type { TestProcess } from "../../support/e2e/process.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import type { Server } from "./site.ts";

export interface Balancer {
  readonly nginx: TestProcess;
  readonly url: string;
  /** What `balsa` needs to trust it. */
  readonly flags: readonly string[];
}

let lastPort = 8_000;

export async function startBalancer(
  hosts: readonly Server[],
  scheme: string,
): Promise<Balancer> {
  const directory = temporaryDirectory();
  for (
    const [name, pem] of Object.entries({
      ca: CA,
      cert: HOSTS.host.cert,
      key: HOSTS.host.key,
    })
  ) {
    writeFileSync(join(directory, name), pem);
  }
  const address = `127.0.0.1:${++lastPort}`;
  const isTls = scheme === "https";
  // An upstream cannot be inside the server's block, so the text ends that early.
  const nginx = await startNginxWith(
    directory,
    address,
    `listen ${address} ${isTls ? "ssl" : ""};
    ssl_certificate cert;
    ssl_certificate_key key;
    location / { proxy_pass http://hosts; }
    } upstream hosts { ${hosts.map((it) => `server ${it.address};`).join("")}`,
  );
  const flags = isTls ? ["--ca", join(directory, "ca")] : [];
  return { flags, nginx, url: `${scheme}://${address}` };
}
