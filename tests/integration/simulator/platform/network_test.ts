import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Entry, Message } from "../../../../src/core/mod.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import {
  allLinks,
  CALM_NETWORK,
  drawPartition,
  linksBetween,
  type Packet,
  SimNetwork,
} from "../../../../src/simulator/platform/network.ts";
import type {
  NetworkOptions,
  PartitionShape,
} from "../../../../src/simulator/options/options.ts";
import { SimRandom } from "../../../../src/simulator/mod.ts";

interface Sent {
  readonly delayMs: number;
  readonly packet: Packet;
}

function newNetwork(options: Partial<NetworkOptions>) {
  const sent: Sent[] = [];
  const marks = new MarkCounter();
  const network = new SimNetwork({
    options: { ...CALM_NETWORK, ...options },
    random: new SimRandom(1),
    marks,
    deliver: (delayMs, packet) => sent.push({ delayMs, packet }),
  });
  return { network, sent, marks };
}

function beat(from: number, to: number): Message {
  return {
    type: "heartbeat",
    from,
    to,
    term: 1,
    commitIndex: 0,
    round: 0,
    sentAt: 0,
  };
}

describe("SimNetwork", () => {
  it("loses and duplicates packets with the configured probability (H142)", () => {
    const { network, sent } = newNetwork({
      lossRate: 0.3,
      duplicateRate: 0.5,
      replayMs: 180_000,
    });
    for (let i = 0; i < 2_000; i++) {
      network.send({ group: 1, message: beat(1, 2) }, 1, 0);
    }
    const copies = sent.filter(({ packet }) => packet.copy);
    assert(copies.length > 900 && copies.length < 1_100);
    const first = sent.length - copies.length;
    assert(first > 1_300 && first < 1_500);
    assert(copies.some(({ delayMs }) => delayMs > 120_000));
  });

  it("duplicates forwarded proposals only if configured (H102)", () => {
    const message: Message = {
      type: "propose",
      from: 1,
      to: 2,
      term: 0,
      requestId: 1,
      commands: [],
      change: null,
    };
    for (const duplicateProposals of [false, true]) {
      const { network, sent } = newNetwork({
        duplicateRate: 1,
        duplicateProposals,
      });
      network.send({ group: 1, message }, 1, 0);
      assertEquals(sent.length, duplicateProposals ? 2 : 1);
    }
  });

  it("blocks a link in one direction until every cut is healed", () => {
    const { network, sent } = newNetwork({});
    const link = [{ from: 1, to: 2 }];
    network.cut(link);
    network.cut(link);
    network.send({ group: 1, message: beat(1, 2) }, 1, 0);
    network.send({ group: 1, message: beat(2, 1) }, 1, 0);
    const arrivals = () => sent.map(({ packet }) => network.arrive(packet, 2));
    assertEquals(arrivals(), ["cut", "delivered"]);
    network.heal(link);
    assertEquals(arrivals(), ["cut", "delivered"]);
    network.heal(link);
    assertEquals(arrivals(), ["delivered", "delivered"]);
  });

  it("holds packets back on a clogged link without losing them", () => {
    const { network, sent } = newNetwork({});
    network.send({ group: 1, message: beat(1, 2) }, 1, 0);
    network.clog({ from: 1, to: 2 }, 50);
    const packet = sent[0]?.packet;
    assert(packet !== undefined);
    assertEquals(network.arrive(packet, 20), 30);
    assertEquals(network.arrive(packet, 50), "delivered");
  });

  it("ends all faults when calm() is called", () => {
    const { network, sent, marks } = newNetwork({ lossRate: 1 });
    network.cut(allLinks([1, 2, 3]));
    network.clog({ from: 1, to: 2 }, 1_000);
    network.burstRate = 0.5;
    network.calm(CALM_NETWORK);
    for (let i = 0; i < 100; i++) {
      network.send({ group: 1, message: beat(1, 2) }, 1, 0);
    }
    assertEquals(sent.length, 100);
    assert(
      sent.every(({ packet }) => network.arrive(packet, 2) === "delivered"),
    );
    assertEquals(marks.counts().packetLost, undefined);
  });
});

