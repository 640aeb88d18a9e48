import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../../../mod.ts";
import { decodeOwnCbor } from "../../../../../src/codec/cbor.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { computeEtag } from "../../../../../src/machines/define/releases/repair.ts";
import { readSnapshot } from "../../../../../src/machines/define/snapshot.ts";
import { LOOKUPS_PER_TRAP } from "../../../../../src/machines/define/state/edit_detector.ts";
import { REMOVALS_PER_SLICE } from "../../../../../src/machines/define/store/indexes.ts";
import { encodeKey } from "../../../../../src/machines/define/store/keys.ts";
import { scaled } from "../../../../support/effort.ts";
import { recountBytes } from "../../../../support/machines/define/recount.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  withTrio,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";
import { type Draw, drawFrom } from "../../../../support/random.ts";

type Key = [tenant: string, id: number];
interface Mail {
  to?: string | null | undefined;
  status: string;
  at: Date;
}

const Id = z.tuple([z.string(), z.int()]);
const INDEXES = {
  byTo: { on: [0, "to"], unique: true },
  byStatus: { on: ["status", "at"] },
} as const;

function newTable() {
  return new Table({ key: Id, row: accepting<Mail>(), indexes: INDEXES });
}

type Mails = ReturnType<typeof newTable>;
type Work = (mails: Mails) => unknown;

/** The test's function for the next call of `run` or `read`. */
let work: Work;

interface Variant {
  readonly name?: string;
  readonly isIndexed?: boolean;
  readonly version?: number;
  readonly migrations?: object;
}

function release({ name = "mails", isIndexed = true, ...rest }: Variant = {}) {
  const table = isIndexed
    ? newTable()
    : new Table({ key: Id, row: accepting<Mail>() });
  return defineMachine({
    ...rest as object,
    state: { [name]: table as Mails },
    commands: {
      run: { run: (state) => work(present(state[name])) },
      load: {
        // Mutates the input, so a retry that reuses it returns another result.
        input: z.custom<{ ids: number[] }>().transform((input) => {
          input.ids.reverse();
          return input;
        }),
        run: (state, input) => [input.ids.pop(), work(present(state[name]))],
      },
    },
    queries: { read: (state) => work(state[name] as Mails) },
  });
}

function run(leader: Leader, given: Work): unknown {
  work = given;
  return leader.call("run");
}

function read(leader: Leader, given: Work): unknown {
  work = given;
  return leader.ask("read");
}

function mail(to: Mail["to"], status = "new", at = 0): Mail {
  return { to, status, at: new Date(at) };
}

function fill(count: number, start = 0): Work {
  return (mails) => {
    for (let id = start; id < start + count; id++) {
      mails.set(["a", id], mail(`to${id}`, "new", id));
    }
  };
}

function compare(one: unknown[], other: unknown[]): number {
  for (const [at, a] of one.entries()) {
    // Only strings can be missing, and none is empty.
    const [left, right] = [a ?? "", other[at] ?? ""];
    if (left < right || left > right) return left < right ? -1 : 1;
  }
  return 0;
}

/** Sorts the rows without an index. They count as accessed afterwards. */
function assertMatchesScan(mails: Mails): void {
  const sorted = (values: (key: Key, row: Mail) => unknown[]) =>
    [...mails].map(([key, row]) => [...values(key, row), ...key])
      .sort(compare).map((parts) => parts.slice(-2));
  const [byTo, byStatus] = [mails.index("byTo"), mails.index("byStatus")];
  const found = [byTo.entries(), byStatus.entries()]
    .map((entries) => Array.from(entries, ([key]): unknown[] => key));
  assertEquals(found, [
    sorted(([tenant], { to }) => [tenant, to]),
    sorted((_, { at, status }) => [status, at]),
  ]);
  assertEquals([byTo.count(), byStatus.count()], [mails.size, mails.size]);
}

