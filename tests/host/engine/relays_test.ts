import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { Connections } from "../../../src/host/engine/connections.ts";
import { sampleSnapshot } from "../../../src/testing/suites/transport_samples.ts";
import type { Transport } from "../../../src/contracts/transport.ts";
import { type FakeFrame, FakeNetwork } from "../support/fake_network.ts";
import { ManualClock } from "../support/manual_clock.ts";
import {
  addressOf,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
  write,
} from "../support/world.ts";

/** A group in which the leader and one follower cannot reach each other. */
interface Split {
  readonly leader: TestGroup;
  readonly follower: TestGroup;
  /** The members that can reach all others. */
  readonly others: readonly TestGroup[];
}

async function split(
  world: World,
  members: readonly TestGroup[],
  directions: "both" | "toLeader" | "toFollower",
): Promise<Split> {
  const leader = await world.leader(members);
  const [follower, ...others] = members.filter((one) => one !== leader);
  assert(follower !== undefined);
  const [near, far] = [addressOf(leader.id), addressOf(follower.id)];
  if (directions !== "toLeader") world.network.breakLink(near, far);
  if (directions !== "toFollower") world.network.breakLink(far, near);
  return { leader, follower, others };
}

/** The state of a host behind a firewall that refuses connections. */
const REFUSED = {
  type: "unreachable",
  reason: "refused",
  refused: true,
} as const;
/** The state of a host if its name leads to the address of another host. */
const REJECTED = { type: "rejected", reason: "rejected" } as const;

/** Returns the frames that were sent while the clock advanced by `ms`. */
async function framesWithin(world: World, ms: number): Promise<FakeFrame[]> {
  const { sent } = world.network;
  const before = sent.length;
  await world.advance(ms);
  return sent.slice(before).filter(({ envelopes }) => envelopes.length > 0);
}

function isRelayed({ envelopes }: FakeFrame): boolean {
  return envelopes.some(({ relay }) => relay !== undefined);
}

describe("A member that cannot reach the leader", () => {
  for (const directions of ["both", "toLeader", "toFollower"] as const) {
    it(`writes and reads through a third member (${directions})`, () =>
      withWorld(3, async (world) => {
        const members = await world.group();
        const { follower, leader } = await split(world, members, directions);
        const { term } = leader.status();
        const lines: string[] = [];
        for (let count = 0; count < 20; count++) {
          const writer = count % 2 === 0 ? follower : leader;
          await world.value(writer.propose(`line ${count}`));
          lines.push(`line ${count}`);
          assertEquals(await world.value(follower.read(null)), lines);
          await world.advance(1_000);
        }
        for (const member of members) {
          assertEquals(member.status().leader, leader.id);
          assertEquals(member.status().term, term);
        }
        assertEquals(follower.status().ready, true);
      }));
  }

  for (const directions of ["both", "toLeader", "toFollower"] as const) {
    for (const state of [REFUSED, REJECTED]) {
      it(`writes and reads through a third member if its connection is ${state.reason} (${directions})`, () =>
        withWorld(3, async (world) => {
          const members = await world.group();
          const { follower, leader } = await split(world, members, directions);
          const { term } = leader.status();
          const ends = [addressOf(follower.id), addressOf(leader.id)];
          if (directions === "toFollower") ends.reverse();
          const [from = "", to = ""] = ends;
          const lines: string[] = [];
          for (let count = 0; count < 5; count++) {
            // Each attempt to connect has the same result.
            world.network.peerState(from, to, state);
            if (directions === "both") world.network.peerState(to, from, state);
            await world.advance(1_000);
            await world.value(follower.propose(`line ${count}`));
            lines.push(`line ${count}`);
            assertEquals(await world.value(follower.read(null)), lines);
          }
          assertEquals(leader.status().role, "leader");
          assertEquals(leader.status().term, term);
        }));
    }
  }

  it("sends directly again when the link works again", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const { follower, leader } = await split(world, members, "both");
      assert((await framesWithin(world, 5_000)).some(isRelayed));
      world.network.heal();
      await world.advance(1_000);
      const frames = await framesWithin(world, 5_000);
      assertEquals(frames.filter(isRelayed), []);
      const answers = frames.filter(({ from, to }) =>
        from === addressOf(follower.id) && to === addressOf(leader.id)
      );
      assert(answers.length > 0);
    }));

  it("uses another member if the first one cannot reach the leader either", () =>
    withWorld(5, async (world) => {
      const members = await world.group();
      const { follower, leader, others } = await split(world, members, "both");
      const near = addressOf(leader.id);
      for (const { id } of others.slice(0, 2)) {
        world.network.breakLink(addressOf(id), near);
        world.network.breakLink(near, addressOf(id));
      }
      const { term } = leader.status();
      await world.value(follower.propose("a"));
      assertEquals(await world.value(follower.read(null)), ["a"]);
      await world.advance(10_000);
      assertEquals(await world.value(follower.read(null)), ["a"]);
      assertEquals(leader.status().role, "leader");
      assertEquals(leader.status().term, term);
    }));

  it("uses another member if the group was stopped on the host of the first member", () =>
    withWorld(5, async (world) => {
      const members = await world.group();
      const { follower, leader, others } = await split(world, members, "both");
      const { term } = leader.status();
      const [first] = others;
      assert(first !== undefined);
      await world.value(first.stop());
      await world.advance(10_000);
      assertEquals(follower.status().leader, leader.id);
      assertEquals(leader.status().term, term);
      await world.value(follower.propose("a"));
      assertEquals(await world.value(follower.read(null)), ["a"]);
    }));

  it("loses its leader when the third member fails too, and recovers", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const { follower, leader, others } = await split(world, members, "both");
      await world.value(follower.propose("a"));
      const [third] = others;
      assert(third !== undefined);
      world.network.isolate(addressOf(third.id));
      await world.until(
        "nobody leads",
        () => members.every((member) => member.status().role !== "leader"),
      );
      assertEquals(leader.status().leader, null);
      world.network.heal();
      await world.leader(members);
      await world.value(follower.propose("b"));
      assertEquals(await world.value(leader.read(null)), ["a", "b"]);
    }));

  it("gets a snapshot through a third member", () =>
    withWorld(3, async (world) => {
      const { members, leader } = await world.ledGroup(NOTHING_TRAILS);
      const [follower, third] = members.filter((one) => one !== leader);
      assert(follower !== undefined && third !== undefined);
      const [near, far] = [addressOf(leader.id), addressOf(follower.id)];
      world.network.isolate(far);
      const written = lines("a", 10);
      await write(world, leader, written);
      const index = await world.value(leader.snapshot());
      world.network.heal();
      world.network.breakLink(near, far);
      world.network.breakLink(far, near);
      await world.until(
        "the snapshot is installed",
        () => follower.status().snapshotIndex === index,
      );
      assertEquals(await world.value(follower.read(null)), written);
      const ways = world.network.bulk.transfers.map(({ from, to }) => [
        from,
        to,
      ]);
      const middle = addressOf(third.id);
      assertEquals(ways, [[near, middle], [middle, far]]);
    }));

  it("proposes a command again if the third member returns it, and applies it once", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const { follower, leader, others } = await split(world, members, "both");
      const [third] = others;
      assert(third !== undefined);
      const [near, far] = [addressOf(leader.id), addressOf(follower.id)];
      const middle = addressOf(third.id);
      world.network.breakLink(middle, near);
      const copies: FakeFrame[] = [];
      world.network.onSend = (frame) => {
        const isProposal = frame.envelopes.some(({ message, relay }) =>
          message.type === "propose" && relay?.type === "to"
        );
        if (isProposal) copies.push(frame);
      };
      const proposal = watch(follower.propose("a"));
      await world.until("the proposal is sent", () => copies.length > 0);
      world.network.onSend = () => {};
      world.network.mendLink(middle, near);
      await world.advance(2 * TICK_MS);
      // The transport delivers a second copy before the new proposal.
      for (const { envelopes } of copies) {
        world.network.inject(far, middle, envelopes);
      }
      await world.value(proposal);
      await world.advance(1_000);
      assertEquals(await world.value(leader.read(null)), ["a"]);
    }));
});

