/**
 * A service whose commands are random combinations of writes. It checks each of
 * them against the documented rule for a full store.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import * as fc from "fast-check";
import * as z from "zod";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { measureKeys } from "../../../../src/machines/define/idempotency.ts";
import type { TableMachine } from "../../../../src/machines/define/machine.ts";
import { encodeKey } from "../../../../src/machines/define/store/keys.ts";
import { RETRY_BYTES } from "../../../../src/machines/define/timers/timer_table.ts";
import { measureRecord } from "../../../../src/machines/tree/records.ts";
import { present } from "../../present.ts";
import { recountBytes } from "../define/recount.ts";
import { Deployment, QUOTA } from "./deployment.ts";
import type { Journal } from "./journal.ts";
import { type Action, actionsOn, MINUTE_MS, Service } from "./service.ts";

const MAX_ROW_LENGTH = 4_000;
const LOG_LENGTH = 2_000;
const TIMER_BYTES = RETRY_BYTES +
  measureRecord("", encodeCbor(["append", LOG_LENGTH]));

const newShapes = defineMachine({
  state: {
    rows: new Table<number, string>(),
    log: new Table<number, string>(),
    fired: 0,
  },
  commands: {
    edit: {
      input: z.object({
        deleted: z.array(z.int()),
        asRange: z.boolean(),
        written: z.array(z.tuple([z.int(), z.int()])),
        timers: z.int(),
      }),
      run({ rows }, { asRange, deleted, timers, written }, ctx) {
        for (const key of deleted) {
          if (asRange) rows.deleteRange({ to: key + 1 });
          else rows.delete(key);
        }
        for (const [key, length] of written) rows.set(key, "x".repeat(length));
        for (let i = 0; i < timers; i++) ctx.after(1_000, "append", LOG_LENGTH);
      },
    },
    append: {
      input: z.int(),
      run: (state, length) =>
        void state.log.set(state.fired++, "x".repeat(length)),
    },
    clearLog: { run: ({ log }) => log.clear() },
  },
  queries: {
    rows: ({ rows }) =>
      [...rows.entries()].map(([key, row]) => [key, row.length]),
    fired: ({ fired }) => fired,
  },
});

interface Shape {
  /** The length of each new row. */
  readonly inserts: readonly number[];
  /** The change in length of each updated row. */
  readonly updates: readonly number[];
  readonly deletes: number;
  readonly asRange: boolean;
  readonly timers: number;
  readonly isKeyed: boolean;
}

export class Shapes extends Service {
  readonly site: Deployment<typeof newShapes>;
  /** The length of each row, and the number of timers ever started. */
  model = { rows: new Map<number, number>(), timers: 0 };
  readonly #machines: TableMachine[] = [];

  constructor(journal: Journal) {
    super();
    this.site = new Deployment<typeof newShapes>(journal, {
      expose: () => ["edit", "clearLog", "rows", "fired"],
      work: () => Promise.resolve(),
    });
  }

  start(): Promise<void> {
    return this.site.start(() => {
      const machine = newShapes();
      this.#machines.push(machine as unknown as TableMachine);
      return machine;
    });
  }

