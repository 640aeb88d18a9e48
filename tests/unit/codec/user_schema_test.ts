import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../mod.ts";
import { parseOptions } from "../../../src/codec/options.ts";
import { MACHINE } from "../../../src/host/settings.ts";
import { assertMentions } from "../../support/messages.ts";

const run = () => {};
const later = async () => await Promise.resolve(true);
const standard = (validate: unknown) => ({
  "~standard": { version: 1, vendor: "test", validate },
});
const define = (parts: object) =>
  defineMachine({ state: {}, commands: {}, ...parts });

/** Each place that accepts a schema, by the path that its errors mention. */
const PLACES: Record<string, (schema: never) => unknown> = {
  "commands.add.input": (input) =>
    define({ commands: { add: { input, run } } }),
  "queries.all.input": (input) => define({ queries: { all: { input, run } } }),
  event: (event) => define({ event }),
  key: (key) => new Table({ key, row: z.int() }),
  row: (row) => new Table({ key: z.int(), row }),
  command: (command) =>
    parseOptions("Cannot start", MACHINE, {
      command,
      apply: run,
      query: run,
      snapshot: run,
      restore: run,
    }),
};

const ASYNCHRONOUS = {
  "Yup's shape": standard(later),
  "Valibot's shape": { async: true, ...standard(() => later()) },
  "an async parse": { parse: later },
  "a Zod refinement": z.string().refine(later),
  "a Zod transform": z.string().transform(later),
  "a nested Zod refinement": z.object({
    list: z.array(z.union([z.int(), z.string().refine(later).optional()])),
  }),
};

describe("an application's schema", () => {
  for (const [name, schema] of Object.entries(ASYNCHRONOUS)) {
    it(`is refused everywhere if it is asynchronous: ${name}`, () => {
      for (const [path, use] of Object.entries(PLACES)) {
        const { message } = assertThrows(() => use(schema as never), TypeError);
        assertMentions(message, path, "is asynchronous", "validateSync");
      }
    });
  }

  it("is checked without running its callbacks or getters", () => {
    let calls = 0;
    const node: z.ZodType = z.object({
      id: z.int().default(() => ++calls).refine(() => ++calls),
      get children() {
        calls++;
        return z.array(node);
      },
    });
    for (const schema of [node, { parse: () => ++calls }]) {
      PLACES.row?.(schema as never);
      PLACES.command?.(schema as never);
    }
    assertEquals(calls, 0);
  });
});