/** Makes random changes, and checks each lookup against the rows that it holds. */
function drawCommand(seed: number, isIndexed: boolean): Work {
  return (mails) => {
    const draw = drawFrom(seed);
    const held = new Map([...mails].map(([key, row]) => [`${key}`, row]));
    for (let left = draw(30); left > 0; left--) {
      const key: Key = [`t${draw(3)}`, draw(25)];
      change(mails, key, held, draw);
      if (!isIndexed || draw(2) === 0) continue;
      const status = `s${draw(3)}`;
      const rows = [...held.values()].filter((row) => row.status === status);
      const index = mails.index("byStatus");
      assertEquals(index.count({ prefix: [status] }), rows.length);
      const last = index.first({ prefix: [status], reverse: true })?.[1].at;
      assertEquals(
        +(last ?? -Infinity),
        Math.max(...rows.map(({ at }) => +at)),
      );
    }
    if (isIndexed && draw(2) === 0) assertMatchesScan(mails);
  };
}

function change(mails: Mails, key: Key, held: Map<string, Mail>, draw: Draw) {
  const row = held.get(`${key}`);
  const to = [null, undefined, `${key}\0`, `${key}ü€`][draw(4)];
  const choice = draw(20);
  if (choice < 9 || row === undefined) {
    held.set(`${key}`, mail(to, `s${draw(3)}`, draw(9)));
    mails.set(key, present(held.get(`${key}`)));
  } else if (choice < 12) row.status = `s${draw(3)}`;
  else if (choice < 14) row.at.setTime(draw(9));
  else if (choice < 15) row.to = to;
  else if (choice < 16) delete row.to;
  else if (choice < 19) held.delete(`${key}`) && mails.delete(key);
  else {
    const range = draw(4) === 0
      ? { prefix: [key[0]] as const }
      : { from: key, to: [key[0], key[1] + 4] as const };
    for (const deleted of mails.keys(range)) held.delete(`${deleted}`);
    mails.deleteRange(range);
  }
}

