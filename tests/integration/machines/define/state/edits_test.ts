/** An index lookup sees every edit in place, even one that is undone later. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { defineMachine, Table } from "../../../../../mod.ts";
import { LOOKUPS_PER_TRAP } from "../../../../../src/machines/define/state/edit_detector.ts";
import { scaled } from "../../../../support/effort.ts";
import {
  accepting,
  Leader,
} from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";
import { type Draw, drawFrom } from "../../../../support/random.ts";

interface Row {
  size?: number | null;
  at: Date;
  inner: { count: number };
}

const state = {
  rows: new Table({
    key: accepting<number>(),
    row: accepting<Row>(),
    indexes: {
      bySize: { on: ["size"] },
      byTime: { on: ["at"] },
      byBoth: { on: ["size", "at"] },
    },
  }),
};
type Rows = typeof state.rows;

/** The test's function for the next call, and how often it has run. */
let work: (rows: Rows) => unknown;
let runCount = 0;
const newMachine = defineMachine({
  state,
  commands: { run: { run: ({ rows }) => (runCount++, work(rows)) } },
  queries: { read: ({ rows }) => work(rows as Rows) },
});

function run(leader: Leader, given: typeof work): unknown {
  [work, runCount] = [given, 0];
  return leader.call("run");
}

function rowOf(size: number): Row {
  return { size, at: new Date(size), inner: { count: 0 } };
}

function startWith(count: number): Leader {
  const leader = new Leader(newMachine);
  run(leader, (rows) => {
    for (let id = 0; id < count; id++) rows.set(id, rowOf(id % 4));
  });
  return leader;
}

function lookUpOften(rows: Rows): void {
  for (let left = LOOKUPS_PER_TRAP; left > 0; left--) {
    rows.index("byBoth").count();
  }
}

/** Compares a random lookup with a scan of the model. */
function assertLookup(rows: Rows, model: Map<number, Row>, draw: Draw): void {
  const [size, time, choice] = [draw(4), draw(4), draw(3)];
  const at = new Date(time);
  const found = choice === 0
    ? rows.index("bySize").keys({ prefix: [size] })
    : choice === 1
    ? rows.index("byTime").keys({ prefix: [at] })
    : rows.index("byBoth").keys({ prefix: [size, at] });
  const expected = [...model].filter(([, row]) =>
    (choice === 1 || row.size === size) && (choice === 0 || +row.at === time)
  );
  assert.deepEqual(
    [...found],
    expected.map(([id]) => id).sort((a, b) => a - b),
  );
}

/** Edits a row in place, and returns how to undo that. */
function edit(row: Row, draw: Draw, mayRedefine: boolean): () => void {
  const { at, size } = row;
  const [time, hadSize, value] = [+at, "size" in row, draw(4)];
  const edits = [
    () => row.size = value,
    () => row.size = null,
    () => Object.assign(row, rowOf(value)),
    () => at.setTime(value),
    () => row.inner.count++,
    () => delete row.size,
    () => Object.defineProperty(row, "size", { ...DATA, value }),
  ];
  present(edits[draw(mayRedefine ? 7 : 5)])();
  return () => {
    if (hadSize) row.size = size as number;
    else if (mayRedefine) delete row.size;
    (row.at = at).setTime(time);
  };
}

const DATA = { configurable: true, enumerable: true, writable: true };

