import * as z from "zod";
import { defineMachine, HandlerError } from "../../../mod.ts";

/** Valid as a result, but too long and too deep as an input. */
export function createExtreme(depth = 100): unknown {
  return depth === 0
    ? 10n ** 10_000n
    : new Map([[0, createExtreme(depth - 1)]]);
}

/** A test on virtual time sets this, so that `work` takes the time that it is given. */
export const blocking = { spend(_ms: number) {} };

export const newCounter = defineMachine({
  state: { total: 0 },
  event: z.int(),
  commands: {
    add: {
      input: z.int(),
      run(state, n, ctx) {
        ctx.emit(state.total += n);
        return state.total;
      },
    },
    echo: { input: z.date(), run: (_, at, { caller }) => ({ at, caller }) },
    fail: {
      input: z.boolean(),
      run(_, isBug) {
        throw isBug
          ? new Error("secret")
          : new HandlerError("timeout", "No", 1n);
      },
    },
    greet: {
      input: z.string().trim().transform((name) => {
        if (name === "") throw new Error("secret");
        return `${name}!`;
      }),
      run: (_, greeting) => greeting,
    },
    order: {
      input: z.object({ items: z.array(z.object({ count: z.int().min(1) })) }),
      run: (_, { items }) => items.length,
    },
    pay: {
      input: z.int(),
      run(state, n) {
        if (state.total < n) throw new TypeError("The account is missing");
        state.total -= n;
      },
    },
    pad: { input: z.int(), run: (_, length) => "x".repeat(length) },
    work: {
      input: z.int(),
      run: (state, ms) => (blocking.spend(ms), ++state.total),
    },
    grow: { run: () => createExtreme() },
    reset: { run: (state) => state.total = 0 },
  },
  queries: {
    total: (state) => state.total,
    at: (_state, _: void, at) => ({ ...at }),
    page: { input: z.int(), run: (_, length) => "é".repeat(length) },
    plus: (state, n: number) => state.total + n,
  },
});

export const OPTIONS = {
  expose: [
    "add",
    "echo",
    "fail",
    "greet",
    "grow",
    "order",
    "pad",
    "page",
    "pay",
    "work",
    "total",
    "at",
    "$watch",
  ],
  authorize: ({ request }: { request: Request }) => request.headers.get("user"),
} as const;
