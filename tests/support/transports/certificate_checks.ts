/** Finds out which certificates a TLS client or server trusts. */
import { Buffer } from "node:buffer";
import { connect, createServer, type Socket } from "node:net";
import type { Transport } from "../../../src/contracts/transport.ts";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../src/testing/suites/transport_samples.ts";
import { listenOn } from "../../../transports/node/sockets.ts";
import { freePorts } from "../ports.ts";
import { until, withTimeout } from "../waiting.ts";
import { BAD, GOOD } from "./identities.ts";
import { type Identity, TlsPeer } from "./tls_peer.ts";
import { present } from "../present.ts";

export const host = "127.0.0.1";
export const LIMIT_MS = 60_000;
/** The good ones come last, to show that the others have broken nothing. */
const IDENTITIES = Object.entries({ ...BAD, ...GOOD });
export const TRUSTED = Object.keys(GOOD);
/** Valid, but not for localhost. */
export const MISNAMED = [
  "wrong name",
  "name inside a URI",
  "quoted name inside a URI",
];
const DEPLOYMENT = "the deployment that only the hello names";
const EMPTY = { ...sampleSnapshot().transfer, bytes: 0, async *chunks() {} };
export const closers: (() => unknown)[] = [];

export async function closeAll(): Promise<void> {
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

export async function start(
  transport: Transport,
  address = "localhost:1",
): Promise<Host> {
  const started = new Host(transport, { deployment: DEPLOYMENT, address });
  await started.start();
  closers.push(() => transport.close());
  return started;
}

/** A snapshot has its own connection, so each call is one handshake. */
export function send({ transport }: Host, address: string): Promise<unknown> {
  return transport.sendSnapshot(
    address,
    EMPTY,
    new AbortController().signal,
  );
}

/** Tries to send something to each address. */
export type Client = (addresses: readonly string[]) => Promise<unknown>;

export function each(dial: (address: string) => Promise<unknown>): Client {
  return async (addresses) => {
    for (const address of addresses) await dial(address).catch(() => {});
  };
}

export function member(
  create: () => Transport,
  dial: typeof send = send,
  own = "localhost:1",
): Client {
  return async (addresses) => {
    const from = await start(create(), own);
    await each((address) => dial(from, address))(addresses);
  };
}

/**
 * Returns what a client has sent to the server of each identity, which never
 * responds.
 */
async function recordSent(client: Client): Promise<Map<string, Buffer>> {
  const addresses = [];
  const sent = new Map(IDENTITIES.map(([name]) => [name, Buffer.alloc(0)]));
  const finished = new Set<string>();
  for (const [name, identity] of IDENTITIES) {
    addresses.push(
      await serve(async (socket) => {
        const peer = new TlsPeer(socket);
        try {
          await peer.accept(identity);
          for (;; socket.end()) {
            const bytes = await peer.read();
            sent.set(name, Buffer.concat([present(sent.get(name)), bytes]));
          }
        } finally {
          finished.add(name);
        }
      }),
    );
  }
  await withTimeout(client(addresses), LIMIT_MS, "dial all servers");
  await until(() => finished.size === IDENTITIES.length);
  return sent;
}

/** Returns the identities of the servers to which a client has sent data. */
export async function findTrustedServers(client: Client): Promise<string[]> {
  const sent = [...await recordSent(client)];
  return sent.filter(([, bytes]) => bytes.length > 0).map(([name]) => name);
}

/** Starts a proxy through which a plaintext client reaches a TLS port. */
export async function startTunnel(port: number, alpn: string): Promise<{
  address: string;
  findTrusted(request: () => Promise<unknown>): Promise<string[]>;
}> {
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
