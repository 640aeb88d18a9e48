/**
 * Tests connections between hosts with a shared secret, and attacks on them
 * (H130, H131, H135).
 */
import { once } from "node:events";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import {
  encodeFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
} from "../../../../src/codec/wire.ts";
import { withHeader } from "../../../support/codec/wire_fuzz.ts";
import type { ByteChannel } from "../../../../transports/link/channel.ts";
import {
  ByteBudget,
  FrameReader,
} from "../../../../transports/link/frame_reader.ts";
import { CipherState } from "../../../../transports/link/noise.ts";
import { RecordChannel } from "../../../../transports/link/secret.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { StreamChannel } from "../../../../transports/http/stream_channel.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import type { TcpTransportOptions } from "../../../../transports/tcp/mod.ts";
import { openStream } from "../../../support/transports/http/http_peer.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import { type Edit, Relay } from "../../../support/transports/relay.ts";
import {
  connectWithSecret,
  RESPONSE_BYTES,
  SECRET,
  SecretDialler,
} from "../../../support/transports/link/secret_peer.ts";
import { encodeHello } from "../../../support/transports/tcp/tcp_peer.ts";
import { RawListener, RawSocket } from "../../../support/raw_sockets.ts";
import { shakeHands } from "../../../support/transports/handshake.ts";

const DEPLOYMENT = "secret-plans";
const OTHER = "another secret with 32 bytes or more";

/** Starts a host that uses {@linkcode SECRET} by default. */
async function host(
  { address, isOpen, ...options }: TcpTransportOptions & {
    address?: string;
    isOpen?: true;
  } = {},
): Promise<Host> {
  const made = new Host(
    new TcpTransport({
      ...isOpen ? { insecure: true } : { secret: SECRET },
      ...options,
      tuning: { ...LONG_TIMEOUT.tuning, minBackoffMs: 5, ...options.tuning },
    }),
    {
      deployment: DEPLOYMENT,
      address: address ?? await freeAddress(),
      clientAddress: undefined,
    },
  );
  await made.start();
  return made;
}

/** Returns an ordered message, which stays on the data connection. */
function messageOf(term: number): Parameters<Host["transport"]["send"]>[1] {
  const message = { type: "timeoutNow", from: 1, to: 2, term } as const;
  return [{ group: 1, isOrdered: true, message }];
}

function termsOf(host: Host): number[] {
  return host.received.flatMap(({ envelopes }) => envelopes)
    .map(({ message }) => message.term);
}

function codesOf(host: Host): string[] {
  return host.refusals.map(({ code }) => code);
}

/** Waits until `dialler` reports that the connection was refused. */
async function rejection(dialler: Host, address: string): Promise<string> {
  const find = () =>
    dialler.states(address).find(({ type }) => type === "handshakeRefused");
  await eventually("the connection is refused", () => {
    dialler.transport.send(address, messageOf(1));
    return find() !== undefined;
  });
  const state = find();
  return state !== undefined && "reason" in state ? state.reason : "";
}

function close(...hosts: readonly Host[]): Promise<unknown> {
  return Promise.all(hosts.map((host) => host.transport.close()));
}

const KEY = new Uint8Array(32);

/** Returns a channel for records that reads and writes the given chunks. */
function recordsOn(
  { input = [], output = [] }: {
    readonly input?: Uint8Array[];
    readonly output?: Uint8Array[];
  },
): RecordChannel {
  const channel: ByteChannel = {
    remote: "test",
    read: () => Promise.resolve(input.shift() ?? null),
    write: (bytes) => Promise.resolve(void output.push(bytes)),
    end: () => Promise.resolve(),
    destroy: () => {},
  };
  const budget = new ByteBudget(1 << 20);
  const reader = new FrameReader(channel, budget);
  return new RecordChannel(channel, reader, {
    send: new CipherState(KEY),
    receive: new CipherState(KEY),
  });
}

