import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Entry } from "../../../src/core/types.ts";
import { Applier } from "../../../src/host/member/applier.ts";
import {
  HostEngine,
  type Participant,
} from "../../../src/host/engine/turns.ts";
import { Outbox } from "../../../src/host/engine/outbox.ts";
import type { CommittedCommand } from "../../../src/contracts/state_machine.ts";
import type { GroupWrite } from "../../../src/contracts/storage.ts";
import type { Envelope } from "../../../src/contracts/transport.ts";
import { FakeNetwork } from "../support/fake_network.ts";
import { MemoryDisk } from "../support/memory_disk.ts";
import { Journal } from "../support/machines.ts";
import { ManualClock } from "../support/manual_clock.ts";
import {
  memberAt,
  microtasks,
  TICK_MS,
  watch,
  withWorld,
} from "../support/world.ts";

function entries(count: number): Entry[] {
  return Array.from({ length: count }, (_, position) => ({
    type: "noop",
    term: 1,
    index: position + 1,
  }));
}

/** Applies one slice, if there is any. */
function step(applier: Applier<null>): void {
  if (applier.hasWork) applier.apply(applier.nextSlice(false));
}

describe("Applier", () => {
  /** @param costOf Returns how long a slice of this length takes, in ms. */
  function applier(costOf: (length: number) => number) {
    const clock = new ManualClock();
    /** The indexes of the applied entries. */
    const applied: number[] = [];
    /** The lengths of the slices. */
    const slices: number[] = [];
    const made = new Applier<null>({
      apply: (slice) => {
        applied.push(...slice.map(({ index }) => index));
        slices.push(slice.length);
        clock.skip(costOf(slice.length));
        return slice.map(() => ({ type: "none" }));
      },
    }, clock);
    return { applier: made, applied, slices };
  }

  it("halves the number of entries per slice for a slow machine, down to one (H110)", () => {
    const { applier: slow, slices } = applier((length) => 100 * length);
    slow.push(entries(200));
    while (slow.hasWork) step(slow);
    assertEquals(slices.slice(0, 8), [64, 32, 16, 8, 4, 2, 1, 1]);
  });

  it("doubles the number of entries per slice for a fast machine, up to a limit", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(5_000));
    while (quick.hasWork) step(quick);
    const full = Array.from({ length: 18 }, () => 256);
    assertEquals(slices, [64, 128, ...full, 200]);
  });

  it("begins with a small slice after a pause, because the new commands may have large results", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(1_000));
    while (quick.hasWork) step(quick);
    slices.length = 0;
    quick.push(entries(400));
    while (quick.hasWork) step(quick);
    assertEquals(slices, [64, 128, 208]);
  });

  it("applies every entry once and in order, for all batch and slice sizes", () => {
    const { applier: made, applied } = applier((length) => length % 3);
    const all = entries(1_000);
    let from = 0;
    for (let size = 0; from < all.length; size = (size + 1) % 97) {
      made.push(all.slice(from, from + size));
      from += size;
      step(made);
    }
    while (made.hasWork) step(made);
    assertEquals(applied, all.map(({ index }) => index));
  });
});

/** A journal that needs 20 ms for each command. */
class Slow extends Journal {
  readonly #clock: ManualClock;

  constructor(clock: ManualClock) {
    super();
    this.#clock = clock;
  }

  override apply(commands: readonly CommittedCommand<string>[]): number[] {
    this.#clock.skip(20 * commands.length);
    return commands.map(({ command }) => this.lines.push(command));
  }
}

describe("a slow synchronous machine", () => {
  it("lets other groups run between two slices of its entries (H110)", () =>
    withWorld(1, async (world) => {
      const slow = await world.member(1, new Slow(world.clock), { group: 1 });
      const quick = await world.member(1, new Journal(), { group: 2 });
      await world.leader([quick]);
      await world.until(
        "the slow group has a leader",
        () => slow.status().role === "leader",
      );
      const all = Array.from(
        { length: 300 },
        (_, number) => watch(slow.propose(`${number}`)),
      );
      const turn = async () => {
        world.clock.runScheduled();
        await microtasks();
      };
      for (let count = 0; count < 6; count++) await turn();
      const other = watch(quick.propose("quick"));
      for (let count = 0; count < 6; count++) await turn();
      assertEquals(other().type, "resolved");
      const done = all.filter((fate) => fate().type === "resolved").length;
      assert(done < 300, `${done} of 300 commands were applied already`);
      await world.until(
        "all commands are applied",
        () => all.every((fate) => fate().type === "resolved"),
      );
    }));

  it("answers a read only after all previously committed commands are applied (H101)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Slow(world.clock));
      await world.leader([member]);
      const all = Array.from(
        { length: 300 },
        (_, number) => watch(member.propose(`${number}`)),
      );
      while (member.status().commitIndex < 301) {
        world.clock.runScheduled();
        await microtasks();
      }
      assert(member.status().appliedIndex < 301);
      const read = watch(member.read(null));
      const value = await world.value(read);
      assertEquals(value.length, 300);
      assertEquals(all.every((one) => one().type === "resolved"), true);
    }));
});

