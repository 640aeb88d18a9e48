/**
 * Tests attacks on the HTTP port. Each attacker gets an error status or is
 * disconnected, and is reported. Other peers are not affected (H128,
 * H132-H136).
 */
import { once } from "node:events";
import { connect, createServer, type ServerHttp2Stream } from "node:http2";
import { after, before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Hello } from "../../../../src/codec/wire_control.ts";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import {
  encodeControlFrame,
  encodeFrame,
  FRAME_KIND,
  PROTOCOL_VERSIONS,
} from "../../../../src/codec/wire.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import type { HttpTransportOptions } from "../../../../transports/http/mod.ts";
import { WINDOW_BYTES } from "../../../../transports/http/streams.ts";
import { damagedFrame } from "../../../support/codec/wire_fuzz.ts";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import {
  repeatCall,
  START,
} from "../../../support/transports/http/http2/raw_client.ts";
import {
  openStream,
  PATH,
} from "../../../support/transports/http/http_peer.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import { mergeOptions } from "../../../support/transports/options.ts";
import { encodeHello } from "../../../support/transports/tcp/tcp_peer.ts";
import { drawFrom } from "../../../support/random.ts";
import { RawListener, RawSocket } from "../../../support/raw_sockets.ts";

const DEPLOYMENT = "d";
const CONTENT_TYPE = "application/vnd.balsa.frames";
const MAX_FRAME_BYTES = 4_096;
const FROM = "attacker:1";
const ACCEPT = { version: 1, clientAddress: null, storageId: null };
const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

async function host(options: HttpTransportOptions = {}): Promise<Host> {
  const address = await freeAddress();
  const made = new Host(
    new HttpTransport({
      insecure: true,
      ...mergeOptions(LONG_TIMEOUT, options),
    }),
    {
      deployment: DEPLOYMENT,
      address,
      clientAddress: undefined,
    },
  );
  await made.start();
  return made;
}

let target: Host;
let good: Host;

/** Starts a target and a correct peer before the tests of a `describe`. */
function startHosts(options: HttpTransportOptions = {}): void {
  before(async () => {
    const limits = {
      tuning: { maxHalfOpen: 8 },
      maxFrameBytes: MAX_FRAME_BYTES,
    };
    target = await host(mergeOptions(limits, options));
    // On a busy host, responses to pings can be late.
    good = await host({ tuning: { keepaliveMs: 2_000 } });
    await good.connect(target);
  });
  after(() => Promise.all([target.transport.close(), good.transport.close()]));
}

async function unharmed(): Promise<void> {
  await good.connect(target);
  const states = good.statesSinceConnected(target.address);
  assertEquals(states.map(({ type }) => type), ["connected"]);
}

function codesSince(count: number): string[] {
  return target.refusals.slice(count).map(({ code }) => code);
}

