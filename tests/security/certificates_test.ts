/** Runs every TLS client and server against every kind of certificate (H130). */
import { assertEquals } from "@std/assert";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { connect, createServer, type Socket } from "node:net";
import process from "node:process";
import { afterEach, describe, it } from "node:test";
import { promisify } from "node:util";
import { listen } from "../../contrib/etcd/http/listen.ts";
import { webSocketTransport } from "../../contrib/etcd/server/websocket.ts";
import { Servers } from "../../src/cli/servers.ts";
import type { Transport } from "../../src/contracts/transport.ts";
import { Host } from "../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../src/testing/suites/transport_samples.ts";
import { fetchWithCa } from "../../storage/tools/fetch_with_ca.ts";
import { HttpTransport } from "../../transports/http/mod.ts";
import { listenOn } from "../../transports/node/sockets.ts";
import { TcpTransport } from "../../transports/tcp/mod.ts";
import { onOneMember } from "../examples/kv/etcd/cluster.ts";
import { freePorts, PATIENT } from "../support/ports.ts";
import { temporaryDirectory } from "../support/temporary_directory.ts";
import { until, withTimeout } from "../support/waiting.ts";
import { BAD, GOOD, OWN } from "./identities.ts";
import { type Identity, TlsPeer } from "./tls_peer.ts";

const host = "127.0.0.1";
const LIMIT_MS = 60_000;
/** The good ones come last, to show that the others have broken nothing. */
const IDENTITIES = Object.entries({ ...BAD, ...GOOD });
const TRUSTED = Object.keys(GOOD);
/** Valid, but not for localhost. Deno cannot read the second, and refuses it. */
const MISNAMED = [
  "wrong name",
  ..."Deno" in globalThis ? [] : ["name inside a URI"],
];
const EMPTY = { ...sampleSnapshot().transfer, bytes: 0, async *chunks() {} };
const closers: (() => unknown)[] = [];

async function closeAll(): Promise<void> {
  for (const close of closers.splice(0)) await close();
}

async function serve(handle: (socket: Socket) => Promise<void>) {
  const [port = 0] = await freePorts(1);
  const server = createServer((socket) => {
    closers.push(() => socket.destroy());
    socket.on("error", () => {});
    handle(socket).catch(() => {}).finally(() => socket.end());
  });
  await listenOn(server, { host, port });
  closers.push(() => server.close());
  return `localhost:${port}`;
}

async function start(transport: Transport, address = "localhost:1") {
  const started = new Host(transport, { deployment: "d", address });
  await started.start();
  closers.push(() => transport.close());
  return started;
}

/** A snapshot has its own connection, so each call is one handshake. */
function send({ transport }: Host, address: string): Promise<unknown> {
  return transport.sendSnapshot(
    address,
    EMPTY,
    new AbortController().signal,
  );
}

/** Tries to send something to each address. */
type Client = (addresses: readonly string[]) => Promise<unknown>;

function each(dial: (address: string) => Promise<unknown>): Client {
  return async (addresses) => {
    for (const address of addresses) await dial(address).catch(() => {});
  };
}

function member(
  create: () => Transport,
  dial = send,
  own = "localhost:1",
): Client {
  return async (addresses) => {
    const from = await start(create(), own);
    await each((address) => dial(from, address))(addresses);
  };
}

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
  "the key-value server's WebSockets": member(
    () =>
      webSocketTransport({ ...PATIENT, insecure: true }, () => OWN.ca)
        .transport,
    (from, address) => send(from, `wss://${address}`),
    "wss://localhost:1",
  ),
  "fetchWithCa()": each((address) => fetchWithCa(`https://${address}`, OWN)),
  "the command line": each((endpoints) =>
    new Servers({ endpoints, tls: () => ({ ca: OWN.ca }) }).call("/")
  ),
  "the global fetch": withSystemCa("fetch(`https://${address}`)"),
  "the global WebSocket": withSystemCa(
    "new Promise((end) => new WebSocket(`wss://${address}`).onerror = end)",
  ),
};

/** Returns the identities of the servers to which a client has sent data. */
async function findTrustedServers(client: Client): Promise<string[]> {
  const addresses = [];
  const results = new Map<string, boolean>();
  for (const [name, identity] of IDENTITIES) {
    addresses.push(
      await serve(async (socket) => {
        const peer = new TlsPeer(socket);
        const hasData = await peer.accept(identity).then(() => peer.read())
          .then(() => true, () => false);
        results.set(name, results.get(name) || hasData);
      }),
    );
  }
  await withTimeout(client(addresses), LIMIT_MS, "dial all servers");
  await until(() => results.size === IDENTITIES.length);
  return IDENTITIES.map(([name]) => name).filter((name) => results.get(name));
}

describe("A TLS client sends data only to a good certificate", () => {
  afterEach(closeAll);

  for (const [name, client] of Object.entries(CLIENTS)) {
    it(name, async () => {
      assertEquals(await findTrustedServers(client), TRUSTED);
    });
  }

  it("WebSockets, through to the upgrade", async () => {
    const create = () =>
      webSocketTransport({ ...PATIENT, insecure: true }, () => OWN.ca);
    const { serveWebSocket, transport } = create();
    const options = { serveWebSocket, tls: () => OWN };
    const server = await listen(
      { host, port: 0 },
      () => new Response(),
      options,
    );
    closers.push(() => server.close(0));
    const to = await start(transport, `wss://localhost:${server.address.port}`);
    await (await start(create().transport, "wss://localhost:1")).connect(to);
  });

  it("DNS discovery, which learns the name later", async () => {
    const client = member(
      () => new TcpTransport(DIALING),
      async ({ transport }, address) => await transport.resolve?.(address),
    );
    const expected = [...MISNAMED, ...TRUSTED];
    assertEquals(await findTrustedServers(client), expected);
  });
});

/** Starts a proxy through which a plaintext client reaches a TLS port. */
async function startTunnel(port: number, alpn: string) {
  let identity: Identity;
  const address = await serve(async (plain) => {
    const socket = connect({ host, port });
    plain.on("close", () => socket.destroy());
    const peer = new TlsPeer(socket);
    await peer.connect(identity, alpn);
    plain.on("data", (bytes: Uint8Array) => peer.write(bytes));
    for (;;) plain.write(await peer.read());
  });
  /** Returns the identities with which `request` succeeds. */
  async function findTrusted(request: () => Promise<unknown>) {
    const trusted: string[] = [];
    for (const [name, next] of IDENTITIES) {
      identity = next;
      const done = request().then(() => trusted.push(name), () => {});
      await withTimeout(done, LIMIT_MS, `try "${name}"`);
    }
    return trusted;
  }
  return { address, findTrusted };
}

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

  const options = { tls: () => OWN, clientCa: () => OWN.ca };
  async function checkClientPort(port: number): Promise<void> {
    const { address, findTrusted } = await startTunnel(port, "http/1.1");
    const trusted = await findTrusted(async () => {
      const headers = { connection: "close" };
      const response = await fetch(`http://${address}/version`, { headers });
      assertEquals(response.status, 200, await response.text());
    });
    // Clients, unlike members, may have any name.
    assertEquals(trusted, [...MISNAMED, ...TRUSTED]);
  }

  it("the key-value server's HTTPS port", async () => {
    const server = await listen(
      { host, port: 0 },
      () => new Response(),
      options,
    );
    closers.push(() => server.close(0));
    await checkClientPort(server.address.port);
  });

  it(
    "the etcd port",
    onOneMember(({ server }) => checkClientPort(server.port), options),
  );
});
