import { describe, it } from "node:test";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStringIncludes,
} from "@std/assert";
import {
  type ConfChange,
  type ConfChangeEntry,
  EMPTY_CONF,
} from "../../../../src/core/types.ts";
import type { MembershipChange } from "../../../../src/host/membership/membership_change.ts";
import { Memberships } from "../../../../src/host/membership/memberships.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  memberAt,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import {
  codeAndOutcome,
  loseResponsesToChange,
} from "../../../support/host/outcomes.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { memberContext } from "../../../support/host/member_context.ts";

const JOINING = { join: true, members: [] } as const;

/** Adds a fourth member as a learner. */
async function learner(
  world: World,
  leader: TestGroup,
): Promise<TestGroup> {
  const joined = await world.member(4, new Journal(), JOINING);
  await world.value(
    leader.changeMembership({ add: [{ ...memberAt(4), role: "learner" }] }),
  );
  await write(world, leader, ["a"]);
  await world.advance(500);
  return joined;
}

describe("a change that adds no learner", () => {
  it("is refused immediately by a follower if `forward` is false, and the error names the leader", () =>
    withWorld(4, async (world) => {
      const { leader, follower } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      await learner(world, leader);
      await world.until(
        "the follower knows the learner",
        () => follower.status().conf.learners.includes(4),
      );
      const changes: MembershipChange[] = [
        { promote: [4] },
        { add: [memberAt(4)] },
      ];
      for (const change of changes) {
        const options = { forward: false };
        const state = watch(follower.changeMembership(change, options));
        await world.settle();
        const now = state();
        assert(now.type === "rejected", now.type);
        assertEquals(codeAndOutcome(now.error), ["notLeader", "notAppended"]);
        assertInstanceOf(now.error, RaftError);
        assertEquals(now.error.leader, leader.id);
      }
    }));
});

describe("a leader that gives up its vote", () => {
  for (const how of ["demote", "remove"] as const) {
    it(`completes the change although it steps down, even if \`forward\` is false: ${how}`, () =>
      withWorld(3, async (world) => {
        const { follower, leader } = await world.ledGroup({
          members: INITIAL_MEMBERS,
        });
        const { term } = follower;
        const change = leader.changeMembership(
          { [how]: [leader.id] },
          { forward: false },
        );
        assertEquals((await world.value(change)).conf.voters.length, 2);
        await world.until("another member leads", () => follower.term > term);
      }));
  }
});

describe("adding an existing voter", () => {
  it("is refused, and the voter does not become a learner, not even temporarily", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      const { version } = leader.status().conf;
      for (const { id } of members) {
        const error = await world.error(
          leader.changeMembership({ add: [memberAt(id)] }),
        );
        assertEquals(codeAndOutcome(error), ["invalidChange", "notAppended"]);
      }
      assertEquals(leader.status().conf.version, version);
      assertEquals(leader.status().role, "leader");
    }));

  it("is refused with the role learner, which would demote the voter", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      for (const { id } of members) {
        const add = [{ ...memberAt(id), role: "learner" }] as const;
        const error = await world.error(leader.changeMembership({ add }));
        assertEquals(codeAndOutcome(error), ["invalidChange", "notAppended"]);
      }
      assertEquals(leader.status().conf.voters, [1, 2, 3]);
    }));
});

describe("promoting an existing voter", () => {
  it("is refused by every member, and the error says that it is a voter", () =>
    withWorld(3, async (world) => {
      const { members } = await world.ledGroup({ members: INITIAL_MEMBERS });
      for (const member of members) {
        const error = await world.error(
          member.changeMembership({ promote: [3] }),
        );
        assertEquals(codeAndOutcome(error), ["invalidChange", "notAppended"]);
        assertStringIncludes(`${error}`, "member 3 is already a voter");
      }
    }));
});

describe("a leader that is replaced while it adds a learner", () => {
  /**
   * Starts a change, and waits until another member has replaced the leader.
   */
  async function replaceLeader(world: World, forward: boolean) {
    const { leader, members } = await world.ledGroup({
      members: INITIAL_MEMBERS,
    });
    loseResponsesToChange(world, leader);
    const state = watch(
      leader.changeMembership(
        { add: [memberAt(4)] },
        { forward, timeoutMs: 60_000 },
      ),
    );
    await world.until(
      "another member leads",
      () =>
        members.some((member) =>
          member !== leader && member.status().role === "leader"
        ),
    );
    world.network.heal();
    return { state, leader };
  }

  it("completes the change through the new leader", () =>
    withWorld(4, async (world) => {
      const { state, leader } = await replaceLeader(world, true);
      await world.member(4, new Journal(), JOINING);
      await world.value(state);
      assertEquals(leader.status().conf.voters, [1, 2, 3, 4]);
    }));

  it("rejects the change with the outcome `unknown` if `forward` is false", () =>
    withWorld(4, async (world) => {
      const { state, leader } = await replaceLeader(world, false);
      const error = await world.error(state);
      assertEquals(codeAndOutcome(error), ["leadershipLost", "unknown"]);
      assertEquals(leader.pendingCount, 0);
    }));
});

