/**
 * Runs random programs as handlers, and the same programs on plain objects.
 *
 * @module
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import {
  defineMachine,
  HandlerError,
  type KeyRange,
  Table,
  type TableKey,
} from "../../../../mod.ts";
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import type { Reply } from "../../../../src/contracts/named_calls.ts";
import { SEED } from "../../../support/core/properties/property.ts";
import { scaled } from "../../../support/effort.ts";
import { present } from "../../../support/present.ts";
import {
  compareKeys,
  isInRange,
} from "../../../support/machines/define/key_model.ts";
import {
  accepting,
  Leader,
  snapshotBytes,
  untyped,
} from "../../../support/machines/define/support.ts";

interface Row {
  count: number;
  readonly padding: string;
}

type Entry = [TableKey, Row];

/** A table as a sorted list. */
class ListTable {
  rows: Entry[];

  constructor(rows: readonly Entry[] = []) {
    this.rows = rows.map(([key, row]) => [key, { ...row }]);
  }

  get size(): number {
    return this.rows.length;
  }

  get(key: TableKey): Row | undefined {
    return this.rows.find(([one]) => compareKeys(one, key) === 0)?.[1];
  }

  has(key: TableKey): boolean {
    return this.get(key) !== undefined;
  }

  set(key: TableKey, row: Row): void {
    this.delete(key);
    this.rows.push([key, row]);
    this.rows.sort(([one], [other]) => compareKeys(one, other));
  }

  delete(key: TableKey): boolean {
    return this.#remove((one) => compareKeys(one, key) === 0) > 0;
  }

  deleteRange(range: KeyRange): number {
    return this.#remove((key) => isInRange(key, range));
  }

  clear(): void {
    this.rows = [];
  }

  count(range: KeyRange): number {
    return this.rows.filter(([key]) => isInRange(key, range)).length;
  }

  first(range: KeyRange): Entry | undefined {
    return this.rows.find(([key]) => isInRange(key, range));
  }

  last(range: KeyRange): Entry | undefined {
    return this.rows.findLast(([key]) => isInRange(key, range));
  }

  *entries(scan: KeyRange = {}): Generator<Entry, void> {
    const { limit = Infinity, reverse } = scan;
    // A reverse scan continues below `after`.
    const { after, to = after } = scan;
    const end = after !== undefined && compareKeys(after, to ?? after) < 0
      ? after
      : to;
    let rest: KeyRange = reverse
      ? { ...scan, after: undefined, to: end }
      : scan;
    for (let count = 0; count < limit; count++) {
      const entry = reverse ? this.last(rest) : this.first(rest);
      if (entry === undefined) return;
      rest = { ...rest, [reverse ? "to" : "after"]: entry[0] };
      yield entry;
    }
  }

  #remove(isRemoved: (key: TableKey) => boolean): number {
    const { size } = this;
    this.rows = this.rows.filter(([key]) => !isRemoved(key));
    return size - this.size;
  }
}

interface State {
  readonly a: ListTable | Table<TableKey, Row>;
  readonly b: ListTable | Table<TableKey, Row>;
  total: number;
  list: number[];
}

/** Only a schema can tell mixed types of keys from a mistake in a bound. */
function newTable(): Table<TableKey, Row> {
  const part = z.union([z.number(), z.string()]);
  return new Table({
    key: z.union([part, z.array(part)]),
    row: accepting<Row>(),
  });
}

const small = fc.noBias(fc.nat(30));
const letters = fc.constantFrom("", "a", "ab", "b\0");
const key = fc.oneof(small, small, letters, fc.tuple(letters, fc.nat(3)));
const range = fc.oneof(
  small.map((from) => ({ from, to: from + 4 })),
  fc.record({ prefix: fc.oneof(letters, fc.tuple(letters)) }),
  fc.record({ from: key, after: key, to: key }, { requiredKeys: ["to"] })
    .map((range): KeyRange =>
      range.from === undefined && Object.values(range).some(Array.isArray)
        ? { ...range, prefix: [] }
        : range
    ),
);

const WEIGHTS = {
  set: 20,
  change: 8,
  delete: 6,
  get: 4,
  measure: 6,
  scan: 3,
  scanAndChange: 4,
  deleteRange: 4,
  fields: 4,
  clear: 1,
  throw: 2,
};

const step = fc.record({
  type: fc.oneof(
    ...Object.entries(WEIGHTS).map(([type, weight]) => ({
      arbitrary: fc.constant(type as keyof typeof WEIGHTS),
      weight,
    })),
  ),
  table: fc.constantFrom<"a" | "b">("a", "a", "b"),
  key,
  range,
  count: small,
  reverse: fc.boolean(),
});

type Step = typeof step extends fc.Arbitrary<infer Drawn> ? Drawn : never;

