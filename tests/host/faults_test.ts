import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { EMPTY_CONF } from "../../src/core/types.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type { Message } from "../../src/core/message.ts";
import type { HostEvent } from "../../src/contracts/status.ts";
import { RaftHost } from "../../src/host/raft_host.ts";
import { startCustomMember } from "../../src/member/start_member.ts";
import type { PeerState } from "../../src/contracts/transport.ts";
import { FakeNetwork } from "./support/fake_network.ts";
import { behind, caughtUp, transfers } from "./support/behind.ts";
import { MemoryDisk } from "./support/memory_disk.ts";
import {
  addressOf,
  collectEvents,
  memberAt,
  NOTHING_TRAILS,
  type Place,
  type TestGroup,
  watch,
  withGroup,
  withWorld,
  write,
} from "./support/world.ts";
import { Journal } from "./support/machines.ts";
import { ManualClock } from "./support/manual_clock.ts";

function code(error: unknown): string {
  assertInstanceOf(error, RaftError);
  return error.code;
}

/** Returns the events of one type that a host has reported. */
function told<T extends HostEvent["type"]>(
  place: Place,
  type: T,
): Extract<HostEvent, { type: T }>[] {
  const found: Extract<HostEvent, { type: T }>[] = [];
  for (const event of place.events) {
    if (isType(event, type)) found.push(event);
  }
  return found;
}

function isType<T extends HostEvent["type"]>(
  event: HostEvent,
  type: T,
): event is Extract<HostEvent, { type: T }> {
  return event.type === type;
}

