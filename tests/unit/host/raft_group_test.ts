import { describe, it } from "node:test";
import { assert, assertEquals, assertLess } from "@std/assert";
import { DEFAULT_CONFIG } from "../../../src/core/config.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import type { Transport } from "../../../src/contracts/transport.ts";
import { MemoryDisk } from "../../support/host/memory_disk.ts";
import { Journal, SlowJournal } from "../../support/host/machines.ts";
import {
  collectEvents,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  World,
} from "../../support/host/world.ts";

function followersOf(members: TestGroup[], leader: TestGroup): TestGroup[] {
  return members.filter((member) => member !== leader);
}

/** Starts a host with a transport that fails to close. */
function startFragile(
  { clock, network }: World,
  disk: MemoryDisk,
  changes: Partial<Transport>,
): Promise<RaftHost> {
  const close = () => Promise.reject(new Error("cannot close"));
  return RaftHost.start({
    log: false,
    deployment: "tests",
    address: "host-1:1",
    storage: disk.storage(),
    transport: { ...network.transport(), close, ...changes },
    clock,
  });
}

describe("a group of three", () => {
  it("returns the machine's result, index and term on every member", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const { term } = leader.status();
      for (const [position, member] of members.entries()) {
        const committed = await world.value(member.propose(`c${position}`));
        assertEquals(committed, {
          result: position + 1,
          index: position + 2,
          term,
        });
      }
    }));

  it("applies the same commands in the same order on every member", () =>
    withWorld(3, async (world) => {
      const machines = [new Journal(), new Journal(), new Journal()];
      const { members } = await world.ledGroup({ machines });
      const proposals = members.flatMap((member, position) =>
        ["a", "b", "c"].map((name) => member.propose(`${name}${position}`))
      );
      await world.value(Promise.all(proposals));
      await world.advance(200);
      assertEquals(machines[0]?.lines.length, 9);
      assertEquals(machines[1]?.lines, machines[0]?.lines);
      assertEquals(machines[2]?.lines, machines[0]?.lines);
    }));

  it("serves linearizable reads on every member by default", () =>
    withGroup(3, async ({ world, members }) => {
      for (const writer of members) {
        await world.value(writer.propose(`by ${writer.id}`));
        for (const reader of members) {
          const lines = await world.value(reader.read(null));
          assertEquals(lines.at(-1), `by ${writer.id}`);
        }
      }
    }));

  it("answers stale reads immediately, without a leader or a quorum", () =>
    withGroup(3, async ({ world, members, leader }) => {
      await world.value(leader.propose("a"));
      await world.advance(100);
      for (const { address } of world.places) world.network.isolate(address);
      await world.advance(2_000);
      assertEquals(leader.status().role === "leader", false);
      const [lines] = await Promise.all([
        members[0]?.read(null, { consistency: "stale" }),
      ]);
      assertEquals(lines, ["a"]);
    }));

  it("keeps proposals and reads waiting during an election", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const early = members.map((member) => member.propose("early"));
      const reads = members.map((member) => member.read(null));
      const committed = await world.value(Promise.all(early));
      assertEquals(committed.map(({ result }) => result).sort(), [1, 2, 3]);
      assertEquals((await world.value(Promise.all(reads))).length, 3);
    }));

  it("connects its followers to each other before an election needs it", () =>
    withGroup(3, async ({ world, members, leader }) => {
      await world.settle();
      const followers = followersOf(members, leader).map(({ id }) =>
        world.place(id).address
      );
      for (const from of followers) {
        const reached = world.network.sent.filter((frame) =>
          frame.from === from
        )
          .map(({ to }) => to);
        assertEquals(followers.filter((to) => reached.includes(to)).length, 1);
      }
    }));

  it("continues with a new leader when the old one is cut off", () =>
    withGroup(3, async ({ world, members, leader: old }) => {
      await world.value(old.propose("before"));
      world.network.isolate(world.place(old.id).address);
      const cutAt = world.clock.now();
      const rest = followersOf(members, old);
      const next = await world.leader(rest);
      await world.value(next.propose("after"));
      const electionMs = DEFAULT_CONFIG.electionTicks * TICK_MS;
      assertLess(world.clock.now() - cutAt, 2 * electionMs);
      world.network.heal();
      await world.leader(members);
      assertEquals(await world.value(old.read(null)), ["before", "after"]);
    }));

  it("waits one second for a silent leader by default", () =>
    withWorld(3, async (world) => {
      // Each election timeout is the shortest possible.
      world.clock.random = () => 0;
      const { leader, follower } = await world.ledGroup();
      await world.value(leader.propose("a"));
      world.network.isolate(world.place(leader.id).address);
      await world.advance(1_000 - 2 * TICK_MS);
      assertEquals(follower.status().leader, leader.id);
      await world.advance(2 * TICK_MS);
      assert(follower.status().leader !== leader.id);
    }));

  it("keeps all data when all members restart", () =>
    withGroup(3, async ({ world, leader }) => {
      for (const line of ["a", "b", "c"]) {
        await world.value(leader.propose(line));
      }
      for (const id of [1, 2, 3]) await world.restartHost(id);
      const again = await world.group();
      await world.leader(again);
      for (const member of again) {
        assertEquals(await world.value(member.read(null)), ["a", "b", "c"]);
      }
      const committed = await world.value(
        again[1]?.propose("d") ?? Promise.reject(),
      );
      assertEquals(committed.result, 4);
    }));

  it("stores the commit index even if no other write follows", () =>
    withGroup(3, async ({ world, leader }) => {
      const { index } = await world.value(leader.propose("a"));
      await world.advance(500);
      for (const { disk } of world.places) {
        const states = disk.writes.flatMap(({ batch }) =>
          batch.flatMap(({ hardState }) => hardState ?? [])
        );
        assertEquals(states.at(-1)?.commit, index);
      }
    }));

  it("transfers the leadership to a named member without losing a proposal", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const [target] = followersOf(members, leader);
      assert(target !== undefined);
      const moved = leader.transferLeadership(target.id);
      const during = leader.propose("during");
      await world.value(moved);
      assertEquals(leader.status().leader, target.id);
      assertEquals((await world.value(during)).result, 1);
    }));

  it("transfers the leadership to any other member if the call names none", () =>
    withGroup(3, async ({ world, members, leader }) => {
      await world.value(leader.transferLeadership());
      const next = await world.leader(members);
      assert(next !== leader);
    }));

  it("finishes pending proposals before a member stops", () =>
    withGroup(3, async ({ world, members }) => {
      // Leave out the last member. After the others have stopped, it has no
      // quorum for a proposal.
      for (const member of members.slice(0, 2)) {
        const proposal = watch(member.propose("last words"));
        await world.value(member.stop());
        assertEquals(proposal().type, "resolved");
      }
    }));

  it("rejects pending proposals if the storage fails while the member stops", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { disk } = world.place(1);
      disk.hold = true;
      const proposal = watch(member.propose("a"));
      const stopping = watch(member.stop());
      await world.settle();
      assertEquals([proposal().type, stopping().type], ["pending", "pending"]);
      disk.fail = true;
      disk.release();
      await world.settle();
      assertEquals(
        [proposal().type, stopping().type],
        ["rejected", "resolved"],
      );
      const { ready, role, stopped } = member.status();
      assertEquals(stopped?.code, "storageFailed");
      assertEquals([ready, role], [false, "leader"]);
    }));

  it("transfers the leadership when the leader stops, without an election timeout", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const rest = followersOf(members, leader);
      const before = world.clock.now();
      await world.value(leader.stop());
      const next = await world.leader(rest);
      assert(world.clock.now() - before < 500, "an election took place");
      assertEquals((await world.value(next.propose("on"))).result, 1);
    }));
});

