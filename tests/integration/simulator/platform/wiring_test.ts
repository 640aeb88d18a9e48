import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { EMPTY_CONF, type MemberId } from "../../../../src/core/types.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { linksBetween } from "../../../../src/simulator/platform/network.ts";
import type { SimProcess } from "../../../../src/simulator/platform/process.ts";
import type { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import {
  addressOf,
  type Wiring,
} from "../../../../src/simulator/platform/wiring.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
} from "../../../../src/contracts/transport.ts";
import {
  drive,
  newNetwork,
  newProcess,
  newTime,
} from "../../../support/simulator/fixtures.ts";

/** A host that records what it receives. */
class Listener implements TransportHandler {
  readonly heard: number[] = [];
  readonly states: string[] = [];
  readonly process: SimProcess;
  readonly transport: Transport;

  constructor(wiring: Wiring, id: MemberId, time: VirtualTime, port = 1) {
    this.process = newProcess(time, { host: id });
    this.transport = wiring.transport(id, this.process);
    const address = addressOf(id, port);
    this.transport.start({ deployment: "wiring", address }, this);
  }

  receive(_: string, envelopes: readonly Envelope[]): void {
    for (const { message } of envelopes) this.heard.push(message.term);
  }

  peerState(_: string, { type }: PeerState): void {
    this.states.push(type);
  }

  refused(): void {}
}

/** A message from member 1 to member 2. Its term identifies the message. */
function numbered(term: number): Envelope[] {
  const message = { type: "timeoutNow", from: 1, to: 2, term } as const;
  return [{ group: 1, message }];
}

describe("Wiring", () => {
  it("delivers a message only at the address that it was sent to", async () => {
    const time = newTime();
    const { wiring } = newNetwork(time);
    const one = new Listener(wiring, 1, time);
    const two = new Listener(wiring, 2, time, 7);
    one.transport.send(addressOf(2), numbered(1));
    one.transport.send(addressOf(2, 7), numbered(2));
    await time.runUntil(10);
    assertEquals(two.heard, [2]);
  });

  it("reports a new connection to a host that has moved back", async () => {
    const time = newTime();
    const { wiring } = newNetwork(time);
    const one = new Listener(wiring, 1, time);
    for (const port of [1, 7, 1]) {
      const two = new Listener(wiring, 2, time, port);
      one.transport.send(addressOf(2, port), numbered(1));
      await time.runUntil(time.now + 10);
      await two.transport.close();
    }
    assertEquals(one.states, ["connected", "connected", "connected"]);
  });

  it("delivers a duplicate only if neither process has restarted (H102)", async () => {
    const options = { duplicateRate: 1, replayMs: 0, minDelayMs: 5 };
    for (const isRestarted of [false, true]) {
      const time = newTime();
      const { wiring } = newNetwork(time, options);
      const one = new Listener(wiring, 1, time);
      const two = new Listener(wiring, 2, time);
      one.transport.send(addressOf(2), numbered(1));
      if (isRestarted) {
        one.process.kill();
        wiring.crashed(1);
        new Listener(wiring, 1, time);
      }
      await time.runUntil(10);
      assertEquals(two.heard, isRestarted ? [1] : [1, 1]);
    }
  });

  it("keeps messages for a paused process and drops those for a dead one", async () => {
    const time = newTime();
    const { wiring } = newNetwork(time);
    const one = new Listener(wiring, 1, time);
    const two = new Listener(wiring, 2, time);
    two.process.stop();
    one.transport.send(addressOf(2), numbered(1));
    await time.runUntil(10);
    assertEquals(two.heard, []);
    two.process.resume();
    await time.runUntil(20);
    assertEquals(two.heard, [1]);
    one.transport.send(addressOf(2), numbered(2));
    two.process.kill();
    await time.runUntil(30);
    assertEquals(two.heard, [1]);
  });

  it("reports a connection to a host that starts late", async () => {
    const time = newTime();
    const { wiring } = newNetwork(time, { minDelayMs: 5 });
    const one = new Listener(wiring, 1, time);
    one.transport.send(addressOf(2), numbered(1));
    const two = new Listener(wiring, 2, time);
    await time.runUntil(10);
    assertEquals(one.states, ["unreachable"]);
    one.transport.send(addressOf(2), []);
    await time.runUntil(1_000);
    assertEquals(one.states, ["unreachable", "connected"]);
    assertEquals(two.heard, []);
  });

  it("does not transfer a snapshot over a cut link", async () => {
    const time = newTime();
    const { network, wiring } = newNetwork(time);
    const one = new Listener(wiring, 1, time);
    new Listener(wiring, 2, time);
    network.cut(linksBetween([1], [2]));
    const transfer: SnapshotTransfer = {
      group: 1,
      from: 1,
      to: 2,
      term: 1,
      meta: { index: 1, term: 1, conf: EMPTY_CONF },
      async *chunks() {},
    };
    const { signal } = new AbortController();
    const sending = one.transport.sendSnapshot(addressOf(2), transfer, signal);
    const error = await assertRejects(() => drive(time, sending), RaftError);
    assertEquals(error.code, "unreachable");
  });
});