describe("RecordChannel", () => {
  it("distinguishes the end of the stream from a broken connection", async () => {
    const output: Uint8Array[] = [];
    const sender = recordsOn({ output });
    await sender.write(new Uint8Array(100_000));
    await sender.end();
    assertEquals(output.length, 2);
    const readAll = async (input: Uint8Array[]) => {
      const receiver = recordsOn({ input });
      let length = 0;
      for (;;) {
        const bytes = await receiver.read();
        if (bytes === null) return length;
        length += bytes.length;
      }
    };
    assertEquals(await readAll([...output]), 100_000);
    await assertRejects(() => readAll(output.slice(0, 1)), Error, "broke");
    const [first = KEY] = output;
    const part = first.subarray(0, 1_000);
    await assertRejects(() => readAll([part]), Error, "broke");
  });
});

describe("A host with a shared secret", () => {
  it("and a host with another secret refuse each other and report the reason", async () => {
    const target = await host();
    const unknownPeer = await host({ secret: [OTHER] });
    const reason = await rejection(unknownPeer, target.address);
    assert(reason.includes("wrongSecret"), reason);
    assert(reason.includes("does not know"), reason);
    assertEquals(new Set(codesOf(target)), new Set(["wrongSecret"]));
    const texts = [reason, ...target.refusals.map(({ reason }) => reason)];
    for (const text of texts) {
      for (const hidden of [SECRET, OTHER, DEPLOYMENT]) {
        assert(!text.includes(hidden), text);
      }
    }
    assertEquals(target.received, []);
    await close(target, unknownPeer);
  });

  it("names its quotes as the likely cause, whichever host dials", async () => {
    const [plain, quoted] = [
      await host(),
      await host({ secret: `"${SECRET}"` }),
    ];
    const reasons = [
      await rejection(quoted, plain.address),
      await rejection(plain, quoted.address),
      quoted.refusals[0]?.reason,
      plain.refusals[0]?.reason,
    ];
    assertEquals(
      reasons.map((reason) => reason?.includes("includes its quotes")),
      [true, false, true, false],
    );
    assert(!reasons.join().includes(SECRET));
    await close(plain, quoted);
  });

  it("and a host without a secret refuse each other and report the reason", async () => {
    const [target, unknownPeer] = [
      await host(),
      await host({ isOpen: true }),
    ];
    for (
      const [from, to] of [
        [target, unknownPeer],
        [unknownPeer, target],
      ] as const
    ) {
      const reason = await rejection(from, to.address);
      assert(reason.includes("wrongSecret"), reason);
      assertEquals(new Set(codesOf(to)), new Set(["wrongSecret"]));
      assertEquals(to.received, []);
    }
    await close(target, unknownPeer);
  });

  it("responds to unknown peers over HTTP/2 with the status 403", async () => {
    const address = await freeAddress();
    const identity = { deployment: DEPLOYMENT, address };
    const target = new Host(new HttpTransport({ secret: [SECRET] }), identity);
    await target.start();
    const { session, stream, status } = openStream(address);
    const peer = { from: "a:1", deployment: DEPLOYMENT, target: address };
    stream.write(encodeHello(peer));
    assertEquals(await status, 403);
    session.destroy();
    assertEquals(codesOf(target), ["wrongSecret"]);
    await close(target);
  });

  it("refuses a replayed handshake over HTTP/2", async () => {
    const address = await freeAddress();
    const identity = { deployment: DEPLOYMENT, address };
    const target = new Host(new HttpTransport({ secret: [SECRET] }), identity);
    await target.start();
    const peer = { from: "a:1", deployment: DEPLOYMENT, target: address };
    const dialler = new SecretDialler();
    const { session, stream } = openStream(address);
    const send = async (bytes: Uint8Array): Promise<Uint8Array> => {
      const responded = once(stream, "data");
      stream.write(bytes);
      return (await responded)[0];
    };
    dialler.finish(await send(dialler.proof));
    const hello = dialler.record(encodeHello(peer));
    await send(hello);
    session.destroy();
    const again = openStream(address);
    again.stream.write(dialler.proof);
    again.stream.write(hello);
    await again.closed;
    again.session.destroy();
    assertEquals(codesOf(target), ["wrongSecret"]);
    await close(target);
  });

  it("runs only one key exchange for copies of a first message", async () => {
    const target = await host();
    const { proof } = new SecretDialler();
    const kinds = await Promise.all([1, 2, 3].map(async () => {
      const socket = await RawSocket.open(target.address);
      socket.write(proof);
      const response = await socket.read(RESPONSE_BYTES);
      await socket.destroy();
      return response[4];
    }));
    await close(target);
    const { acceptorProof, refusal } = FRAME_KIND;
    assertEquals(kinds.sort(), [refusal, refusal, acceptorProof]);
  });

  it("raises the limits of an HTTP/2 stream only after the hello", async () => {
    let isRaised = false;
    const channel = new StreamChannel(new ReadableStream(), {
      remote: "test",
      checkPeer: () => null,
      openStream: () => ({
        accept: () => isRaised = true,
        linger: () => Promise.resolve(),
        reset() {},
      }),
    });
    const sent = channel.sendHandshakeResponse(new Uint8Array(1), null);
    assertEquals([(await channel.response).status, isRaised], [200, false]);
    channel.authenticated();
    assert(isRaised);
    channel.destroy();
    await sent;
  });

  it("tells an unknown peer neither its deployment nor its address", async () => {
    const target = await host();
    const socket = await RawSocket.open(target.address);
    const peer = { from: "a:1", deployment: "guess", target: "b:1" };
    socket.write(encodeHello(peer));
    await socket.closed();
    const answer = new TextDecoder().decode(await socket.read(Infinity));
    assert(answer.includes("wrongSecret"), answer);

    const listener = await RawListener.open();
    let said = "";
    listener.onData = (socket, bytes) => {
      said += new TextDecoder().decode(bytes);
      socket.write(bytes);
    };
    const reason = await rejection(target, listener.address);
    assert(reason.includes("did not prove"), reason);
    assert(said.length > 0);
    for (const text of [answer, said]) {
      assert(!text.includes(DEPLOYMENT) && !text.includes(target.address));
    }
    await close(target);
    await listener.close();
  });

  it("disconnects a peer that authenticates but sends no hello", async () => {
    const target = await host({ tuning: { handshakeTimeoutMs: 1_000 } });
    let attempts = 1;
    // If the machine pauses, the exchange of proofs can exceed its time limit.
    const connect = () =>
      connectWithSecret(target.address).catch(() => undefined);
    let peer = await connect();
    for (; peer === undefined; attempts++) {
      assert(attempts < 10, "the proof always fails");
      peer = await connect();
    }
    await peer.socket.closed();
    const codes = Array(attempts).fill("handshakeTimeout");
    assertEquals(codesOf(target), codes);
    await close(target);
  });

  it("limits the number of peers that authenticate but send no hello", async () => {
    const target = await host({ tuning: { maxHalfOpen: 2 } });
    const peers = [];
    for (let i = 0; i < 5; i++) {
      peers.push(await connectWithSecret(target.address));
    }
    await eventually("room", () => target.refusals.length === 3);
    assertEquals(new Set(codesOf(target)), new Set(["tooManyConnections"]));
    await close(target);
    for (const { socket } of peers) await socket.closed();
  });

  it("reports the error if it cannot read its secrets, and tells the peer nothing", async () => {
    let isReadable = true;
    const target = await host({
      secret: () => {
        if (isReadable) return [SECRET];
        throw new Error("Cannot read the file of the secret");
      },
    });
    isReadable = false;
    const socket = await RawSocket.open(target.address);
    socket.write(withHeader([], FRAME_KIND.diallerProof));
    await socket.closed();
    assertEquals((await socket.read(1)).length, 0);
    assertEquals(target.refusals, [{
      code: "handlerFailed",
      reason: "Cannot read the file of the secret",
    }]);
    await eventually("the host reports it for its own connections", () => {
      target.transport.send("127.0.0.1:1", messageOf(1));
      return target.states("127.0.0.1:1").length > 0;
    });
    await close(target);
  });
});