describe("Connections", () => {
  const message = { type: "timeoutNow", from: 1, to: 3, term: 1 } as const;
  const frame = [{ group: 1, message }];

  /** Connections of the host a:1. `send` is the method of its transport. */
  function newConnections(send: Transport["send"]): {
    readonly clock: ManualClock;
    readonly connections: Connections;
    readonly dropped: string[];
  } {
    const clock = new ManualClock();
    const dropped: string[] = [];
    // In an old configuration, a former member can have this host's address.
    const addresses = ["a:1", "b:1", "c:1", "d:1"];
    const connections = new Connections({
      address: "a:1",
      clock,
      transport: { ...new FakeNetwork().transport(), send },
      peersOf: () => ({
        addresses,
        addressOf: () => undefined,
        isBootstrapping: false,
        takeRequest: () => true,
      }),
      onDropped: (address) => dropped.push(address),
    });
    return { clock, connections, dropped };
  }

  it("uses another host if the queue for the first host is full", () => {
    const sent: string[] = [];
    const { connections, dropped } = newConnections((address, envelopes) => {
      const isRelayed = envelopes.some(({ relay }) => relay !== undefined);
      if (isRelayed && address === "b:1") return false;
      if (isRelayed) sent.push(address);
      return true;
    });
    const reason = "timed out";
    const state = { type: "unreachable", reason, refused: false } as const;
    connections.update("c:1", state);
    assertEquals(connections.send("c:1", frame), true);
    assertEquals([dropped, sent], [["b:1"], []]);
    assertEquals(connections.send("c:1", frame), true);
    assertEquals([dropped, sent], [["b:1"], ["d:1"]]);
  });

  it("sends messages through another host while a peer responds late, but reports only a lost connection", () => {
    const sent: string[] = [];
    const { connections } = newConnections((address, envelopes) => {
      if (envelopes.length > 0) sent.push(address);
      return true;
    });
    const connected = {
      type: "connected",
      clientAddress: null,
      storageId: null,
    } as const;
    const late = {
      type: "unreachable",
      reason: "late responses to pings",
      refused: false,
      isOpen: true,
    } as const;
    assertEquals(connections.update("c:1", connected), "changed");
    assertEquals(connections.update("c:1", late), "unchanged");
    connections.send("c:1", frame);
    assertEquals(connections.update("c:1", connected), "unchanged");
    connections.send("c:1", frame);
    assertEquals(sent, ["b:1", "c:1"]);
    assertEquals(connections.update("c:1", late), "unchanged");
    const lost = { ...late, isOpen: false };
    assertEquals(connections.update("c:1", lost), "changed");
  });

  it("connects again to a host that has returned after the transport gave up", () => {
    const sent: string[] = [];
    const { clock, connections } = newConnections((address, envelopes) => {
      sent.push(`${address} ${envelopes.length}`);
      return true;
    });
    connections.heard("c:1");
    const reason = "timed out";
    connections.update("c:1", { type: "unreachable", reason, refused: false });
    connections.heard("c:1");
    assertEquals(sent, []);
    clock.skip(60_000);
    connections.heard("c:1");
    connections.heard("c:1");
    assertEquals(sent, ["c:1 0"]);
  });

  it("reports at most once a minute that a peer rejects connections for another reason", () => {
    const { clock, connections } = newConnections(() => true);
    const reject = (reason: string) =>
      connections.update("c:1", { type: "rejected", reason });
    assertEquals(reject("one"), "changed");
    assertEquals(reject("two"), "unchanged");
    assertEquals(connections.states.get("c:1"), {
      type: "rejected",
      reason: "one",
    });
    clock.skip(60_000);
    assertEquals(reject("two"), "changed");
  });

  it("never passes a proposal to the transport for a peer that it has lost", () => {
    const sent: string[] = [];
    const { clock, connections } = newConnections((address, envelopes) => {
      for (const { message } of envelopes) {
        sent.push(`${message.type} ${address}`);
      }
      return true;
    });
    const reason = "timed out";
    connections.update("c:1", { type: "unreachable", reason, refused: false });
    // After this time, other messages go directly to the peer again.
    clock.skip(5_000);
    const header = { from: 1, to: 3, term: 0, requestId: 1 };
    const proposal = {
      type: "propose",
      ...header,
      commands: [],
      change: null,
    } as const;
    connections.send("c:1", [...frame, {
      group: 1,
      isOrdered: true,
      message: proposal,
    }]);
    assertEquals(sent, ["timeoutNow c:1", "propose b:1"]);
  });

  it("passes on snapshots only to members of the group", async () => {
    const { connections } = newConnections(() => true);
    const sender = { address: "b:1", storageId: null };
    const { transfer } = sampleSnapshot();
    for (const type of ["to", "back"] as const) {
      const relay = { type, address: "unknown:1" };
      await assertRejects(
        () =>
          connections.relay.snapshotSenderOf(sender, { ...transfer, relay }),
        RaftError,
        "wrongReceiver",
      );
    }
  });

  it("treats a frame as dropped if the transport throws", () => {
    const { connections } = newConnections(() => {
      throw new Error("against the contract");
    });
    assertEquals(connections.send("b:1", frame), false);
  });
});

