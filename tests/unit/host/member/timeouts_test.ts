import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type {
  CommittedCommand,
  DueCommands,
} from "../../../../src/contracts/state_machine.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { Timeouts } from "../../../../src/host/member/timeouts.ts";
import { Journal } from "../../../support/host/machines.ts";
import { memberContext } from "../../../support/host/member_context.ts";
import { isolate } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  collectEvents,
  type TestGroup,
  TICK_MS,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";
import { Random } from "../../../support/random.ts";

/**
 * A machine with alarms. `set a 500` sets the alarm `a` to 500 ms. Then the
 * leader proposes `ring a`.
 */
class Alarms extends Journal {
  /** The duration of each alarm. */
  readonly #durations = new Map<string, number>();
  /** When the alarms ring. Set by `dueCommands`. */
  readonly #times = new Map<string, number>();
  #term = 0;
  /** The times of all calls of `dueCommands`. */
  readonly calls: number[] = [];
  /** The time at which `dueCommands` was first called in the current term. */
  termBeganAt = 0;
  breaks = false;

  override apply(entries: readonly CommittedCommand<string>[]): number[] {
    return entries.map(({ command }) => {
      const [verb, name = "", ms] = command.split(" ");
      if (verb === "set") this.#durations.set(name, Number(ms));
      if (verb === "ring") this.#durations.delete(name);
      this.#times.delete(name);
      return this.lines.push(command);
    });
  }

  dueCommands(now: number, term: number): DueCommands<string> {
    this.calls.push(now);
    if (this.breaks) throw new Error("the alarms broke");
    if (term !== this.#term) {
      this.#times.clear();
      this.termBeganAt = now;
    }
    this.#term = term;
    let nextAt = Infinity;
    const commands: string[] = [];
    for (const [name, ms] of this.#durations) {
      const at = this.#times.get(name) ?? now + ms;
      this.#times.set(name, at);
      nextAt = Math.min(nextAt, at);
      if (at <= now) commands.push(`ring ${name}`);
    }
    return { commands, nextAt };
  }
}

/** A member with its machine. */
interface Player {
  readonly member: TestGroup;
  readonly machine: Alarms;
}

/** Starts a member with alarms on every host. Returns the leader first. */
async function start(world: World, options = {}): Promise<Player[]> {
  const players: Player[] = [];
  for (const [position] of world.places.entries()) {
    const machine = new Alarms();
    const member = await world.member(position + 1, machine, options);
    players.push({ member, machine });
  }
  return await leaderFirst(world, players);
}

/** Waits for a leader, and puts it before the other members. */
async function leaderFirst(
  world: World,
  players: readonly Player[],
): Promise<Player[]> {
  const leader = await world.leader(players.map(({ member }) => member));
  return [...players].sort((one) => one.member === leader ? -1 : 1);
}

/** Runs the clock until the machine has applied a line. Returns the time. */
async function applied(
  world: World,
  { lines }: Alarms,
  line: string,
): Promise<number> {
  await world.until(line, () => lines.includes(line));
  return world.clock.now();
}

function assertBetween(value: number, low: number, high: number): void {
  assert(value >= low && value <= high, `${value} is not ${low} to ${high}`);
}

