import * as z from "zod";
import { defineMachine, Table } from "../../mod.ts";

/** Stores a text, so that a test can compare what arrived with what it sent. */
export const newTexts = defineMachine({
  state: { count: 0, texts: new Table<"last", string>() },
  event: z.string(),
  commands: {
    /** Returns how often it has run. */
    add: {
      input: z.string(),
      run(state, text, ctx) {
        ctx.emit(text);
        state.texts.set("last", text);
        return ++state.count;
      },
    },
  },
  queries: {
    cursor: (_state, _: void, { cursor }) => cursor,
    echo: { input: z.string(), run: (_state, text) => text },
    last: (state) => state.texts.get("last"),
  },
});
