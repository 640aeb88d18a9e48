/** Tests of `whileLeading`, `transferLeadership`, `ready` and `closed`. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";
import {
  followerOf,
  memberAt,
  microtasks,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

/** Runs `whileLeading` on a member, and logs when its work begins and ends. */
function lead(group: TestGroup, log: string[], signal?: AbortSignal) {
  return watch(group.whileLeading(async (lost, term) => {
    log.push(`${group.id} begins`);
    assert(term >= 1);
    await new Promise((resolve) => lost.addEventListener("abort", resolve));
    log.push(`${group.id} ends`);
  }, { signal }));
}

async function waitForLeader(world: World, members: TestGroup[]) {
  const leader = await world.leader(members);
  await world.until("ready", () => leader.status().ready);
  return leader;
}

describe("RaftGroup.whileLeading()", () => {
  it("runs the work only on the leader, and after a transfer on the next leader", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const log: string[] = [];
      for (const member of members) lead(member, log);
      const first = await waitForLeader(world, members);
      await world.settle();
      assertEquals(log, [`${first.id} begins`]);
      const next = followerOf(members, first);
      await world.value(first.transferLeadership(next.id));
      await world.until("the next leader begins", () => log.length === 3);
      assertEquals(
        log.toSorted(),
        [
          `${first.id} begins`,
          `${first.id} ends`,
          `${next.id} begins`,
        ].toSorted(),
      );
    }));

  it("resolves when its signal aborts, after the work has ended", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const log: string[] = [];
      const controller = new AbortController();
      const done = lead(member, log, controller.signal);
      await waitForLeader(world, [member]);
      await world.settle();
      controller.abort();
      await world.settle();
      assertEquals(done().type, "resolved");
      assertEquals(log, ["1 begins", "1 ends"]);
    }));

  it("resolves when the member stops", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const done = lead(member, []);
      await waitForLeader(world, [member]);
      await world.value(member.stop());
      await world.settle();
      assertEquals(done().type, "resolved");
    }));

  it("rejects with the error of the work, and does not run the work again", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const broken = member.whileLeading(() => {
        throw new Error("Cannot send the mail");
      });
      const state = watch(broken);
      await waitForLeader(world, [member]);
      await world.settle();
      assertEquals(state().type, "rejected");
      await assertRejects(() => broken, Error, "send the mail");
    }));
});

describe("RaftGroup.whileLeading() with work that uses a stopped group", () => {
  it("rejects with the error of that group", () =>
    withWorld(2, async (world) => {
      const members = [memberAt(1)];
      const member = await world.member(1, new Journal(), { members });
      const other = await world.member(2, new Journal(), { group: 2 });
      await world.value(other.stop());
      const error = await world.error(
        member.whileLeading(() => other.propose("a")),
      );
      assertEquals(codeAndOutcome(error), ["stopped", "notAppended"]);
      assertEquals(member.status().role, "leader");
    }));
});

describe("RaftGroup.whileLeading() on a member that stops", () => {
  it("resolves when its signal aborts, even if the work uses the same signal", () =>
    withGroup(1, async ({ world, leader }) => {
      const { disk } = world.place(leader.id);
      const controller = new AbortController();
      const { signal } = controller;
      const done = watch(
        leader.whileLeading(() => leader.propose("x", { signal }), { signal }),
      );
      disk.hold = true;
      await world.settle();
      controller.abort();
      await world.settle();
      assertEquals(done(), { type: "resolved", value: undefined });
      disk.release();
    }));

  it("does not run the work if the member has already stopped", () =>
    withGroup(1, async ({ world, leader: member }) => {
      await world.value(member.stop());
      let runs = 0;
      await world.value(member.whileLeading(() => runs++));
      assertEquals(runs, 0);
    }));

  it("resolves even if the work is waiting for a proposal", () =>
    withWorld(3, async (world) => {
      const leader = await world.leader(await world.group());
      const { disk } = world.place(leader.id);
      const done = watch(leader.whileLeading(async (signal) => {
        for (let n = 0; n < 9 && !signal.aborted; n++) {
          await leader.propose("x");
        }
      }));
      disk.hold = true;
      await world.settle();
      const stopped = leader.stop();
      disk.release();
      await world.value(stopped);
      await world.settle();
      assertEquals(done(), { type: "resolved", value: undefined });
    }));
});

