/** A machine whose calls succeed, fail and approach their limits on request. */
import { defineMachine, HandlerError, Table } from "@balsa/raft";
import * as z from "zod";

export const newShop = defineMachine({
  state: { items: new Table({ key: z.int(), row: z.string() }) },
  commands: {
    add: {
      input: z.int(),
      run(state, id) {
        if (id < 0) throw new HandlerError("negative");
        state.items.set(id, "item");
      },
    },
    addLater: { input: z.int(), run: (_, id, ctx) => ctx.after(0, "add", id) },
  },
  queries: {
    scan: {
      input: z.int(),
      run(state, times) {
        for (let i = 0; i < times; i++) Array.from(state.items.values());
      },
    },
    text: { input: z.int(), run: (_, length) => "x".repeat(length) },
  },
});
