/**
 * Tests that the HTTP transport fulfils the transport contract if it sends
 * single requests with `fetch`.
 */
import { Buffer } from "node:buffer";
import type { IncomingMessage } from "node:http";
import { type ClientHttp2Session, connect } from "node:http2";
import { request, type RequestOptions } from "node:https";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { transportCases } from "../../../src/testing/mod.ts";
import {
  eventually,
  Host,
} from "../../../src/testing/suites/transport_host.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import type {
  HttpTransportOptions,
  TlsCredentials,
} from "../../../transports/http/mod.ts";
import { HOSTS } from "../../support/certificates.ts";
import { actRaw, leave } from "./http_peer.ts";
import { denoServe, http1Serve, Mounted, type Serve } from "./mounted.ts";
import { freeAddress, PATIENT } from "../../support/ports.ts";
import { actRawByPosts, actRawWithSecretByPosts } from "./post_peer.ts";
import { SECRET } from "../link/secret_peer.ts";
import {
  SAMPLES,
  sampleSnapshot,
} from "../../../src/testing/suites/transport_samples.ts";
import type { SnapshotTransfer } from "../../../src/contracts/transport.ts";
import { shakeHands } from "../handshake.ts";

function cases(serve: Serve): void {
  const create = (setup: object) => new Mounted(serve, { ...setup, fetch });
  const options = { create, freeAddress, actRaw: actRawByPosts };
  for (const { name, run } of transportCases(options)) it(name, run);
}

if ("Deno" in globalThis) {
  describe("HttpTransport with fetch on Deno.serve", () => cases(denoServe));
}
describe("HttpTransport with fetch on node:http", () => cases(http1Serve));

describe("HttpTransport with fetch and a shared secret", () => {
  const options = { fetch, secret: [SECRET] };
  const create = (setup: object) =>
    new Mounted(http1Serve, { ...setup, ...options });
  const actRaw = actRawWithSecretByPosts;
  for (const { name, run } of transportCases({ create, freeAddress, actRaw })) {
    it(name, run);
  }
});

describe("HttpTransport with fetch on its own port", () => {
  const create = (setup: object) =>
    new HttpTransport({ ...PATIENT, ...setup, fetch });
  const options = { create, freeAddress, actRaw: actRawByPosts };
  for (const { name, run } of transportCases(options)) it(name, run);
});

describe("HttpTransport with fetch and HttpTransport with HTTP/2", () => {
  let count = 0;
  // In each case, one host uses HTTP/2 and the other host uses `fetch`.
  for (const first of [0, 1]) {
    const create = (setup: object) => {
      const options = { ...PATIENT, ...setup };
      const usesFetch = count++ % 2 === first;
      return new HttpTransport(usesFetch ? { ...options, fetch } : options);
    };
    const options = { create, freeAddress, actRaw };
    for (const { name, run } of transportCases(options)) {
      const place = first === 0 ? "first" : "second";
      it(`${name}, if the ${place} host uses fetch`, async () => {
        count = 0;
        await run();
      });
    }
  }
});

/** Returns a `fetch` with a certificate. Opens a connection for each request. */
function fetchWith({ ca, cert, key }: TlsCredentials): typeof sendHttps {
  if ("Deno" in globalThis) {
    const options = { ca, cert, key, caCerts: [ca], poolMaxIdlePerHost: 0 };
    const client = Deno.createHttpClient({ ...options, http2: false });
    return (url, init) => fetch(secure(url), { ...init, client });
  }
  const tls = { ca, cert, key };
  if ("Bun" in globalThis) {
    return (url, init) => {
      const options = { ...init, tls, keepalive: false };
      return fetch(secure(url), options);
    };
  }
  // The `fetch` of Node cannot send a certificate.
  return (url, init) => sendHttps(url, init, tls);
}

function secure(url: string): string {
  return url.replace("http:", "https:");
}

