/** The releases of a service for tenants that uses all of `defineMachine`. */
import {
  type CommandContext,
  defineMachine,
  field,
  HandlerError,
  type ReadonlyState,
  Table,
} from "@balsa/raft";
import * as z from "zod";
import { DOC, type Doc, type Entry, RANGE_QUERY, toRange } from "./ranges.ts";

/** The declarations that a release may include or omit. */
export const FEATURES = [
  "table",
  "field",
  "index",
  "uniqueIndex",
  "command",
  "query",
  "task",
  "event",
] as const;
export type Feature = typeof FEATURES[number];

export interface Release {
  readonly version: number;
  readonly features: readonly Feature[];
  /** True for the last release, whose report accepts every result. */
  readonly isLenient?: boolean;
}

export const KEY_RETENTION_MS = 120_000;
export const TASK_TIMEOUT_MS = 20_000;
export const CONCURRENCY = 4;
export const JOB_NAMES = ["send", "fax", "remind", "nudge"] as const;

const KEY = z.tuple([z.string(), z.int()]);
const JOB = z.object({ tenant: z.string(), id: z.int() });
const RESULT = JOB.extend({ text: z.string(), isValid: z.boolean() });
const RECEIPT = z.object({ at: z.number(), count: z.int(), text: z.string() });
const SCHEDULE = z.object({
  id: z.int(),
  name: z.enum(JOB_NAMES),
  ms: z.int(),
});
const PUT = z.object({ type: z.literal("put"), secret: z.string() });
const EVENT = z.union([PUT, z.object({ type: z.literal("extra") })]);

type Has = (feature: Feature) => boolean;
type State = ReturnType<typeof declareState>;
type View = ReadonlyState<State>;
type Caller = { readonly caller: string | undefined };
type Context = CommandContext<
  Record<typeof JOB_NAMES[number], typeof JOB>,
  z.infer<typeof EVENT>
>;

/** How often the handler of `promote` has run. */
export const runs = { promote: 0 };

/** The length of the documents that fill the store. */
export const LARGE_TEXT = 3_000;

/**
 * Grows most rows. The large ones of the first tenant grow more, and those of the
 * last one shrink, so the rewrite may need more room than its result.
 */
function migrateDoc({ secret: _, ...doc }: Doc, [tenant]: Entry[0]): Doc {
  const { length } = doc.text;
  const resized = length < LARGE_TEXT || tenant === "bolt"
    ? length + 30
    : tenant === "acme"
    ? 4_500
    : 500;
  return { ...doc, text: "x".repeat(resized) };
}

export function migrateEntry([key, doc]: Entry): Entry {
  return [key, migrateDoc(doc, key)];
}

/** All releases get the type of the one with every feature. */
function only<T extends object>(isDeclared: boolean, declarations: T): T {
  return isDeclared ? declarations : {} as T;
}

export function indexesOf(has: Has): { on: readonly (string | number)[] }[] {
  return Object.values(declareIndexes(has));
}

function declareIndexes(has: Has) {
  return {
    byRank: { on: [0, "rank"] },
    byToken: { on: [0, "token"], unique: true },
    byDate: { on: ["dueAt"] },
    ...only(has("index"), { byId: { on: ["id"] } } as const),
    ...only(
      has("uniqueIndex"),
      { bySecret: { on: [0, "secret"], unique: true } } as const,
    ),
  } as const;
}

function declareState(has: Has, version: number) {
  return {
    docs: new Table({
      key: KEY,
      row: DOC,
      indexes: declareIndexes(has),
    }),
    receipts: new Table({ key: KEY, row: RECEIPT }),
    salt: crypto.randomUUID(),
    migrations: field(z.int(), 0),
    ...only(has("table"), { visits: new Table<string, number>() }),
    ...only(has("field"), { hits: 0 }),
    // Every migration renames this table.
    ...{ [`tallies${version}`]: new Table<string, number>() } as object,
  };
}

function receive(state: State, job: z.infer<typeof JOB> & { text?: string }) {
  const { id, tenant, text = "" } = job;
  const count = (state.receipts.get([tenant, id])?.count ?? 0) + 1;
  state.receipts.set([tenant, id], { at: Date.now(), count, text });
}

function increment(table: Table<string, number>, key: string): number {
  const count = (table.get(key) ?? 0) + 1;
  table.set(key, count);
  return count;
}

function docCommands(has: Has) {
  return {
    put: {
      input: z.array(DOC),
      run({ docs }: State, rows: Doc[], ctx: Context) {
        for (const doc of rows) docs.set([ctx.caller ?? "", doc.id], doc);
        if (has("event")) ctx.emit({ type: "extra" });
        ctx.emit({ type: "put", secret: rows[0]?.secret ?? "" });
      },
    },
    reverseLabels: {
      run({ docs }: State, _: unknown, { caller = "" }: Caller) {
        for (const doc of docs.values({ prefix: [caller], limit: 3 })) {
          doc.labels = Object.fromEntries(Object.entries(doc.labels).reverse());
        }
      },
    },
    promote: {
      run({ docs }: State, _: unknown, { caller = "" }: Caller) {
        runs.promote++;
        const rows = [...docs.values({ prefix: [caller], to: [caller, 100] })];
        docs.index("byToken").count();
        for (const doc of rows) doc.rank = (doc.rank + 1) % 10;
        return docs.index("byRank").count({
          prefix: [caller],
          to: [caller, 5],
        });
      },
    },
    erase: {
      input: RANGE_QUERY,
      run: ({ docs }: State, query: z.infer<typeof RANGE_QUERY>) =>
        orTypeError(() => void docs.deleteRange(toRange(query))),
    },
  };
}

