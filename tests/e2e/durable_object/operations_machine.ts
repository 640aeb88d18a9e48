/** The machine that moves between objects and a server in `operations_test.ts`. */
import * as z from "zod";
import { defineMachine, Table } from "../../../mod.ts";

export const newStore = defineMachine({
  state: { rows: new Table<number, string>() },
  commands: {
    store: {
      input: z.int(),
      run({ rows }, bytes) {
        rows.set(rows.size, "x".repeat(bytes));
        return rows.size;
      },
    },
  },
});
