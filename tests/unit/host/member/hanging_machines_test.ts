import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import type {
  CommittedCommand,
  DueCommands,
  SnapshotSource,
} from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  type GroupSetup,
  type LedGroup,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

const NEVER = new Promise<never>(() => {});

/** A journal whose methods can be slow, or hang. */
class Sluggish extends Journal {
  /** Time that `apply` needs for each command. */
  commandMs = 0;
  hanging: "apply" | "query" | "restore" | "snapshot" | null = null;
  /** Lets the hanging `apply` return. */
  recover = () => {};
  readonly #world: World;

  constructor(world: World) {
    super();
    this.#world = world;
  }

  override async apply(
    entries: readonly CommittedCommand<string>[],
  ): Promise<number[]> {
    await new Promise<void>((done) => {
      if (this.hanging === "apply") this.recover = done;
      else this.#world.clock.setTimer(done, this.commandMs * entries.length);
    });
    return super.apply(entries);
  }

  override query(query: null): string[] {
    // The type of `Journal` does not allow the promise that a machine may return.
    return this.hanging === "query" ? Object(NEVER) : super.query(query);
  }

  override snapshot(): SnapshotSource {
    if (this.hanging !== "snapshot") return super.snapshot();
    const chunks = { [Symbol.asyncIterator]: () => ({ next: () => NEVER }) };
    return { chunks: () => chunks };
  }

  override restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    return this.hanging === "restore" ? NEVER : super.restore(chunks);
  }

  /** The command "arm" makes the command "fire" due. */
  dueCommands(): DueCommands<string> {
    const isDue = this.lines.includes("arm") && !this.lines.includes("fire");
    return { commands: isDue ? ["fire"] : [] };
  }
}

interface Scene extends LedGroup {
  readonly machines: readonly Sluggish[];
  readonly machineOf: (member: TestGroup) => Sluggish;
  /** All members except the first leader. */
  readonly others: readonly TestGroup[];
}

function withMachines(
  count: number,
  test: (scene: Scene) => Promise<void>,
  setup: GroupSetup = {},
): Promise<void> {
  return withWorld(count, async (world) => {
    const machines = world.places.map(() => new Sluggish(world));
    const group = await world.ledGroup({ ...setup, machines });
    const machineOf = ({ id }: TestGroup) => {
      const machine = machines[id - 1];
      assert(machine !== undefined);
      return machine;
    };
    const others = group.members.filter((one) => one !== group.leader);
    await test(Object.assign(group, { machines, machineOf, others }));
  });
}

/** Lets the leader's machine hang, and waits until another member leads. */
async function hangLeader(scene: Scene, line = "a"): Promise<TestGroup> {
  const { leader, machineOf, others, world } = scene;
  machineOf(leader).hanging = "apply";
  watch(leader.propose(line));
  await world.until(
    "another member leads",
    () => others.some((member) => member.status().role === "leader"),
  );
  return await world.leader(others);
}

function reasonsOf(member: TestGroup): string {
  return member.explain().reasons.join("\n");
}

describe("a leader whose apply() never returns (H20)", () => {
  it("transfers leadership, so that the machine's timeouts still fire", () =>
    withMachines(3, async (scene) => {
      const next = await hangLeader(scene, "arm");
      await scene.world.until(
        "the timeout fired",
        () => scene.machineOf(next).lines.includes("fire"),
      );
    }));

  it("hands over in a group that can quiesce", () =>
    withMachines(3, async (scene) => {
      await scene.world.until("quiesced", () => scene.leader.status().quiesced);
      await hangLeader(scene);
    }, { tuning: { quiesceTicks: 20 } }));

  it("ends its calls at their deadlines, and explains why", () =>
    withMachines(3, async (scene) => {
      const { leader, world } = scene;
      await hangLeader(scene);
      const wait = { timeoutMs: 500 };
      const calls = [
        leader.propose("b", wait),
        leader.read(null, wait),
        leader.read(null, { ...wait, consistency: "stale" }),
        leader.snapshot(wait),
      ].map(watch<unknown>);
      for (const call of calls) {
        assertEquals(codeAndOutcome(await world.error(call))[0], "timeout");
      }
      assertEquals(leader.explain().serving, false);
      assertMatch(
        reasonsOf(leader),
        /machine of member \d .*apply for \d+\.\d s/,
      );
    }));

  it("can be removed, and then stops", () =>
    withMachines(3, async ({ follower, leader, machineOf, others, world }) => {
      machineOf(leader).hanging = "apply";
      await write(world, follower, ["a"]);
      const change = { remove: [leader.id] };
      await world.value(
        follower.changeMembership(change, { timeoutMs: 60_000 }),
      );
      assertEquals((await world.value(leader.closed)).code, "removed");
      await write(world, await world.leader(others), ["b"]);
    }));

  it("can be stopped together with its host", () =>
    withMachines(3, async ({ follower, leader, machineOf, others, world }) => {
      machineOf(leader).hanging = "apply";
      await write(world, follower, ["a"]);
      await world.value(leader.stop());
      await world.value(world.place(leader.id).host.stop());
      await world.leader(others);
    }));

  it("does not lead again before apply() has returned", () =>
    withMachines(3, async (scene) => {
      const { leader, machineOf, world } = scene;
      const next = await hangLeader(scene);
      const refusal = await world.error(next.transferLeadership(leader.id));
      assertEquals(codeAndOutcome(refusal)[0], "unreachable");
      machineOf(leader).hanging = null;
      machineOf(leader).recover();
      await world.advance(100);
      await world.value(next.transferLeadership(leader.id));
      assertEquals(await world.value(leader.read(null)), ["a"]);
      assertEquals(leader.explain(), { serving: true, reasons: [] });
    }));

  it("continues to lead if it is the only member", () =>
    withMachines(1, async ({ leader, machineOf, world }) => {
      machineOf(leader).hanging = "apply";
      watch(leader.propose("a"));
      await world.advance(8_000);
      assertEquals(leader.status().role, "leader");
      assertMatch(reasonsOf(leader), /has not returned from apply/);
    }));
});