describe("explain()", () => {
  it("names a silent member even if the group serves", () =>
    withWorld(3, async (world) => {
      const leader = await world.leader(await world.group());
      assertEquals(leader.explain(), { serving: true, reasons: [] });
      const lost = 1 + leader.id % 3;
      world.network.drop = ({ from }) => from === addressOf(lost);
      await world.advance(10_000);
      const { reasons, serving } = leader.explain();
      assertEquals([serving, reasons.length], [true, 1]);
      assertMatch(
        `${reasons[0]}`,
        new RegExp(`^no message from member ${lost} for`),
      );
    }));

  it("says which connection is refused and why", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const why = 'wrongDeployment: host-1:1 belongs to "a", host-2:1 to "b"';
      const reason = `Cannot connect: ${why}`;
      world.network.peerState(addressOf(1), addressOf(2), {
        type: "rejected",
        reason,
      });
      assertEquals(member.explain(), {
        serving: false,
        reasons: [
          "the group cannot bootstrap without members 2 and 3: every initial member must confirm that it has no data and the same `members`",
          `the connection to member 2 at "host-2:1" is refused (${why}): both hosts need the same deployment and secret, valid certificates and compatible versions`,
        ],
      });
    }));

  it("names a connected host that does not run the group", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const leader = await world.leader(members);
      const lost = 1 + leader.id % 3;
      world.network.peerState(addressOf(leader.id), addressOf(lost), {
        type: "connected",
        clientAddress: null,
        incarnation: null,
      });
      await world.value(members[lost - 1]?.stop() ?? Promise.reject());
      // The host may only be busy.
      await world.advance(2_000);
      assertEquals(leader.explain().reasons.length, 1);
      await world.advance(2_000);
      assertEquals(
        leader.explain().reasons[1],
        `member ${lost} does not answer, although its host at "${
          addressOf(lost)
        }" is connected: check that group 1 runs there, that the configuration of member ${lost} contains member ${leader.id}, that member ${lost} can connect to member ${leader.id}, and that no other process runs as member ${leader.id}`,
      );
    }));

  it("names a member that is receiving a snapshot, with the progress", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      const reason = (done: string) =>
        `member ${follower.id} is still receiving a snapshot${done}: until it has all data, it cannot confirm new writes`;
      assertEquals(leader.explain().reasons, [reason("")]);
      assertEquals(follower.explain().reasons, [reason("")]);
      for (let count = 0; count < 5; count++) {
        await world.advance(400);
        bulk.step();
      }
      await world.settle();
      for (const member of [leader, follower]) {
        const reasons = member.explain().reasons.map((text) =>
          text.replace(/[1-9]\d? %/, "N %")
        );
        assertEquals(reasons, [reason(", N % so far")]);
      }
      bulk.release();
      await caughtUp(world, leader, follower);
      assertEquals(leader.explain().reasons, []);
      assertEquals(follower.explain().reasons, []);
    }));

  it("says that a new member is receiving a snapshot", () =>
    withWorld(2, async (world) => {
      const members = [memberAt(1)];
      const { leader } = await world.ledGroup({ ...NOTHING_TRAILS, members });
      await write(world, leader, ["a"]);
      await world.value(leader.snapshot());
      const options = { join: true, members: [] };
      const comer = await world.member(2, new Journal(), options);
      assertEquals(comer.explain().reasons, [
        "member 2 waits until the leader of its group contacts it",
      ]);
      world.network.bulk.isHeld = true;
      const adding = leader.changeMembership({ add: [memberAt(2)] });
      await transfers(world);
      assertEquals(comer.explain().reasons, [
        "member 2 is still receiving a snapshot: until it has all data, it cannot confirm new writes",
      ]);
      world.network.bulk.release();
      await world.value(adding);
    }));

  it("names the connection that the host of a new member refuses", () =>
    withWorld(2, async (world) => {
      const options = { join: true, members: [] };
      const comer = await world.member(2, new Journal(), options);
      const reason = 'a:1 belongs to "kv", a:2 to "kv-2"';
      world.network.refuse(addressOf(2), "10.0.0.1:7", reason);
      const [, why = ""] = comer.explain().reasons;
      assertStringIncludes(why, `connection from 10.0.0.1:7: ${reason}`);
      await world.advance(60_000);
      assertEquals(comer.explain().reasons.length, 1);
    }));

  it("names a follower whose disk hangs, on the leader", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(1_000);
      const id = leader.id % 3 + 1;
      const { disk } = world.place(id);
      const before = leader.status().lastIndex;
      disk.hold = true;
      await world.value(leader.propose("a"));
      await world.advance(5_000);
      assertEquals(leader.explain(), {
        serving: true,
        reasons: [
          `member ${id} answers, but has stored only ${before} of ${
            before + 1
          } log entries: if it does not catch up, check its disk`,
        ],
      });
      disk.release();
      await world.advance(1_000);
      assertEquals(leader.explain().reasons, []);
    }));

  it("says that the disk completes no writes", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { disk } = world.place(1);
      disk.hold = true;
      const proposal = watch(member.propose("a"));
      await world.advance(5_000);
      assertEquals(member.explain().reasons, [
        "1 log entries wait until a quorum has stored them",
        "the disk of member 1 does not complete a write: check whether it is overloaded or broken",
      ]);
      disk.release();
      await world.value(proposal);
      assertEquals(member.explain().reasons, []);
    }));

  it("says that members were started as two groups", () =>
    withWorld(3, async (world) => {
      const members = [memberAt(1)];
      const old = await world.member(1, new Journal(), { members });
      await world.leader([old]);
      const others = { members: [memberAt(2), memberAt(3)] };
      const leader = await world.leader([
        await world.member(2, new Journal(), others),
        await world.member(3, new Journal(), others),
      ]);
      await world.error(leader.changeMembership({ add: members }));
      for (const [member, other] of [[old, leader], [leader, old]] as const) {
        const { reasons, serving } = member.explain();
        assertEquals([serving, reasons.length], [true, 1]);
        assertStringIncludes(
          `${reasons[0]}`,
          `member ${other.id} at "${
            addressOf(other.id)
          }" belongs to another group with the number 1`,
        );
      }
    }));
});