describe("the HTTP port", () => {
  startHosts();

  /**
   * Sends only `bytes` on a new connection. Returns the response status and the
   * error code that the host reported.
   */
  async function post(
    bytes: Uint8Array,
  ): Promise<{ status: number; code: string | undefined }> {
    const count = target.refusals.length;
    const { session, stream, status, closed } = openStream(target.address);
    stream.write(bytes);
    const responded = await status;
    await eventually("a refusal", () => target.refusals.length > count);
    await closed;
    session.destroy();
    return { status: responded, code: codesSince(count)[0] };
  }

  it("responds to a refused handshake with a status that shows the reason", async () => {
    const hello = {
      protocol: "balsa",
      versions: PROTOCOL_VERSIONS,
      deployment: DEPLOYMENT,
      address: FROM,
      clientAddress: null,
      storageId: null,
      target: target.address,
      purpose: "messages",
    } as const;
    const frame = (value: Hello) => encodeControlFrame("hello", value);
    const forged = new Uint8Array([255, 255, 255, 255, FRAME_KIND.hello]);
    const cases = [
      [frame({ ...hello, deployment: "D" }), 403, "wrongDeployment"],
      [
        frame({ ...hello, versions: { min: 90, max: 91 } }),
        409,
        "wrongVersion",
      ],
      [frame({ ...hello, target: "elsewhere:1" }), 421, "wrongTarget"],
      [encodeFrame(BEAT), 400, "malformedFrame"],
      [forged, 413, "frameTooLarge"],
    ] as const;
    for (const [bytes, status, code] of cases) {
      assertEquals(await post(bytes), { status, code });
    }
    await unharmed();
  });

  it("disconnects a client that does not use HTTP/2", async () => {
    const draw = drawFrom(5);
    for (let i = 0; i < 20; i++) {
      const count = target.refusals.length;
      const socket = await RawSocket.open(target.address);
      socket.write(Uint8Array.from({ length: 100 }, () => draw(256)));
      await socket.closed();
      await eventually("a report", () => target.refusals.length > count);
    }
    await unharmed();
  });

  it("responds to requests for other routes or methods with an error status", async () => {
    const cases = [
      [{ ":method": "GET", ":path": "/" }, [404]],
      [{ ":method": "GET", ":path": "//[" }, [404]],
      [{ ":method": "GET", ":path": PATH }, [405]],
      [{ ":method": "TRACE", ":path": "/" }, [400, 404]],
      [{ ":method": "POST", ":path": "/else" }, [404]],
    ] as const;
    for (const [headers, statuses] of cases) {
      const session = connect(`http://${target.address}`);
      const stream = session.request(headers);
      const responded = await new Promise<number>((resolve) => {
        stream.once("response", (it) => resolve(it[":status"] ?? 0));
        stream.once("close", () => resolve(0));
        stream.on("error", () => {});
        stream.resume();
        stream.end();
      });
      session.destroy();
      const wanted: readonly number[] = statuses;
      assert(wanted.includes(responded), `${headers[":path"]}: ${responded}`);
    }
    await unharmed();
  });

  it("disconnects a client that repeats requests without a hello, or malformed requests", async () => {
    const cases = [
      repeatCall({ ":authority": "a" }, 17),
      repeatCall({ ":authority": "a", ":path": PATH }, 17),
      repeatCall({ ":authority": "a", connection: "close" }, 20),
    ];
    for (const bytes of cases) {
      const count = target.refusals.length;
      const socket = await RawSocket.open(target.address);
      socket.write(START);
      socket.write(bytes);
      await socket.closed();
      assert(!codesSince(count).includes("handshakeTimeout"));
    }
    await unharmed();
  });

  it("resets a request with long headers", async () => {
    const session = connect(`http://${target.address}`);
    session.on("error", () => {});
    await once(session, "remoteSettings");
    const statuses: unknown[] = [];
    for (const length of [8 << 10, 32 << 10]) {
      const stream = session.request({ name: "x".repeat(length) }).resume();
      stream.on("response", (headers) => statuses.push(headers[":status"]));
      await new Promise((done) => stream.on("error", done).on("close", done));
    }
    session.destroy();
    assertEquals(statuses, [404]);
  });

  it("widens the window of a stream only after its hello", async () => {
    const { session, stream, status } = openStream(target.address);
    await once(session, "remoteSettings");
    const window = () => session.remoteSettings.initialWindowSize;
    assertEquals(window(), 65_535);
    const peer = { target: target.address, from: FROM, deployment: DEPLOYMENT };
    stream.write(encodeHello(peer));
    assertEquals(await status, 200);
    await eventually("both windows are wide", () => {
      const { remoteWindowSize = 0 } = session.state;
      return window() === WINDOW_BYTES && remoteWindowSize >= WINDOW_BYTES;
    });
    session.destroy();
  });

  it("closes silent connections to make room for new ones", async () => {
    const silent: RawSocket[] = [];
    for (let i = 0; i < 30; i++) {
      silent.push(await RawSocket.open(target.address));
    }
    const late = await host();
    await late.connect(target);
    await late.transport.close();
    for (const socket of silent) await socket.destroy();
    await unharmed();
  });

  it("survives 2 000 damaged frames, several per stream", async () => {
    const draw = drawFrom(99);
    const count = target.refusals.length;
    for (let sent = 0; sent < 2_000;) {
      const peer = { target: target.address, from: FROM, deployment: "d" };
      const { session, stream, status, closed } = openStream(target.address);
      stream.write(encodeHello(peer));
      const responded = await status;
      if (responded === 0 || responded === 408) {
        // On a busy host, a handshake can exceed the time limit.
        session.destroy();
        continue;
      }
      assertEquals(responded, 200);
      for (let i = 0; i < 10; i++, sent++) stream.write(damagedFrame(draw));
      // These bytes complete any incomplete frame. They are never a valid
      // frame, so the target ends the stream.
      stream.write(new Uint8Array(2 * MAX_FRAME_BYTES).fill(255));
      await closed;
      session.destroy();
    }
    assert(codesSince(count).length >= 200);
    const others = target.received.filter(({ address }) =>
      address !== good.address && address !== FROM
    );
    target.received.length = 0;
    assert(others.every(({ envelopes }) => envelopes.length === 1));
    await unharmed();
  });
});