describe("a group of one", () => {
  it("commits an entry only after its own write is durable (H46)", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { disk } = world.place(1);
      disk.hold = true;
      const proposal = member.propose("a");
      await world.advance(200);
      assertEquals(member.status().appliedIndex, 1);
      assertEquals(member.pendingCount, 1);
      disk.release();
      assertEquals((await world.value(proposal)).index, 2);
    }));

  it("stops without a leadership transfer", () =>
    withGroup(1, async ({ world, leader: member }) => {
      await world.value(member.stop());
      assertEquals(member.status().stopped?.code, "stopped");
    }));
});

describe("an asynchronous machine", () => {
  it("gets no second call while one is pending, and does not delay other groups (H110)", () =>
    withWorld(1, async (world) => {
      const slow = new SlowJournal();
      const one = await world.member(1, slow, { group: 1 });
      const two = await world.member(1, new Journal(), { group: 2 });
      await world.leader([two]);
      await world.until(
        "group 1 has a leader",
        () => one.status().role === "leader",
      );
      const stuck = one.propose("slow");
      await world.until("an apply started", () => slow.applyCount === 1);
      const more = one.propose("more");
      assertEquals((await world.value(two.propose("quick"))).result, 1);
      await world.advance(1_000);
      assertEquals(slow.applyCount, 1);
      assertEquals(one.status().role, "leader");
      slow.pass();
      await world.value(stuck);
      await world.until("the next apply started", () => slow.applyCount === 2);
      slow.pass();
      await world.value(more);
      assertEquals(slow.lines, ["slow", "more"]);
    }));

  it("answers a read only after it has applied all entries that were committed before the read (H101)", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const second = member.propose("b");
      await world.settle();
      assertEquals(member.status().commitIndex, 3);
      const read = watch(member.read(null));
      await world.advance(500);
      assertEquals(read().type, "pending");
      machine.pass();
      await world.value(proposal);
      await world.advance(500);
      assertEquals(read().type, "pending");
      machine.pass();
      await world.value(second);
      await world.settle();
      assertEquals(read(), { type: "resolved", value: ["a", "b"] });
    }));

  it("answers stale reads between two apply() calls, never during a call", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const read = watch(member.read(null, { consistency: "stale" }));
      await world.settle();
      assertEquals(read().type, "pending");
      machine.pass();
      await world.value(proposal);
      assertEquals(read(), { type: "resolved", value: ["a"] });
    }));
});