describe("a failing storage", () => {
  it("stops every member of its host, settles all calls and acknowledges nothing (H44)", () =>
    withWorld(3, async (world) => {
      const one = await world.group();
      const two = await world.group({ group: 2 });
      const leader = await world.leader(one);
      await world.leader(two);
      const place = world.place(leader.id);
      const other = two[leader.id - 1];
      assert(other !== undefined);
      const collected = collectEvents(leader);
      place.disk.fail = true;
      const proposal = watch(leader.propose("a"));
      const read = watch(other.read(null));
      await world.settle();
      await world.until(
        "both members stopped",
        () =>
          leader.status().stopped !== null && other.status().stopped !== null,
      );
      assertEquals(leader.status().stopped?.code, "storageFailed");
      const fate = proposal();
      assert(fate.type === "rejected");
      assertEquals(code(fate.error), "storageFailed");
      assert(read().type !== "pending");
      assertEquals(leader.pendingCount + other.pendingCount, 0);
      await world.value(collected.ended);
      assertEquals(collected.events.at(-1)?.type, "stopped");
      assertEquals(
        told(place, "stopped").map(({ group, reason }) => [group, reason.code]),
        [[1, "storageFailed"], [2, "storageFailed"]],
      );
    }));

  it("leaves the outcome of a proposal unknown, and the other members continue", () =>
    withGroup(3, async ({ world, members, leader }) => {
      world.place(leader.id).disk.fail = true;
      const error = await world.error(leader.propose("a"));
      assertInstanceOf(error, RaftError);
      assertEquals(error.outcome, "unknown");
      const rest = members.filter((member) => member !== leader);
      const next = await world.leader(rest);
      assert((await world.value(next.propose("b"))).result >= 1);
    }));

  it("prevents the start of further groups on that host", () =>
    withGroup(1, async ({ world, leader: member }) => {
      world.place(1).disk.fail = true;
      await world.error(member.propose("a"));
      world.place(1).disk.fail = false;
      const error = await world.error(
        world.member(1, new Journal(), { group: 2 }),
      );
      assertEquals(code(error), "storageFailed");
    }));

  it("makes the creation of a group fail", () =>
    withWorld(1, async (world) => {
      world.place(1).disk.fail = true;
      assertEquals(code(await world.error(world.member(1))), "storageFailed");
    }));

  it("delays acknowledgements while its writes hang (H45)", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(500);
      for (const { disk } of world.places) disk.hold = true;
      const before = world.network.sent.length;
      const proposal = watch(leader.propose("a"));
      await world.advance(200);
      const answers = world.network.sent.slice(before)
        .flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "appendEntriesResponse");
      assertEquals(answers, []);
      assertEquals(proposal().type, "pending");
      for (const { disk } of world.places) disk.release();
      await world.settle();
      assertEquals(proposal().type, "resolved");
    }));

  it("makes the leader lose its leadership if a write hangs, even though heartbeats are still sent (H20)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const { disk } = world.place(leader.id);
      disk.hold = true;
      watch(leader.propose("a"));
      await world.settle();
      assertEquals(disk.heldCount, 1);
      const rest = members.filter((member) => member !== leader);
      await world.until(
        "another member leads",
        () => rest.some((member) => member.status().role === "leader"),
      );
      const next = await world.leader(rest);
      await world.value(next.propose("b"));
      disk.release();
      await world.leader(members);
    }));
});

