/** Tests the advice for TLS mistakes, which each runtime reports in its own words. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import process from "node:process";
import { describe, it } from "node:test";
import { promisify } from "node:util";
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
      const { message } = await assertRejects(() => get(url, CA), Error);
      assertMatch(message, /certificate (is refused|has expired)$/);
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

describe("The option `ca`", () => {
  it("replaces the CAs of the system and of the environment, even after TLS was used", () =>
    withListener({ tls: HOSTS.host }, async ({ address }) => {
      const file = `${temporaryDirectory()}/system`;
      writeFileSync(file, CA);
      const url = `https://127.0.0.1:${address.port}`;
      const program = "tests/support/transports/fetch_with_each_ca.ts";
      const flags = "Deno" in globalThis ? ["run", "-A"] : [];
      const { stdout } = await promisify(execFile)(
        process.execPath,
        [...flags, program, url, JSON.stringify([null, OTHER_CA, CA])],
        {
          env: {
            ...process.env,
            DENO_CERT: file,
            DENO_TLS_CA_STORE: "system",
            NODE_EXTRA_CA_CERTS: file,
            NODE_TLS_REJECT_UNAUTHORIZED: "0",
            NODE_USE_SYSTEM_CA: "1",
            SSL_CERT_FILE: file,
          },
        },
      );
      assertEquals(stdout, "ok\nrefused\nok\n");
    }));
});
