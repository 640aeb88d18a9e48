import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  memberAt,
  type TestGroup,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";

const JOINING = { join: true, members: [] } as const;

interface Bootstrapped {
  readonly leader: TestGroup;
  /** A follower that requests changes. */
  readonly caller: TestGroup;
  /** All members except the leader and the caller. */
  readonly others: readonly TestGroup[];
}

async function bootstrap(world: World, count: number): Promise<Bootstrapped> {
  const initialMembers = Array.from(
    { length: count },
    (_, at) => memberAt(at + 1),
  );
  const { leader, members } = await world.ledGroup({ members: initialMembers });
  const [caller, ...others] = members.filter((one) => one !== leader);
  assert(caller !== undefined);
  return { leader, caller, others };
}

/** Waits until a call is settled. Returns its error, or "resolved". */
async function end(
  world: World,
  state: ReturnType<typeof watch>,
): Promise<unknown> {
  await world.outcome(state);
  const now = state();
  return now.type === "rejected" ? codeAndOutcome(now.error) : now.type;
}

function isLearner(member: TestGroup, id: number): boolean {
  return member.status().conf.learners.includes(id);
}

describe("concurrent membership changes from two members", () => {
  it("end in a conflict if one adds a member with a wrong address and the other one corrects the address", () =>
    withWorld(4, async (world) => {
      const { caller, leader } = await bootstrap(world, 3);
      await world.member(4, new Journal(), JOINING);
      const wrong = { add: [{ id: 4, address: "nowhere:1" }] };
      const state = watch(
        caller.changeMembership(wrong, { timeoutMs: 60_000 }),
      );
      await world.until("4 is a learner", () => isLearner(leader, 4));
      await world.value(leader.changeMembership({ add: [memberAt(4)] }));
      assertEquals(await end(world, state), ["conflict", "unknown"]);
      await world.advance(3_000);
      assertEquals(leader.status().conf.addresses[3], memberAt(4));
    }));

  it("end in a conflict if one expects a configuration that the other one has replaced (H90)", () =>
    withWorld(5, async (world) => {
      const { caller, leader, others } = await bootstrap(world, 4);
      const [one, two] = others;
      assert(one !== undefined && two !== undefined);
      const expect = caller.status().conf.version;
      const change = { add: [memberAt(5)], remove: [one.id] };
      const state = watch(
        caller.changeMembership(change, { expect, timeoutMs: 30_000 }),
      );
      await world.until("5 is a learner", () => isLearner(leader, 5));
      await world.value(leader.changeMembership({ remove: [two.id] }));
      assertEquals(await end(world, state), ["conflict", "unknown"]);
    }));

  it("both succeed if they make the same change", () =>
    withWorld(4, async (world) => {
      const { caller, leader, others } = await bootstrap(world, 3);
      const states = [leader, caller, ...others].map((member) =>
        watch(member.changeMembership({ add: [memberAt(4)] }))
      );
      await world.until("4 is a learner", () => isLearner(leader, 4));
      await world.member(4, new Journal(), JOINING);
      for (const state of states) {
        assertEquals(await end(world, state), "resolved");
      }
      assertEquals(leader.status().conf.voters, [1, 2, 3, 4]);
    }));

  it("end in a conflict if one adds a voter and the other one removes it", () =>
    withWorld(4, async (world) => {
      const { caller, leader } = await bootstrap(world, 3);
      const add = { add: [memberAt(4)] };
      const state = watch(caller.changeMembership(add, { timeoutMs: 60_000 }));
      await world.until("4 is a learner", () => isLearner(caller, 4));
      await world.value(leader.changeMembership({ remove: [4] }));
      assertEquals(await end(world, state), ["conflict", "unknown"]);
    }));

  it("both succeed if one adds a staging member and the other one promotes it", () =>
    withWorld(4, async (world) => {
      const { caller, leader } = await bootstrap(world, 3);
      const add = [{ ...memberAt(4), role: "staging" as const }];
      await world.value(leader.changeMembership({ add }));
      const state = watch(caller.changeMembership({ promote: [4] }));
      await world.advance(1_000);
      await world.member(4, new Journal(), JOINING);
      assertEquals(await end(world, state), "resolved");
      assertEquals(leader.status().conf.voters, [1, 2, 3, 4]);
    }));
});

