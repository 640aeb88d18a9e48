import { setImmediate } from "node:timers";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import type {
  CommittedCommand,
  DueCommands,
  ExtendedMachine,
  SnapshotSource,
} from "../../../../src/contracts/state_machine.ts";
import type { SimFailure } from "../../../../src/simulator/simulate.ts";
import {
  type SimOverrides,
  SimRandom,
  simulate,
} from "../../../../src/simulator/mod.ts";
import {
  drawRegisterShares,
  RegisterMachine,
  registerWorkload,
} from "../../../support/simulator/workloads/registers.ts";
import {
  Adder,
  type AdderHistory,
  adding,
} from "../../../support/simulator/adder.ts";
import { scaled } from "../../../support/effort.ts";
import { findFailure } from "../../../support/simulator/fixtures.ts";

/** Options for runs with restarts, restored snapshots and sent snapshots. */
const BUSY: SimOverrides = {
  ticks: 500,
  members: 3,
  groups: 1,
  clients: { count: 4, thinkMs: 200 },
  faults: { kinds: ["bounce", "partition"], gapMs: 1_000 },
  protocol: {
    kinds: [],
    snapshots: { everyCount: 5, trailingCount: 0, sendMs: 50 },
  },
};

/**
 * Returns a function that waits for some turns of the event loop before it
 * returns its argument.
 *
 * @param turns Number of turns in the first call, in the second call and so on.
 */
function slowly(turns: readonly number[]): <T>(value: T) => Promise<T> {
  let count = 0;
  return async (value) => {
    const wait = turns[count++ % turns.length] ?? 0;
    for (let i = 0; i < wait; i++) await new Promise(setImmediate);
    return value;
  };
}

/** From this index on, the faulty state machines are not deterministic. */
const FIRST_BAD_INDEX = 20;

/** Returns the failure of the first seed that fails. */
function failureOf(
  machine: () => ExtendedMachine<number, number, "sum", number>,
): Promise<SimFailure> {
  const run = { ...adding(machine), overrides: BUSY };
  return findFailure(6, (seed) => simulate({ ...run, seed }));
}

/**
 * Checks that the message names the entry, its command and the difference, and
 * the last entry after which the states were still equal.
 */
function assertNamesEntry(
  { check, message }: SimFailure,
  difference: RegExp,
): void {
  assertEquals(check, "stateMachineSafety", message);
  const told = /^After entry (\d+) (\d), the (.+)$/.exec(message);
  assert(told !== null, message);
  const [, index, , rest = ""] = told;
  assert(Number(index) >= FIRST_BAD_INDEX, message);
  assertMatch(rest, difference);
  const agreed = /; they were equal after entry (\d+)$/.exec(rest)?.[1];
  assert(Number(agreed) < Number(index), message);
}