describe("messages that a member must not accept (H131)", () => {
  const vote: Message = {
    type: "requestVote",
    from: 2,
    to: 1,
    term: 9,
    lastLogIndex: 99,
    lastLogTerm: 8,
    transfer: true,
  };

  for (
    const [what, address, group, message, reason] of [
      ["of an unknown group", addressOf(2), 7, vote, "unknownGroup"],
      [
        "for another member",
        addressOf(2),
        1,
        { ...vote, to: 3 },
        "wrongReceiver",
      ],
      [
        "from an unknown sender that requests a read",
        "eighth:1",
        1,
        { type: "readIndex", from: 8, to: 1, term: 0, context: 1 },
        "unknownSender",
      ],
      [
        "with the receiver as the sender",
        addressOf(2),
        1,
        { ...vote, from: 1 },
        "unknownSender",
      ],
      ["with another member's address", addressOf(3), 1, vote, "wrongAddress"],
      ["from an unknown address", "evil:1", 1, vote, "wrongAddress"],
      [
        "with a snapshot outside the snapshot channel",
        addressOf(2),
        1,
        {
          type: "installSnapshot",
          from: 2,
          to: 1,
          term: 9,
          snapshot: {
            index: 5,
            term: 1,
            conf: { ...EMPTY_CONF, voters: [1, 2, 3] },
          },
        },
        "unsupported",
      ],
    ] as const
  ) {
    it(`are ignored, counted and reported: ${what} (${reason})`, () =>
      withWorld(3, async (world) => {
        const member = await world.member(1);
        world.network.inject(address, addressOf(1), [{ group, message }]);
        await world.settle();
        assertEquals(member.status().term, 0);
        const place = world.place(1);
        assertEquals(
          told(place, "ignored").map((event) => [event.address, event.reason]),
          [[address, reason]],
        );
        assertEquals(place.host.status().ignoredCount, 1);
      }));
  }

  it("do not affect the other messages of the same frame", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      world.network.inject(addressOf(2), addressOf(1), [
        { group: 7, message: vote },
        { group: 1, message: vote },
      ]);
      await world.settle();
      assertEquals(member.status().term, 9);
    }));
});

describe("a message that violates an invariant", () => {
  it("stops only the member that receives it, with invariantBroken (H136)", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1, new Journal(), { group: 1 });
      const other = await world.member(1, new Journal(), { group: 2 });
      // The append lacks its first entry. No frame can contain such a message.
      world.network.inject(addressOf(2), addressOf(1), [{
        group: 1,
        message: {
          type: "appendEntries",
          from: 2,
          to: 1,
          term: 3,
          prevLogIndex: 0,
          prevLogTerm: 0,
          commitIndex: 1,
          entries: [{ type: "noop", term: 3, index: 2 }],
        },
      }]);
      const proposal = watch(member.propose("a"));
      await world.settle();
      assertEquals(member.status().stopped?.code, "invariantBroken");
      assertEquals(proposal().type, "rejected");
      assertEquals(member.pendingCount, 0);
      await world.advance(1_000);
      assertEquals(other.status().stopped, null);
    }));
});

describe("startCustomMember()", () => {
  it("starts a host with one group, and stops the host with the group", async () => {
    const clock = new ManualClock();
    const disk = new MemoryDisk();
    const group = await startSole(clock, new FakeNetwork(), disk);
    await runUntil(clock, () => group.status().role === "leader");
    assertEquals(disk.closed, false);
    const stopping = watch(group[Symbol.asyncDispose]());
    await runUntil(clock, () => stopping().type === "resolved");
    assertEquals(disk.closed, true);
    assertEquals(clock.timerCount, 0);
  });

  it("leaves nothing running if the group cannot start", async () => {
    const disk = new MemoryDisk();
    disk.fail = true;
    const clock = new ManualClock();
    const starting = watch(
      startSole(clock, new FakeNetwork(), disk),
    );
    await runUntil(clock, () => starting().type !== "pending");
    assertEquals(starting().type, "rejected");
    assertEquals(disk.closed, true);
  });
});

describe("RaftHost.start()", () => {
  it("closes the storage if the transport cannot start", async () => {
    const disk = new MemoryDisk();
    const transport = {
      ...new FakeNetwork().transport(),
      start: () =>
        Promise.reject(new RaftError("unreachable", "The port is taken")),
    };
    const starting = watch(RaftHost.start({
      deployment: "tests",
      address: "only:1",
      storage: disk.storage(),
      transport,
      clock: new ManualClock(),
    }));
    await runUntil(new ManualClock(), () => starting().type !== "pending");
    const fate = starting();
    assert(fate.type === "rejected");
    assertEquals(code(fate.error), "unreachable");
    assertEquals(disk.closed, true);
  });
});

