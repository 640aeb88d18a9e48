/** Tests how a host decides to change the members of a named group. */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import type { MemberStatus } from "@balsa/raft";
import {
  hasVote,
  type MembersState,
  planMembers,
} from "../../../src/catalog/reconcile/group_members.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import {
  checkStates,
  memberOf,
  pick,
  statusOf,
} from "../../support/catalog/states.ts";
import type { Draw } from "../../support/random.ts";

/** Returns the state of a leader whose catalog has replaced member 3 with 4. */
function replacing(...added: MemberStatus[]): MembersState {
  return {
    address: "host-1:1",
    own: statusOf({ members: [...statusOf().members, ...added] }),
    catalog: statusOf({
      members: [1, 2, 4].map((id) => memberOf(id)),
      conf: { ...EMPTY_CONF, removed: [3] },
    }),
    overview: undefined,
    addedMs: Infinity,
    isChanging: false,
  };
}

it("a group that has the catalog's members needs no step", () => {
  assertEquals(planMembers({ ...replacing(), catalog: statusOf() }), null);
});

it("a new voter is added as staging, and delays a removal while it catches up", () => {
  const add = {
    add: [{ id: 4, address: "host-4:1", role: "staging" }],
  } as const;
  const remove = { remove: [3], demote: [] };
  const changesWith = (...added: MemberStatus[]) =>
    planMembers(replacing(...added))?.changes;
  assertEquals(changesWith(), [add, remove]);
  assertEquals(planMembers(replacing(memberOf(4, { role: "staging" }))), {
    needsWake: false,
    changes: undefined,
  });
  const silent = memberOf(4, { role: "staging", lastContactMs: 60_000 });
  for (const added of [memberOf(4), silent]) {
    assertEquals(changesWith(added), [remove]);
  }
});

function generate(draw: Draw): MembersState {
  const ids = [1, 2, 3, 4, 5];
  const drawMembers = (ids: number[]) =>
    ids.filter((id) => id === 1 || draw(3) > 0).map((id) =>
      memberOf(id, {
        role: pick(draw, [
          "voter",
          "voter",
          "voter",
          "learner",
          "staging",
          "witness",
        ]),
        lastContactMs: pick(draw, [0, 60_000]),
      })
    );
  const removed = ids.filter(() => draw(5) === 0);
  return {
    address: draw(8) > 0 ? "host-1:1" : "moved:1",
    own: statusOf({
      members: drawMembers(ids),
      role: draw(4) > 0 ? "leader" : "follower",
      leader: 1 + draw(3),
      quiesced: draw(4) === 0,
    }),
    catalog: statusOf({
      members: drawMembers(ids.filter((id) => !removed.includes(id))),
      conf: { ...EMPTY_CONF, removed },
      ready: draw(8) > 0,
    }),
    overview: undefined,
    addedMs: pick(draw, [0, Infinity]),
    isChanging: draw(8) === 0,
  };
}

it("no state makes a group give up voters that it still needs", () => {
  const types = checkStates(generate, (state) => {
    const { catalog, own } = state;
    const { removed } = catalog.conf;
    const { changes, needsWake } = planMembers(state) ?? {};
    if (needsWake) assert(own.quiesced && removed.includes(own.leader ?? 0));
    if (changes !== undefined) {
      assert(own.role === "leader" && !state.isChanging);
      const isCurrent = catalog.ready && state.address === "host-1:1";
      assert(isCurrent || removed.includes(1), "follows a stale membership");
      for (const { add = [], demote = [], remove = [] } of changes) {
        for (const { id, role } of add) {
          assert(role !== "voter", "depends on a voter without data");
          assert(!removed.includes(id ?? 0), "adds a removed member");
        }
        assert(remove.every((id) => removed.includes(id)), "removes a member");
        if (remove.length + demote.length === 0) continue;
        const wanted = catalog.members.filter(hasVote).map(({ id }) => id);
        const voting = own.members.filter((one) =>
          hasVote(one) && wanted.includes(one.id)
        );
        assert(voting.length > wanted.length / 2, "shrinks too early");
      }
    }
    return [...changes ? ["change"] : [], ...needsWake ? ["wake"] : []];
  });
  assertEquals(types, ["change", "wake"]);
});