/** Returns what the step has seen. */
function take(state: State, step: Step): unknown {
  const { count, key, range, reverse } = step;
  const table = state[step.table];
  const newRow = () => ({ count, padding: "x".repeat(20 * count) });
  switch (step.type) {
    case "set":
      return table.set(key, newRow());
    case "change": {
      const row = table.get(key);
      return row && (row.count += count);
    }
    case "delete":
      return table.delete(key);
    case "get":
      return [table.has(key), table.get(key)];
    case "measure":
      return [
        table.size,
        table.count(range),
        table.first(range),
        table.last(range),
      ];
    case "scan":
      return [...table.entries({ ...range, reverse, limit: count })];
    case "scanAndChange":
      return Array.from(table.entries({ ...range, reverse }), ([at, row]) => {
        if (row.count++ % 2 === 0) table.delete(at);
        if (!table.delete(key)) table.set(key, newRow());
        return at;
      });
    case "deleteRange":
      // A table refuses a range whose bounds are all empty.
      return Object.values(range).every((bound) => bound === "")
        ? table.clear()
        : table.deleteRange(range);
    case "fields":
      if (reverse) state.list.push(state.total += count);
      else state.list = state.list.slice(1);
      return [state.total, state.list];
    case "clear":
      return table.clear();
    case "throw":
      throw new HandlerError("halfway");
  }
}

function runProgram(state: State, program: readonly Step[]): string[] {
  return program.map((step) => JSON.stringify([take(state, step)]));
}

const newMachine = defineMachine({
  state: {
    a: newTable(),
    b: newTable(),
    total: 0,
    list: [] as number[],
  },
  commands: { run: { input: accepting<Step[]>(), run: runProgram } },
  queries: { all: ({ a, b, list, total }) => [[...a], [...b], total, list] },
});

/** The state after each program, and its reply. */
class Model {
  readonly replies: Reply[] = [];
  readonly #states = [
    { a: new ListTable(), b: new ListTable(), total: 0, list: [] as number[] },
  ];

  run(program: readonly Step[]): void {
    const before = present(this.#states.at(-1));
    let state = {
      a: new ListTable(before.a.rows),
      b: new ListTable(before.b.rows),
      total: before.total,
      list: [...before.list],
    };
    try {
      this.replies.push({ value: runProgram(state, program) });
    } catch {
      this.replies.push({ error: { code: "halfway", message: "halfway" } });
      state = before;
    }
    this.#states.push(state);
  }

  allAfter(count: number): unknown {
    const { a, b, list, total } = present(this.#states[count]);
    return [a.rows, b.rows, total, list];
  }
}

/** @param lags How many effects stay unapplied after each program. */
async function compare(
  programs: readonly Step[][],
  lags: readonly number[],
  restartAt: number,
): Promise<void> {
  const leader = new Leader(newMachine);
  const model = new Model();
  const replies: Reply[] = [];
  for (const [at, program] of programs.entries()) {
    model.run(program);
    leader.execute({ name: "run", input: program });
    const isLast = at === programs.length - 1;
    const lag = isLast || at === restartAt ? 0 : lags[at % lags.length];
    replies.push(...leader.apply(lag));
    if (at === restartAt) await leader.restart(newMachine);
    if (isLast || at % 20 === 0) {
      assertEquals(leader.ask("all"), model.allAfter(replies.length));
    }
  }
  assertEquals(replies, model.replies);
  const follower = untyped(newMachine);
  follower.apply(leader.log.map((bytes, at) => (
    { index: at + 1, term: 1, command: decodeOwnCbor(bytes) }
  )));
  assertEquals(follower.checksum(), leader.machine.checksum());
  const bytes = await snapshotBytes(follower);
  assertEquals(bytes, await snapshotBytes(leader.machine));
  // A restore recomputes the checksum, and fails on a mismatch.
  await leader.restart(newMachine);
}

describe("a leader whose store lags", () => {
  it("keeps the oldest unapplied effect when its fork is rebased", () => {
    const leader = new Leader(defineMachine({
      state: { rows: new Table<number, boolean>() },
      commands: {
        append: {
          run({ rows }) {
            rows.set(rows.size, true);
            return rows.size;
          },
        },
      },
    }));
    for (let count = 1; count <= 2_000; count++) {
      leader.execute({ name: "append" });
    }
    assertEquals(leader.call("append"), 2_001);
  });
});

describe("random handlers", () => {
  const program = fc.array(step, { maxLength: 12, size: "medium" });
  const lags = fc.array(small, { minLength: 1 });

  it("behave like the same code on plain objects", () =>
    fc.assert(
      fc.property(
        fc.array(program, { maxLength: 30, size: "medium" }),
        lags,
        small,
        compare,
      ),
      { seed: SEED, numRuns: scaled(300) },
    ));

  it("see all unapplied effects while the leader's fork is rebased", async () => {
    for (let seed = 1; seed <= scaled(10); seed++) {
      const programs = await fc.sample(program, { seed, numRuns: 1_200 });
      await compare(programs, [seed % 2 === 0 ? 1 : 40], 100);
    }
  });
});
