import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { MembershipChange } from "../../../../src/host/membership/membership_change.ts";
import type { ConfState } from "../../../../src/core/types.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  collectEvents,
  INITIAL_MEMBERS,
  lines,
  memberAt,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";

const JOINING = { join: true, members: [] } as const;

function isLearner(leader: TestGroup, id: number): boolean {
  return leader.status().conf.learners.includes(id);
}

/** The parts of a configuration that the tests compare. */
function parts(conf: ConfState): unknown {
  const { voters, votersOutgoing, learners, removed } = conf;
  return { voters, votersOutgoing, learners, removed };
}

async function refusal(
  world: World,
  member: TestGroup,
  change: MembershipChange,
  options: Parameters<TestGroup["changeMembership"]>[1] = {},
): Promise<unknown> {
  return codeAndOutcome(
    await world.error(member.changeMembership(change, options)),
  );
}

async function holds(
  world: World,
  member: TestGroup,
  lines: readonly string[],
): Promise<void> {
  const answer = await world.value(member.read(null));
  assertEquals(answer, [...lines]);
}

describe("changeMembership()", () => {
  it("notices that a new voter has started, even if the group quiesces meanwhile (H107)", () =>
    withWorld(4, async (world) => {
      const options = {
        members: INITIAL_MEMBERS,
        tuning: { quiesceTicks: 20 },
      };
      const { leader } = await world.ledGroup(options);
      const changing = watch(
        leader.changeMembership({ add: [memberAt(4)] }, { timeoutMs: 600_000 }),
      );
      await world.advance(60_000);
      assertEquals(changing().type, "pending");
      await world.member(4, new Journal(), JOINING);
      await world.until(
        "the change is done",
        () => changing().type === "resolved",
      );
    }));

  it("adds a new voter while writes continue (thesis §4.2.1)", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const written = lines("a", 30);
      await write(world, leader, written);
      const joined = await world.member(4, new Journal(), JOINING);
      const events = collectEvents(joined);
      const changing = watch(leader.changeMembership({ add: [memberAt(4)] }));
      const more = lines("b", 30);
      await write(world, leader, more);
      await world.outcome(changing);
      const { conf } = leader.status();
      assertEquals(parts(conf), {
        voters: [1, 2, 3, 4],
        votersOutgoing: [],
        learners: [],
        removed: [],
      });
      await holds(world, joined, [...written, ...more]);
      assertEquals(
        events.events.filter(({ type }) => type === "membership").length > 1,
        true,
      );
      events.stop();
    }));

  it("lets a new member vote only after it has caught up, and can be retried after a timeout (H81)", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const change = { add: [memberAt(4)] };
      const timeoutMs = 3_000;
      assertEquals(
        await refusal(world, leader, change, { timeoutMs }),
        ["timeout", "unknown"],
      );
      assertEquals(leader.status().conf.voters, [1, 2, 3]);
      assertEquals(leader.status().conf.learners, [4]);
      await world.member(4, new Journal(), JOINING);
      const { conf } = await world.value(leader.changeMembership(change));
      assertEquals(conf.voters, [1, 2, 3, 4]);
    }));

  for (const isOver of [false, true]) {
    const when = isOver
      ? "after the call with a wrong address has failed"
      : "during the call with a wrong address";
    it(`accepts the correct address of a new member ${when}`, () =>
      withWorld(4, async (world) => {
        const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
        await world.member(4, new Journal(), JOINING);
        const wrong = { add: [{ id: 4, address: "nowhere:1" }] };
        const timeoutMs = isOver ? 1_000 : 9_000;
        const first = watch(leader.changeMembership(wrong, { timeoutMs }));
        await world.until(
          "the first call waits or has failed",
          () => isOver ? first().type !== "pending" : isLearner(leader, 4),
        );
        const right = leader.changeMembership({ add: [memberAt(4)] });
        const { conf } = await world.value(right);
        assertEquals(conf.voters, [1, 2, 3, 4]);
        assertEquals(conf.addresses[3], memberAt(4));
        const state = first();
        assert(state.type === "rejected");
        assertEquals(codeAndOutcome(state.error), [
          isOver ? "timeout" : "conflict",
          "unknown",
        ]);
        if (isOver) {
          assertStringIncludes(`${state.error}`, 'member 4 at "nowhere:1"');
        }
      }));
  }

  it("stops waiting for a new member that another change removes", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const adding = watch(leader.changeMembership({ add: [memberAt(4)] }));
      await world.until("the member is a learner", () => isLearner(leader, 4));
      await world.value(leader.changeMembership({ remove: [4] }));
      assertEquals(adding().type, "rejected");
      assertEquals(leader.status().conf.removed, [4]);
    }));

  it("replaces all members in one change, and the old ones stop (thesis §4.3)", () =>
    withWorld(6, async (world) => {
      const { leader, members } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      const written = lines("a", 10);
      await write(world, leader, written);
      const fresh: TestGroup[] = [];
      for (const id of [4, 5, 6]) {
        fresh.push(await world.member(id, new Journal(), JOINING));
      }
      const { conf } = await world.value(leader.changeMembership({
        add: [4, 5, 6].map(memberAt),
        remove: [1, 2, 3],
      }));
      assertEquals(parts(conf), {
        voters: [4, 5, 6],
        votersOutgoing: [],
        learners: [],
        removed: [1, 2, 3],
      });
      const successor = await world.leader(fresh);
      await write(world, successor, ["b"]);
      for (const member of fresh) await holds(world, member, [...written, "b"]);
      await world.until(
        "the old members have stopped",
        () =>
          members.every((member) =>
            member.status().stopped?.code === "removed"
          ),
      );
      assertEquals(
        await refusal(world, successor, { add: [memberAt(2)] }),
        ["removedMember", "notAppended"],
      );
    }));

  it("promotes, demotes and removes members in one change", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      await world.member(4, new Journal(), JOINING);
      const learner = { ...memberAt(4), role: "learner" } as const;
      const first = await world.value(
        leader.changeMembership({ add: [learner] }),
      );
      assertEquals(first.conf.learners, [4]);
      const [demoted, removed] = [1, 2, 3].filter((id) => id !== leader.id);
      assert(demoted !== undefined && removed !== undefined);
      const { conf } = await world.value(leader.changeMembership({
        promote: [4],
        demote: [demoted],
        remove: [removed],
      }));
      assertEquals(parts(conf), {
        voters: [leader.id, 4].sort(),
        votersOutgoing: [],
        learners: [demoted],
        removed: [removed],
      });
    }));

  it("lets the leader promote a staging member later (thesis §4.2.1)", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const staging = { ...memberAt(4), role: "staging" } as const;
      const { conf } = await world.value(
        leader.changeMembership({ add: [staging] }),
      );
      assertEquals([conf.learners, conf.staging], [[4], [4]]);
      await world.advance(3_000);
      assertEquals(leader.status().conf.voters, [1, 2, 3]);
      await world.member(4, new Journal(), JOINING);
      await world.until(
        "the new member is a voter",
        () => leader.status().conf.voters.includes(4),
      );
      assertEquals(leader.status().conf.staging, []);
    }));

  it("informs a removed member immediately, before the member asks (H79)", () =>
    withWorld(3, async (world) => {
      const { leader, follower: gone } = await world.ledGroup();
      await world.value(leader.changeMembership({ remove: [gone.id] }));
      await world.settle();
      const { stopped } = gone.status();
      assertEquals(stopped?.code, "removed");
      assertStringIncludes(
        `${stopped?.message}`,
        `empty directory and run \`balsa add ${gone.host.address} --group=1\``,
      );
    }));

  it("transfers the leadership before a leader removes itself (H78)", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup();
      const { term } = leader.status();
      const others = members.filter((member) => member !== leader);
      await world.value(leader.changeMembership({ remove: [leader.id] }));
      const successor = await world.leader(others);
      assertEquals(successor.status().term, term + 1);
      await write(world, successor, ["after"]);
      await world.until(
        "the old leader has stopped",
        () => leader.status().stopped?.code === "removed",
      );
    }));

  it('stays in a joint configuration with `leave: "explicit"` until leaveJoint()', () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup();
      const gone = leader.id === 3 ? 2 : 3;
      const stay = [1, 2, 3].filter((id) => id !== gone);
      const { conf } = await world.value(
        leader.changeMembership({ remove: [gone] }, { leave: "explicit" }),
      );
      assertEquals(conf.voters, stay);
      assertEquals(conf.votersOutgoing, [1, 2, 3]);
      await world.advance(5_000);
      assertEquals(leader.status().conf.votersOutgoing, [1, 2, 3]);
      assertEquals(
        await refusal(world, leader, { remove: [stay[0] ?? 0] }),
        ["changePending", "notAppended"],
      );
      const left = await world.value(leader.leaveJoint());
      assertEquals(left.conf.votersOutgoing, []);
      assertEquals(left.conf.removed, [gone]);
    }));

  it("waits until a new leader has committed its first entry", () =>
    withWorld(3, async (world) => {
      const { leader, follower: next } = await world.ledGroup();
      let changed: ReturnType<typeof watch<unknown>> | undefined;
      world.network.onSend = () => {
        if (changed !== undefined || next.status().role !== "leader") return;
        changed = watch(next.changeMembership({ demote: [leader.id] }));
      };
      await world.value(leader.transferLeadership(next.id));
      await world.until(
        "the change is made",
        () => changed?.().type === "resolved",
      );
      assertEquals(next.status().conf.learners, [leader.id]);
    }));

  it("changes the address of a member (H88)", () =>
    withWorld(4, async (world) => {
      const { leader, follower: mover } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      const id = mover.id;
      await world.value(
        leader.changeMembership({ update: [{ id, address: addressOf(4) }] }),
      );
      await world.crash(id);
      const place = world.place(id);
      const spare = world.place(4);
      await world.value(spare.host.stop());
      const moved = { recovery: { moved: true } };
      place.host = await world.startHost(addressOf(4), place.disk, [], moved);
      const again = await world.member(id);
      await write(world, leader, ["there"]);
      await holds(world, again, ["there"]);
    }));
});