describe("An index lookup", () => {
  it("sees each edit that the handler undoes afterwards", () => {
    for (const count of [50, 1_000]) {
      const counts = run(
        startWith(count),
        (rows) =>
          [...rows.values()].map((row) => {
            const { size } = row;
            row.size = 9;
            const count = rows.index("bySize").count({ prefix: [9] });
            row.size = size as number;
            return count;
          }),
      );
      assert.deepEqual(counts, Array(count).fill(1));
      assert.equal(runCount, 1);
    }
  });

  it("equals a scan in any handler, and in a query afterwards", () => {
    let rerunCount = 0;
    for (let seed = 0; seed < scaled(600); seed++) {
      const leader = startWith(60);
      const mayRedefine = seed % 2 === 1;
      let model = new Map<number, Row>();
      run(leader, (rows) => {
        const draw = drawFrom(seed);
        model = new Map(rows);
        const undos: (() => void)[] = [];
        // Rows that have left the table may still be edited, or come back.
        const known = [...model.values()];
        for (let left = 50 + draw(400); left > 0; left--) {
          const [choice, id] = [draw(40), draw(70)];
          const row = present(known[draw(known.length)]);
          if (choice < 6) undos.push(edit(row, draw, mayRedefine));
          else if (choice < 12) undos.pop()?.();
          else if (choice < 14) {
            const next = choice === 12 ? row : rowOf(draw(4));
            if (choice === 13 && draw(3) === 0) delete next.size;
            known.push(next);
            model.set(id, next);
            rows.set(id, next);
          } else if (choice < 15) {
            assert.equal(rows.delete(id), model.delete(id));
          } else if (choice < 16 && draw(20) === 0) {
            model.clear();
            rows.clear();
          } else assertLookup(rows, model, draw);
        }
        while (seed % 4 < 2 && undos.length > 0) undos.pop()?.();
      });
      if (mayRedefine) rerunCount += runCount - 1;
      else assert.equal(runCount, 1);
      work = (rows) => {
        assert.deepEqual(new Map(rows), model);
        const draw = drawFrom(seed);
        // A query gets copies, so its edits have no effect.
        for (const row of rows.values()) {
          edit(row, draw, true);
          assertLookup(rows, model, draw);
        }
      };
      leader.ask("read");
    }
    assert(rerunCount > 0);
  });

  it("takes linear work in a loop of lookups and inserts", () => {
    // Comparing all rows at each lookup would exceed the limit of a call.
    const leader = new Leader(newMachine);
    run(leader, (rows) => {
      for (let id = 0; id < 7_000; id++) {
        assert.equal(rows.index("bySize").get(id), undefined);
        rows.set(id, rowOf(id));
      }
    });
    assert.equal(runCount, 1);
  });

  it("allows a loop of 3,000 lookups and inserts by date", () => {
    run(new Leader(newMachine), (rows) => {
      for (let id = 0; id < 3_000; id++) {
        assert.equal(rows.index("byBoth").get(id, new Date(id)), undefined);
        rows.set(id, rowOf(id));
      }
    });
  });

  it("sees a getter, and the edit of a sealed row", () => {
    run(new Leader(newMachine), (rows) => {
      let size = 0;
      const sealed = Object.seal(rowOf(0));
      rows.set(0, sealed);
      rows.set(1, Object.defineProperty(rowOf(0), "size", { get: () => size }));
      rows.set(2, Object.freeze(rowOf(0)));
      lookUpOften(rows);
      sealed.size = size = 1;
      assert.equal(rows.index("bySize").count({ prefix: [1] }), 2);
    });
  });

  it("lets a handler edit a row that it seals later, but not one that it freezes", () => {
    const editAfter = (lock: (row: Row) => void) =>
      run(startWith(1), (rows) => {
        const row = present(rows.get(0));
        lookUpOften(rows);
        lock(row);
        const isSet = Reflect.set(row, "size", 9);
        return [isSet, rows.index("bySize").count({ prefix: [9] })];
      });
    assert.deepEqual(editAfter(Object.seal), [true, 1]);
    assert.deepEqual(editAfter(Object.freeze), [false, 0]);
  });

  it("leaves the handler's objects as they were", () => {
    for (const isThrowing of [false, true]) {
      const row = rowOf(1);
      const before = Object.getOwnPropertyDescriptors(row);
      const call = () =>
        run(new Leader(newMachine), (rows) => {
          rows.set(0, row);
          lookUpOften(rows);
          assert.deepEqual(structuredClone(row), rowOf(1));
          Object.create(row).size = 2;
          if (isThrowing) throw new RangeError("planned");
        });
      if (isThrowing) assert.throws(call, { message: "planned" });
      else call();
      assert.deepEqual(
        Object.entries(Object.getOwnPropertyDescriptors(row)),
        Object.entries(before),
      );
    }
  });
});