  /** The size without idempotency keys, as a fraction of the quota. */
  get #level(): number {
    const { bytes } = this.site;
    const machine = this.#machines.findLast((it) => recountBytes(it) === bytes);
    return (bytes - measureKeys(present(machine).store)) / QUOTA;
  }

  /** Returns true if the command is accepted. */
  async edit(
    {
      asRange = false,
      deletes = 0,
      inserts = [],
      isKeyed = false,
      timers = 0,
      updates = [],
    }: Partial<Shape>,
  ): Promise<boolean> {
    const { model, site, site: { journal } } = this;
    const rows = new Map(model.rows);
    const deleted = [...rows.keys()].slice(0, deletes);
    for (const key of deleted) rows.delete(key);
    const updated = [...rows].filter(([, length]) => length < MAX_ROW_LENGTH)
      .slice(0, updates.length).map((
        [key, length],
        at,
      ): [number, number] => [key, Math.abs(length + present(updates[at]))])
      .filter(([key, length]) => length !== rows.get(key));
    const written = updated.concat(
      inserts.map((it) => [site.nextSerial(), it]),
    );
    for (const [key, length] of written) rows.set(key, length);
    const growth = weigh(rows) - weigh(model.rows) + timers * TIMER_BYTES;
    const addsRows = rows.size > model.rows.size;
    const isNew = addsRows ||
      timers > 0 && updated.length + deleted.length === 0;

    await site.advance(0);
    const [{ bytes, isFull }, level] = [site, this.#level];
    const input = { asRange, deleted, timers, written };
    const key = isKeyed ? { idempotencyKey: `${site.nextSerial()}` } : {};
    const { code } = await site.command(
      "user",
      (it, options) => it.edit(input, { ...key, ...options }),
      ["storeFull", "tooManyKeys"],
    );
    if (code === "tooManyKeys") return false;
    const isRefused = code !== undefined;
    const [rule, expected] = growth <= 0
      ? ["what does not grow the state always works", false]
      : isNew
      ? ["new work stops exactly at the quota", isFull]
      : ["updates stop exactly at 110%", level >= 1.1];
    journal.check(`2: ${rule}`, isRefused === expected, {
      input,
      code,
      bytes,
      level,
    });
    if (isRefused) {
      journal.reach("update refused", !isNew);
      if (level >= 1.1) return false;
      journal.reach("insert with an update refused", updated.length > 0);
      journal.reach("lone timer refused", !addsRows);
      return false;
    }
    journal.reach("large update in the reserve", isFull && growth > 1_024);
    journal.reach("delete beyond the reserve", level >= 1.25 && growth < 0);
    model.rows = rows;
    model.timers += timers;
    return true;
  }

  async clearLog(): Promise<void> {
    await this.site.command(
      "user",
      (it, options) => it.clearLog(undefined, options),
    );
  }

  /** Gives every timer a chance to run, and returns how many still wait. */
  async runTimers(): Promise<number> {
    const { model, site, site: { journal } } = this;
    const count = async () =>
      model.timers - await site.query("user", (it) => it.fired());
    await site.advance(0);
    const before = await count();
    await site.advance(MINUTE_MS);
    const [waiting, level] = [await count(), this.#level];
    journal.reach("timer waits for room", waiting > 0);
    journal.check(
      "2: timers run until 125%",
      waiting === 0 || level >= 1.25,
      level,
    );
    // The last timer that runs may cross the limit.
    const limit = 1.25 + 2 * LOG_LENGTH / QUOTA;
    journal.check(
      "2: timers stop at 125%",
      waiting === before || level < limit,
      level,
    );
    return waiting;
  }

  async audit(): Promise<void> {
    const { model, site } = this;
    const rows = await site.query("user", (it) => it.rows());
    site.journal.equal("only accepted commands write", rows, [...model.rows]);
  }

  /** Deletes data, as the runbook says. */
  async drain(): Promise<unknown[]> {
    await this.edit({ deletes: Infinity });
    await this.clearLog();
    return Array(await this.runTimers()).fill("timer");
  }
}

function weigh(rows: ReadonlyMap<number, number>): number {
  let bytes = 0;
  for (const [key, length] of rows) {
    bytes += measureRecord(encodeKey(key), encodeCbor("x".repeat(length)));
  }
  return bytes;
}

const action = actionsOn<Shapes>();
const upToTwo = (...values: number[]) =>
  fc.oneof(
    fc.constant([]),
    fc.array(fc.constantFrom(...values), { minLength: 1, maxLength: 2 }),
  );

export const SHAPE_ACTIONS: Record<string, Action<Shapes>> = {
  edit: action<Shape>(150, {
    inserts: upToTwo(0, 100, 1_500),
    updates: upToTwo(-100, 1, 100, 1_500),
    deletes: fc.constantFrom(0, 0, 0, 0, 1, 2),
    asRange: fc.boolean(),
    isKeyed: fc.constantFrom(false, false, false, true),
    timers: fc.constantFrom(0, 0, 0, 1, 2),
  }, (it, shape) => it.edit(shape)),
  fill: action(15, {}, async (it) => {
    while (!it.site.isFull && await it.edit({ inserts: [800, 800, 800] }));
  }),
  clearLog: action(10, {}, (it) => it.clearLog()),
  runTimers: action(
    8,
    { timers: fc.constantFrom(0, 12) },
    async (it, { timers }) => {
      await it.edit({ updates: [1], timers });
      await it.runTimers();
    },
  ),
};