describe("changeMembership() on a follower", () => {
  it("adds a voter through the leader, after the voter has caught up (H81)", () =>
    withWorld(4, async (world) => {
      const { follower: member } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      await write(world, member, lines("a", 30));
      const changing = watch(member.changeMembership({ add: [memberAt(4)] }));
      await world.until("4 is a learner", () => isLearner(member, 4));
      await world.advance(1_000);
      assertEquals(changing().type, "pending");
      assertEquals(member.status().conf.voters, [1, 2, 3]);
      await world.member(4, new Journal(), JOINING);
      await world.value(changing);
      assertEquals(member.status().conf.voters, [1, 2, 3, 4]);
    }));

  it("enters and leaves a joint configuration", () =>
    withWorld(3, async (world) => {
      const { follower: member } = await world.ledGroup();
      const other = [1, 2, 3].filter((id) => id !== member.id);
      const joint = await world.value(
        member.changeMembership(
          { demote: other.slice(0, 1) },
          { leave: "explicit" },
        ),
      );
      assertEquals(joint.conf.votersOutgoing, [1, 2, 3]);
      const { conf } = await world.value(member.leaveJoint());
      assertEquals(conf.votersOutgoing, []);
      assertEquals(conf.learners, other.slice(0, 1));
    }));

  it("treats a repeated removal as a success, but never re-adds the removed id", () =>
    withWorld(3, async (world) => {
      const { follower, leader } = await world.ledGroup();
      const { id } = follower;
      const remove = () =>
        world.value(leader.changeMembership({ remove: [id] }));
      const { conf } = await remove();
      assertEquals((await remove()).conf, conf);
      assertEquals(
        await refusal(world, leader, { promote: [id] }),
        ["removedMember", "notAppended"],
      );
    }));

  it("returns the leader's reason for a refusal", () =>
    withWorld(3, async (world) => {
      const { follower: member } = await world.ledGroup();
      const { version } = member.status().conf;
      const refused: [MembershipChange, string, { expect?: number }?][] = [
        [{ remove: [1, 2, 3] }, "invalidChange"],
        [{ remove: [9] }, "unknownMember"],
        [{ remove: [1] }, "conflict", { expect: version - 1 }],
      ];
      for (const [change, code, options] of refused) {
        const told = await refusal(world, member, change, options);
        assertEquals(told, [code, "notAppended"]);
      }
      assertEquals(member.status().conf.version, version);
    }));

  it("does not make the change twice if the leader's responses are lost", () =>
    withWorld(3, async (world) => {
      const { follower: member } = await world.ledGroup();
      const { version } = member.status().conf;
      const at = addressOf(member.id);
      world.network.drop = ({ envelopes, to }) =>
        to === at &&
        envelopes.some(({ message }) => message.type === "proposeResponse");
      const id = member.id % 3 + 1;
      const { conf } = await world.value(
        member.changeMembership({ demote: [id] }),
      );
      assertEquals(conf.learners, [id]);
      await world.advance(2_000);
      assertEquals(member.status().conf.version, version + 1);
    }));

  it("does not retry a change that the leader has made and reversed (H104)", () =>
    withWorld(5, async (world) => {
      const { leader, members } = await world.ledGroup();
      const [member, third] = members.filter((one) => one !== leader);
      assert(member !== undefined && third !== undefined);
      const { version } = member.status().conf;
      const at = addressOf(member.id);
      // After the member has sent its request, it receives no more messages.
      let isCut = false;
      world.network.drop = ({ envelopes, from, to }) => {
        isCut ||= from === at &&
          envelopes.some(({ message }) => message.type === "propose");
        return isCut && to === at;
      };
      const changing = watch(member.changeMembership({ demote: [third.id] }));
      await world.until(
        "the leader has made the change",
        () => isLearner(leader, third.id),
      );
      await world.value(leader.changeMembership({ promote: [third.id] }));
      // The member sends its request again, because it has no response.
      await world.advance(700);
      assertEquals(leader.status().conf.version, version + 2);
      world.network.heal();
      await world.value(changing);
      assertEquals(leader.status().conf.version, version + 2);
    }));

  it("waits for a leader until the deadline", () =>
    withWorld(3, async (world) => {
      const { follower: member } = await world.ledGroup();
      for (const id of [1, 2, 3]) if (id !== member.id) await world.crash(id);
      assertEquals(
        await refusal(world, member, { remove: [1] }, { timeoutMs: 5_000 }),
        ["noLeader", "notAppended"],
      );
    }));
});

