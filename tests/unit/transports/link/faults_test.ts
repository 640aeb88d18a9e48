/**
 * Tests that a peer cannot harm a host by vanishing, by failing repeatedly, or
 * by being slow. Connections and clock are simulated, so that the tests can
 * check times.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { PeerState } from "../../../../src/contracts/transport.ts";
import type { Host } from "../../../../src/testing/suites/transport_host.ts";
import { microtasks } from "../../../support/host/world.ts";
import {
  SAMPLES,
  sampleSnapshot,
} from "../../../../src/testing/suites/transport_samples.ts";
import { headerFor } from "../../../support/codec/wire_fuzz.ts";
import { encodeHello } from "../../../support/transports/tcp/tcp_peer.ts";
import { Network, SLOW_BYTES_PER_MS } from "./network.ts";

async function pair(): Promise<{ network: Network; from: Host; to: Host }> {
  const network = new Network();
  const [from, to] = [await network.host("a:1"), await network.host("b:1")];
  return { network, from, to };
}

const OLD = "an old secret with 32 bytes or more";
const NEW = "the new secret with 32 bytes or more";

const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

/** Returns a frame with one log entry. */
function entryOf(bytes: number): Parameters<Host["transport"]["send"]>[1] {
  const data = new Uint8Array(bytes);
  const entries = [{ type: "command", term: 1, index: 8, data } as const];
  return [{ group: 2, message: { ...SAMPLES.appendEntries, entries } }];
}

function describeState(state: PeerState): string {
  return state.type === "unreachable" ? state.reason : state.type;
}