/** Sends a request with `node:https`. */
async function sendHttps(
  url: string,
  { body, headers, method = "GET" }: RequestInit,
  tls: RequestOptions = {},
): Promise<Response> {
  const fields = Object.fromEntries(new Headers(headers));
  const options = { ...tls, method, headers: fields };
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const sent = request(secure(url), options, resolve);
    sent.on("error", reject);
    sent.end(body);
  });
  const chunks: Uint8Array[] = [];
  for await (const chunk of response) chunks.push(chunk);
  const found = response.headers["content-type"] ?? "";
  return new Response(new Uint8Array(Buffer.concat(chunks)), {
    status: response.statusCode ?? 0,
    headers: { "content-type": found },
  });
}

describe("HttpTransport with mutual TLS", () => {
  async function host(options: HttpTransportOptions): Promise<Host> {
    const address = await freeAddress();
    const made = new Host(new HttpTransport(options), {
      deployment: "d",
      address,
    });
    await made.start();
    return made;
  }

  it("accepts hosts that use fetch with a certificate for their address", async () => {
    const target = await host({ tls: HOSTS.host });
    const sender = await host({ fetch: fetchWith(HOSTS.host) });
    await sender.connect(target);
    for (let times = 0; times < 2; times++) await shakeHands(sender, target);
    assertEquals(target.refusals, []);
    await Promise.all([sender.transport.close(), target.transport.close()]);
  });

  it("refuses hosts that use fetch with a certificate for another address", async () => {
    const target = await host({ tls: HOSTS.host });
    const sender = await host({ fetch: fetchWith(HOSTS.elsewhere) });
    await eventually("the host is refused", () => {
      sender.transport.send(target.address, []);
      const [state] = sender.states(target.address);
      return state?.type === "rejected";
    });
    assertEquals(target.refusals[0]?.code, "wrongCertificate");
    assertEquals(target.received, []);
    await Promise.all([sender.transport.close(), target.transport.close()]);
  });
});

describe("HttpTransport with fetch", () => {
  it("splits large frames, so that pings have responses on a slow network", async () => {
    const sizes: number[] = [];
    const spy = (url: string, init: RequestInit) => {
      if (init.body instanceof Uint8Array) sizes.push(init.body.length);
      return fetch(url, init);
    };
    const [a, b] = await Promise.all([spy, fetch].map(async (fetch) => {
      const address = await freeAddress();
      const transport = new Mounted(http1Serve, { fetch });
      const host = new Host(transport, { deployment: "d", address });
      await host.start();
      return host;
    }));
    assert(a !== undefined && b !== undefined);
    const data = new Uint8Array(1 << 20);
    const entries = [{ type: "command", term: 1, index: 8, data } as const];
    const message = { ...SAMPLES.appendEntries, entries };
    a.transport.send(b.address, [{ group: 1, message }]);
    await eventually("the frame arrives", () => b.received.length > 0);
    assertEquals(Math.max(...sizes), 128 << 10);
    await Promise.all([a.transport.close(), b.transport.close()]);
  });

  it("tells its peers that it closes, even if it does not listen", async () => {
    const deployment = "d";
    const address = await freeAddress();
    const target = new Host(new HttpTransport(), { deployment, address });
    await target.start();
    const done: (string | null)[] = [];
    const spy = async (url: string, init: RequestInit) => {
      const request = new Headers(init.headers).get("balsa-request");
      // The last request has a time limit. A pause of the machine can exceed it.
      const signal = request === "end" ? null : init.signal ?? null;
      const response = await fetch(url, { ...init, signal });
      done.push(request);
      return response;
    };
    const transport = new HttpTransport({ listen: false, fetch: spy });
    const sender = new Host(transport, { deployment, address: "a:1" });
    await sender.start();
    await sender.connect(target);
    await transport.close();
    assertEquals(done.at(-1), "end");
    await target.transport.close();
  });

  it("reports why a slow host refused a snapshot", async () => {
    let requests = 0;
    const counting = (url: string, init: RequestInit) => {
      requests++;
      return fetch(url, init);
    };
    class SlowHost extends Host {
      override async snapshot(_: string, { chunks }: SnapshotTransfer) {
        for await (const _chunk of chunks(0)) break;
        const before = requests;
        await eventually("the client asks twice", () => requests > before + 1);
        throw new Error("Cannot store the snapshot: the disk is full");
      }
    }
    const deployment = "d";
    const [a, b] = await Promise.all([Host, SlowHost].map(async (Type) => {
      // With the default `maxMissedPings`, a short pause of the machine would
      // end the transfer.
      const keepalive = { keepaliveMs: 20, maxMissedPings: 1_000 };
      const setup = { fetch: counting, ...keepalive };
      const address = await freeAddress();
      const host = new Type(new Mounted(http1Serve, setup), {
        deployment,
        address,
      });
      await host.start();
      return host;
    }));
    assert(a !== undefined && b !== undefined);
    const { transfer } = sampleSnapshot();
    await assertRejects(
      () => a.sendSnapshot(b, transfer),
      Error,
      "the disk is full",
    );
    await Promise.all([a.transport.close(), b.transport.close()]);
  });

  it("stays connected to another host through an HTTP/2 proxy after the time limit for handshakes", async () => {
    let longestPauseMs = Infinity;
    // If the machine pauses, the host rightly closes the session. Then repeat
    // the test.
    while (longestPauseMs > HANDSHAKE_MS / 2) {
      longestPauseMs = await staysConnected();
    }
  });
});

