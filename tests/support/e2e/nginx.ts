/**
 * Runs nginx as a reverse proxy in front of the members.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { RawSocket } from "../raw_sockets.ts";
import { until } from "../waiting.ts";
import { TestProcess } from "./process.ts";

/**
 * Starts nginx, which terminates TLS and passes `/1/raft` to the first URL, and so on.
 *
 * @param directory Contains the files `cert` and `key`.
 */
export function startNginx(
  directory: string,
  address: string,
  urls: readonly string[],
): Promise<TestProcess> {
  const locations = urls.map((url, at) =>
    `location = /${at + 1}/raft { proxy_pass ${url}; }`
  );
  return startNginxWith(
    directory,
    address,
    `listen ${address} ssl;
    ssl_certificate cert;
    ssl_certificate_key key;
    proxy_http_version 1.1;
    proxy_set_header Upgrade $http_upgrade;
    proxy_set_header Connection upgrade;
    ${locations.join("\n")}`,
  );
}

/** Starts nginx with the directives of one server, and waits for `address`. */
export async function startNginxWith(
  directory: string,
  address: string,
  server: string,
): Promise<TestProcess> {
  const file = join(directory, "nginx.conf");
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path nginx-${name};`);
  writeFileSync(
    file,
    `daemon off;
    master_process off;
    pid nginx.pid;
    error_log stderr crit;
    events {}
    http {
      access_log off;
      ${paths.join("\n")}
      server { ${server} }
    }`,
  );
  const nginx = new TestProcess(["nginx", "-p", directory, "-c", file]);
  nginx.onLine("err", console.error);
  try {
    const open = () => RawSocket.open(address).catch(() => undefined);
    await (await until(open, { what: "start nginx" })).destroy();
  } catch (error) {
    await nginx.signal("SIGKILL");
    throw error;
  }
  return nginx;
}