describe("the HTTP port's timeout", () => {
  // Only these tests use such a short limit, because a short pause of the
  // machine can exceed it.
  startHosts({ tuning: { handshakeTimeoutMs: 500 } });

  it("disconnects a client that opens a stream and sends nothing", async () => {
    const count = target.refusals.length;
    const { session, closed } = openStream(target.address);
    await closed;
    session.destroy();
    await eventually("a report", () => target.refusals.length > count);
    // If the machine pauses, the target also reports the connection without a
    // stream.
    assertEquals(new Set(codesSince(count)), new Set(["handshakeTimeout"]));
    await unharmed();
  });

  it("disconnects a client that opens no stream", async () => {
    const count = target.refusals.length;
    const socket = await RawSocket.open(target.address);
    await socket.closed();
    await eventually("a report", () => target.refusals.length > count);
    await unharmed();
  });

  it("disconnects a client that sends only requests for other routes", async () => {
    const count = target.refusals.length;
    const session = connect(`http://${target.address}`);
    const closed = new Promise((resolve) => session.once("close", resolve));
    session.on("error", () => {});
    session.request({ ":path": "/" }).resume();
    await closed;
    await eventually("a report", () => target.refusals.length > count);
    assertEquals(codesSince(count), ["handshakeTimeout"]);
    await unharmed();
  });

  it("disconnects a client that keeps a request for another route open after its frame stream has ended", async () => {
    const count = target.refusals.length;
    const { session } = openStream(target.address);
    const closed = new Promise((resolve) => session.once("close", resolve));
    const other = session.request({ ":method": "POST", ":path": "/x" });
    other.on("error", () => {});
    other.resume();
    await eventually("two reports", () => codesSince(count).length === 2);
    assertEquals(codesSince(count), ["handshakeTimeout", "handshakeTimeout"]);
    await closed;
    session.destroy();
    await unharmed();
  });
});

interface Server {
  readonly address: string;
  close(): Promise<void>;
}

/** Starts an HTTP/2 server with the given stream handler. */
async function serve(
  onStream: (stream: ServerHttp2Stream) => void,
): Promise<Server> {
  const server = createServer();
  const sessions = new Set<{ destroy(): void }>();
  server.on("session", (session) => {
    session.on("error", () => {});
    sessions.add(session);
  });
  server.on("stream", onStream);
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", resolve);
  });
  const at = server.address();
  assert(typeof at === "object" && at !== null);
  const address = `127.0.0.1:${at.port}`;
  const close = () =>
    new Promise<void>((resolve) => {
      server.close(() => resolve());
      for (const session of sessions) session.destroy();
    });
  return { address, close };
}

