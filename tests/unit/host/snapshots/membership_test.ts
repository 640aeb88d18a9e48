import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { caughtUp, transfers } from "../../../support/host/behind.ts";
import { Journal, SlowJournal } from "../../../support/host/machines.ts";
import {
  INITIAL_MEMBERS,
  lines,
  memberAt,
  NOTHING_TRAILS,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import {
  codeAndOutcome,
  isolate,
  loseResponsesToChange,
} from "../../../support/host/outcomes.ts";

const FOURTH = memberAt(4);
const JOINING = { join: true, members: [], ...NOTHING_TRAILS } as const;

/**
 * Starts three members. Returns the leader and the third member as a follower.
 */
async function bootstrap(
  world: World,
  third: Journal = new Journal(),
): Promise<{
  readonly leader: TestGroup;
  readonly follower: TestGroup;
}> {
  const { leader: first, members } = await world.ledGroup({
    ...NOTHING_TRAILS,
    members: INITIAL_MEMBERS,
    machines: [new Journal(), new Journal(), third],
  });
  if (first.id === 3) await world.value(first.transferLeadership(1));
  const leader = await world.leader(members);
  const follower = members[2];
  assert(follower !== undefined && follower !== leader);
  return { leader, follower };
}

describe("a snapshot of a group whose membership changes", () => {
  it("can be installed by a member that joined after the snapshot was taken", () =>
    withWorld(4, async (world) => {
      const { leader } = await bootstrap(world);
      await write(world, leader, lines("a", 20));
      const index = await world.value(leader.snapshot());
      const machine = new Journal();
      const comer = await world.member(4, machine, JOINING);
      await world.value(leader.changeMembership({ add: [FOURTH] }));
      await caughtUp(world, leader, comer);
      assertEquals(comer.status().snapshotIndex, index);
      assertEquals(comer.status().conf, leader.status().conf);
      assert(comer.status().conf.voters.includes(4));
      assertEquals(machine.lines, lines("a", 20));
    }));

  it("contains both halves of a joint configuration, also after a restart (H69)", () =>
    withWorld(4, async (world) => {
      const { leader, follower } = await bootstrap(world);
      await world.member(4, new Journal(), JOINING);
      isolate(world, follower);
      const change = { add: [FOURTH], demote: [follower.id] };
      await world.value(
        leader.changeMembership(change, { leave: "explicit", force: true }),
      );
      await world.value(leader.snapshot());
      const { conf } = leader.status();
      assert(conf.votersOutgoing.length > 0);
      world.network.heal();
      await caughtUp(world, leader, follower);
      assertEquals(follower.status().conf, conf);
      await world.crash(follower.id);
      const again = await world.restart(follower.id, new Journal(), {
        ...NOTHING_TRAILS,
        members: INITIAL_MEMBERS,
      });
      assertEquals(again.status().conf, conf);
      await world.value(leader.leaveJoint());
      await caughtUp(world, leader, again);
      assertEquals(again.status().conf, leader.status().conf);
      assertEquals(again.status().conf.votersOutgoing, []);
    }));

  it("replaces the configuration even if an older change was being applied (H69)", () =>
    withWorld(4, async (world) => {
      const slow = new SlowJournal();
      const { leader, follower } = await bootstrap(world, slow);
      await world.member(4, new Journal(), JOINING);
      isolate(world, follower);
      const learner = { ...FOURTH, role: "learner" } as const;
      await world.value(leader.changeMembership({ add: [learner] }));
      await write(world, leader, ["a"]);
      world.network.heal();
      // The change and the command are in one batch, so the running apply()
      // call includes both.
      await world.until("an apply started", () => slow.applyCount === 1);
      assertEquals(follower.status().conf.learners, []);
      isolate(world, follower);
      await world.value(leader.changeMembership({ promote: [4] }));
      await write(world, leader, ["b"]);
      const index = await world.value(leader.snapshot());
      world.network.heal();
      await transfers(world);
      await world.advance(300);
      slow.pass();
      await world.until(
        "the snapshot is installed",
        () => follower.status().snapshotIndex === index,
      );
      await caughtUp(world, leader, follower);
      assertEquals(follower.status().conf, leader.status().conf);
      assertEquals(slow.lines, ["a", "b"]);
    }));

  for (
    const [title, isUndone] of [
      ["proves to a deposed leader that its change is in force", false],
      [
        "leaves the outcome of a deposed leader's change unknown if it does not have the change",
        true,
      ],
    ] as const
  ) {
    it(title, () =>
      withWorld(4, async (world) => {
        const options = { ...NOTHING_TRAILS, members: INITIAL_MEMBERS };
        const { leader: old, members } = await world.ledGroup(options);
        loseResponsesToChange(world, old);
        const add = [{ ...FOURTH, role: "learner" }] as const;
        const change = watch(
          old.changeMembership({ add }, { timeoutMs: 60_000 }),
        );
        await world.settle();
        isolate(world, old);
        const others = members.filter((member) => member !== old);
        const leader = await world.leader(others);
        await write(world, leader, lines("a", 20));
        assertEquals(leader.status().conf.learners, [4]);
        if (isUndone) {
          await world.value(leader.changeMembership({ remove: [4] }));
        }
        const index = await world.value(leader.snapshot());
        world.network.heal();
        await caughtUp(world, leader, old);
        await write(world, leader, ["b"]);
        await world.advance(200);
        const state = change();
        if (isUndone) {
          assert(state.type === "rejected", state.type);
          assertEquals(codeAndOutcome(state.error), [
            "leadershipLost",
            "unknown",
          ]);
        } else {
          const { conf } = leader.status();
          assertEquals(state, { type: "resolved", value: { conf, index } });
        }
      }));
  }

  it("is no longer sent to a removed member, and the leader keeps no log entries for that member (H66)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await bootstrap(world);
      isolate(world, follower);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      await world.value(
        leader.changeMembership({ remove: [follower.id] }),
      );
      await world.until(
        "the transfer has ended",
        () => bulk.running.length === 0,
      );
      await write(world, leader, lines("b", 10));
      const index = await world.value(leader.snapshot());
      await world.until(
        "the log is compacted",
        () => leader.status().firstIndex === index + 1,
      );
      assertEquals(bulk.transfers.length, 1);
    }));
});