describe("a call that fails without a quorum", () => {
  it("names the lost members, but no former members", () =>
    withWorld(4, async (world) => {
      const { leader, members } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      const [former, other] = members.filter((member) => member !== leader);
      assert(former !== undefined && other !== undefined);
      await world.value(leader.changeMembership({ remove: [former.id] }));
      await world.member(4, new Journal(), JOINING);
      await world.value(leader.changeMembership({ add: [memberAt(4)] }));
      const own = addressOf(leader.id);
      for (const id of [former.id, other.id, 4]) {
        world.network.breakLink(own, addressOf(id));
        world.network.breakLink(addressOf(id), own);
      }
      await world.until("no leader", () => leader.status().leader === null);
      const lost = [other.id, 4].map((id) => `${addressOf(id)}: timed out`);
      const wait = { timeoutMs: 1_000 };
      const calls = [
        () => leader.propose("b", wait),
        () => leader.read(null, wait),
      ];
      for (const call of calls) {
        const error = await world.error(call());
        assertStringIncludes(`${error}`, `deadline (${lost.join("; ")})`);
      }
    }));
});

describe("a change that the caller modifies after the call", () => {
  it("takes effect as it was at the time of the call", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const voters = [1, 2, 3];
      const [first, second] = voters.filter((id) => id !== leader.id);
      assert(first !== undefined && second !== undefined);
      const change = { remove: [first] };
      const options = { leave: "explicit" as "auto" | "explicit" };
      const changing = leader.changeMembership(change, options);
      change.remove[0] = second;
      options.leave = "auto";
      const { conf } = await world.value(changing);
      assertEquals(conf.votersOutgoing, voters);
      assertEquals(conf.voters, voters.filter((id) => id !== first));
    }));
});

describe("a change on a stopped member", () => {
  it("is rejected with outcome notAppended", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      await world.value(leader.stop());
      const changes = [
        () => leader.changeMembership({ remove: [1] }),
        () => leader.leaveJoint(),
      ];
      for (const change of changes) {
        const error = await world.error(change());
        assertEquals(codeAndOutcome(error), ["stopped", "notAppended"]);
      }
    }));
});

describe("a member that created its own group by mistake", () => {
  it("cannot be added to another group whose log matches by chance (H87)", () =>
    withWorld(4, async (world) => {
      const alone = { members: [memberAt(4)] };
      const initial = await world.member(4, new Journal(), alone);
      await write(world, await world.leader([initial]), ["own 1", "own 2"]);
      const { leader, members } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      // Both logs have entries of term 1 at the same indexes, so they seem to
      // match. The group then continues in a later term. Without a check of the
      // cluster id (H87), the group's leader would overwrite the data of member
      // 4.
      const written = ["a", "b", "c", "d", "e", "f"];
      await write(world, leader, written);
      await world.value(leader.transferLeadership(leader.id % 3 + 1));
      const add = { add: [memberAt(4)] };
      const adding = (await world.leader(members)).changeMembership(add);
      const error = await world.error(adding);
      assertEquals(codeAndOutcome(error), ["invalidChange", "unknown"]);
      assertStringIncludes(String(error), "member 4 at");
      // The single member continues with its own data.
      await write(world, initial, ["own 3"]);
      const own = ["own 1", "own 2", "own 3"];
      assertEquals(await world.value(initial.read(null)), own);
      // With an empty disk, member 4 can join the group.
      const joined = await world.replaceDisk(4, JOINING);
      await world.until("the member has joined", () => joined.status().ready);
      assertEquals(await world.value(joined.read(null)), written);
    }));
});

describe("Memberships.applied()", () => {
  it("keeps a change pending if an entry of another leader is applied at its index (H105)", async () => {
    const conf = {
      ...EMPTY_CONF,
      voters: [1, 2, 3],
      addresses: [1, 2, 3].map(memberAt),
    };
    const proposed: ConfChange[] = [];
    const core: Partial<RawNode> = {
      appliedIndex: 0,
      ...{ role: "leader", leader: 1, term: 2, conf },
      proposeConfChange: (change) => {
        proposed.push(change);
        return { type: "appended", term: 2, index: 5 };
      },
      confirmRemovals: () => true,
      isCaughtUp: () => true,
      removal: null,
      wake: () => {},
    };
    const memberships = new Memberships(memberContext({ core }), {
      newRequestId: () => proposed.length + 1,
    });
    const wait = { deadline: 1_000, forward: true, signal: undefined };
    const change = memberships.request({ remove: [3] }, {}, wait);
    const remove = (id: number): ConfChangeEntry => ({
      type: "confChange",
      term: 3,
      index: 5,
      change: { transition: "simple", steps: [{ type: "remove", id }] },
    });
    memberships.applied(remove(2), conf);
    assertEquals(memberships.pendingCount, 1);
    memberships.tick(0);
    assertEquals(proposed, [remove(3).change, remove(3).change]);
    memberships.applied({ ...remove(3), index: 6 }, conf);
    assertEquals(await change, { conf, index: 6 });
  });
});
