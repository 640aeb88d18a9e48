/**
 * The service under attack. Its callers choose how long a handler runs, and how
 * much it reads, writes and emits.
 *
 * @module
 */
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../mod.ts";

/** Each member authorizes this user through a pool of 160 lookups a second. */
export const POOLED = { user: "pooled" };

/** `count` copies of a text of `bytes` characters, or of a small object. */
const SHAPE = z.object({ count: z.int(), bytes: z.int().optional() });
export type Shape = z.infer<typeof SHAPE>;

const ORDER = z.object({
  id: z.int(),
  lines: z.array(z.object({ sku: z.string(), count: z.int() })),
});

export function itemsOf({ bytes, count }: Shape): unknown[] {
  return Array.from(
    { length: count },
    (_, at) =>
      bytes === undefined ? { sku: `s${at}`, count: at } : "x".repeat(bytes),
  );
}

/** Never touches the state, so no limit can end it. */
function spin(ms: number): void {
  const end = performance.now() + ms;
  while (performance.now() < end);
}

export const newService = defineMachine({
  state: {
    note: "",
    total: 0,
    rows: new Table<number, unknown>(),
    orders: new Table({ key: z.int(), row: ORDER }),
    posts: new Table({
      key: z.int(),
      row: z.object({ slug: z.string(), score: z.int(), at: z.date() }),
      indexes: {
        bySlug: { on: ["slug"], unique: true },
        byScore: { on: ["score"] },
        byDate: { on: ["at"] },
      },
    }),
  },
  event: z.unknown(),
  commands: {
    setNote: {
      input: z.string(),
      run: (state, note) => void (state.note = note),
    },
    add: { run: (state) => ++state.total },
    work: { input: z.number(), run: (_, ms) => spin(ms) },
    fail: {
      input: z.enum(["refusal", "bug"]),
      run(_, how, { id }) {
        throw how === "bug" ? new Error(`Bug ${id}`) : new HandlerError("no");
      },
    },
    accept: { input: z.unknown(), run() {} },
    produce: { input: SHAPE, run: (_, shape) => itemsOf(shape) },
    fill: {
      input: SHAPE.extend({ from: z.int() }),
      run({ rows }, { from, ...shape }) {
        itemsOf(shape).forEach((item, at) => rows.set(from + at, item));
      },
    },
    clear: { run: ({ rows }) => rows.clear() },
    post: {
      input: z.object({ from: z.int(), count: z.int() }),
      run({ posts }, { count, from }) {
        for (let id = from; id < from + count; id++) {
          posts.set(id, { slug: `post-${id}`, score: id % 97, at: new Date() });
        }
      },
    },
    upvote: {
      input: z.int(),
      run({ posts }, limit) {
        for (const post of posts.index("byScore").values({ limit })) {
          post.score++;
        }
      },
    },
    unpost: {
      input: z.int(),
      run: ({ posts }, to) => posts.deleteRange({ to }),
    },
    importOrders: {
      input: z.array(ORDER),
      run({ orders }, list) {
        for (const order of list) orders.set(order.id, order);
      },
    },
    publish: {
      input: SHAPE,
      run(_, shape, { emit }) {
        for (const item of itemsOf(shape)) emit(item);
      },
    },
    announce: { input: z.string(), run: (_, text, { emit }) => emit(text) },
    schedule: {
      input: z.object({ count: z.int(), ms: z.number() }),
      run(_, { count, ms }, { after }) {
        for (let at = 0; at < count; at++) after(0, "work", ms);
        after(1, "announce", "fired");
      },
    },
  },
  queries: {
    note: (state) => state.note,
    total: (state) => state.total,
    cursor: (_state, _: void, { cursor }) => cursor,
    think: { input: z.number(), run: (_, ms) => spin(ms) },
    inspect: { input: z.unknown(), run() {} },
    list: { input: SHAPE, run: (_, shape) => itemsOf(shape) },
    scan: {
      input: z.int(),
      run: ({ rows }, limit) => [...rows.values({ limit })],
    },
  },
});
