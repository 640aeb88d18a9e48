/**
 * The machine of the apps in threads and in Durable Objects.
 *
 * @module
 */
import * as z from "zod/mini";
import { defineMachine, Table } from "../../../../mod.ts";

const CENTURY_MS = 36_500 * 86_400_000;

export const newNotes = defineMachine({
  state: { notes: new Table<string, string>(), timers: [] as string[] },
  idempotency: { retentionMs: CENTURY_MS },
  commands: {
    add: {
      input: z.tuple([z.string(), z.string()]),
      run({ notes }, [name, text]) {
        notes.set(name, text);
      },
    },
    remind: {
      input: z.string(),
      run: ({ timers }, name, ctx) =>
        timers.push(ctx.after(CENTURY_MS, "add", [name, "late"])),
    },
    /** Returns, for each timer, whether it was still set. */
    cancel: {
      input: z.null(),
      run: ({ timers }, _, ctx) => timers.map((timer) => ctx.cancel(timer)),
    },
  },
  queries: {
    notes: ({ notes }) => [...notes.entries()],
    timers: ({ timers }) => [...timers],
  },
});

/** Every start repeats `remind` with this key, and only the first sets a timer. */
export const ONCE = { idempotencyKey: "remind", timeoutMs: 60_000 };
