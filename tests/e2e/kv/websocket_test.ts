/** Tests servers whose members connect over WebSockets on their HTTP ports. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { CA, HOSTS } from "../../support/certificates.ts";
import { freeRange } from "../../support/ports.ts";
import { RawSocket } from "../../support/raw_sockets.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { startKv } from "./program.ts";

describe("kv --transport websocket", () => {
  for (const s of ["", "s"]) {
    it(`serves members and clients on one port, and adds a member by its ws${s}:// URL`, async () => {
      const folder = temporaryDirectory();
      const file = (name: string, text: string) => {
        writeFileSync(join(folder, name), text);
        return [`--${name}`, join(folder, name)];
      };
      const trust = s ? file("ca", CA) : [];
      const flags = ["--transport", "websocket", ...trust];
      if (s) {
        flags.push(
          ...file("http-tls-cert", HOSTS.host.cert),
          ...file("http-tls-key", HOSTS.host.key),
          ...file("secret-file", crypto.randomUUID()),
        );
      }
      const base = await freeRange(7);
      const [first, fourth] = [`127.0.0.1:${base}`, `127.0.0.1:${base + 6}`];
      const url = `ws${s}://${fourth}/any/path`;
      const kv = async (at: string, ...args: string[]) => {
        const endpoint = ["--endpoint", `http${s}://${at}`, ...trust];
        const ended = await startKv([...args, ...endpoint]).end();
        assertEquals(ended.code, 0, ended.err);
        return ended.out;
      };
      const launcher = startKv([
        ...["--http-port", `${base}`, "--etcd-port", `${base + 3}`],
        ...["--data", folder, ...flags],
      ]);
      const joiner = startKv([
        ...["serve", "--id", "4", "--join", "--http", fourth, "--raft", url],
        ...["--data", join(folder, "4"), "--insecure", ...flags],
      ]);
      try {
        await Promise.all([launcher.line(/^Ctrl-C/), joiner.line(/^ready/)]);
        await kv(first, "add", `4=${url}`);

        // A request to upgrade to another protocol must be served normally.
        const client = await RawSocket.open(first, s ? { ca: CA } : undefined);
        const value = "v".repeat(200_000);
        client.write(new TextEncoder().encode(
          `PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: ${value.length}\r\n\r\n${value}`,
        ));
        const response = new TextDecoder().decode(await client.read(13));
        await client.destroy();
        assertMatch(response, /^HTTP\/1.1 200 /);
        assertStringIncludes(await kv(fourth, "get", "a"), value);
      } finally {
        await Promise.all([joiner, launcher].map((it) => it.signal("SIGTERM")));
      }
      const { code, err } = await launcher.ended;
      assertEquals(code, 0, err);
    });
  }
});
