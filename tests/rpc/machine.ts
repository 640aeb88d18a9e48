import * as z from "zod";
import { defineMachine, HandlerError } from "../../mod.ts";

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
    reset: { run: (state) => state.total = 0 },
  },
  queries: {
    total: (state) => state.total,
    at: (_state, _: void, at) => ({ ...at }),
    plus: (state, n: number) => state.total + n,
  },
});

export const OPTIONS = {
  expose: ["add", "echo", "fail", "total", "at", "$watch"],
  authorize: ({ request }: { request: Request }) => request.headers.get("user"),
} as const;
