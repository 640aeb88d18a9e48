import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  HostEngine,
  type HostObserver,
} from "../../../../src/host/engine/host_engine.ts";
import { LAST_TICK_MS } from "../../../../src/host/engine/last_ticks.ts";
import type { Participant } from "../../../../src/host/engine/participant.ts";
import { StateMemory } from "../../../../src/host/limits/state_memory.ts";
import { Log } from "../../../../src/util/log.ts";
import type { GroupWrite } from "../../../../src/contracts/storage.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { Journal } from "../../../support/host/machines.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  memberAt,
  microtasks,
  TICK_MS,
  withWorld,
} from "../../../support/host/world.ts";
import { ProblemList } from "../../../../src/contracts/problem_list.ts";

function newEngine(clock: ManualClock, observer?: HostObserver): HostEngine {
  return new HostEngine({
    memory: new StateMemory(),
    log: new Log(undefined, "host"),
    clock,
    observer,
    storage: new MemoryDisk().storage(),
    storageId: "disk-1",
    transport: new FakeNetwork().transport(),
    tickMs: TICK_MS,
    address: "a:1",
    clientAddress: null,
  });
}

/** Creates a participant whose methods default to no-ops. */
function participant(group: number, parts: Partial<Participant>): Participant {
  const idle: Participant = {
    problems: new ProblemList(new Log(undefined, "member")),
    group,
    id: 1,
    peers: {
      addresses: [],
      addressOf: () => undefined,
      isBootstrapping: false,
      wasRemoved: () => false,
    },
    marked: false,
    applying: false,
    isStopped: false,
    ticksNeeded: "all",
    absent: [],
    hasApplies: false,
    receive: () => null,
    receiveSnapshot: () => Promise.resolve(),
    tick: () => {},
    checkAbsentMembers: () => {},
    acknowledge: () => {},
    tryEndTurn: () => false,
    collect: () => {},
    applySlice: () => {},
    findUnmarkedWork: () => undefined,
    undelivered: () => {},
    peerState: () => {},
    peerLate: () => false,
    clockJumped: () => {},
    fail: (error) => {
      throw error;
    },
  };
  return Object.defineProperties(idle, Object.getOwnPropertyDescriptors(parts));
}

function bytesOf({ entries }: GroupWrite): number {
  return entries.reduce(
    (sum, entry) => sum + (entry.type === "command" ? entry.data.length : 0),
    0,
  );
}

describe("HostEngine", () => {
  it("does not notify its observer once closed", () => {
    const told: string[] = [];
    const engine = newEngine(new ManualClock(), {
      peerReturned: (address) => told.push(address),
      voterAdded: () => {},
      close: () => told.push("closed"),
    });
    const comeBack = () => {
      const reason = "refused";
      engine.peerState("b:1", { type: "unreachable", refused: true, reason });
      engine.peerState("b:1", {
        type: "connected",
        clientAddress: null,
        storageId: null,
      });
    };
    comeBack();
    engine.close();
    comeBack();
    assertEquals(told, ["b:1", "closed"]);
  });

  it("handles at most two ticks at once after a pause of the process (H95)", () => {
    const clock = new ManualClock();
    clock.random = () => 0;
    const engine = newEngine(clock);
    const ticks: number[] = [];
    engine.add(participant(1, { tick: (now) => ticks.push(now) }));
    clock.fireNext(TICK_MS);
    // The process is blocked after the timer of the first tick has fired.
    clock.skip(2 * TICK_MS - 4);
    while (clock.now() < 5 * TICK_MS) {
      clock.runScheduled();
      clock.fireNext(5 * TICK_MS);
    }
    clock.runScheduled();
    assertEquals(ticks, [146, 146, 200, 250]);
    engine.close();
  });
});