describe("The option `secret`", () => {
  it("is refused if a secret is too short or there are too many, and the error shows no secret", () => {
    const short = "hidden".repeat(5);
    const long = "hidden".repeat(6);
    for (const secret of [[], [short], [long, short], [long, long, long]]) {
      const error = assertThrows(
        () => new TcpTransport({ secret }),
        RangeError,
        "secret",
      );
      assert(!error.message.includes("hidden"), error.message);
    }
    new TcpTransport({ secret: ["é".repeat(16), long] });
  });

  it("is refused if it is missing or empty, instead of switching the protection off", () => {
    for (const secret of [undefined, "", () => undefined, () => ""]) {
      assertThrows(() => new TcpTransport({ secret }), RangeError, "secret");
    }
  });

  it("is read up front, so that a missing file prevents startup", () => {
    const secret = () => {
      throw new Error("Cannot read the file of the secret");
    };
    for (const Transport of [TcpTransport, HttpTransport]) {
      assertThrows(() => new Transport({ secret }), Error, "Cannot read");
    }
  });

  it("can be rotated in three steps without a refused connection", async () => {
    const secrets = [[SECRET], [SECRET], [SECRET]];
    const hosts = [
      await host({ secret: () => secrets[0] ?? [] }),
      await host({ secret: () => secrets[1] ?? [] }),
      await host({ secret: () => secrets[2] ?? [] }),
    ];
    const connectAll = async () => {
      for (const from of hosts) {
        for (const to of hosts) {
          if (from === to) continue;
          await shakeHands(from, to);
          await from.connect(to);
        }
      }
    };
    await connectAll();
    for (const step of [[SECRET, OTHER], [OTHER, SECRET], [OTHER]]) {
      for (const at of secrets.keys()) {
        secrets[at] = step;
        await connectAll();
      }
    }
    for (const one of hosts) assertEquals(one.refusals, []);
    secrets[0] = [SECRET];
    const [first, second] = hosts;
    assert(first !== undefined && second !== undefined);
    await assertRejects(() => shakeHands(first, second), Error, "wrongSecret");
    await close(...hosts);
  });
});