describe("An index", () => {
  it("equals a scan across lag, failovers, rollbacks, renames and migrations", async () => {
    for (let seed = 0; seed < scaled(6); seed++) {
      const draw = drawFrom(seed);
      let variant: Variant = {};
      const leader = new Leader(release());
      for (let step = 0; step < 50; step++) {
        const isIndexed = variant.isIndexed ?? true;
        work = drawCommand(draw(2 ** 30), isIndexed);
        leader.execute({ name: "run" });
        for (const { error } of leader.apply(draw(3))) {
          assertEquals(error, undefined);
        }
        if (isIndexed) read(leader, assertMatchesScan);
        assertEquals(
          hooksOf(leader.machine).stateBytes(),
          recountBytes(leader.machine),
        );
        if (draw(10) === 0) leader.failOver();
        if (draw(10) === 0) leader.runDue();
        if (draw(6) > 0) continue;
        variant = { ...variant, isIndexed: draw(3) > 0 };
        if (step > 25) {
          const convert = (row: Mail) => ({
            ...row,
            status: `s${+row.at % 3}`,
          });
          const migrations = {
            2: { $rename: { mails: "sent" }, sent: convert },
          };
          variant = { ...variant, name: "sent", version: 2, migrations };
        }
        await leader.restart(release(variant));
        assertEquals(leader.check(), undefined);
        if (variant.isIndexed) read(leader, assertMatchesScan);
      }
    }
  });

  it("selects ranges, and pages in both directions", () => {
    const leader = new Leader(release());
    run(leader, fill(10));
    read(leader, (mails) => {
      const index = mails.index("byStatus");
      const range = {
        from: ["new", new Date(2)],
        to: ["new", new Date(7)],
      } as const;
      for (const reverse of [false, true]) {
        const ids: number[] = [];
        let after: string | undefined;
        do {
          const page = index.page({ ...range, after, limit: 2, reverse });
          ids.push(...page.entries.map(([[, id]]) => id));
          after = page.next;
        } while (after !== undefined);
        assertEquals(ids, reverse ? [6, 5, 4, 3, 2] : [2, 3, 4, 5, 6]);
      }
      assertEquals(index.count({ prefix: ["ne"] }), 0);
      const position = present(index.page({ limit: 1 }).next);
      assertEquals(encodeURIComponent(position), position);
      assertEquals(mails.index("byTo").get("a", "x".repeat(1_900)), undefined);
      // A position comes from a caller, who must not reach another tenant with it.
      for (const after of ["t-", "tsa", "t~1ekf~"]) {
        for (const reverse of [false, true]) {
          const scan = { prefix: ["b"] as const, after, reverse };
          const error = assertThrows(() => mails.index("byTo").first(scan));
          assertCode(error, "invalidPosition");
        }
      }
    });
  });

  it("continues after a position with any characters", () => {
    const leader = new Leader(release());
    const texts = ["\0", " ", "a", "~", "~0~", "\x7f", "\x80", "€", "\ud800"];
    run(
      leader,
      (mails) => texts.forEach((to, id) => mails.set(["a", id], mail(to))),
    );
    read(leader, (mails) => {
      const index = mails.index("byTo");
      const next = texts.slice(1).map((_, at) => {
        const after = present(index.page({ limit: at + 1 }).next);
        assertEquals(encodeURIComponent(after), after);
        return index.first({ prefix: [], after })?.[1].to;
      });
      assertEquals(next, texts.slice(1));
    });
  });

  it("visits each row once, and skips those that have left the range", () => {
    const leader = new Leader(release());
    run(leader, fill(5));
    const visited = run(leader, (mails) => {
      const ids: number[] = [];
      const index = mails.index("byStatus");
      for (const [[, id], row] of index.entries({ prefix: ["new"] })) {
        ids.push(id);
        row.at = new Date(100 + id);
        present(mails.get(["a", 2])).status = "done";
        mails.delete(["a", 3]);
        index.count();
      }
      return ids;
    });
    assertEquals(visited, [0, 1, 4]);
  });

  it("runs a handler once if it edits 3,000 rows in place, and then uses another index", () => {
    for (const isLate of [false, true]) {
      const leader = new Leader(release());
      run(leader, fill(3_000));
      let runCount = 0;
      const count = run(leader, (mails) => {
        runCount++;
        const rows = Array.from({ length: 3_000 }, (_, id) => {
          const row = present(mails.index("byTo").get("a", `to${id}`));
          mails.index("byTo").count();
          if (!isLate) row.status = "done";
          return row;
        });
        for (const row of rows) row.status = "done";
        return mails.index("byStatus").count({ prefix: ["done"] });
      });
      assertEquals([count, runCount], [3_000, 1]);
    }
  });

  it("does not forget a missed edit when the handler uses another index", () => {
    const leader = new Leader(release());
    run(leader, fill(100));
    const counts = run(leader, (mails) => {
      const [first] = [...mails.values()];
      const count = () => mails.index("byTo").count({ prefix: ["a", "new"] });
      const before = count();
      present(first).to = "new";
      return [before, count(), mails.index("byStatus").count()];
    });
    assertEquals(counts, [0, 1, 100]);
  });

  it("sees a property deleted from a row that the handler has held for long, also in a batch", async () => {
    await withTrio(release(), async ({ leader, world }) => {
      work = fill(100);
      await world.value(leader.commands.run());
      work = (mails) => {
        const [first] = [...mails.values()];
        const index = mails.index("byTo");
        for (let left = LOOKUPS_PER_TRAP; left > 0; left--) index.count();
        delete present(first).to;
        if (index.get("a", "to0")) throw new HandlerError("missed");
        return 1;
      };
      // The second run must get the input as it was sent.
      assertEquals(await world.value(leader.commands.load({ ids: [2, 1] })), [
        2,
        1,
      ]);
    });
  });

  it("forgets the entry of a row whose migration is not deterministic", async () => {
    const leader = new Leader(release());
    run(leader, fill(3));
    let now = 0;
    const mails = (row: Mail) => ({ ...row, at: new Date(now++) });
    await leader.restart(release({ version: 2, migrations: { 2: { mails } } }));
    leader.check();
    run(leader, (mails) => mails.delete(["a", 1]));
    leader.runAllDue();
    read(leader, assertMatchesScan);
  });

  it("follows a table whose name an upgrade reuses", async () => {
    const leader = new Leader(release());
    run(leader, fill(3));
    const newMachine = defineMachine({
      version: 2,
      state: { old: new Table<Key, Mail>(), mails: newTable() },
      commands: { run: { run: (state) => work(state.mails) } },
      queries: { read: (state) => work(state.mails as Mails) },
      migrations: {
        2: {
          $rename: { mails: "old" },
          $fields: (fields, tables) => (fill(2, 7)(tables.mails), fields),
        },
      },
    });
    await leader.restart(newMachine);
    assertEquals(leader.check(), undefined);
    for (const call of [read, run, read]) {
      assertEquals(call(leader, (mails) => mails.index("byTo").count()), 2);
    }
  });

  it("counts toward the quota", () => {
    const [plain, indexed] = [false, true].map((isIndexed) => {
      const leader = new Leader(release({ isIndexed }));
      run(leader, fill(100));
      return leader;
    }) as [Leader, Leader];
    const quota = hooksOf(plain.machine).stateBytes() + 1_000;
    for (const { machine } of [plain, indexed]) {
      hooksOf(machine).limitState(() => quota, () => quota);
    }
    run(plain, fill(1, 100));
    assertCode(assertThrows(() => run(indexed, fill(1, 100))), "storeFull");
  });

  it("names itself when it refuses a value or a lookup", () => {
    const leader = new Leader(release());
    const mistakes: [code: string, Work][] = [
      ["tooLong", (it) => it.index("byTo").get("a", "\uffff".repeat(2_000))],
      ...["prefix", "from", "to"].map((bound): [string, Work] => [
        "tooLong",
        (it) =>
          it.index("byTo").count({ prefix: [], [bound]: ["x".repeat(2_000)] }),
      ]),
      [
        "invalidPosition",
        (it) =>
          it.index("byTo").first({ prefix: [], after: "t".repeat(30_000) }),
      ],
      ["tooLong", (mails) => mails.set(["a", 1], mail("x".repeat(2_000)))],
      ["TypeError", (mails) => mails.set(["a", 1], mail([] as never))],
      ["TypeError", (mails) => mails.set(["a", 1], mail(NaN as never))],
      // @ts-expect-error A value is missing
      ["TypeError", (mails) => mails.index("byTo").get("a")],
      // @ts-expect-error The prefix is not an array
      ["TypeError", (mails) => mails.index("byTo").first({ prefix: "a" })],
      // @ts-expect-error A key is not a position
      ["invalidPosition", (it) => it.index("byTo").first({ after: ["a", 1] })],
      [
        "invalidPosition",
        (mails) => mails.index("byTo").first({ prefix: [], after: "" }),
      ],
      // @ts-expect-error The index does not exist
      ["TypeError", (mails) => mails.index("byToo")],
    ];
    for (const [code, mistake] of mistakes) {
      assertCode(assertThrows(() => run(leader, mistake)), code, "byTo");
    }
  });

  it("has types that refuse what it cannot sort", () => {
    const row = z.object({ tags: z.array(z.string()), size: z.int() });
    // @ts-expect-error An array has no order
    new Table({ key: Id, row, indexes: { a: { on: ["tags"] } } });
    // @ts-expect-error The property does not exist
    new Table({ key: Id, row, indexes: { a: { on: ["sise"] } } });
    // @ts-expect-error The key has two parts
    new Table({ key: Id, row, indexes: { a: { on: [2] } } });
    const helper = (mails: Table<Key, Mail>) => mails.size;
    const typed: Work = (mails) => {
      // @ts-expect-error The value has the wrong type
      mails.index("byTo").get("a", 7);
      return helper(mails);
    };
    assertEquals(run(new Leader(release()), typed), 0);
    assertThrows(
      () => new Table({ key: Id, row, indexes: { a: { on: [] } } }),
      Error,
      "indexes.a.on",
    );
  });
});