describe("a group whose apply() hangs on all members", () => {
  it("names the machine first in explain(), and in the errors of calls", () =>
    withMachines(3, async ({ leader, machines, members, world }) => {
      const hang = /machine of member \d .*apply/;
      for (const machine of machines) machine.hanging = "apply";
      watch(leader.propose("a"));
      await world.advance(20_000);
      for (const member of members) {
        const { reasons, serving } = member.explain();
        assertEquals(serving, false);
        assertMatch(reasons[0] ?? "", hang);
        assert(!/quorum|connect/.test(reasons.join()), reasons.join());
        const wait = { timeoutMs: 500 };
        const write = await world.error(member.propose("b", wait));
        assertMatch(String(write), hang);
        for (const consistency of ["linearizable", "stale"] as const) {
          const read = member.read(null, { ...wait, consistency });
          const error = await world.error(read);
          assertEquals(codeAndOutcome(error)[0], "timeout");
          assertMatch(String(error), hang);
        }
      }
    }));
});

describe("a leader whose apply() is slow", () => {
  const LONG_TIMEOUT = { limits: { timeoutMs: 600_000 } };

  it("continues to lead during a call of several seconds", () =>
    withMachines(3, async ({ leader, machines, world }) => {
      const { term } = leader.status();
      for (const machine of machines) machine.commandMs = 4_000;
      await write(world, leader, ["a"]);
      assertEquals(leader.status().term, term);
    }, LONG_TIMEOUT));

  it("gets more time for a large batch if single commands were slow", () =>
    withMachines(3, async ({ leader, machines, world }) => {
      const { term } = leader.status();
      for (const machine of machines) machine.commandMs = 200;
      await write(world, leader, ["a"]);
      await write(world, leader, lines("b", 40));
      assertEquals(leader.status().term, term);
    }, LONG_TIMEOUT));

  it("hands over only once if every call exceeds the initial stall limit", () =>
    withMachines(3, async ({ leader, machines, members, world }) => {
      for (const machine of machines) machine.commandMs = 7_000;
      await write(world, leader, ["a"]);
      const next = await world.leader(members);
      const { term } = next.status();
      for (const line of ["b", "c"]) await write(world, next, [line]);
      assertEquals(next.status().term, term);
    }, LONG_TIMEOUT));

  it("still hands over within a minute if it hangs after very slow calls", () =>
    withMachines(3, async ({ leader, machineOf, machines, members, world }) => {
      for (const machine of machines) machine.commandMs = 40_000;
      watch(leader.propose("a"));
      await world.advance(41_000);
      const next = await world.leader(members);
      for (const machine of machines) machine.commandMs = 0;
      machineOf(next).hanging = "apply";
      watch(next.propose("b"));
      await world.advance(62_000);
      assert(next.status().role !== "leader");
    }, LONG_TIMEOUT));
});

describe("a machine that hangs in another method", () => {
  it("fails only the reads if query() hangs", () =>
    withMachines(3, async ({ leader, machineOf, world }) => {
      machineOf(leader).hanging = "query";
      const error = await world.error(leader.read(null, { timeoutMs: 500 }));
      assertEquals(codeAndOutcome(error)[0], "timeout");
      await write(world, leader, ["a"]);
      await world.value(world.place(leader.id).host.stop());
    }));

  it("fails only the snapshot if its chunks hang", () =>
    withMachines(3, async ({ leader, machineOf, world }) => {
      machineOf(leader).hanging = "snapshot";
      const error = await world.error(leader.snapshot({ timeoutMs: 500 }));
      assertEquals(codeAndOutcome(error)[0], "timeout");
      await write(world, leader, ["a"]);
      await world.value(world.place(leader.id).host.stop());
    }));

  it("is named by explain() and can be stopped if restore() hangs", () =>
    withMachines(3, async ({ follower, leader, world }) => {
      const { id } = follower;
      await world.value(follower.stop());
      await write(world, leader, ["a", "b"]);
      await world.value(leader.snapshot());
      const machine = new Sluggish(world);
      machine.hanging = "restore";
      const member = await world.member(id, machine, NOTHING_TRAILS);
      await world.until(
        "the member explains the wait",
        () => reasonsOf(member).includes("has not returned from restore"),
      );
      await write(world, leader, ["c"]);
      await world.value(world.place(id).host.stop());
    }, NOTHING_TRAILS));
});
