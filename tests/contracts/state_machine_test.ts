import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { parserOf, type Schema } from "../../src/contracts/state_machine.ts";

/**
 * Returns a schema that has only the Standard Schema interface, like those of
 * other libraries.
 */
function standard<T>(schema: z.ZodType<T>): Schema<T> {
  return { "~standard": schema["~standard"] };
}

describe("parserOf()", () => {
  it("uses the parse method of a schema if there is one", () => {
    assertEquals(parserOf(z.coerce.number())("7"), 7);
    assertEquals(parserOf({ parse: String })(7), "7");
  });

  it("uses the Standard Schema interface if a schema has no parse method", () => {
    assertEquals(parserOf(standard(z.coerce.number()))("7"), 7);
  });

  it("names each wrong field with its message", () => {
    const schema = z.object({
      to: z.object({ name: z.string("expected a name") }),
      amount: z.int("expected an amount"),
    });
    const parse = parserOf(standard(schema));
    assertThrows(
      () => parse({ to: { name: 1 }, amount: "x" }),
      TypeError,
      "to.name: expected a name; amount: expected an amount",
    );
  });

  it("refuses a schema that returns a promise", () => {
    const schema = z.string().refine(() => Promise.resolve(true));
    const parse = parserOf(standard(schema));
    assertThrows(() => parse("a"), TypeError, "returned a promise");
  });
});