describe("a host", () => {
  const refused: PeerState = {
    type: "unreachable",
    reason: "refused",
    refused: true,
  };

  it("reports only once per sender that it ignores messages to a stopped member", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const leader = await world.leader(members);
      const [stopped] = members.filter((member) => member !== leader);
      assert(stopped !== undefined);
      await world.value(stopped.stop());
      await world.advance(10_000);
      const place = world.place(stopped.id);
      const senders = told(place, "ignored").map(({ from }) => from);
      assertEquals(new Set(senders).size, senders.length, `${senders}`);
      assert(place.host.status().ignoredCount > 20);
    }));

  it("reports an unreachable peer only once, even if the reason changes", () =>
    withWorld(3, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const lose = async (reason: string, isRefused = false) => {
        world.network.peerState(place.address, addressOf(2), {
          type: "unreachable",
          reason,
          refused: isRefused,
        });
        await world.settle();
      };
      await lose("timed out");
      const { turnCount } = place.host.status();
      for (let count = 0; count < 5; count++) {
        await lose("no route to host");
        await lose("timed out");
      }
      assertEquals(told(place, "peer").length, 1);
      assertEquals(place.host.status().turnCount, turnCount);
      await lose("refused", true);
      assertEquals(told(place, "peer").length, 2);
      await lose("timed out");
      await lose("refused", true);
      assertEquals(told(place, "peer").length, 2);
    }));

  it("reports refused connections at most once a minute per machine and code, even if the reasons differ", () =>
    withWorld(1, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const refuse = (machine: string, reason: string) =>
        world.network.refuse(place.address, machine, reason);
      const remotes = () => told(place, "refused").map(({ remote }) => remote);
      for (let port = 1; port <= 5_000; port++) {
        refuse(`10.0.0.1:${port}`, `it belongs to deployment ${port}`);
      }
      refuse("10.0.0.2:1", "it belongs to another deployment");
      world.network.peerState(place.address, addressOf(2), refused);
      refuse("10.0.0.2:2", "it belongs to another deployment");
      await world.advance(59_000);
      refuse("10.0.0.2:3", "it belongs to another deployment");
      await world.settle();
      assertEquals(remotes(), ["10.0.0.1:1", "10.0.0.2:1"]);
      await world.advance(1_000);
      refuse("10.0.0.2:4", "it belongs to another deployment");
      await world.settle();
      assertEquals(remotes().slice(2), ["10.0.0.2:4"]);
      assertEquals(place.host.status().refusedCount, 5_004);
    }));

  it("reports the refused connections of each peer on a machine, but only of eight per minute", () =>
    withWorld(1, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const refuse = (machine: string, address: string) =>
        world.network.refuse(place.address, machine, address, address);
      const reasons = () => told(place, "refused").map(({ reason }) => reason);
      for (let count = 0; count < 3; count++) {
        refuse("10.0.0.1:1", "a:1");
        refuse("10.0.0.1:2", "b:1");
      }
      await world.settle();
      assertEquals(reasons(), ["a:1", "b:1"]);
      for (let port = 1; port <= 5_000; port++) {
        refuse("10.0.0.2:1", `stranger:${port}`);
      }
      refuse("10.0.0.3:1", "c:1");
      await world.settle();
      assertEquals(reasons().length, 2 + 8 + 1);
      assertEquals(reasons().at(-1), "c:1");
      await world.advance(60_000);
      refuse("10.0.0.1:1", "b:1");
      await world.settle();
      assertEquals(reasons().length, 2 + 8 + 1 + 1);
    }));
});

function startSole(
  clock: ManualClock,
  network: FakeNetwork,
  disk: MemoryDisk = new MemoryDisk(),
): Promise<TestGroup> {
  return startCustomMember({
    deployment: "tests",
    address: "only:1",
    storage: disk.storage(),
    transport: network.transport(),
    clock,
    group: 1,
    id: 1,
    members: [{ id: 1, address: "only:1" }],
    machine: new Journal(),
  });
}

async function runUntil(
  clock: ManualClock,
  holds: () => boolean,
): Promise<void> {
  for (let count = 0; count < 5_000; count++) {
    for (let hops = 0; hops < 20; hops++) await Promise.resolve();
    if (holds()) return;
    if (!clock.runScheduled()) clock.fireNext(clock.now() + 10);
  }
  throw new Error("The condition was never met");
}