describe("a membership change whose signal aborts", () => {
  it("rejects with the reason of the signal, even if that is a RaftError", () =>
    withWorld(3, async (world) => {
      const { caller, leader } = await bootstrap(world, 3);
      const reason = new RaftError("leadershipLost", "no longer needed");
      const controller = new AbortController();
      const { signal } = controller;
      const changing = [caller, leader].map((member) =>
        watch(member.changeMembership({ remove: [caller.id] }, { signal }))
      );
      controller.abort(reason);
      await world.settle();
      const rejected = { type: "rejected", error: reason } as const;
      const states = changing.map((state) => state());
      assertEquals(states, [rejected, rejected]);
    }));
});

describe("a follower that adds a member of another group", () => {
  it("gets an error, and the member keeps its data", () =>
    withWorld(4, async (world) => {
      const own = { members: [memberAt(4)] };
      const initial = await world.member(4, new Journal(), own);
      await world.leader([initial]);
      await world.value(initial.propose("own"));
      const { caller } = await bootstrap(world, 3);
      const state = watch(caller.changeMembership({ add: [memberAt(4)] }));
      assertEquals(await end(world, state), ["invalidChange", "unknown"]);
      assertEquals(await world.value(initial.read(null)), ["own"]);
    }));
});

describe("a deposed leader that does not know its successor yet", () => {
  it("does not mistake its successor's identical change for its own", () =>
    withWorld(5, async (world) => {
      const { caller, leader: old, others } = await bootstrap(world, 5);
      const members = [caller, ...others];
      isolate(world, old);
      const at = addressOf(old.id);
      for (const { id } of members) {
        world.network.peerState(addressOf(id), at, {
          type: "unreachable",
          refused: true,
          reason: "refused",
        });
      }
      const leads = (one: TestGroup) => one.status().role === "leader";
      await world.until("another member leads", () => members.some(leads));
      const next = members.find(leads);
      const id = members.find((one) => one !== next)?.id;
      assert(next !== undefined && id !== undefined);
      await world.value(next.changeMembership({ demote: [id] }));
      await world.value(next.changeMembership({ promote: [id] }));
      const state = watch(old.changeMembership({ demote: [id] }));
      await world.settle();
      world.network.heal();
      const result = await end(world, state);
      await world.until(
        "all agree",
        () => old.status().conf.version === next.status().conf.version,
      );
      const isDemoted = next.status().conf.learners.includes(id);
      assertEquals(isDemoted, result === "resolved");
    }));
});

describe("a call that removes members", () => {
  /**
   * Lets the followers receive the change, but not learn that it is committed.
   */
  function hideCommit(world: World, leader: TestGroup): void {
    const { address } = world.place(leader.id);
    let isSent = false;
    world.network.drop = ({ envelopes, from }) => {
      if (from !== address) return false;
      const isChange = envelopes.some(({ message }) =>
        message.type === "appendEntries" &&
        message.entries.some(({ type }) => type === "confChange")
      );
      isSent ||= isChange;
      return isSent && !isChange;
    };
  }

  it("waits until the last member can work without the removed leader (H78)", () =>
    withWorld(2, async (world) => {
      const { caller: last, leader } = await bootstrap(world, 2);
      hideCommit(world, leader);
      const change = { remove: [leader.id] };
      const state = watch(leader.changeMembership(change));
      await world.until(
        "the leader has applied its removal",
        () => leader.status().conf.removed.includes(leader.id),
      );
      await world.advance(300);
      assertEquals(state().type, "pending");
      assertEquals(last.status().conf.removed, []);
      world.network.heal();
      assertEquals(await end(world, state), "resolved");
      await world.crash(leader.id);
      await world.value(last.propose("alone"));
    }));

  it("fails if no other member learns of the removal in time, and can be retried (H78)", () =>
    withWorld(4, async (world) => {
      const { caller, leader } = await bootstrap(world, 4);
      hideCommit(world, leader);
      const change = { remove: [caller.id] };
      const first = leader.changeMembership(change, { timeoutMs: 300 });
      const error = await world.error(first);
      assertEquals(codeAndOutcome(error), ["timeout", "unknown"]);
      assertStringIncludes(`${error}`, "keep the removed members running");
      assertEquals(leader.status().conf.removed, [caller.id]);
      world.network.heal();
      const { conf } = await world.value(leader.changeMembership(change));
      assertEquals(conf.removed, [caller.id]);
    }));
});