describe("the simulated network", () => {
  const ids = [1, 2, 3, 4, 5];
  const key = ({ from, to }: { from: number; to: number }) => `${from}>${to}`;

  /**
   * For each member, counts the other members with working links in both
   * directions. Returns the counts in ascending order.
   */
  function neighbours(shape: PartitionShape, seed: number): number[] {
    const random = new SimRandom(seed);
    const cut = new Set(drawPartition(shape, ids, random).map(key));
    return ids.map((from) =>
      ids.filter((to) =>
        from !== to && !cut.has(key({ from, to })) &&
        !cut.has(key({ from: to, to: from }))
      ).length
    ).sort((a, b) => a - b);
  }

  it("creates partitions in the shape of a bridge, a chain and a star", () => {
    for (let seed = 0; seed < 20; seed++) {
      assertEquals(neighbours("bridge", seed), [2, 2, 2, 2, 4]);
      assertEquals(neighbours("chain", seed), [1, 1, 2, 2, 2]);
      assertEquals(neighbours("star", seed), [1, 1, 1, 1, 4]);
    }
  });

  it("splits the members into two fully connected parts", () => {
    for (let seed = 0; seed < 20; seed++) {
      const counts = neighbours("split", seed);
      const [smallest = 0] = counts;
      const size = smallest + 1;
      const rest = ids.length - size;
      assertEquals(
        counts,
        [
          ...new Array<number>(size).fill(size - 1),
          ...new Array<number>(rest).fill(rest - 1),
        ].sort((a, b) => a - b),
      );
    }
  });

  it("keeps one direction open in a one-way partition (H10)", () => {
    for (let seed = 0; seed < 20; seed++) {
      const cut = drawPartition("oneWay", ids, new SimRandom(seed));
      assert(cut.length > 0);
      const keys = new Set(cut.map(key));
      assert(
        cut.every(({ from, to }) => !keys.has(key({ from: to, to: from }))),
      );
    }
  });

  it("has links in both directions, and none from a member to itself", () => {
    assertEquals(linksBetween([1], [1, 2]), [
      { from: 1, to: 2 },
      { from: 2, to: 1 },
    ]);
  });

  it("returns the entries and membership changes that are in transit", () => {
    const { network, sent } = newNetwork({});
    const change = { transition: "auto", steps: [] } as const;
    const changes = [
      { type: "confChange", term: 1, index: 6, change } as const,
    ];
    const entries: Entry[] = [{ type: "noop", term: 1, index: 5 }, ...changes];
    const message: Message = {
      type: "appendEntries",
      from: 1,
      to: 2,
      term: 1,
      prevLogIndex: 4,
      prevLogTerm: 1,
      commitIndex: 4,
      entries,
    };
    network.send({ group: 7, message: beat(1, 2) }, 1, 0);
    network.send({ group: 7, message }, 1, 0);
    const packet = sent[1]?.packet;
    assert(packet !== undefined);
    assertEquals(network.inflightChanges(7), changes);
    assertEquals(network.inflightEntries(7, 2), entries);
    assertEquals(network.inflightChanges(8), []);
    assertEquals(network.inflightEntries(8, 2), []);
    assertEquals(network.inflightEntries(7, 1), []);
    // Packets on a clogged link are still on their way.
    network.clog({ from: 1, to: 2 }, 50);
    assertEquals(network.arrive(packet, 2), 48);
    assertEquals(network.inflightChanges(7), changes);
    assertEquals(network.inflightEntries(7, 2), entries);
    assertEquals(network.arrive(packet, 50), "delivered");
    assertEquals(network.inflightChanges(7), []);
    assertEquals(network.inflightEntries(7, 2), []);
  });
});