describe("The commands that MachineHooks.dueCommands returns", () => {
  it("are proposed by the leader when they are due, and only once", () =>
    withWorld(3, async (world) => {
      const players = await start(world);
      const [leader] = players;
      assert(leader !== undefined);
      await world.value(leader.member.propose("set a 1000"));
      const setAt = world.clock.now();
      const rangAt = await applied(world, leader.machine, "ring a");
      assertBetween(rangAt - setAt, 1_000 - TICK_MS, 1_000 + TICK_MS);
      await world.advance(5_000);
      for (const { machine } of players) {
        assertEquals(machine.lines, ["set a 1000", "ring a"]);
      }
    }));

  it("are not proposed from the stale state of a lagging new leader", () =>
    withWorld(3, async (world) => {
      const players = await start(world);
      const [leader, ...others] = players;
      const machine = others[0]?.machine;
      assert(leader !== undefined && machine !== undefined);
      for (const { machine } of others) {
        const apply = machine.apply.bind(machine);
        const slowly = (entries: readonly CommittedCommand<string>[]) =>
          new Promise((resolve) =>
            world.clock.setTimer(() => resolve(apply(entries)), 1_000)
          );
        Object.assign(machine, { apply: slowly });
      }
      // The followers need several seconds from the first command to the last.
      const filler = Array.from({ length: 300 }, () => "filler");
      await world.value(Promise.all(
        ["set a 0", ...filler].map((one) => leader.member.propose(one)),
      ));
      await applied(world, leader.machine, "ring a");
      await world.value(leader.member.stop());
      await applied(world, machine, "ring a");
      await world.advance(10_000);
      assertEquals(machine.lines.filter((line) => line === "ring a").length, 1);
    }));

  it("are proposed even if there are thousands", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      assert(leader !== undefined);
      const names = Array.from({ length: 12_000 }, (_, at) => `${at}`);
      const commands = names.map((name) => `set ${name} 500`);
      await world.value(leader.member.proposeAll(commands));
      await applied(world, leader.machine, "ring 11999");
      await world.advance(1_000);
      const rang = leader.machine.lines.slice(commands.length);
      assertEquals(rang, names.map((name) => `ring ${name}`));
    }));

  it("are proposed while the results of other commands are pending", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      assert(leader !== undefined);
      await world.value(leader.member.proposeAll(["set a 500", "set b 700"]));
      const { disk } = world.place(1);
      disk.hold = true;
      await world.advance(600);
      const before = disk.heldCount;
      assert(before > 0);
      await world.advance(200);
      disk.release();
      await world.settle();
      const { lines } = leader.machine;
      assertEquals(lines.slice(2), ["ring a", "ring b"]);
    }));

  it("are proposed although clients have reached the limit of waiting proposals", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world, { limits: { maxPendingCount: 1 } });
      assert(leader !== undefined);
      await world.value(leader.member.propose("set a 500"));
      const { disk } = world.place(1);
      disk.hold = true;
      const waiting = leader.member.propose("wait");
      await world.advance(600);
      disk.release();
      await world.value(waiting);
      await world.settle();
      const { lines } = leader.machine;
      assertEquals(lines, ["set a 500", "wait", "ring a"]);
    }));

  it("are proposed again after the group had no quorum", () =>
    withWorld(3, async (world) => {
      const players = await start(world);
      const [leader] = players;
      assert(leader !== undefined);
      await world.value(leader.member.propose("set a 1000"));
      for (const { member } of players) isolate(world, member);
      await world.advance(20_000);
      for (const { machine } of players) {
        assertEquals(machine.lines.includes("ring a"), false);
      }
      world.network.heal();
      await applied(world, leader.machine, "ring a");
      await world.advance(5_000);
      assertEquals(leader.machine.lines, ["set a 1000", "ring a"]);
    }));

  it("are dropped when the leader loses its leadership", () =>
    withWorld(3, async (world) => {
      const players = await start(world);
      const [former] = players;
      assert(former !== undefined);
      await world.value(former.member.propose("set a 3000"));
      await world.advance(2_900);
      isolate(world, former.member);
      // The isolated leader appends the command, but cannot commit it.
      await world.advance(200);
      assertEquals(former.member.status().role, "leader");
      const others = players.filter((player) => player !== former);
      const [next] = await leaderFirst(world, others);
      assert(next !== undefined);
      world.network.heal();
      await world.leader(players.map(({ member }) => member));
      await world.value(next.member.transferLeadership(former.member.id));
      const [again] = await leaderFirst(world, players);
      assertEquals(again, former);
      assertEquals(former.machine.lines, ["set a 3000"]);
      const rangAt = await applied(world, former.machine, "ring a");
      const passed = rangAt - former.machine.termBeganAt;
      assertBetween(passed, 3_000, 3_000 + 2 * TICK_MS);
    }));
});

describe("MachineHooks.dueCommands", () => {
  it("is not called while the group has no leader", () =>
    withWorld(3, async (world) => {
      const players = await start(world);
      const [leader] = players;
      assert(leader !== undefined);
      await world.value(leader.member.propose("set a 5000"));
      for (const { member } of players) isolate(world, member);
      await world.until(
        "no member knows a leader",
        () => players.every(({ member }) => member.status().leader === null),
      );
      const counts = players.map(({ machine }) => machine.calls.length);
      await world.advance(10_000);
      assertEquals(
        players.map(({ machine }) => machine.calls.length),
        counts,
      );
      world.network.heal();
      const [next] = await leaderFirst(world, players);
      assert(next !== undefined);
      const rangAt = await applied(world, next.machine, "ring a");
      const passed = rangAt - next.machine.termBeganAt;
      assertBetween(passed, 5_000, 5_000 + 2 * TICK_MS);
    }));

  it("is called at most ten times a second if its commands stay pending", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      assert(leader !== undefined);
      await world.value(leader.member.propose("set a 500"));
      world.place(1).disk.hold = true;
      await world.advance(1_000);
      const before = leader.machine.calls.length;
      await world.advance(1_000);
      assertBetween(leader.machine.calls.length - before, 5, 10);
    }));

  it("stops the member if it throws", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      assert(leader !== undefined);
      const { ended, events } = collectEvents(leader.member);
      await world.value(leader.member.propose("set a 500"));
      leader.machine.breaks = true;
      await world.advance(600);
      await ended;
      const last = events.at(-1);
      assert(last?.type === "stopped");
      assertEquals(last.reason.code, "machineFailed");
      assert(last.reason.message.includes("the alarms broke"));
    }));

  it("wakes a quiesced group, even if its leader is gone", () =>
    withWorld(3, async (world) => {
      const players = await start(world, { tuning: { quiesceTicks: 20 } });
      const [leader, ...others] = players;
      assert(leader !== undefined);
      await world.value(
        leader.member.proposeAll(["set a 5000", "set b 9000"]),
      );
      await world.until(
        "the group quiesces",
        () => players.every(({ member }) => member.status().quiesced),
      );
      await applied(world, leader.machine, "ring a");
      await world.until(
        "the group quiesces again",
        () => players.every(({ member }) => member.status().quiesced),
      );
      world.network.unplug(addressOf(leader.member.id));
      const [next] = await leaderFirst(world, others);
      assert(next !== undefined);
      await applied(world, next.machine, "ring b");
    }));
});