const HANDSHAKE_MS = 2_000;

/**
 * Checks that a host stays connected through a proxy for longer than
 * {@linkcode HANDSHAKE_MS}. Returns the longest time between two messages of
 * the host. If this time exceeds half of the limit, the machine has paused. The
 * result then proves nothing, and the caller must call this function again.
 */
async function staysConnected(): Promise<number> {
  const setup = { ...PATIENT, handshakeTimeoutMs: HANDSHAKE_MS };
  const target = new Host(new HttpTransport(setup), {
    deployment: "d",
    address: await freeAddress(),
  });
  await target.start();
  const session = connect(`http://${target.address}`);
  session.on("error", () => {});
  const openedAt = performance.now();
  const viaProxy = (url: string, init: RequestInit) =>
    forward(session, url, init);
  const sender = new Host(new HttpTransport({ fetch: viaProxy }), {
    deployment: "d",
    address: await freeAddress(),
  });
  await sender.start();
  await sender.connect(target);
  let sentAt = openedAt;
  let longestMs = 0;
  await eventually("the time limit for handshakes has passed", () => {
    const now = performance.now();
    longestMs = Math.max(longestMs, now - sentAt);
    sentAt = now;
    sender.transport.send(target.address, [
      { group: 1, message: SAMPLES.heartbeat },
    ]);
    return now - openedAt > 1.5 * HANDSHAKE_MS;
  });
  if (longestMs <= HANDSHAKE_MS / 2) {
    assert(!session.destroyed, "the session was closed");
    const states = sender.statesSinceConnected(target.address);
    assertEquals(states.map(({ type }) => type), ["connected"]);
  }
  await sender.transport.close();
  await leave(session);
  await target.transport.close();
  return longestMs;
}

/** Forwards a request over an HTTP/2 session, as a proxy does. */
async function forward(
  session: ClientHttp2Session,
  url: string,
  { method = "GET", headers, body }: RequestInit,
): Promise<Response> {
  const stream = session.request({
    ...Object.fromEntries(new Headers(headers)),
    ":method": method,
    ":path": new URL(url).pathname,
  });
  const responded = new Promise<ResponseInit>((resolve, reject) => {
    stream.on("error", reject);
    stream.on("response", (found) => {
      const headers = { "content-type": found["content-type"] ?? "" };
      resolve({ status: found[":status"] ?? 0, headers });
    });
  });
  stream.end(body);
  const chunks: Uint8Array[] = [];
  stream.on("data", (chunk: Uint8Array) => chunks.push(chunk));
  const ended = new Promise((resolve) => stream.once("close", resolve));
  const init = await responded;
  await ended;
  return new Response(new Uint8Array(Buffer.concat(chunks)), init);
}

describe("HttpTransport", () => {
  it("refuses the option `fetch` together with `tls`", () => {
    const tls = { ca: "", cert: "", key: "" };
    assertThrows(
      () => new HttpTransport({ fetch, tls }),
      RangeError,
      "`tls` cannot be combined with `fetch`",
    );
  });
});