describe("RaftHost.stop()", () => {
  it("ends every event stream, closes the storage and leaves no timer", () =>
    withGroup(3, async ({ world, leader }) => {
      const collected = collectEvents(leader);
      await world.value(
        Promise.all(world.places.map(({ host }) => host.stop())),
      );
      await world.value(collected.ended);
      assertEquals(collected.events.at(-1)?.type, "stopped");
      assertEquals(world.places.map(({ disk }) => disk.closed), [
        true,
        true,
        true,
      ]);
      assertEquals(world.clock.timerCount, 0);
      assertEquals(world.clock.scheduledCount, 0);
    }));

  it("closes the storage even if an apply() call never ends", () =>
    withWorld(1, async (world) => {
      const group = await world.member(1, new SlowJournal());
      await world.leader([group]);
      const proposal = watch(group.propose("a", { timeoutMs: 500 }));
      await world.advance(1_000);
      assertEquals(proposal().type, "rejected");
      const { disk, host } = world.place(1);
      const stopping = watch(host.stop());
      await world.advance(4_000);
      assertEquals([stopping().type, disk.closed], ["pending", false]);
      await world.advance(3_000);
      assertEquals([stopping().type, disk.closed], ["resolved", true]);
      assertEquals(world.clock.timerCount, 0);
    }));

  it("waits for a running apply() call and for pending writes", () =>
    withWorld(1, async (world) => {
      const { member, machine } = await world.busyMember();
      const { disk, host } = world.place(1);
      disk.hold = true;
      watch(member.propose("b"));
      const stopping = watch(host.stop());
      await world.advance(30_000);
      assertEquals([stopping().type, disk.closed], ["pending", false]);
      disk.release();
      await world.advance(1_000);
      assertEquals([stopping().type, disk.closed], ["pending", false]);
      machine.pass();
      await world.settle();
      assertEquals([stopping().type, disk.closed], ["resolved", true]);
      assertEquals(machine.lines, ["a"]);
    }));

  it("closes the storage even if the transport fails to close", async () => {
    const world = new World();
    const disk = new MemoryDisk();
    const host = await startFragile(world, disk, {});
    const error = await world.error(host.stop());
    assertEquals([`${error}`, disk.closed], ["Error: cannot close", true]);
  });

  it("does not hide the error of a failed start if the transport also fails to close", async () => {
    const world = new World();
    const disk = new MemoryDisk();
    const start = () => Promise.reject(new Error("cannot start"));
    const error = await world.error(startFragile(world, disk, { start }));
    assertEquals([`${error}`, disk.closed], ["Error: cannot start", true]);
  });

  it("can be called twice and is called by dispose", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      assertEquals(host.stop(), host.stop());
      await world.value(host[Symbol.asyncDispose]());
    }));
});