function jobCommands(has: Has, { isLenient }: Release) {
  return {
    schedule: {
      input: SCHEDULE,
      run(_: State, { id, ms, name }: z.infer<typeof SCHEDULE>, ctx: Context) {
        if (!canRun(has, name)) throw new HandlerError("undeclared");
        return ctx.after(ms, name, { tenant: ctx.caller ?? "", id });
      },
    },
    cancel: {
      input: z.string(),
      run: (_: State, timer: string, ctx: Context) => ctx.cancel(timer),
    },
    remind: { input: JOB, run: receive },
    ...only(has("command"), { nudge: { input: JOB, run: receive } }),
    report: {
      input: isLenient
        ? RESULT
        : RESULT.extend({ isValid: z.boolean().refine((it) => it) }),
      run: receive,
    },
    collect: {
      run({ receipts }: State) {
        const all = [...receipts.entries()]
          .map(([[, id], { at, count }]) => ({ id, at, count }));
        receipts.clear();
        return all;
      },
    },
  };
}

export function canRun(has: Has, name: string): boolean {
  return name === "fax" ? has("task") : name !== "nudge" || has("command");
}

function orTypeError<T>(work: () => T): T | "TypeError" {
  try {
    return work();
  } catch (error) {
    if (error instanceof TypeError) return "TypeError";
    throw error;
  }
}

const QUERIES = {
  all: ({ docs, migrations, salt }: View) => (
    { docs: [...docs.entries()], migrations, salt }
  ),
  cursor: (_: View, __: never, at: { readonly cursor: string }) => at.cursor,
  byToken: {
    input: z.int().optional(),
    run: ({ docs }: View, token: number | undefined, { caller = "" }: Caller) =>
      docs.index("byToken").get(caller, token as number)?.id,
  },
  scan: {
    input: RANGE_QUERY,
    run({ docs }: View, query: z.infer<typeof RANGE_QUERY>) {
      const source = query.source === "table" ? docs : docs.index(query.source);
      const range = toRange(query);
      return {
        count: orTypeError(() => source.count(range)),
        keys: orTypeError(() => [...source.keys(range)]),
      };
    },
  },
  agenda: {
    input: z.date(),
    run({ docs }: View, input: Date, { caller = "" }: Caller) {
      // Only for one tenant, or a drifting input would hide the missed updates.
      const day = caller === "acme" ? input : new Date(input);
      day.setUTCDate(day.getUTCDate() + 1);
      const first = docs.page({ prefix: [caller], limit: 3 }).entries
        .map(([, doc]) => doc);
      return {
        until: day,
        low: docs.index("byRank").count({ prefix: [caller], to: [caller, 5] }),
        first: first.map(({ id, labels, secret }) => ({ id, labels, secret })),
      };
    },
  },
};

function define(release: Release) {
  const { features, version } = release;
  const has: Has = (feature) => features.includes(feature);
  const task = {
    input: JOB,
    report: "report",
    concurrency: CONCURRENCY,
    timeoutMs: TASK_TIMEOUT_MS,
  } as const;
  const migrations = Array.from({ length: version - 1 }, (_, at) => [at + 2, {
    docs: migrateDoc,
    $rename: { [`tallies${at + 1}`]: `tallies${at + 2}` },
    $fields: (old: State) => ({ ...old, migrations: old.migrations + 1 }),
  }]);
  return defineMachine({
    state: declareState(has, version),
    version,
    migrations: Object.fromEntries(migrations),
    idempotency: { retentionMs: KEY_RETENTION_MS },
    event: (has("event") ? EVENT : PUT) as typeof EVENT,
    tasks: { send: task, ...only(has("task"), { fax: task }) },
    commands: {
      ...docCommands(has),
      ...jobCommands(has, release),
      count: {
        run: (
          state: State,
          _: unknown,
          { caller = "", id }: Caller & { id: number },
        ) => ({
          id,
          tally: increment(Reflect.get(state, `tallies${version}`), caller),
          ...only(has("table"), {
            visits: has("table") ? increment(state.visits, "") : 0,
          }),
          ...only(has("field"), { hits: has("field") ? ++state.hits : 0 }),
        }),
      },
    },
    queries: {
      ...QUERIES,
      ...only(has("query"), {
        size: ({ docs }: View) =>
          has("index") ? docs.index("byId").count() : docs.size,
      }),
    },
  });
}

export type NewOffice = ReturnType<typeof define> & Release & { has: Has };

export function defineOffice(release: Release): NewOffice {
  const has: Has = (feature) => release.features.includes(feature);
  const newMachine = define(release);
  return Object.assign(() => newMachine(), release, { has });
}

export function exposedBy({ has }: NewOffice): string[] {
  return [
    ...Object.keys({ ...docCommands(has), ...QUERIES }),
    ...["schedule", "cancel", "collect", "count", "$watch"],
    ...has("query") ? ["size"] : [],
  ];
}