describe("an asynchronous machine", () => {
  it("answers a read before it applies entries that the read does not need", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const read = watch(member.read(null));
      await world.settle();
      const second = watch(member.propose("b"));
      await world.settle();
      machine.pass();
      await world.settle();
      const types = [proposal, read, second].map((fate) => fate().type);
      assertEquals(types, ["resolved", "resolved", "pending"]);
      assertEquals(read(), { type: "resolved", value: ["a"] });
      machine.pass();
      await world.value(second);
    }));
});

function newEngine(clock: ManualClock): HostEngine {
  return new HostEngine({
    clock,
    storage: new MemoryDisk().storage(),
    transport: new FakeNetwork().transport(),
    tickMs: TICK_MS,
    address: "a:1",
    clientAddress: null,
  });
}

describe("HostEngine", () => {
  it("does not tell its observer about other hosts after it was closed", () => {
    const told: string[] = [];
    const engine = newEngine(new ManualClock());
    engine.observer = {
      peerReturned: (address) => told.push(address),
      close: () => told.push("closed"),
    };
    const comeBack = () => {
      const reason = "refused";
      engine.peerState("b:1", { type: "unreachable", refused: true, reason });
      engine.peerState("b:1", {
        type: "connected",
        clientAddress: null,
        incarnation: null,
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
  it("applies entries of many groups in each turn, even if other work makes the turn slow (H110)", () => {
    const clock = new ManualClock();
    const engine = newEngine(clock);
    let applied = 0;
    const slow = participant(1, {
      collect: () => {
        clock.skip(100);
        engine.wake(slow);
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
    assertEquals(engine.counters.turnCount, 10);
    engine.close();
  });

  it("writes a small batch of one group together with a part of another group's large batch", () =>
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

/**
 * Creates a participant of the engine. Functions that `parts` does not contain
 * do nothing.
 */
function participant(group: number, parts: Partial<Participant>): Participant {
  const idle: Participant = {
    group,
    id: 1,
    peers: {
      addresses: [],
      addressOf: () => undefined,
      isBootstrapping: false,
      takeRequest: () => true,
    },
    marked: false,
    applying: false,
    isQuiesced: false,
    absent: [],
    pendingCount: 0,
    hasApplies: false,
    receive: () => null,
    receiveSnapshot: () => Promise.resolve(),
    tick: () => {},
    checkAbsentMembers: () => {},
    collect: () => {},
    applySlice: () => {},
    undelivered: () => {},
    peerState: () => {},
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

describe("Outbox", () => {
  function append(bytes: number, round: number): Envelope {
    return {
      group: 1,
      message: {
        type: "appendEntries",
        from: 1,
        to: 2,
        term: 1,
        prevLogIndex: round,
        prevLogTerm: 1,
        commitIndex: 0,
        entries: [{
          type: "command",
          term: 1,
          index: round + 1,
          data: new Uint8Array(bytes),
        }],
      },
    };
  }

  it("starts a new frame after 4 MiB, keeps the order, and reports dropped frames (H110)", () => {
    const network = new FakeNetwork();
    const dropped: number[] = [];
    const outbox = new Outbox(
      network.transport(),
      (_address, envelopes) => dropped.push(envelopes.length),
    );
    const all = [1, 2, 3, 4, 5].map((round) => append(1_500_000, round));
    for (const envelope of all) outbox.add("a:1", envelope);
    outbox.add("b:1", append(10, 1));
    outbox.flush();
    outbox.flush();
    assertEquals(
      network.sent.map(({ to, envelopes }) => [to, envelopes.length]),
      [["a:1", 2], ["a:1", 2], ["a:1", 1], ["b:1", 1]],
    );
    assertEquals(
      network.sent.filter(({ to }) => to === "a:1")
        .flatMap(({ envelopes }) => envelopes),
      all,
    );
    network.full.add("b:1");
    outbox.add("b:1", append(10, 1));
    outbox.flush();
    assertEquals(dropped, [1]);
  });
});
