/**
 * Tests attacks on the TCP port. Each attacker is refused and reported. Other
 * peers are not affected (H126, H128, H131-H136).
 */
import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import {
  encodeControlFrame,
  encodeFrame,
  encodeRawFrame,
  FRAME_KIND,
  PROTOCOL_VERSIONS,
} from "../../../../src/codec/wire.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import type { TcpTransportOptions } from "../../../../transports/tcp/mod.ts";
import { damagedFrame, headerFor } from "../../../support/codec/wire_fuzz.ts";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import { mergeOptions } from "../../../support/transports/options.ts";
import {
  completeHandshake,
  encodeHello,
} from "../../../support/transports/tcp/tcp_peer.ts";
import { usedBytes } from "../../../support/codec/wire_fuzz.ts";
import { drawFrom } from "../../../support/random.ts";
import { RawListener, RawSocket } from "../../../support/raw_sockets.ts";

const ACCEPT = { version: 1, clientAddress: null, storageId: null };
const DEPLOYMENT = "d";
const FROM = "attacker:1";

async function host(options: TcpTransportOptions = {}): Promise<Host> {
  const address = await freeAddress();
  const made = new Host(
    new TcpTransport({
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

/** A target host and a correct peer that stays connected to it. */
class Scene {
  readonly target: Host;
  readonly good: Host;
  /** Addresses of attackers that may also send valid messages. */
  readonly heard = new Set<string>();

  constructor(target: Host, good: Host) {
    this.target = target;
    this.good = good;
  }

  static async open(options: TcpTransportOptions = {}): Promise<Scene> {
    // On a busy host, responses to pings can be late.
    const good = await host({
      tuning: { keepaliveMs: 2_000 },
      // This keeps it on one connection, because the tests count them.
      idleMs: 600_000,
    });
    const scene = new Scene(await host(options), good);
    await scene.good.connect(scene.target);
    return scene;
  }

  get peer(): { target: string; from: string; deployment: string } {
    return { target: this.target.address, from: FROM, deployment: DEPLOYMENT };
  }

  codes(): string[] {
    return this.target.refusals.map(({ code }) => code);
  }

  /**
   * Checks that the host `good` has kept its first connection, and that the
   * target has received messages only from this host and from `heard`.
   */
  async unharmed(): Promise<void> {
    await this.good.connect(this.target);
    const states = this.good.statesSinceConnected(this.target.address);
    assertEquals(states.map(({ type }) => type), ["connected"]);
    const unknownPeers = this.target.received.filter(({ address }) =>
      address !== this.good.address && !this.heard.has(address)
    );
    assertEquals(unknownPeers, []);
  }

  async close(): Promise<void> {
    await Promise.all([
      this.target.transport.close(),
      this.good.transport.close(),
    ]);
  }
}

describe("the TCP port", () => {
  let scene: Scene;
  before(async () => {
    scene = await Scene.open();
  });
  after(() => scene.close());

  /**
   * Sends `bytes` as the first bytes of a new connection. Returns the response
   * and the reported code.
   */
  async function refusal(
    bytes: Uint8Array,
  ): Promise<{ code: string | undefined; response: Uint8Array }> {
    const count = scene.codes().length;
    const socket = await RawSocket.open(scene.target.address);
    socket.write(bytes);
    await socket.closed();
    await eventually("a refusal", () => scene.codes().length > count);
    return { code: scene.codes()[count], response: await socket.read(5) };
  }

  it("refuses a hello with a forged length without allocating memory for it", async () => {
    const forged = new Uint8Array([255, 255, 255, 255, FRAME_KIND.hello]);
    const earlier = usedBytes();
    for (let i = 0; i < 20; i++) {
      const { code } = await refusal(forged);
      assertEquals(code, "frameTooLarge");
    }
    assert(usedBytes() - earlier < 256 << 20);
    const above = new Uint8Array([0, 0, 0x10, 1, FRAME_KIND.hello]);
    assertEquals((await refusal(above)).code, "frameTooLarge");
    await scene.unharmed();
  });

  it("responds with a refusal if the first data is not a hello", async () => {
    const http = new TextEncoder().encode("\0\0\0\x10GET / HTTP/1.1\r\n\r\n");
    const beat = encodeFrame([{ group: 1, message: SAMPLES.heartbeat }]);
    const odd = encodeRawFrame(FRAME_KIND.hello, ["balsa", 1]);
    for (const bytes of [http, beat, odd]) {
      const { code, response } = await refusal(bytes);
      assertEquals(code, "malformedFrame");
      assertEquals(response[4], FRAME_KIND.refusal);
    }
    await scene.unharmed();
  });

  it("refuses a hello for another target, version or deployment", async () => {
    const hello = {
      protocol: "balsa",
      versions: PROTOCOL_VERSIONS,
      deployment: DEPLOYMENT,
      address: FROM,
      clientAddress: null,
      storageId: null,
      target: scene.target.address,
      purpose: "messages",
    } as const;
    const cases = [
      [{ ...hello, target: "elsewhere:1" }, "wrongTarget"],
      [{ ...hello, address: scene.target.address }, "wrongTarget"],
      [{ ...hello, versions: { min: 90, max: 91 } }, "wrongVersion"],
      [{ ...hello, deployment: "D" }, "wrongDeployment"],
    ] as const;
    for (const [value, expected] of cases) {
      const frame = encodeControlFrame("hello", value);
      const { code, response } = await refusal(frame);
      assertEquals(code, expected);
      assertEquals(response[4], FRAME_KIND.refusal);
    }
    const addresses = scene.target.refusals.map(({ address }) => address);
    const expected = cases.map(([{ address }]) => address);
    assertEquals(addresses.slice(-cases.length), expected);
    await scene.unharmed();
  });

  it("survives 3 000 damaged frames, several per connection", async () => {
    const draw = drawFrom(77);
    const from = "damaged:1";
    // The target may read the last frames only after the end of the test.
    scene.heard.add(from);
    let sent = 0;
    while (sent < 3_000) {
      const socket = await completeHandshake({ ...scene.peer, from });
      for (let i = 0; i < 10; i++, sent++) socket.write(damagedFrame(draw));
      await socket.destroy();
    }
    assert(scene.codes().length > 0);
    const others = scene.target.received.filter(({ address }) =>
      address === from
    );
    // Some damaged frames are still valid. They are delivered with the address
    // from the sender's handshake (H131).
    assert(others.length > 0);
    await scene.unharmed();
  });

  it("accepts a hello and a frame that arrive byte by byte", async () => {
    const socket = await RawSocket.open(scene.target.address);
    const from = "slow:1";
    for (const byte of encodeHello({ ...scene.peer, from })) {
      socket.write(new Uint8Array([byte]));
    }
    await socket.read(5);
    const frame = encodeFrame([{ group: 1, message: SAMPLES.appendEntries }]);
    for (const byte of frame) socket.write(new Uint8Array([byte]));
    const heard = () =>
      scene.target.received.filter(({ address }) => address === from);
    await eventually("the frame", () => heard().length === 1);
    assertEquals(heard()[0]?.envelopes, [
      { group: 1, message: SAMPLES.appendEntries },
    ]);
    scene.target.received.length = 0;
    await socket.destroy();
    await scene.unharmed();
  });
});

describe("the limits of the TCP port", () => {
  async function withScene(
    options: TcpTransportOptions,
    body: (scene: Scene) => Promise<void>,
  ): Promise<void> {
    const scene = await Scene.open(options);
    try {
      await body(scene);
    } finally {
      await scene.close();
    }
  }

  it("end a handshake that takes too long", () =>
    withScene({ tuning: { handshakeTimeoutMs: 100 } }, async (scene) => {
      const socket = await RawSocket.open(scene.target.address);
      socket.write(encodeHello(scene.peer).subarray(0, 9));
      await socket.closed();
      // On a busy host, the correct peer can exceed the time limit too.
      assertEquals(new Set(scene.codes()), new Set(["handshakeTimeout"]));
      await scene.unharmed();
    }));

  it("close silent connections to make room for new ones", () =>
    withScene({ tuning: { maxHalfOpen: 3 } }, async (scene) => {
      const silent: RawSocket[] = [];
      for (let i = 0; i < 10; i++) {
        silent.push(await RawSocket.open(scene.target.address));
      }
      await eventually("room", () => scene.codes().length === 7);
      assertEquals(new Set(scene.codes()), new Set(["tooManyConnections"]));
      const honest = await completeHandshake(scene.peer);
      for (const socket of [...silent, honest]) await socket.destroy();
      await scene.unharmed();
    }));

  it("restrict the number of connections", () =>
    withScene({ tuning: { maxInbound: 3 } }, async (scene) => {
      const peers = [
        await completeHandshake(scene.peer),
        await completeHandshake(scene.peer),
      ];
      const fourth = await RawSocket.open(scene.target.address);
      await fourth.closed();
      assertEquals(scene.codes(), ["tooManyConnections"]);
      for (const socket of peers) await socket.destroy();
      await scene.unharmed();
    }));

  it("restrict the number of connections from one host, whatever ports it claims", () =>
    withScene({ tuning: { maxInbound: 32 } }, async (scene) => {
      const open = (host: string, port: number) =>
        completeHandshake({ ...scene.peer, from: `${host}:${port}` });
      const sockets: RawSocket[] = [];
      for (let port = 1; port <= 16; port++) {
        sockets.push(await open("attacker", port));
      }
      for (let port = 17; port <= 40; port++) {
        await assertRejects(() => open("attacker", port));
      }
      assertEquals(new Set(scene.codes()), new Set(["tooManyConnections"]));
      sockets.push(await open("restarted", 1));
      for (const socket of sockets) await socket.destroy();
      await scene.unharmed();
    }));

  it("restrict the memory for the incomplete frames of one host", () => {
    const options = {
      maxFrameBytes: 1 << 20,
      tuning: { maxReceiveBytes: 2 << 20 },
    };
    return withScene(options, async (scene) => {
      const sockets: RawSocket[] = [];
      for (let count = 1; count <= 3; count++) {
        const socket = await completeHandshake(scene.peer);
        sockets.push(socket);
        socket.write(headerFor(960 << 10));
        socket.write(new Uint8Array(900 << 10));
      }
      await eventually("two refusals", () => scene.codes().length === 2);
      const data = new Uint8Array(500 << 10);
      const entries = [{ type: "command", term: 1, index: 8, data } as const];
      const message = { ...SAMPLES.appendEntries, entries };
      scene.good.transport.send(scene.target.address, [{ group: 2, message }]);
      await eventually(
        "another host's frame arrives",
        () => scene.target.received.at(-1)?.envelopes[0]?.group === 2,
      );
      for (const socket of sockets) await socket.destroy();
      await scene.unharmed();
    });
  });

  it("restrict the total memory for the incomplete frames of all connections", () =>
    withScene({ tuning: { maxReceiveBytes: 16 << 20 } }, async (scene) => {
      const header = headerFor(15 << 20);
      const half = new Uint8Array(8 << 20);
      const sockets: RawSocket[] = [];
      for (let i = 0; i < 3; i++) {
        const socket = await completeHandshake(scene.peer);
        socket.write(header);
        socket.write(half);
        sockets.push(socket);
      }
      await eventually("a refusal", () => scene.codes().length > 0);
      assertEquals(scene.codes()[0], "frameTooLarge");
      for (const socket of sockets) await socket.destroy();
      await scene.unharmed();
    }));

  it("close the connection of a peer that has disappeared", () =>
    withScene(
      { tuning: { keepaliveMs: 20, maxMissedPings: 1 } },
      async (scene) => {
        await scene.target.transport.close();
        const target = await host({
          tuning: { keepaliveMs: 20, maxMissedPings: 1 },
        });
        const silent = await completeHandshake({
          ...scene.peer,
          target: target.address,
        });
        await silent.closed();
        await target.transport.close();
      },
    ));
});

describe("a peer of the TCP transport", () => {
  it("is reported as unreachable if it reads everything and acknowledges no pings (H128)", async () => {
    const options = { tuning: { keepaliveMs: 20, maxMissedPings: 2 } };
    const dialler = await host(options);
    const listener = await RawListener.open();
    listener.onData = (socket, bytes) => {
      // Accept the hello, but acknowledge no pings.
      if (bytes[4] === FRAME_KIND.hello) {
        socket.write(
          encodeControlFrame("accept", ACCEPT),
        );
      }
    };
    const beat = [{ group: 1, message: SAMPLES.heartbeat }];
    await eventually("it is found out", () => {
      dialler.transport.send(listener.address, beat);
      return dialler.states(listener.address).some((state) =>
        state.type === "unreachable" && state.reason === "no response to pings"
      );
    });
    await dialler.transport.close();
    await listener.close();
  });

  it("is reported as late if it does not acknowledge three pings, and as connected when it responds again", async () => {
    const dialler = await host({ tuning: { keepaliveMs: 20 } });
    const listener = await RawListener.open();
    const states = () =>
      dialler.states(listener.address).map((state) =>
        state.type === "unreachable" && state.isOpen ? "late" : state.type
      );
    listener.onData = (socket, bytes) => {
      if (bytes[4] === FRAME_KIND.hello) {
        socket.write(
          encodeControlFrame("accept", ACCEPT),
        );
      } else if (states().includes("late")) {
        socket.write(encodeControlFrame("pong", 0));
      }
    };
    dialler.transport.send(listener.address, []);
    await eventually("it responds again", () => states().length === 3);
    assertEquals(states(), ["connected", "late", "connected"]);
    await dialler.transport.close();
    await listener.close();
  });

  it("cannot make the sender's queue exceed its limit, even if the peer reads nothing (H36, H126)", async () => {
    const dialler = await host({
      maxFrameBytes: 1 << 20,
      tuning: { maxQueueBytes: 2 << 20 },
    });
    const listener = await RawListener.open();
    listener.onData = (socket, bytes) => {
      if (bytes[4] !== FRAME_KIND.hello) return;
      socket.write(
        encodeControlFrame("accept", ACCEPT),
      );
      socket.pause();
    };
    const data = new Uint8Array(256 << 10);
    const message = {
      ...SAMPLES.appendEntries,
      entries: [{ type: "command", term: 1, index: 8, data } as const],
    };
    let taken = 0;
    await eventually("the queue is full", () => {
      const { length } = dialler.states(listener.address);
      const sent = dialler.transport.send(listener.address, [
        { group: 1, message },
      ]);
      if (sent) taken++;
      return length > 0 && !sent;
    });
    // `taken` also counts frames in the buffers of the operating system, and
    // frames that `send` accepted before the connection was open.
    assert(taken * data.length < 64 << 20, `${taken} frames were taken`);
    await dialler.transport.close();
    await listener.close();
  });

  it("does not get a message that `send` refused because the queue was full (H104)", async () => {
    const target = await host();
    const size = 1 << 20;
    const dialler = await host({
      maxFrameBytes: size,
      tuning: { maxQueueBytes: size },
    });
    await dialler.connect(target);
    const data = new Uint8Array(300 << 10);
    const message = {
      ...SAMPLES.appendEntries,
      entries: [{ type: "command", term: 1, index: 8, data } as const],
    };
    // Call `send` in a single turn of the event loop, so that the queue cannot
    // shrink between the calls.
    const send = () =>
      dialler.transport.send(target.address, [{ group: 1, message }]);
    let taken = 0;
    while (send()) taken++;
    assertEquals(taken, 3);
    const groups = () =>
      target.received.flatMap(({ envelopes }) => envelopes)
        .flatMap(({ group, message: { type } }) =>
          type === message.type ? group : []
        );
    await eventually("the queue is empty", () => {
      dialler.transport.send(target.address, [{ group: 2, message }]);
      return groups().includes(2);
    });
    assertEquals(groups().indexOf(2), taken);
    await dialler.transport.close();
    await target.transport.close();
  });

  it("gets the state `handshakeRefused` if it refuses the hello, and is dialled again after a pause", async () => {
    const dialler = await host({
      tuning: { minBackoffMs: 5, maxBackoffMs: 10 },
    });
    const listener = await RawListener.open();
    listener.onData = (socket) => {
      const refusal = { code: "wrongDeployment", message: "not yours" };
      socket.write(encodeControlFrame("refusal", refusal));
    };
    dialler.transport.send(listener.address, []);
    await eventually("it is tried again", () => listener.accepted >= 3);
    const states = dialler.states(listener.address);
    assert(states.length > 0);
    for (const state of states) {
      assertEquals(state.type, "handshakeRefused");
      assert("reason" in state && state.reason.includes("not yours"));
    }
    await dialler.transport.close();
    await listener.close();
  });
});

describe("a host whose receive handler throws", () => {
  it("closes only the connection that caused the error, and reports the error (H125)", async () => {
    const scene = await Scene.open();
    const socket = await completeHandshake(scene.peer);
    const { target } = scene;
    const receive = target.receive.bind(target);
    target.receive = (address, envelopes, storageId) => {
      if (address === FROM) throw new Error("Cannot step: broken");
      receive(address, envelopes, storageId);
    };
    socket.write(encodeFrame([{ group: 1, message: SAMPLES.heartbeat }]));
    await socket.closed();
    assertEquals(scene.codes(), ["handlerFailed"]);
    await scene.unharmed();
    await scene.close();
  });
});
