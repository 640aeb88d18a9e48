import { describe, it } from "node:test";
import { assertEquals, assertInstanceOf } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Reads } from "../../../../src/host/reads/reads.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  codeAndOutcome,
  isolate,
  leaderAndFollower,
  lose,
} from "../../../support/host/outcomes.ts";
import {
  INITIAL_MEMBERS,
  memberAt,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import { memberContext } from "../../../support/host/member_context.ts";

describe("read()", () => {
  it("rejects with noLeader if the group has no leader before the deadline (H98)", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const error = await world.error(member.read(null, { timeoutMs: 700 }));
      assertEquals(codeAndOutcome(error), ["noLeader", undefined]);
    }));

  it("rejects with noLeader on a learner whose leader has died, as its status says", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const joining = { members: undefined, join: true };
      const learner = await world.member(4, undefined, joining);
      const add = [{ ...memberAt(4), role: "learner" } as const];
      await world.value(leader.changeMembership({ add }));
      await world.advance(1_000);
      world.network.drop = () => true;
      const error = await world.error(learner.read(null, { timeoutMs: 5_000 }));
      assertEquals(learner.status().leader, null);
      assertEquals(codeAndOutcome(error), ["noLeader", undefined]);
    }));

  it("rejects with timeout on a leader that reaches no other member (H94)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        tuning: { checkQuorum: false },
      });
      isolate(world, leader);
      const error = await world.error(leader.read(null, { timeoutMs: 300 }));
      assertEquals(codeAndOutcome(error), ["timeout", undefined]);
    }));

  it("rejects with notLeader on a follower with `forward: false`, and names the leader", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const error = await world.error(follower.read(null, { forward: false }));
      assertEquals(codeAndOutcome(error), ["notLeader", undefined]);
      assertInstanceOf(error, RaftError);
      assertEquals(error.leader, leader.id);
    }));

  it("answers repeated reads on the leader and on a follower", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const pair = await leaderAndFollower(world, members);
      for (let times = 0; times < 10; times++) {
        for (const member of pair) {
          assertEquals(await world.value(member.read(null)), []);
        }
      }
    }));

  it("asks again if the request or the response is lost (H98)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      for (
        const [from, type] of [
          [follower, "readIndex"],
          [leader, "readIndexResponse"],
        ] as const
      ) {
        lose(world, from, type);
        const read = watch(follower.read(null));
        await world.advance(500);
        assertEquals(read().type, "pending");
        world.network.heal();
        await world.advance(500);
        assertEquals(read(), { type: "resolved", value: [] });
      }
    }));

  it("sends its request to the new leader after the old one was cut off (H98)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      await world.value(leader.propose("a"));
      isolate(world, leader);
      assertEquals(await world.value(follower.read(null)), ["a"]);
    }));

  it("rejects with the error of the query, and the member continues (H125)", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const wrong: unknown = "no such query";
      for (const consistency of ["linearizable", "stale"] as const) {
        const error = await world.error(
          member.read(wrong as null, { consistency }),
        );
        assertEquals(codeAndOutcome(error)[0], "machineFailed");
      }
      assertEquals(await world.value(member.read(null)), []);
      assertEquals(member.status().stopped, null);
    }));

  it("rejects with overloaded if too many reads are waiting", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1, new Journal(), {
        limits: { maxPendingReads: 2 },
      });
      const reads = [member.read(null), member.read(null)].map(watch);
      const error = await world.error(member.read(null));
      assertEquals(codeAndOutcome(error), ["overloaded", undefined]);
      await world.value(member.stop());
      assertEquals(reads.map((state) => state().type), [
        "rejected",
        "rejected",
      ]);
    }));
});

describe("Reads.serve()", () => {
  it("answers only after the entry at the confirmed index was applied (H101)", async () => {
    const asked: number[] = [];
    const readIndex = (context: number) => {
      asked.push(context);
      return "pending" as const;
    };
    const runner = {
      appliedIndex: 4,
      query: () => [`at ${runner.appliedIndex}`],
    };
    const context = memberContext({
      core: { role: "leader", leader: 1, term: 1, readIndex },
      runner,
    });
    const reads = new Reads(context, { add: () => Promise.reject() });
    const wait = { deadline: 1_000, signal: undefined, forward: true };
    const read = reads.add(null, wait);
    reads.flush(0);
    for (const context of asked) reads.confirm({ context, index: 5 });
    reads.serve();
    runner.appliedIndex = 5;
    reads.serve();
    assertEquals(await read, ["at 5"]);
  });
});