describe("Relaying", () => {
  for (const quiesceTicks of [0, 20]) {
    const kind = quiesceTicks === 0 ? "an awake" : "a quiesced";
    it(`costs ${kind} group less than one frame a second if a host is down`, () =>
      withWorld(3, async (world) => {
        const { members, leader } = await world.ledGroup({
          tuning: { quiesceTicks },
        });
        const [follower, third] = members.filter((one) => one !== leader);
        assert(follower !== undefined && third !== undefined);
        const gone = addressOf(follower.id);
        world.network.unplug(gone);
        for (const { id } of [leader, third]) {
          world.network.breakLink(addressOf(id), gone);
        }
        await world.advance(10_000);
        const frames = await framesWithin(world, 60_000);
        assert(frames.filter(isRelayed).length < 60);
        assertEquals(leader.status().role, "leader");
        if (quiesceTicks === 0) return;
        await world.until("the group quiesces", () => leader.status().quiesced);
      }));
  }

  it("ignores messages that an unknown peer passes on", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const { term } = leader.status();
      const [follower] = members.filter((one) => one !== leader);
      assert(follower !== undefined);
      const [near, far] = [addressOf(leader.id), addressOf(follower.id)];
      const message = {
        type: "heartbeat",
        from: leader.id,
        to: follower.id,
        term: term + 5,
        commitIndex: 0,
        round: 1,
        sentAt: 1,
      } as const;
      const relay = { type: "from", address: near, storageId: null } as const;
      world.network.inject("unknown:1", far, [{ group: 1, relay, message }]);
      await world.settle();
      assertEquals(follower.status().term, term);
      const ignored = world.place(follower.id).events.filter(({ type }) =>
        type === "ignored"
      );
      assertEquals(ignored, [{
        type: "ignored",
        address: "unknown:1",
        group: 1,
        from: leader.id,
        reason: "unknownSender",
      }]);
    }));
});
