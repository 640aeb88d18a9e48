/** Tests the advice for TLS mistakes, which each runtime reports in its own words. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { describe, it } from "node:test";
import { Servers } from "../../../src/cli/servers.ts";
import { withListener } from "../../support/admin/listener/servers.ts";
import { CA, HOSTS, OTHER_CA } from "../../support/certificates.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

function get(endpoints: string, ca?: string): Promise<Response> {
  return new Servers({ endpoints, tls: () => ({ ca }) }).call("/");
}

describe("Servers", () => {
  it("suggests --ca if the server's CA is unknown", () =>
    withListener({ tls: HOSTS.host }, async ({ address }) => {
      const url = `https://127.0.0.1:${address.port}`;
      for (const trusted of [undefined, OTHER_CA]) {
        const { message } = await assertRejects(() => get(url, trusted), Error);
        assertMatch(message, /; use --ca with the authority of the server/);
      }
      assertEquals(await (await get(url, CA)).text(), "ok");
    }));

  it("does not suggest that a server with a bad certificate is down", () =>
    withListener({ tls: HOSTS.expired }, async ({ address }) => {
      const url = `https://127.0.0.1:${address.port}`;
      await assertRejects(() => get(url, CA), Error, "certificate is refused");
    }));

  it("explains that --ca implies HTTPS if the server has no TLS", () =>
    withListener({}, async ({ address }) => {
      await assertRejects(
        () => get(`127.0.0.1:${address.port}`, CA),
        Error,
        "does not use HTTPS",
      );
    }));

  it("suggests https:// if a server closes a plaintext connection", () =>
    withListener({ tls: HOSTS.host }, async ({ address }) => {
      const silent = createServer((socket) => socket.end());
      await once(silent.listen(0, "127.0.0.1"), "listening");
      try {
        for (const { port } of [address, silent.address() as AddressInfo]) {
          const { message } = await assertRejects(
            () => get(`127.0.0.1:${port}`),
            Error,
          );
          assertMatch(
            message,
            /frozen or crashed.*Raft port; if it uses HTTPS, write https:\/\/$/,
          );
          assert(!message.includes("verbose"), message);
        }
      } finally {
        silent.close();
      }
    }));
});

// Only Deno adds a private CA to those of the system.
if ("Deno" in globalThis) {
  describe("The option --ca", () => {
    it("replaces the CAs of the system", () =>
      withListener({ tls: HOSTS.host }, async ({ address }) => {
        const folder = temporaryDirectory();
        writeFileSync(`${folder}/system`, CA);
        writeFileSync(`${folder}/other`, OTHER_CA);
        const isRefused = async (...flags: string[]) => {
          const endpoint = `--endpoint=https://127.0.0.1:${address.port}`;
          const { stderr } = await new Deno.Command(Deno.execPath(), {
            args: [
              "run",
              "-A",
              "src/cli/main.ts",
              "status",
              endpoint,
              ...flags,
            ],
            env: {
              DENO_TLS_CA_STORE: "system",
              SSL_CERT_FILE: `${folder}/system`,
            },
          }).output();
          return new TextDecoder().decode(stderr).includes("Cannot reach");
        };
        const results = [isRefused(), isRefused(`--ca=${folder}/other`)];
        assertEquals(await Promise.all(results), [false, true]);
      }));
  });
}