describe("changeMembership() refuses", () => {
  it("a change that expects another configuration (H90)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup();
      const { version } = leader.status().conf;
      const change = { demote: [leader.id === 3 ? 2 : 3] };
      assertEquals(
        await refusal(world, leader, change, { expect: version + 1 }),
        ["conflict", "notAppended"],
      );
      const { conf } = await world.value(
        leader.changeMembership(change, { expect: version }),
      );
      assertEquals(conf.version, version + 1);
    }));

  it("a second change during the first one (H83)", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const first = watch(leader.changeMembership({ add: [memberAt(4)] }));
      assertEquals(
        await refusal(world, leader, { remove: [4] }),
        ["changePending", "notAppended"],
      );
      assertEquals(first().type, "pending");
    }));

  it("unknown members and invalid configurations (H84)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup();
      const address = addressOf(2);
      const shared = `would share the address "${address}"`;
      const cases: [MembershipChange, string, string][] = [
        [{ promote: [9] }, "unknownMember", ": 9"],
        [{ remove: [9] }, "unknownMember", ": 9"],
        [{ demote: [9] }, "unknownMember", ": 9"],
        [{ remove: [1, 2, 3] }, "invalidChange", "no voter would be left"],
        [{}, "invalidChange", "the change is empty"],
        [{ update: [{ id: 1, address }] }, "invalidChange", shared],
        [{ add: [{ id: 4, address }] }, "invalidChange", shared],
      ];
      for (const [change, code, reason] of cases) {
        const error = await world.error(leader.changeMembership(change));
        assert(error instanceof RaftError);
        assertEquals(error.code, code);
        assertStringIncludes(error.message, reason);
      }
      assertEquals(leader.status().conf.voters, [1, 2, 3]);
    }));

  it("an address change while another member has a wrong address (H88)", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup();
      await write(world, leader, ["a"]);
      const others = members.filter((member) => member !== leader);
      const [first, second] = others.map(({ id }) => id);
      assert(first !== undefined && second !== undefined);
      const move = (id: number, address: string) => ({
        update: [{ id, address }],
      });
      await world.value(leader.changeMembership(move(first, "wrong:1")));
      // The member `first` now has a wrong address. The leader must not change
      // the address of `second` too, even if it has just received a message
      // from the old address of `first`.
      const twice = move(second, "wrong:2");
      const refused = ["quorumAtRisk", "notAppended"];
      assertEquals(await refusal(world, leader, twice), refused);
      await world.advance(5_000);
      assertEquals(await refusal(world, leader, twice), refused);
      const back = move(first, addressOf(first));
      await world.value(leader.changeMembership(back));
      await write(world, leader, ["b"]);
      for (const member of members) await holds(world, member, ["a", "b"]);
    }));

  it("a change that leaves no reachable quorum, unless forced", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup();
      const [dead, alive] = members.filter((member) => member !== leader);
      assert(dead !== undefined && alive !== undefined);
      isolate(world, dead);
      await world.advance(2_000);
      const change = { remove: [alive.id] };
      assertEquals(
        await refusal(world, leader, change),
        ["quorumAtRisk", "notAppended"],
      );
      const forced = watch(leader.changeMembership(change, { force: true }));
      await world.advance(2_000);
      // A quorum of the old configuration commits the change. This quorum
      // includes the removed member.
      assertEquals(forced().type, "resolved");
    }));

  it("malformed ids, addresses and roles", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      const cases: [change: unknown, message: string][] = [
        [{ remove: [0] }, ""],
        [{ promote: [1.5] }, ""],
        [{ add: [{ id: 2, address: "" }] }, ""],
        [
          { add: [{ ...memberAt(2), id: "2" }] },
          'id is "2" (a string), expected',
        ],
        [{ add: [{ ...memberAt(2), role: "king" }] }, ""],
        // Every object inherits a property with this name.
        [{ add: [{ ...memberAt(2), role: "toString" }] }, ""],
      ];
      for (const [change, message] of cases) {
        const error = await world.error(
          leader.changeMembership(Object(change)),
        );
        assert(error instanceof RangeError || error instanceof TypeError);
        assertStringIncludes(error.message, message);
      }
      assertEquals(leader.status().stopped, null);
    }));
});