describe("A unique index", () => {
  it("refuses a new duplicate, but allows a swap, missing values and other tenants", () => {
    const leader = new Leader(release());
    run(leader, fill(2));
    const duplicates: Work[] = [
      (mails) => mails.set(["a", 5], mail("to0")),
      (mails) => present(mails.get(["a", 1])).to = "to0",
      (mails) => [5, 6].forEach((id) => mails.set(["a", id], mail("to9"))),
    ];
    for (const duplicate of duplicates) {
      const error = assertThrows(() => run(leader, duplicate), HandlerError);
      assertEquals([error.code, error.data], ["duplicate", { index: "byTo" }]);
      assert(!/to\d/.test(error.message), "the error reveals a value");
    }
    run(leader, (mails) => {
      const [one, other] = [...mails.values()] as [Mail, Mail];
      [one.to, other.to] = [other.to, one.to];
      for (const id of [7, 8]) mails.set(["a", id], mail(null));
      mails.set(["b", 0], mail("to0"));
    });
    run(leader, (mails) => {
      mails.deleteRange({ prefix: ["a"] });
      mails.set(["a", 9], mail("to0"));
    });
  });

  it("validates the final rows, whatever the handler has read or looked up before", () => {
    const leader = new Leader(release());
    const draw = drawFrom(90);
    let stored = new Map<number, string | null>();
    const outcomes = new Set<boolean>();
    for (let left = scaled(600); left > 0; left--) {
      const model = new Map(stored);
      const steps = Array.from({ length: 1 + draw(6) }, (): Work => {
        const [choice, id] = [draw(16), draw(6)];
        const to = draw(5) === 0 ? null : `to${draw(5)}`;
        if (choice < 2) return (mails) => mails.get(["a", id]);
        if (choice < 5) return (mails) => mails.index("byTo").count();
        if (choice < 6) {
          model.clear();
          return (mails) => mails.clear();
        }
        if (choice < 8) {
          model.delete(id);
          return (mails) => mails.delete(["a", id]);
        }
        const isEdit = choice < 12 && model.has(id);
        model.set(id, to);
        return isEdit
          ? (mails) => present(mails.get(["a", id])).to = to
          : (mails) => mails.set(["a", id], mail(to));
      });
      const call = () =>
        run(leader, (mails) => steps.forEach((it) => it(mails)));
      const values = [...model.values()].filter((to) => to !== null);
      const isUnique = new Set(values).size === values.length;
      outcomes.add(isUnique);
      if (isUnique) {
        call();
        stored = model;
      } else assertCode(assertThrows(call), "duplicate");
    }
    assertEquals(outcomes.size, 2);
  });

  it("sees a row that is not applied yet", () => {
    const leader = new Leader(release());
    for (const id of [1, 2]) {
      work = (mails) => mails.set(["a", id], mail("to9"));
      leader.execute({ name: "run" });
    }
    const codes = leader.apply().map(({ error }) => error?.code);
    assertEquals(codes, [undefined, "duplicate"]);
  });

  it("refuses a release until a repair of either row has removed an old duplicate", async () => {
    for (const id of [0, 1]) {
      const leader = new Leader(release({ isIndexed: false }));
      run(leader, fill(3));
      run(leader, (mails) => present(mails.get(["a", 1])).to = "to0");
      await leader.restart(release());
      assertMentions(
        present(leader.check()),
        '[["a",0]]',
        '[["a",1]]',
        "mails.byTo",
      );
      const store = await readSnapshot(leader.machine.snapshot().chunks());
      const row = present(store.get("mails", encodeKey(["a", id])));
      const repair = (to: string) =>
        leader.call(REPAIR, {
          action: "set",
          table: "mails",
          key: ["a", id],
          etag: computeEtag(row),
          value: { ...decodeOwnCbor(row.value) as Mail, to },
        });
      assertCode(
        assertThrows(() => repair("to2")),
        "invalidRepair",
        "mails.byTo",
      );
      repair("free");
      assertEquals(leader.check(), undefined);
      read(leader, assertMatchesScan);
    }
  });

  it("lists a duplicate from the time of a rollback, until a command resolves it", async () => {
    const leader = new Leader(release());
    run(leader, fill(2));
    await leader.restart(release({ isIndexed: false }));
    leader.check();
    run(leader, (mails) => mails.set(["a", 2], mail("to0")));
    await leader.restart(release());
    leader.check();
    assertMentions(leader.problems.join(), "invalidData", "mails.byTo");
    run(leader, (mails) => present(mails.get(["a", 2])).status = "done");
    run(leader, (mails) => present(mails.get(["a", 2])).to = "free");
    leader.check();
    assertEquals(leader.problems, []);
  });

  it("refuses a migration that writes a duplicate", async () => {
    const leader = new Leader(release());
    run(leader, fill(1));
    const $fields = (fields: object, { mails }: { mails: Mails }) => {
      mails.set(["a", 1], mail("to0"));
      return fields;
    };
    await leader.restart(
      release({ version: 2, migrations: { 2: { $fields } } }),
    );
    assertMentions(present(leader.check()), "mails.byTo");
  });
});

