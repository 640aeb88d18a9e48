/** Runs every TLS client and server against every kind of certificate (H130). */
import { assertEquals } from "@std/assert";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import process from "node:process";
import { afterEach, describe, it } from "node:test";
import { promisify } from "node:util";
import { Servers } from "../../../src/cli/servers.ts";
import { fetchWithCa } from "../../../storage/tools/fetch_with_ca.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { freePorts, PATIENT } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import {
  type Client,
  closeAll,
  each,
  findTrustedServers,
  host,
  LIMIT_MS,
  member,
  MISNAMED,
  send,
  start,
  startTunnel,
  TRUSTED,
} from "../../support/transports/certificate_checks.ts";
import { OWN } from "../../support/transports/identities.ts";

/** Runs `code` for each `address` in a process whose system trusts the CA. */
function withSystemCa(code: string): Client {
  return (addresses) => {
    const file = `${temporaryDirectory()}/ca.pem`;
    writeFileSync(file, OWN.ca);
    const script = `Promise.allSettled(${
      JSON.stringify(addresses)
    }.map((address) => ${code})).then(() => process.exit())`;
    const flags = "Deno" in globalThis ? ["eval", "--no-config"] : [
      ...typeof WebSocket === "function" ? [] : ["--experimental-websocket"],
      "-e",
    ];
    return promisify(execFile)(process.execPath, [...flags, script], {
      env: { ...process.env, DENO_CERT: file, NODE_EXTRA_CA_CERTS: file },
      timeout: LIMIT_MS,
    });
  };
}

const DIALING = { ...PATIENT, tls: OWN, listen: false } as const;
const CLIENTS: Readonly<Record<string, Client>> = {
  "the TCP transport": member(() => new TcpTransport(DIALING)),
  "the HTTP transport": member(() => new HttpTransport(DIALING)),
  "fetchWithCa()": each((address) => fetchWithCa(`https://${address}`, OWN)),
  "the command line": each((endpoints) =>
    new Servers({ endpoints, tls: () => ({ ca: OWN.ca }) }).call("/")
  ),
  "the global fetch": withSystemCa("fetch(`https://${address}`)"),
  "the global WebSocket": withSystemCa(
    "new Promise((end) => new WebSocket(`wss://${address}`).onerror = end)",
  ),
};

describe("A TLS client sends data only to a good certificate", () => {
  afterEach(closeAll);

  for (const [name, client] of Object.entries(CLIENTS)) {
    it(name, async () => {
      assertEquals(await findTrustedServers(client), TRUSTED);
    });
  }

  it("DNS discovery, which learns the name later", async () => {
    const client = member(
      () => new TcpTransport(DIALING),
      async ({ transport }, address) => await transport.resolve?.(address),
    );
    const expected = [...MISNAMED, ...TRUSTED];
    assertEquals(await findTrustedServers(client), expected);
  });
});

describe("A TLS server serves only a good certificate", () => {
  afterEach(closeAll);

  for (const Transport of [TcpTransport, HttpTransport]) {
    it(Transport.name, async () => {
      const [port = 0] = await freePorts(1);
      const { address, findTrusted } = await startTunnel(port, "h2");
      const listen = `${host}:${port}`;
      await start(new Transport({ tls: OWN, listen }), address);
      const from = await start(new Transport({ ...PATIENT, listen: false }));
      assertEquals(await findTrusted(() => send(from, address)), TRUSTED);
    });
  }
});
