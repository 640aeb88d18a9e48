/**
 * Runs nginx as a reverse proxy that terminates TLS in front of the members.
 *
 * @module
 */
import { spawn, spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { RawSocket } from "../../support/raw_sockets.ts";
import { sendSignal } from "../../support/processes.ts";
import { until } from "../../support/waiting.ts";

/** Returns true if nginx is installed. */
export function hasNginx(): boolean {
  return spawnSync("nginx", ["-v"]).status === 0;
}

/**
 * Starts nginx, which passes `/1/raft` to the first URL, and so on.
 *
 * @param directory Contains the files `cert` and `key`.
 * @returns A function that kills nginx.
 */
export async function startNginx(
  directory: string,
  address: string,
  urls: readonly string[],
): Promise<() => Promise<void>> {
  const file = join(directory, "nginx.conf");
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path nginx-${name};`);
  const locations = urls.map((url, at) =>
    `location = /${at + 1}/raft { proxy_pass ${url}; }`
  );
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
      server {
        listen ${address} ssl;
        ssl_certificate cert;
        ssl_certificate_key key;
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection upgrade;
        ${locations.join("\n")}
      }
    }`,
  );
  const child = spawn("nginx", ["-p", directory, "-c", file], {
    stdio: ["ignore", "ignore", "inherit"],
  });
  const ended = new Promise((resolve) => child.once("close", resolve));
  const kill = async () => {
    sendSignal(child, "SIGKILL");
    await ended;
  };
  try {
    const open = () => RawSocket.open(address).catch(() => undefined);
    await (await until(open, { what: "start nginx" })).destroy();
  } catch (error) {
    await kill();
    throw error;
  }
  return kill;
}
