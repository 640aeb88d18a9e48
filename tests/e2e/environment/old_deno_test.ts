/** Runs a real Deno whose `node:tls` and `node:http2` are unsafe. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import { HOSTS } from "../../support/certificates.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const UNSAFE_VERSION = "2.9.6";
const REFUSAL = `Cannot use TLS or HTTP/2 on Deno ${UNSAFE_VERSION}: `;

function runOldDeno(...args: string[]) {
  const words = ["-y", `deno@${UNSAFE_VERSION}`, ...args];
  return spawnSync("npx", words, { encoding: "utf8" });
}

describe("An unsafe version of Deno", () => {
  it("refuses the transports that need node:tls or node:http2, and no others", () => {
    const { stdout, stderr } = runOldDeno(
      "eval",
      `import { HttpTransport } from "./transports/http/mod.ts";
      import { TcpTransport } from "./transports/tcp/mod.ts";
      const tls = ${JSON.stringify(HOSTS.host)};
      const secret = crypto.randomUUID();
      for (const Transport of [TcpTransport, HttpTransport]) {
        for (const options of [{ tls, insecure: true }, { tls, secret }, { secret }]) {
          try {
            new Transport(options);
            console.log("created");
          } catch ({ message }) {
            console.log(message.slice(0, ${REFUSAL.length}));
          }
        }
      }`,
    );
    assertEquals(
      stdout.split("\n").slice(0, -1),
      [REFUSAL, REFUSAL, "created", REFUSAL, REFUSAL, REFUSAL],
      stderr,
    );
  });

  it("refuses `balsa --ca`", async () => {
    const file = `${temporaryDirectory()}/ca.pem`;
    writeFileSync(file, HOSTS.host.ca);
    const [port] = await freePorts(1);
    const { status, stderr } = runOldDeno(
      ...["run", "-A", "src/cli/main.ts", "status"],
      ...[`--endpoint=127.0.0.1:${port}`, `--ca=${file}`],
    );
    assertStringIncludes(stderr, REFUSAL);
    assertEquals(status, 1, stderr);
  });
});