describe("a peer of the HTTP transport", () => {
  async function stateAfter(
    address: string,
    wanted: string,
    options: HttpTransportOptions = {},
  ): Promise<string> {
    const dialler = await host(options);
    const found = () =>
      dialler.states(address).find(({ type }) => type === wanted);
    await eventually(`it is ${wanted}`, () => {
      dialler.transport.send(address, BEAT);
      return found() !== undefined;
    });
    await dialler.transport.close();
    const state = found();
    return state !== undefined && "reason" in state ? state.reason : "";
  }

  it("is reported as unreachable if it accepts a connection and stays silent (H128)", async () => {
    const listener = await RawListener.open();
    const options = { tuning: { dialTimeoutMs: 100 } };
    const reason = await stateAfter(listener.address, "unreachable", options);
    assert(reason.includes("timed out"), reason);
    await listener.close();
  });

  it("is reported as unreachable if it does not respond to a stream (H128)", async () => {
    const silent = await serve(() => {});
    const options = { tuning: { dialTimeoutMs: 100 } };
    const reason = await stateAfter(silent.address, "unreachable", options);
    assert(reason.includes("timed out"), reason);
    await silent.close();
  });

  it("is reported as unreachable if it ends a stream without a status (H128)", async () => {
    const rude = await serve((stream) => {
      stream.on("error", () => {});
      stream.close();
    });
    await stateAfter(rude.address, "unreachable");
    await rude.close();
  });

  it("is reported as unreachable if a host or a proxy responds that it is not available", async () => {
    for (const status of [408, 502, 503]) {
      const proxy = await serve((stream) => {
        stream.respond({ ":status": status });
        stream.end();
      });
      const reason = await stateAfter(proxy.address, "unreachable");
      assert(reason.includes(`${status}`), reason);
      await proxy.close();
    }
  });

  it("is reported as `handshakeRefused` if it is not a Balsa server", async () => {
    const other = await serve(
      (stream) => {
        stream.respond({ ":status": 404, "content-type": "text/html" });
        stream.end("<html>");
      },
    );
    const reason = await stateAfter(other.address, "handshakeRefused");
    assert(reason.includes("404"), reason);
    await other.close();
  });

  it("is reported with advice if it is a server of HTTP/1.1", async () => {
    const listener = await RawListener.open();
    const response = new TextEncoder().encode(
      "HTTP/1.1 400 Bad Request\r\n\r\n",
    );
    listener.onData = (socket) => socket.write(response);
    const reason = await stateAfter(listener.address, "unreachable");
    assert(reason.includes("not its HTTP port"), reason);
    await listener.close();
  });

  it("is reported with the target of its redirect", async () => {
    const proxy = await serve((stream) => {
      stream.respond({ ":status": 308, location: "https://b.example/a?key=1" });
      stream.end();
    });
    const reason = await stateAfter(proxy.address, "handshakeRefused");
    assert(reason.endsWith("(308) to https://b.example/a"), reason);
    await proxy.close();
  });

  it("cannot make the sender's queue exceed its limit, even if the peer reads nothing (H36, H126)", async () => {
    const deaf = await serve((stream) => {
      stream.on("error", () => {});
      stream.once("data", () => {
        stream.pause();
        stream.respond({ ":status": 200, "content-type": CONTENT_TYPE });
        stream.write(
          encodeControlFrame("accept", ACCEPT),
        );
      });
    });
    const options = {
      maxFrameBytes: 1 << 20,
      tuning: { maxQueueBytes: 2 << 20 },
    };
    const dialler = await host(options);
    const data = new Uint8Array(256 << 10);
    const message = {
      ...SAMPLES.appendEntries,
      entries: [{ type: "command", term: 1, index: 8, data } as const],
    };
    let taken = 0;
    await eventually("the queue is full", () => {
      const { length } = dialler.states(deaf.address);
      const frame = [{ group: 1, message }];
      const sent = dialler.transport.send(deaf.address, frame);
      if (sent) taken++;
      return length > 0 && !sent;
    });
    assert(taken * data.length < 64 << 20, `${taken} frames were taken`);
    await dialler.transport.close();
    await deaf.close();
  });

  it("gets a new connection after GOAWAY (H128)", async () => {
    let streams = 0;
    const leaving = await serve((stream) => {
      streams++;
      stream.on("error", () => {});
      stream.on("data", () => {});
      stream.respond({
        ":status": 200,
        "content-type": CONTENT_TYPE,
      });
      stream.write(
        encodeControlFrame("accept", ACCEPT),
      );
      setTimeout(() => stream.session?.goaway(), 5);
    });
    const dialler = await host();
    await eventually("a new connection", () => {
      dialler.transport.send(leaving.address, BEAT);
      return streams >= 2;
    });
    await dialler.transport.close();
    await leaving.close();
  });
});