describe("RaftGroup.transferLeadership()", () => {
  it("rejects with unreachable if the target does not take over (H113)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, follower);
      const error = await world.error(
        leader.transferLeadership(follower.id),
      );
      assertEquals(codeAndOutcome(error)[0], "unreachable");
      assertEquals((await world.value(leader.propose("a"))).result, 1);
    }));

  it("resolves on the target even if its election win coincides with a tick", async () => {
    for (let ticksAt = 0; ticksAt < 10; ticksAt++) {
      await withGroup(3, async ({ world, follower }) => {
        const { clock, network } = world;
        const transfer = watch(follower.transferLeadership(follower.id));
        for (let step = 0; step <= ticksAt; step++) {
          clock.runScheduled();
          await microtasks();
          network.deliver();
        }
        const end = clock.now() + TICK_MS;
        while (clock.fireNext(end));
        await world.value(transfer);
      });
    }
  });

  it("does not delay writes if the target has been silent for an election timeout", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, follower);
      await world.advance(5_000);
      const transfer = watch(leader.transferLeadership(follower.id));
      const written = watch(leader.propose("a"));
      await world.settle();
      assertEquals(written().type, "resolved");
      assertEquals(
        codeAndOutcome(await world.error(transfer))[0],
        "unreachable",
      );
    }));

  it("succeeds if a silent target responds again before an election timeout", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, follower);
      await world.advance(5_000);
      const transfer = watch(leader.transferLeadership(follower.id));
      await world.settle();
      world.network.heal();
      await world.value(transfer);
      assertEquals(leader.status().leader, follower.id);
    }));

  it("rejects with notVoter if the target is not a member", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const error = await world.error(member.transferLeadership(9));
      assertEquals(codeAndOutcome(error)[0], "notVoter");
    }));

  it("is forwarded by a follower if the caller names a target, and otherwise rejects with notLeader", () =>
    withGroup(3, async ({ world, members, leader, follower }) => {
      const error = await world.error(follower.transferLeadership());
      assertEquals(codeAndOutcome(error)[0], "notLeader");
      await world.value(follower.transferLeadership(follower.id));
      assertEquals((await world.leader(members)).id, follower.id);
      assert(leader.status().role === "follower");
    }));

  it("rejects on a follower before the deadline if the target does not take over", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const [caller, target] = members.filter((it) => it !== leader);
      assert(caller !== undefined && target !== undefined);
      world.network.isolate(world.place(target.id).address);
      const transfer = caller.transferLeadership(target.id, {
        timeoutMs: 5_000,
      });
      const error = await world.error(transfer);
      assert(error instanceof RaftError);
      assertEquals(error.code, "unreachable");
    }));

  it("waits for the first election", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const [first] = members;
      assert(first?.status().leader === null);
      await world.value(first.transferLeadership(2));
      assertEquals(first.status().leader, 2);
    }));
});

describe("a leader that stops", () => {
  it("tries another successor if the first one does not take over", () =>
    withGroup(3, async ({ world, members, leader }) => {
      let lost = "";
      world.network.drop = ({ envelopes, to }) => {
        if (envelopes.some(({ message }) => message.type === "timeoutNow")) {
          lost ||= to;
        }
        return to === lost;
      };
      await world.value(leader.stop());
      const other = members.find(({ id }) =>
        id !== leader.id && world.place(id).address !== lost
      );
      assertEquals(other?.status().role, "leader");
    }));
});

describe("RaftGroup.ready", () => {
  it("resolves when the log is replayed and the member has caught up", () =>
    withWorld(3, async (world) => {
      const [one, two] = await world.group();
      assert(one !== undefined && two !== undefined);
      await world.value(one.propose("a"));
      const ready = watch(two.ready);
      await world.value(ready);
      assert(two.status().ready);
    }));

  it("rejects if the member stops before it is ready", () =>
    withWorld(3, async (world) => {
      const alone = await world.member(1);
      const ready = watch(alone.ready);
      await world.value(alone.stop());
      await world.settle();
      assertEquals(ready().type, "rejected");
      await assertRejects(() => alone.ready, RaftError, "stop");
    }));
});

describe("RaftGroup.closed", () => {
  it("resolves with the reason when the member has stopped", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const closed = watch(member.closed);
      await waitForLeader(world, [member]);
      assertEquals(closed().type, "pending");
      await world.value(member.stop());
      assertEquals((await member.closed).code, "stopped");
    }));
});
