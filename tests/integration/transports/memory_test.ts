/**
 * Tests the in-memory network: the transport contract and the simulated faults.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { transportCases } from "../../../src/testing/mod.ts";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../src/testing/suites/transport_samples.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import type { MemoryNetworkOptions } from "../../../transports/memory.ts";
import type {
  Envelope,
  PeerState,
  Transport,
  TransportHandler,
} from "../../../src/contracts/transport.ts";

for (const wire of [false, true]) {
  describe(`MemoryNetwork ${wire ? "with encoded frames" : "with copied messages"}`, () => {
    const network = new MemoryNetwork({ wire });
    let last = 0;
    const cases = transportCases({
      create: (setup) => network.transport(setup),
      freeAddress: () => Promise.resolve(`host:${++last}`),
      actRaw: ({ from, target, bytes }) => {
        network.inject(from, target, bytes);
        return Promise.resolve();
      },
    });
    for (const { name, run } of cases) it(name, run);
  });
}

/**
 * Returns a faulty transport that resends all earlier frames when a peer
 * returns.
 */
function resending(transport: Transport): Transport {
  const sent: (readonly Envelope[])[] = [];
  let isLost = false;
  return {
    start: (identity, handler) => transport.start(identity, handler),
    send(address, envelopes) {
      isLost &&= !sent.every((frame) => transport.send(address, frame));
      isLost ||= !transport.send(address, envelopes);
      if (!isLost) sent.push(envelopes);
      return !isLost;
    },
    sendSnapshot: (...args) => transport.sendSnapshot(...args),
    close: () => transport.close(),
  };
}

describe("transportCases()", () => {
  it("detects a transport that resends frames after the peer restarts", async () => {
    const network = new MemoryNetwork();
    let last = 0;
    const cases = transportCases({
      create: () => resending(network.transport()),
      freeAddress: () => Promise.resolve(`host:${++last}`),
    });
    const restart = cases.find(({ name }) => name.includes("restarts"));
    assert(restart !== undefined);
    await assertRejects(() => restart.run(), Error, "a second time");
  });

  it("asks for actRaw if it does not know the transport's handshake", async () => {
    const network = new MemoryNetwork();
    let last = 0;
    const cases = transportCases({
      create: () => network.transport(),
      freeAddress: () => Promise.resolve(`host:${++last}`),
    });
    const malformed = cases.find(({ name }) => name.includes("malformed"));
    assert(malformed !== undefined);
    await assertRejects(() => malformed.run(), TypeError, "actRaw");
  });
});

class Listener implements TransportHandler {
  readonly rounds: number[] = [];
  readonly states: PeerState[] = [];
  receive(_address: string, envelopes: readonly Envelope[]): void {
    for (const { message } of envelopes) {
      if (message.type === "heartbeat") this.rounds.push(message.round);
    }
  }
  peerState(_address: string, state: PeerState): void {
    this.states.push(state);
  }
  refused(): void {}
}

function beat(round: number): Envelope[] {
  const head = { from: 1, to: 2, term: 1, commitIndex: 0 };
  return [{
    group: 1,
    message: { type: "heartbeat", ...head, round, sentAt: 0 },
  }];
}

/** Creates a network whose deliveries the test triggers. */
async function manual(options: MemoryNetworkOptions = {}): Promise<{
  network: MemoryNetwork;
  a: Transport;
  b: Listener;
  heardByA: Listener;
  deliver: () => void;
}> {
  const due: (() => void)[] = [];
  const schedule = (deliver: () => void) => void due.push(deliver);
  const network = new MemoryNetwork({ ...options, schedule });
  const a = network.transport();
  const b = new Listener();
  const heardByA = new Listener();
  await a.start({ deployment: "d", address: "a" }, heardByA);
  await network.transport().start({ deployment: "d", address: "b" }, b);
  const deliver = () => {
    for (const run of due.splice(0)) run();
  };
  return { network, a, b, heardByA, deliver };
}

describe("MemoryNetwork", () => {
  it("delivers messages in order, and never during a call of send()", async () => {
    const { a, b, deliver } = await manual();
    for (const round of [1, 2, 3]) assert(a.send("b", beat(round)));
    assertEquals(b.rounds, []);
    deliver();
    assertEquals(b.rounds, [1, 2, 3]);
  });

  it("reports a silent peer without a message, and then its return", async () => {
    const { network, a, heardByA, deliver } = await manual();
    a.send("b", beat(1));
    network.block("b", "a");
    network.heal();
    a.send("b", beat(2));
    deliver();
    assertEquals(heardByA.states.map(({ type }) => type), [
      "connected",
      "unreachable",
      "connected",
    ]);
  });

  it("delivers no messages across a partition", async () => {
    const { network, a, b, heardByA, deliver } = await manual();
    network.partition(["a"], ["b"]);
    assertEquals(a.send("b", beat(1)), false);
    network.heal();
    a.send("b", beat(2));
    deliver();
    assertEquals(b.rounds, [2]);
    assertEquals(heardByA.states.map(({ type }) => type), [
      "unreachable",
      "connected",
    ]);
  });

  it("blocks a link in only one direction", async () => {
    const { network, a, b, deliver } = await manual();
    network.block("b", "a");
    a.send("b", beat(1));
    deliver();
    assertEquals(b.rounds, [1]);
  });

  for (const fault of ["a partition begins", "the receiver stops"]) {
    for (const isLate of [false, true]) {
      const time = isLate ? "after the last chunk" : "between two chunks";
      it(`fails to send a snapshot if ${fault} ${time}`, async () => {
        const network = new MemoryNetwork();
        const [a, b] = ["a", "b"].map((address) =>
          new Host(network.transport(), { deployment: "d", address })
        );
        assert(a !== undefined && b !== undefined);
        await a.start();
        await b.start();
        const { transfer } = sampleSnapshot();
        const fail = async () => {
          if (fault === "a partition begins") network.partition(["a"], ["b"]);
          else await b.transport.close();
        };
        const chunks = async function* () {
          for await (const chunk of transfer.chunks()) {
            yield chunk;
            if (!isLate) await fail();
          }
          await fail();
        };
        const sending = a.sendSnapshot(b, { ...transfer, chunks });
        await assertRejects(() => sending, RaftError, "connection was lost");
        assertEquals(b.snapshots.length, isLate ? 1 : 0);
        await a.transport.close();
        await b.transport.close();
      });
    }
  }

  it("drops frames beyond the queue limit of a receiver (H126)", async () => {
    const { a, b, deliver } = await manual({ tuning: { maxQueueBytes: 64 } });
    const taken = [1, 2, 3].map((round) => a.send("b", beat(round)));
    assertEquals(taken, [true, true, false]);
    deliver();
    assertEquals(b.rounds, [1, 2]);
    assert(a.send("b", beat(4)));
  });

  it("delivers a frame larger than the queue limit if the queue is empty", async () => {
    const { a, b, deliver } = await manual({ tuning: { maxQueueBytes: 1 } });
    assertEquals([1, 2].map((round) => a.send("b", beat(round))), [
      true,
      false,
    ]);
    deliver();
    assertEquals(b.rounds, [1]);
  });
});