describe("A stall that spans an election", () => {
  it("is measured from the new term, which restarts the timeouts", () => {
    const core = { appliedIndex: 0, lastIndex: 1, leader: 2, term: 1 };
    const reported: number[] = [];
    const context = memberContext({
      core,
      runner: { dueCommands: (_now, _term, ms) => void reported.push(ms) },
    });
    const timeouts = new Timeouts(context, { add: () => Promise.reject() });
    const stall = (from: number, until: number) => {
      timeouts.check();
      timeouts.tick(from);
      timeouts.tick(until);
      timeouts.check();
      core.term++;
      return reported.at(-1);
    };
    assertEquals(stall(0, 900), 0);
    assertEquals(stall(900, 1_100), 0);
    assertEquals(stall(1_100, 6_100), 5_000);
    assertEquals(stall(6_100, 8_100), 7_000);
  });
});

describe("The steps of a rewrite", () => {
  const STEPS = 20;

  /** After the command `begin`, it has one alarm and many steps to do. */
  class Rewriter extends Journal {
    get isDone(): boolean {
      return this.lines.filter((line) => line === "step").length >= STEPS;
    }

    dueCommands(): DueCommands<string> {
      if (!this.lines.includes("begin") || this.isDone) return { commands: [] };
      const alarms = this.lines.includes("ring") ? [] : ["ring"];
      return { commands: ["step", ...alarms], isRewriting: true };
    }
  }

  /** Starts groups that are all led by the first host. */
  async function startGroups(world: World, count: number, tuning = {}) {
    const groups = [];
    for (let group = 1; group <= count; group++) {
      const machines = world.places.map(() => new Rewriter());
      const members = await world.group({ group, machines, tuning });
      const leader = await world.leader(members);
      if (leader.id !== 1) await world.value(leader.transferLeadership(1));
      groups.push({ machines, leader: await world.leader(members) });
    }
    return groups;
  }

  it("run in eight groups of a host at a time, and delay no other due command", () =>
    withWorld(3, async (world) => {
      const groups = await startGroups(world, 20);
      const committed = groups.map(({ leader }) => leader.propose("begin"));
      // Let the first command commit, and then hold all others.
      for (const [at, { leader }] of groups.entries()) {
        void committed[at]?.then(() => isolate(world, leader));
      }
      const before = groups.map(({ leader }) => leader.status().lastIndex);
      await world.value(Promise.all(committed));
      await world.settle();
      const countWith = (entries: number) =>
        groups.filter(({ leader }, at) =>
          leader.status().lastIndex - (before[at] ?? 0) === entries
        ).length;
      assertEquals([countWith(2), countWith(3)], [12, 8]);
      // Stalled steps give up their slots.
      await world.advance(260);
      assertEquals([countWith(2), countWith(3)], [4, 16]);
    }));

  it("keep a group awake while it waits for a slot", () =>
    withWorld(3, async (world) => {
      const groups = await startGroups(world, 1, { quiesceTicks: 20 });
      const { leader } = present(groups[0]);
      const { engine } = present(LocalGroup.memberOf(leader)).context;
      const others = Array.from({ length: 8 }, () => () => {});
      for (const other of others) engine.limits.rewriteSlots.begin(other);
      await world.value(leader.propose("begin"));
      await world.advance(3_000);
      assertEquals(leader.status().quiesced, false);
      for (const other of others) engine.limits.rewriteSlots.end(other);
      await world.until("the group quiesces", () => leader.status().quiesced);
    }));

  it("go on without a pause when waiting groups stop or get other leaders", async () => {
    for (let seed = 1; seed <= 8; seed++) {
      await withWorld(3, async (world) => {
        const random = new Random(seed);
        const groups = await startGroups(world, 20);
        const leaving = groups.filter(() => random.chance(0.6));
        const stopping = leaving.filter(() => random.chance(0.5));
        const beganAt = world.clock.now();
        for (const group of groups) {
          const { leader } = group;
          void leader.propose("begin").then(async () => {
            if (stopping.includes(group)) await leader.stop();
            else if (leaving.includes(group)) {
              await leader.transferLeadership(2);
            }
          });
        }
        await world.until(
          "the rewrites",
          () =>
            groups.every((group) =>
              stopping.includes(group) ||
              group.machines.every(({ isDone }) => isDone)
            ),
        );
        // An abandoned slot would stay reserved for a second.
        assertBetween(world.clock.now() - beganAt, 0, 200);
      });
    }
  });
});