describe("simulate() with a user's state machine", () => {
  it("runs the machine and restores its snapshots", async () => {
    let operations = 0;
    let restored = 0;
    class Counted extends Adder {
      override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
        await super.restore(chunks);
        restored++;
      }
    }
    for (let seed = 1; seed <= 3; seed++) {
      const { failure } = await simulate({
        ...adding(() => new Counted()),
        seed,
        overrides: BUSY,
        checkHistory(history) {
          operations += history.length;
          let last = 0;
          for (const { invokedAt, returnedAt, outcome } of history) {
            assert(invokedAt >= last && returnedAt > invokedAt);
            assertEquals(returnedAt === Infinity, outcome === "unknown");
            last = invokedAt;
          }
        },
      });
      assertEquals(failure, undefined, `seed ${seed}`);
    }
    assert(operations > 100, `${operations} operations`);
    assert(restored > 0);
  });

  it("records a copy of each answer, unaffected by later mutation", async () => {
    /** Answers queries with an object that contains the latest index. */
    class Indexed extends Adder {
      readonly #latest = { index: 0 };
      protected override add({ index }: CommittedCommand<number>): number {
        return this.#latest.index = this.sum = index;
      }
      protected override read(text: string): void {
        super.read(text);
        this.#latest.index = this.sum;
      }
      override query(): never {
        return this.#latest as never; // The declared answer is a number.
      }
    }
    let reads = 0;
    for (let seed = 1; seed <= 3; seed++) {
      const { failure } = await simulate({
        ...adding(() => new Indexed()),
        seed,
        overrides: { ...BUSY, host: { applyMs: 300 } },
        checkHistory(history) {
          for (const { answer, readAt = 0 } of history) {
            if (answer === undefined) continue;
            reads++;
            const { index } = answer as unknown as { index: number };
            assert(index <= readAt, `${index} was read at ${readAt}`);
          }
        },
      });
      assertEquals(failure, undefined, `seed ${seed}`);
    }
    assert(reads > 0);
  });

  it("runs a machine with its own disk (H57)", async () => {
    const { machine, next } = registerWorkload(
      drawRegisterShares(new SimRandom(1), true),
    );
    for (let seed = 1; seed <= scaled(4); seed++) {
      const { failure } = await simulate({
        machine,
        next,
        seed,
        overrides: {
          ...BUSY,
          sessions: { clientRate: 1 },
        },
      });
      assertEquals(failure, undefined, `seed ${seed}`);
    }
  });

  it("opens a machine before its first command, and closes it on graceful shutdown", async () => {
    let closeCount = 0;
    class Opened extends Adder {
      #isOpen = false;
      async open(): Promise<void> {
        await slowly([2])(undefined);
        this.#isOpen = true;
      }
      close(): void {
        this.#isOpen = false;
        closeCount++;
      }
      override apply(
        entries: readonly CommittedCommand<number>[],
      ): Promise<number[]> {
        assert(this.#isOpen);
        return super.apply(entries);
      }
    }
    const { failure } = await simulate({
      machine: () => new Opened(),
      next: () => ({ type: "command", command: 1 }),
      seed: 1,
      overrides: {
        ...BUSY,
        faults: { kinds: ["stopGroup", "stopHost"], gapMs: 1_000 },
      },
    });
    assertEquals(failure, undefined);
    assert(closeCount > 0);
  });

  it("gives the same run if the methods of the machine take longer", async () => {
    const runWith = async (turns: readonly number[]) => {
      const later = slowly(turns);
      class Slow extends Adder {
        override apply(
          entries: readonly CommittedCommand<number>[],
        ): Promise<number[]> {
          return super.apply(entries).then(later);
        }
        override query(): Promise<number> {
          return later(this.sum);
        }
        override snapshot(): SnapshotSource {
          const source = super.snapshot();
          return {
            async *chunks() {
              for await (const chunk of source.chunks()) yield later(chunk);
            },
          };
        }
        override restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
          return super.restore(chunks).then(later);
        }
      }
      const histories: AdderHistory[] = [];
      const { failure, hash } = await simulate({
        ...adding(() => new Slow()),
        seed: 1,
        overrides: {
          ...BUSY,
          ticks: 200,
          groups: 2,
          clients: { count: 8, thinkMs: 50 },
          host: { applyMs: 0 },
        },
        checkHistory(history) {
          histories.push(history);
        },
      });
      assertEquals(failure, undefined);
      return { hash, histories };
    };
    assertEquals(await runWith([1, 5, 2]), await runWith([4, 1]));
  });

  it("gives the same run if only the snapshots of the machine take longer", async () => {
    const { next } = registerWorkload(
      drawRegisterShares(new SimRandom(1), false),
    );
    const runWith = async (seed: number, turns: readonly number[]) => {
      const later = slowly(turns);
      class Slow extends RegisterMachine {
        override snapshot(): SnapshotSource {
          const source = super.snapshot();
          return {
            async *chunks() {
              for await (const chunk of source.chunks()) yield later(chunk);
            },
          };
        }
        override restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
          return super.restore(chunks).then(later);
        }
      }
      const { failure, hash } = await simulate({
        machine: () => new Slow(),
        next,
        seed,
        // After a pause, the groups of a host take snapshots at the same time.
        overrides: {
          ...BUSY,
          ticks: 200,
          groups: 10,
          faults: { kinds: ["pause"], gapMs: 1_000 },
        },
      });
      assertEquals(failure, undefined);
      return hash;
    };
    for (let seed = 1; seed <= scaled(3); seed++) {
      assertEquals(
        await runWith(seed, [1, 5, 2]),
        await runWith(seed, [4, 1]),
        `seed ${seed}`,
      );
    }
  });

  it("tells each machine which member it belongs to", async () => {
    const owners = new Set<string>();
    let unowned = 0;
    const { failure } = await simulate({
      seed: 1,
      overrides: { ...BUSY, ticks: 50, groups: 2 },
      next: () => ({ type: "command", command: 1 }),
      machine(_, owner) {
        if (owner === undefined) unowned++;
        else owners.add(`${owner.group} ${owner.id}`);
        return new Adder();
      },
    });
    assertEquals(failure, undefined);
    assertEquals([...owners].sort(), [
      "1 1",
      "1 2",
      "1 3",
      "2 1",
      "2 2",
      "2 3",
    ]);
    assert(unowned > 0);
  });

  it("accepts time-triggered commands proposed by the leader", async () => {
    let applied = 0;
    class Ticking extends Adder {
      protected override add(entry: CommittedCommand<number>): number {
        if (entry.command === 1_000) applied++;
        return super.add(entry);
      }
      dueCommands(now: number): DueCommands<number> {
        const isDue = now % 1_000 < 100;
        return { commands: isDue ? [1_000] : [], nextAt: now + 100 };
      }
    }
    const { failure } = await simulate({
      ...adding(() => new Ticking()),
      seed: 1,
      overrides: {
        ...BUSY,
        ticks: Math.max(100, scaled(500)),
        sessions: { clientRate: 0 },
        core: { quiesceTicks: 60 },
        flags: [],
      },
    });
    assertEquals(failure, undefined);
    assert(applied > 0);
  });

  it("tells the observer which hosts are paused, and fails if the observer throws", async () => {
    const { failure } = await simulate({
      ...adding(),
      seed: 1,
      overrides: { ...BUSY, faults: { kinds: ["pause"], gapMs: 1_000 } },
      onEvent({ event: { host }, isPaused }) {
        if (isPaused) throw new Error(`Host ${host} is paused`);
      },
    });
    assertMatch(failure?.message ?? "", /^Host \d is paused$/);
  });

  it("detects a machine that reads the clock (H127)", async () => {
    class Late extends Adder {
      #changedAt = 0;
      protected override add(entry: CommittedCommand<number>): number {
        if (entry.index >= FIRST_BAD_INDEX) this.#changedAt = performance.now();
        return super.add(entry);
      }
      protected override write(): string {
        return `${this.sum} ${this.#changedAt}`;
      }
      protected override read(text: string): void {
        [this.sum = 0, this.#changedAt = 0] = text.split(" ").map(Number);
      }
    }
    assertNamesEntry(
      await failureOf(() => new Late()),
      /^snapshots of member \d.* and of member \d.* have different bytes/,
    );
  });

  it("detects a machine whose checksum depends on random numbers", async () => {
    class Dicing extends Adder {
      #drawn = 0;
      protected override add(entry: CommittedCommand<number>): number {
        if (entry.index >= FIRST_BAD_INDEX) this.#drawn = Math.random();
        return super.add(entry);
      }
      checksum(): number {
        return this.sum + this.#drawn;
      }
    }
    assertNamesEntry(
      await failureOf(() => new Dicing()),
      /^checksums of member \d.* and of member \d.* are different/,
    );
  });

  it("detects a difference in the state of a machine without a checksum", async () => {
    class Dicing extends Adder {
      #drawn = 0;
      protected override add(entry: CommittedCommand<number>): number {
        this.#drawn = Math.random();
        return super.add(entry);
      }
      protected override write(): string {
        return `${this.sum} ${this.#drawn}`;
      }
      protected override read(text: string): void {
        [this.sum = 0, this.#drawn = 0] = text.split(" ").map(Number);
      }
    }
    const { check, message } = await failureOf(() => new Dicing());
    assertEquals(check, "stateMachineSafety", message);
    assertMatch(message, /the snapshots of member \d.* have different bytes/);
  });

  it("detects a machine that depends on the order of a restored set", async () => {
    /**
     * Each command returns the oldest value. Snapshots do not keep the order of
     * the values.
     */
    class Queue extends Adder {
      #waiting = new Set<number>();
      protected override add({ command }: CommittedCommand<number>): number {
        this.#waiting.add(command);
        const [first = 0] = this.#waiting;
        if (this.#waiting.size > 4) this.#waiting.delete(first);
        return first;
      }
      override query(): number {
        return this.#waiting.size;
      }
      protected override write(): string {
        return [...this.#waiting].sort().join(" ");
      }
      protected override read(text: string): void {
        this.#waiting = new Set(text.split(" ").map(Number));
      }
    }
    const { check, message } = await failureOf(() => new Queue());
    assertEquals(check, "stateMachineSafety", message);
    assertMatch(
      message,
      /^Entry \d+ \d: member \d answered \d.*, and (member \d answered )?\d/,
    );
    assertStringIncludes(message, " after it restored the snapshot at index ");
  });

  it("detects a machine whose `restore` forgets data that only queries use", async () => {
    class Counting extends Adder {
      #count = 0;
      protected override add(entry: CommittedCommand<number>): number {
        this.#count++;
        return super.add(entry);
      }
      override query(): number {
        return this.#count;
      }
    }
    const { check, message } = await failureOf(() => new Counting());
    assertEquals(check, "stateMachineSafety", message);
    assertMatch(
      message,
      /^Query "sum" after entry \d+: member \d answered \d+.*, and member \d answered \d+/,
    );
  });

  it("detects results whose `Date` values differ between members", async () => {
    class Dated extends Adder {
      override async apply(
        entries: readonly CommittedCommand<number>[],
      ): Promise<number[]> {
        const results = await super.apply(entries);
        // The declared result type is `number`, so `Date` values need a cast.
        return results.map(() => new Date(performance.now() * 1e6)) as never;
      }
    }
    const { message } = await failureOf(() => new Dated());
    assertMatch(message, /^Entry \d+ \d: member \d answered "....-/);
  });

  it("reports a result that is not plain data", async () => {
    class Linking extends Adder {
      protected override add(): never {
        return { link: new URL("file:///") } as never; // The declared result is a number.
      }
    }
    const machine = () => new Linking();
    const next = () => ({ type: "command", command: 1 }) as const;
    const { failure } = await simulate({ machine, next, seed: 1 });
    assertMatch(
      failure?.message ?? "",
      /^Entry \d+ 1: the result of member \d is not plain data: link is an instance of URL$/,
    );
  });

  it("reports a machine that cannot take a snapshot", async () => {
    class Stuck extends Adder {
      override snapshot(): never {
        throw new TypeError("deliberate failure");
      }
    }
    const { kind, message } = await failureOf(() => new Stuck());
    assertEquals(kind, "crash");
    assertMatch(
      message,
      /^The machine of member \d cannot take a snapshot .*: deliberate failure$/,
    );
  });

  it("reports a machine that has a checksum() method and cannot take a snapshot", async () => {
    class Stuck extends Adder {
      checksum(): number {
        return this.sum;
      }
      override snapshot(): SnapshotSource {
        return {
          // deno-lint-ignore require-yield
          async *chunks() {
            throw await Promise.resolve(new TypeError("deliberate failure"));
          },
        };
      }
    }
    const { kind, message } = await failureOf(() => new Stuck());
    assertEquals(kind, "crash");
    assertMatch(
      message,
      /^The machine of member \d cannot take a snapshot .*: deliberate failure$/,
    );
  });

  it("reports a machine that cannot answer queries", async () => {
    class Mute extends Adder {
      override query(): never {
        throw new TypeError("deliberate failure");
      }
    }
    const { kind, message } = await failureOf(() => new Mute());
    assertEquals(kind, "crash");
    assertMatch(
      message,
      /^The machine of member \d cannot answer the query "sum": deliberate failure$/,
    );
  });

  it("reports a command from `next` that the machine refuses", async () => {
    class Strict extends Adder {
      override readonly command = {
        parse(input: unknown): number {
          if (Number(input) < 9) return Number(input);
          throw new RangeError("9 is too much");
        },
      };
    }
    const { kind, message } = await failureOf(() => new Strict());
    assertEquals(kind, "crash");
    assertEquals(
      message,
      "`next` drew a command that the machine refuses: 9 is too much",
    );
  });

  it("parses each command only once, because the schema may add random values", async () => {
    class Filling extends Adder {
      override readonly command = {
        parse: (input: unknown): number => Number(input) + Math.random() / 1e3,
      };
    }
    for (let seed = 1; seed <= 2; seed++) {
      const { failure } = await simulate({
        ...adding(() => new Filling()),
        seed,
        overrides: BUSY,
      });
      assertEquals(failure, undefined, `seed ${seed}`);
    }
  });

  it("reports a value from `next` that is not an operation", async () => {
    const { failure } = await simulate({
      ...adding(),
      // The declared type of `next` does not allow a number.
      next: () => 5 as never,
      seed: 1,
      overrides: BUSY,
    });
    assertStringIncludes(failure?.message ?? "", "`next` returned 5, expected");
  });

  it("reports a machine's exception as a crash, with its message", async () => {
    class Failing extends Adder {
      protected override add(): number {
        throw new TypeError("Cannot add: deliberate failure");
      }
    }
    const { kind, message } = await failureOf(() => new Failing());
    assertEquals(kind, "crash");
    assertStringIncludes(message, "deliberate failure");
  });

  it("fails the run if the history check throws", async () => {
    const { failure } = await simulate({
      ...adding(),
      seed: 1,
      overrides: { ...BUSY, ticks: 50 },
      checkHistory() {
        throw new Error("Cannot explain the sum");
      },
    });
    assertEquals(failure?.kind, "crash");
    assertEquals(failure?.message, "Cannot explain the sum");
  });

  it("activates the machine's command version", async () => {
    let active = 0;
    class Upgraded extends Adder {
      readonly commandVersion = 2;

      dueCommands(_now: number, _term: number, _ms: number, version: number) {
        active = Math.max(active, version);
        return undefined;
      }
    }
    const run = { ...adding(() => new Upgraded()), overrides: BUSY };
    const { failure } = await simulate({ ...run, seed: 1 });
    assertEquals([failure?.message, active], [undefined, 2]);
  });

  it("waits for an asynchronous history check", async () => {
    const { failure } = await simulate({
      ...adding(),
      seed: 1,
      overrides: { ...BUSY, ticks: 50 },
      async checkHistory() {
        await new Promise((resolve) => setImmediate(resolve));
        throw new Error("Cannot explain the sum");
      },
    });
    assertEquals(failure?.message, "Cannot explain the sum");
  });
});