/** Two hosts with an attacker between them. */
class Scene {
  readonly relay: Relay;
  readonly target: Host;
  readonly dialler: Host;
  #lastTerm = 0;

  private constructor(relay: Relay, target: Host, dialler: Host) {
    this.relay = relay;
    this.target = target;
    this.dialler = dialler;
  }

  static async open(): Promise<Scene> {
    const relay = await Relay.open();
    relay.target = await freeAddress();
    const target = await host({
      listen: relay.target,
      address: relay.address,
    });
    return new Scene(relay, target, await host());
  }

  /** Sends messages with growing terms until the condition is true. */
  async sendUntil(what: string, condition: () => boolean): Promise<void> {
    await eventually(what, () => {
      const message = messageOf(++this.#lastTerm);
      this.dialler.transport.send(this.target.address, message);
      return condition();
    });
  }

  /**
   * Checks that the target has received messages unchanged, in order and only
   * once.
   */
  checkReceived(): void {
    const terms = termsOf(this.target);
    const ordered = [...new Set(terms)].sort((a, b) => a - b);
    assertEquals(terms, ordered);
    assert(terms.every((term) => term > 0 && term <= this.#lastTerm));
  }

  async close(): Promise<void> {
    await close(this.target, this.dialler);
    await this.relay.close();
  }
}

function flip(frame: Uint8Array, at: number): Uint8Array {
  const changed = frame.slice();
  const index = at < 0 ? frame.length + at : at;
  changed[index] = (changed[index] ?? 0) ^ 1;
  return withHeader(changed.subarray(FRAME_HEADER_BYTES), changed[4]);
}

describe("An attacker between two hosts with a shared secret", () => {
  const held: Uint8Array[] = [];
  const third =
    (edit: (frame: Uint8Array) => readonly Uint8Array[]): Edit => (frame, at) =>
      at === 3 ? edit(frame) : [frame];
  const strange = encodeFrame(messageOf(999_999));
  const attacks: Readonly<Record<string, Edit>> = {
    "change the payload of a record": third((
      frame,
    ) => [flip(frame, FRAME_HEADER_BYTES)]),
    "change the tag of a record": third((frame) => [flip(frame, -1)]),
    "change the kind of a record": third((frame) => [flip(frame, 4)]),
    "insert a frame": third((frame) => [strange, frame]),
    "insert a record": third((frame) => [
      withHeader([...new Uint8Array(32), ...strange], FRAME_KIND.record),
      frame,
    ]),
    "shorten a record": third((
      frame,
    ) => [
      withHeader(frame.subarray(FRAME_HEADER_BYTES).slice(0, 16), frame[4]),
    ]),
    "change the dialler's key": (
      frame,
      at,
    ) => [at === 0 ? flip(frame, FRAME_HEADER_BYTES) : frame],
    "remove a record": third(() => []),
    "repeat a record": third((frame) => [frame, frame]),
    "exchange two records": (frame, at) => {
      if (at !== 3) return [frame, ...held.splice(0)];
      held.push(frame);
      return [];
    },
    "change the hello": (frame, at) => [at === 1 ? flip(frame, -9) : frame],
  };
  for (const [what, edit] of Object.entries(attacks)) {
    it(`cannot ${what}`, async () => {
      const scene = await Scene.open();
      const { relay, target } = scene;
      relay.editRequest = edit;
      await scene.sendUntil(
        "the record is refused",
        () => target.refusals.length > 0,
      );
      relay.editRequest = (frame) => [frame];
      const count = target.received.length;
      await scene.sendUntil(
        "the hosts are connected again",
        () => target.received.length > count,
      );
      assertEquals(new Set(codesOf(target)), new Set(["wrongSecret"]));
      scene.checkReceived();
      await scene.close();
    });
  }

  it("cannot change the response to a hello", async () => {
    const scene = await Scene.open();
    const { relay, target, dialler } = scene;
    relay.editResponse = (frame, at) => [at === 1 ? flip(frame, -1) : frame];
    const reason = await rejection(dialler, target.address);
    assert(reason.includes("tag is wrong"), reason);
    assertEquals(target.received, []);
    await scene.close();
  });

  it("cannot replay a recorded connection", async () => {
    const scene = await Scene.open();
    const { relay, target } = scene;
    const recorded: Uint8Array[] = [];
    relay.editRequest = (frame) => {
      recorded.push(frame);
      return [frame];
    };
    await scene.sendUntil(
      "messages arrive",
      () => target.received.length > 2,
    );
    await close(scene.dialler);
    // Only the first host remembers the handshake.
    for (const victim of [target, await host()]) {
      const socket = await RawSocket.open(
        victim === target ? relay.target : victim.address,
      );
      for (const frame of recorded) socket.write(frame);
      await eventually("a refusal", () => victim.refusals.length > 0);
      await socket.closed();
      assertEquals(codesOf(victim), ["wrongSecret"]);
      await close(victim);
    }
    scene.checkReceived();
    await scene.close();
  });

  it("cannot reflect a host's proof back to it", async () => {
    const [dialler, listener] = [await host(), await RawListener.open()];
    listener.onData = (socket, bytes) => {
      const proof = bytes.subarray(FRAME_HEADER_BYTES);
      socket.write(withHeader(proof, FRAME_KIND.acceptorProof));
    };
    const reason = await rejection(dialler, listener.address);
    assert(reason.includes("did not prove"), reason);
    await close(dialler);
    await listener.close();
  });

  it("cannot reflect a host's records back to it", async () => {
    const scene = await Scene.open();
    const { relay, target, dialler } = scene;
    let hello: Uint8Array;
    relay.editRequest = (frame) => [hello = frame];
    relay.editResponse = (frame, at) => [at === 1 ? hello : frame];
    const reason = await rejection(dialler, target.address);
    await scene.close();
    assert(reason.includes("tag is wrong"), reason);
  });

  it("cannot connect a host with itself", async () => {
    const relay = await Relay.open();
    const dialler = await host();
    relay.target = dialler.address;
    const reason = await rejection(dialler, relay.address);
    assert(reason.includes("wrongTarget"), reason);
    assertEquals(dialler.received, []);
    await close(dialler);
    await relay.close();
  });
});