describe("HostEngine with many groups", () => {
  it("gives a member that quiesces after each write one tick for many", () => {
    for (const awakeCount of [1, 20]) {
      const clock = new ManualClock();
      const engine = newEngine(clock);
      const runUntil = (at: number) => {
        do clock.runScheduled(); while (clock.fireNext(at));
      };
      const awake = Array.from(
        { length: awakeCount },
        (_, at) => participant(at + 2, {}),
      );
      let [needsTick, tickCount] = [true, 0];
      const member = participant(1, {
        get ticksNeeded() {
          return needsTick ? "last" : "none";
        },
        tick: () => {
          needsTick = false;
          tickCount++;
        },
      });
      for (const one of [...awake, member]) engine.add(one);
      // The writes are more frequent than ticks, and must not starve them.
      while (clock.now() < 2.5 * LAST_TICK_MS) {
        needsTick = true;
        engine.turns.wake(member);
        clock.runScheduled();
        const until = clock.now() + 7;
        runUntil(until);
        clock.skip(until - clock.now());
      }
      if (awakeCount === 20) assertEquals(tickCount, 2);
      else assert(tickCount >= 2 * LAST_TICK_MS / TICK_MS, `${tickCount}`);
      runUntil(4 * LAST_TICK_MS);
      assert(!needsTick);
      engine.close();
    }
  });

  it("applies entries of many groups in each turn, even if other work makes the turn slow (H110)", () => {
    const clock = new ManualClock();
    const engine = newEngine(clock);
    let applied = 0;
    const slow = participant(1, {
      collect: () => {
        clock.skip(100);
        engine.turns.wake(slow);
      },
    });
    engine.add(slow);
    for (let group = 2; group <= 1_001; group++) {
      let hasApplies = true;
      engine.add(participant(group, {
        get hasApplies() {
          return hasApplies;
        },
        applySlice: () => {
          clock.skip(1);
          applied++;
          hasApplies = false;
        },
      }));
    }
    while (applied < 1_000) clock.runScheduled();
    assertEquals(engine.turns.count, 10);
    engine.close();
  });

  it("applies in every other turn while new commands of many groups use up the budget", () => {
    const clock = new ManualClock();
    const engine = newEngine(clock);
    let applied = 0;
    for (let group = 1; group <= 100; group++) {
      const member = participant(group, {
        hasApplies: true,
        collect: () => {
          if (engine.budget.admit(member)) clock.skip(10);
          engine.turns.wake(member);
        },
        applySlice: () => {
          clock.skip(10);
          applied++;
        },
      });
      engine.add(member);
    }
    for (let turn = 0; turn < 20; turn++) clock.runScheduled();
    assertEquals(applied, 10);
    engine.close();
  });

  for (const [groups, turns] of [[128, 1], [300, 3], [4_000, 16]] as const) {
    it(`spreads a tick of ${groups} groups over ${turns} turns`, () => {
      const clock = new ManualClock();
      clock.random = () => 0;
      const engine = newEngine(clock);
      const all = Array.from({ length: groups }, (_, at) => at + 1);
      const ticked: number[] = [];
      for (const group of all) {
        engine.add(participant(group, { tick: () => ticked.push(group) }));
      }
      clock.fireNext(TICK_MS);
      while (clock.runScheduled());
      assertEquals(ticked, all);
      assertEquals(engine.turns.count, turns);
      engine.close();
    });
  }

  it("ticks all remaining groups at once if slow work delays the tick", () => {
    const clock = new ManualClock();
    clock.random = () => 0;
    const engine = newEngine(clock);
    const ticks: number[] = [];
    for (let id = 1; id < 4_000; id++) engine.add(participant(id, {}));
    engine.add(participant(4_000, { tick: (now) => ticks.push(now) }));
    clock.fireNext(TICK_MS);
    while (clock.runScheduled()) clock.skip(TICK_MS);
    assertEquals(ticks, [4 * TICK_MS]);
    engine.close();
  });

  it("skips a member that stops partway through a tick", () => {
    const clock = new ManualClock();
    clock.random = () => 0;
    const engine = newEngine(clock);
    let ticks = 0;
    const last = participant(200, { tick: () => ticks++ });
    for (let id = 1; id < 200; id++) engine.add(participant(id, {}));
    engine.add(last);
    clock.fireNext(TICK_MS);
    clock.runScheduled();
    engine.stopped(last, { code: "stopped", message: "" });
    while (clock.runScheduled());
    assertEquals(ticks, 0);
    engine.close();
  });

  it("handles at most two ticks at once after a pause between two slices (H95)", () => {
    const clock = new ManualClock();
    clock.random = () => 0;
    const engine = newEngine(clock);
    const ticks: number[] = [];
    for (let id = 1; id < 200; id++) engine.add(participant(id, {}));
    engine.add(participant(200, { tick: (now) => ticks.push(now) }));
    clock.fireNext(TICK_MS);
    clock.runScheduled();
    clock.skip(2 * TICK_MS - 4);
    while (clock.now() < 5 * TICK_MS) {
      clock.fireNext(5 * TICK_MS);
      while (clock.runScheduled());
    }
    assertEquals(ticks, [146, 146, 200, 250]);
    engine.close();
  });

  it("settles 64 calls per turn, or one per active member if that is more", () => {
    const clock = new ManualClock();
    const engine = newEngine(clock);
    const settledByTurn = new Map<number, number>();
    for (let group = 1; group <= 100; group++) {
      let pendingCount = 2;
      engine.add(participant(group, {
        get hasApplies() {
          return pendingCount > 0;
        },
        applySlice: () => {
          pendingCount--;
          engine.turns.countSettled();
          const turnCount = engine.turns.count;
          settledByTurn.set(turnCount, (settledByTurn.get(turnCount) ?? 0) + 1);
        },
      }));
    }
    for (let turn = 0; turn < 4; turn++) clock.runScheduled();
    assertEquals([...settledByTurn.values()], [100, 64, 36]);
    engine.close();
  });

  it("spreads the results of one commit over several turns", () =>
    withWorld(1, async (world) => {
      const member = await world.leader([
        await world.member(1, new Journal(), { members: [memberAt(1)] }),
      ]);
      const appliedAtResult = await world.value(Promise.all(
        Array.from({ length: 200 }, async () => {
          await member.propose("x");
          return member.status().appliedIndex;
        }),
      ));
      assertEquals(new Set(appliedAtResult).size, Math.ceil(200 / 64));
    }));

  it("lets a small batch share a write with part of another group's large batch", () =>
    withWorld(1, async (world) => {
      const members = [memberAt(1)];
      const open = async (group: number) =>
        await world.leader([
          await world.member(1, new Journal(), { group, members }),
        ]);
      const [busy, quiet] = [await open(1), await open(2)];
      const { disk } = world.place(1);
      disk.writes.length = 0;
      const line = "x".repeat(10_000);
      const much = Array.from({ length: 2_000 }, () => busy.propose(line));
      await microtasks();
      const little = quiet.propose("a");
      await world.value(Promise.all([little, ...much]));
      const sizes = disk.writes.map(({ batch }) =>
        batch.reduce((sum, write) => sum + bytesOf(write), 0)
      );
      const at = disk.writes.findIndex(({ batch }) =>
        batch.some(({ entries, group }) => group === 2 && entries.length > 0)
      );
      assert(at >= 0 && at <= 1, `the small batch was in write ${at}`);
      assert(Math.max(...sizes) < 4 << 20, `a write has ${Math.max(...sizes)}`);
      assertEquals((await world.value(busy.read(null))).length, 2_000);
    }));
});