describe("A range deletion", () => {
  it("removes thousands of rows from indexes that do not follow the range", () => {
    const leader = new Leader(release());
    run(leader, fill(3_000));
    const counts = run(leader, (mails) => {
      mails.set(["a", -1], mail("new"));
      return [300, 2_500].map((id) =>
        mails.deleteRange({ prefix: ["a"], to: ["a", id] })
      );
    });
    assertEquals(counts, [301, 2_200]);
    read(leader, assertMatchesScan);
    run(leader, (mails) => mails.clear());
    read(leader, assertMatchesScan);
  });

  it("updates the indexes of a member whose leader does not know them", () => {
    const ranges = [
      { prefix: ["a"] },
      { from: ["a", 3], to: ["a", 7] },
      { from: ["a", 5], to: ["b", 1] },
    ] as const;
    for (const range of ranges) {
      const leader = new Leader(release({ isIndexed: false }));
      run(leader, fill(10));
      for (const id of [0, 1]) {
        run(leader, (mails) => mails.set(["b", id], mail(`to${id}`)));
      }
      run(leader, (mails) => mails.deleteRange(range));
      const follower = new Leader(release());
      follower.log.push(...leader.log);
      follower.apply();
      read(follower, assertMatchesScan);
    }
  });

  it("is applied over several turns if the leader does not know the index", async () => {
    await withTrio(release({ isIndexed: false }), async (group) => {
      const { follower, leader, trio, world } = group;
      work = fill(3 * REMOVALS_PER_SLICE);
      await world.value(leader.commands.run());
      const newMachine = release();
      let machine: ReturnType<typeof newMachine> | undefined;
      const indexed = await trio.restart(
        follower.id,
        () => machine = newMachine(),
      );
      await world.value(indexed.ready);
      const sizes = new Set<number>();
      hooksOf(present(machine)).shareBudget({
        hasTime: true,
        async resume<T>(slice: () => T): Promise<Awaited<T>> {
          sizes.add(
            present(machine).inspect((state) => present(state.mails).size),
          );
          await Promise.resolve();
          return await slice();
        },
      });
      work = (mails) => mails.deleteRange({ prefix: ["a"] });
      await world.value(leader.commands.run());
      work = (mails) => mails.index("byStatus").count();
      assertEquals(
        await world.value((indexed as never as typeof leader).queries.read()),
        0,
      );
      assertEquals([...sizes], [2_000, 1_500, 1_000, 500]);
      await trio.assertEqualStates();
    });
  });
});