describe("a peer", () => {
  it("that vanishes is noticed within 2 s, although all writes succeed", async () => {
    const { network, from, to } = await pair();
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(1_000, send);
    network.condition = "lost";
    for (const end of network.dials) end.condition = "lost";
    await network.run(2_000, send);
    assertEquals(from.states(to.address).map(describeState), [
      "connected",
      "late responses to pings",
    ]);
  });

  it("whose process ends is reported as refused at once, even if its port resets a connection first", async () => {
    const { network, from, to } = await pair();
    await network.run(2_000, () => from.transport.send(to.address, BEAT));
    network.kill(to.address);
    await microtasks();
    const last = from.states(to.address).at(-1);
    assert(last?.type === "unreachable" && last.refused);
  });

  for (const condition of ["clear", "lost"] as const) {
    const how = condition === "clear" ? "ends" : "vanishes";
    it(`that ${how} after its last message is forgotten (H126)`, async () => {
      const { network, from, to } = await pair();
      const send = () => from.transport.send(to.address, BEAT);
      await network.run(1_000, send);
      network.condition = condition;
      for (const end of network.dials) end.condition = condition;
      network.kill(to.address);
      await network.run(500, send);
      await network.run(30_000);
      const { length } = network.dials;
      await network.run(30_000);
      assertEquals(network.dials.length, length);
      // A link that knows that its peer is down would refuse this frame.
      const ordered = BEAT.map((beat) => ({ ...beat, isOrdered: true }));
      assert(from.transport.send(to.address, ordered));
    });
  }

  it("gets a new connection within 2 s if the old ones lose all data", async () => {
    const { network, from, to } = await pair();
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(1_000, send);
    for (const end of network.dials) end.condition = "lost";
    await network.run(2_000, send);
    assertEquals(from.states(to.address).map(describeState), [
      "connected",
      "late responses to pings",
      "the connection was lost",
      "connected",
    ]);
    from.transport.send(to.address, entryOf(1 << 19));
    await network.run(10);
    assertEquals(to.received.at(-1)?.envelopes[0]?.group, 2);
  });

  it("that does not respond is dialled repeatedly, but with only one attempt at a time", async () => {
    const { network, from, to } = await pair();
    const send = () => from.transport.send(to.address, BEAT);
    network.condition = "lost";
    await network.run(20_000, send);
    // Each attempt takes 2 000 ms, and each pause 25 to 250 ms.
    const { length } = network.dials;
    assert(length >= 9 && length <= 10, `${length} attempts`);
    network.condition = "clear";
    await network.run(2_250, send);
    assertEquals(from.states(to.address).at(-1)?.type, "connected");
  });

  it("whose connections break after each handshake is redialled with backoff", async () => {
    const { network, from, to } = await pair();
    for (const host of [from, to]) {
      host.receive = () => {
        throw new Error("Cannot step: broken");
      };
    }
    await network.run(5_000, () => {
      from.transport.send(to.address, BEAT);
      to.transport.send(from.address, BEAT);
    });
    // Both hosts dial after pauses of 125 to 250 ms, and of less at first.
    assert(network.dials.length <= 90, `${network.dials.length} attempts`);
  });

  it("that stops reading fills only its own queue and does not delay other peers", async () => {
    const { network, from, to } = await pair();
    const other = await network.host("c:1");
    from.transport.send(to.address, BEAT);
    from.transport.send(other.address, BEAT);
    await network.run(500);
    const [stuck] = network.dials;
    assert(stuck);
    stuck.condition = "stuck";
    const frame = entryOf(10_000);
    let taken = 0;
    let sent = 0;
    await network.run(4_000, () => {
      for (let i = 0; i < 10; i++) {
        if (from.transport.send(to.address, frame)) taken++;
      }
      assert(from.transport.send(other.address, BEAT));
      sent++;
    });
    assert(taken * 10_000 <= 2 << 20, `${taken} frames were taken`);
    assertEquals(other.received.length, 1 + sent);
  });

  it("gets messages larger than `maxQueueBytes` if its queue is empty", async () => {
    const { network, from, to } = await pair();
    from.transport.send(to.address, BEAT);
    await network.run(10);
    // Each message fits into a frame of 1 MiB, but the queue has only 2 MiB.
    const messages = [1, 2, 3].flatMap(() => entryOf(900_000));
    assert(from.transport.send(to.address, messages));
    assert(!from.transport.send(to.address, messages));
    await network.run(10);
    assertEquals(to.received.length, 1 + messages.length);
  });

  it("gets all messages, although the first connection takes a long time to open (H104)", async () => {
    const { network, from, to } = await pair();
    network.condition = "distant";
    let requestId = 0;
    await network.run(200, () => {
      const message = { ...SAMPLES.proposeResponse, requestId: ++requestId };
      from.transport.send(to.address, [{ group: 1, message }]);
      from.transport.send(to.address, BEAT);
    });
    await network.run(1_000);
    const responses = to.received.flatMap(({ envelopes }) => envelopes)
      .filter(({ message }) => message.type === "proposeResponse");
    assertEquals(responses.length, requestId);
  });

  it("never gets order-sensitive messages over the control connection", async () => {
    const { network, from, to } = await pair();
    await network.run(200, () => from.transport.send(to.address, BEAT));
    for (const end of network.dials.slice(0, 1)) end.condition = "lost";
    await network.run(400, () => from.transport.send(to.address, BEAT));
    const ordered = { group: 2, isOrdered: true, message: SAMPLES.heartbeat };
    const unordered = { group: 3, message: SAMPLES.heartbeat };
    assert(from.transport.send(to.address, [ordered, unordered]));
    await network.run(10);
    assertEquals(to.received.at(-1)?.envelopes, [unordered]);
  });

  it("never gets the messages that were queued during a failed first dial", async () => {
    const network = new Network();
    const from = await network.host("a:1");
    assert(from.transport.send("b:1", entryOf(1)));
    await network.run(10);
    const to = await network.host("b:1");
    from.transport.send(to.address, BEAT);
    await network.run(500);
    assertEquals(to.received.flatMap(({ envelopes }) => envelopes), BEAT);
  });

  it("never gets the entries that were sent while it was known to be down", async () => {
    const { network, from, to } = await pair();
    await network.run(2_000, () => from.transport.send(to.address, BEAT));
    network.kill(to.address);
    await microtasks();
    const message = { ...SAMPLES.appendEntries, entries: [] };
    const probe = [{ group: 2, message }];
    const accepted = [entryOf(1), probe, BEAT].map((frame) =>
      from.transport.send(to.address, frame)
    );
    await network.run(300);
    const restarted = await network.host(to.address);
    await network.run(2_000);
    assertEquals(restarted.envelopes, [...probe, ...BEAT]);
    assertEquals(accepted, [false, true, true]);
  });

  for (const idleMs of [undefined, 500]) {
    it(`gets heartbeats at once, and appends in order, on a saturated link with idleMs ${idleMs}`, async () => {
      const network = new Network();
      const from = await network.host("a:1", { idleMs });
      const to = await network.host("b:1", { idleMs });
      network.condition = "slow";
      const appends = [900_000, 1, 100_000, 1].flatMap(entryOf);
      const inGroup = (id: number) =>
        to.envelopes.filter(({ group }) => group === id);
      from.transport.send(to.address, [...appends, ...BEAT]);
      await network.run(1_000, () => from.transport.send(to.address, BEAT));
      assertEquals([inGroup(1).length, inGroup(2).length], [101, 0]);
      await network.run(10_000);
      assertEquals(inGroup(2), appends);
      assertEquals(from.states(to.address).map(describeState), ["connected"]);
    });
  }

  it("gets the entries of a small group ahead of another group's backlog (H110)", async () => {
    const { network, from, to } = await pair();
    network.condition = "slow";
    for (let i = 0; i < 15; i++) {
      from.transport.send(to.address, entryOf(100_000));
    }
    await network.run(100);
    from.transport.send(to.address, [{
      group: 3,
      message: SAMPLES.appendEntries,
    }]);
    await network.run(2_500);
    assertEquals(to.envelopes.map(({ group }) => group), [2, 2, 3]);
  });

  it("gets no heartbeats while it cannot get entries", async () => {
    const { network, from, to } = await pair();
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(100, send);
    network.condition = "lost";
    network.dials[0]?.destroy();
    await network.run(10);
    await network.run(1_000, send);
    assertEquals(to.received.length, 10);
  });

  it("that allows only one connection gets everything on it, and is reported", async () => {
    const network = new Network();
    const from = await network.host("a:1");
    const to = await network.host("b:1", { tuning: { maxInbound: 1 } });
    from.transport.send(to.address, entryOf(100_000));
    await network.run(2_000, () => from.transport.send(to.address, BEAT));
    assertEquals(to.received.length, 201);
    assertEquals(from.transport.problems?.().map(({ code }) => code), [
      "linkStalled",
    ]);
  });

  it("keeps only one connection while no messages flow", async () => {
    const { network, from, to } = await pair();
    from.transport.send(to.address, []);
    await network.run(100);
    const { timerCount } = network.clock;
    await network.run(100, () => from.transport.send(to.address, BEAT));
    assertEquals(network.clock.timerCount, timerCount + 1);
    await network.run(11_000);
    assertEquals(network.clock.timerCount, timerCount);
  });

  it("with high latency can connect during a flood of unknown connections", async () => {
    const { network, from, to } = await pair();
    network.condition = "distant";
    // More than 64 of them arrive before the hello.
    await network.run(5_000, () => {
      from.transport.send(to.address, BEAT);
      for (let i = 0; i < 8; i++) network.openSilent(to.address);
    });
    assertEquals(from.states(to.address).at(-1)?.type, "connected");
  });

  it("that knows only a removed secret is disconnected within 10 s", async () => {
    const network = new Network();
    let secrets = [OLD, NEW];
    const from = await network.host("a:1", { secret: () => [OLD] });
    const to = await network.host("b:1", { secret: () => secrets });
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(12_000, send);
    assertEquals(from.states(to.address).map(describeState), ["connected"]);
    secrets = [NEW];
    await network.run(10_000, send);
    const { length } = to.received;
    await network.run(10_000, send);
    assertEquals(to.received.length, length);
    assertEquals(from.states(to.address).at(-1)?.type, "handshakeRefused");
  });

  it("that still uses a removed secret gets no more messages", async () => {
    const network = new Network();
    let secrets = [OLD];
    const from = await network.host("a:1", { secret: () => secrets });
    const to = await network.host("b:1", { secret: () => [OLD] });
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(2_000, send);
    secrets = [NEW];
    await network.run(11_000, send);
    const { length } = to.received;
    await network.run(10_000, send);
    assertEquals(to.received.length, length);
    assertEquals(from.states(to.address).at(-1)?.type, "handshakeRefused");
  });

  for (const side of ["sender", "receiver"] as const) {
    it(`loses a running snapshot when the ${side} removes the secret`, async () => {
      const network = new Network();
      const secrets = { sender: [OLD], receiver: [OLD] };
      const from = await network.host("a:1", { secret: () => secrets.sender });
      const to = await network.host("b:1", { secret: () => secrets.receiver });
      // The receiver's disk hangs, so the transfer stays open.
      to.snapshot = () => new Promise(() => {});
      let isRunning = true;
      const sent = from.sendSnapshot(to, sampleSnapshot().transfer)
        .catch(() => isRunning = false);
      await network.run(12_000);
      assert(isRunning);
      secrets[side] = [NEW];
      await network.run(11_000);
      assert(!isRunning);
      await sent;
    });
  }

  it("stays connected while the host reports that its secrets are unusable", async () => {
    const network = new Network();
    let secret = OLD;
    const from = await network.host("a:1", { secret: OLD });
    const to = await network.host("b:1", { secret: () => secret });
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(2_000, send);
    secret = "";
    await network.run(11_000, send);
    assertEquals(to.refusals[0]?.code, "ownCredentials");
    assertEquals(from.states(to.address).map(describeState), ["connected"]);
    assertEquals(to.transport.problems?.()[0]?.code, "secretUnreadable");
    secret = OLD;
    await network.run(11_000, send);
    assertEquals(to.transport.problems?.(), []);
  });

  it("reconnects only once if it gets a new secret one second late", async () => {
    const network = new Network();
    const secrets = { from: [OLD, NEW], to: [NEW, OLD] };
    const from = await network.host("a:1", { secret: () => secrets.from });
    const to = await network.host("b:1", { secret: () => secrets.to });
    const send = () => from.transport.send(to.address, BEAT);
    // The hosts check their connections every 5 s.
    await network.run(4_900, send);
    secrets.to = [NEW];
    await network.run(1_000, send);
    secrets.from = [NEW, OLD];
    await network.run(20_000, send);
    assertEquals(to.refusals, []);
    assertEquals(from.states(to.address).map(describeState), [
      "connected",
      "the connection was lost",
      "connected",
    ]);
  });

  it("that sends a large frame very slowly is disconnected within 30 s", async () => {
    const network = new Network();
    const to = await network.host("b:1");
    const peer = network.open(to.address);
    const identity = { deployment: "tests", from: "a:1", target: to.address };
    await peer.write(encodeHello(identity));
    await peer.write(headerFor(512 << 10));
    for (let seconds = 0; seconds < 10; seconds++) {
      await network.run(1_000);
      await peer.write(new Uint8Array(1_000));
    }
    await network.run(20_000, () => {
      peer.write(new Uint8Array(10)).catch(() => {});
    });
    await assertRejects(() => peer.write(new Uint8Array(1)), Error, "closed");
  });

  it("on a slow network gets a frame that takes 10 s", async () => {
    const { network, from, to } = await pair();
    network.condition = "slow";
    from.transport.send(to.address, entryOf(10_000 * SLOW_BYTES_PER_MS));
    await network.run(11_000);
    assertEquals(to.received.length, 1);
    assertEquals(from.states(to.address).map(describeState), ["connected"]);
  });

  it("receives a snapshot on a slow network, even if one chunk takes 2.6 s", async () => {
    const network = new Network();
    // A transfer fails if no data arrives for 1 s.
    const setup = { tuning: { keepaliveMs: 25 } };
    const from = await network.host("a:1", setup);
    const to = await network.host("b:1", setup);
    network.condition = "slow";
    const bytes = new Uint8Array(300_000).fill(7);
    async function* chunks(): AsyncGenerator<Uint8Array> {
      yield bytes;
    }
    const { transfer } = sampleSnapshot();
    const sending = from.sendSnapshot(to, { ...transfer, chunks });
    await Promise.all([sending, network.run(4_000)]);
    assertEquals(to.snapshots[0]?.bytes, bytes);
  });

  it("is not treated as silent while the chunks of a snapshot arrive (H66)", async () => {
    const network = new Network();
    // A silent connection ends after 60 ms. The chunks take at least 200 ms.
    const setup = { tuning: { keepaliveMs: 20, maxMissedPings: 1 } };
    const from = await network.host("a:1", setup);
    const to = await network.host("b:1", setup);
    const { bytes, transfer } = sampleSnapshot();
    const cutBytes = Math.ceil(bytes.length / 40);
    async function* slowly(): AsyncGenerator<Uint8Array> {
      for (let at = 0; at < bytes.length; at += cutBytes) {
        await new Promise<void>((resolve) => {
          network.clock.setTimer(resolve, 5);
        });
        yield bytes.subarray(at, at + cutBytes);
      }
    }
    const sending = from.sendSnapshot(to, { ...transfer, chunks: slowly });
    await Promise.all([sending, network.run(1_000)]);
    assertEquals(to.snapshots[0]?.bytes, bytes);
  });
});
