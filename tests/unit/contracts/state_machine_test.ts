import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import {
  type DiskMachine,
  type Schema,
  toParser,
} from "../../../src/contracts/state_machine.ts";
import type { RaftHost } from "../../../mod.ts";
import { Journal } from "../../support/host/machines.ts";

/**
 * Returns a schema that has only the Standard Schema interface, like those of
 * other libraries.
 */
function standard<T>(schema: z.ZodType<T>): Schema<T> {
  return { "~standard": schema["~standard"] };
}

describe("toParser()", () => {
  it("uses the parse method of a schema if there is one", () => {
    assertEquals(toParser(z.coerce.number())("7"), 7);
    assertEquals(toParser({ parse: String })(7), "7");
  });

  it("uses the Standard Schema interface if a schema has no parse method", () => {
    assertEquals(toParser(standard(z.coerce.number()))("7"), 7);
  });

  it("names each wrong field with its message", () => {
    const schema = z.object({
      to: z.object({ name: z.string("expected a name") }),
      amount: z.int("expected an amount"),
    });
    const parse = toParser(standard(schema));
    assertThrows(
      () => parse({ to: { name: 1 }, amount: "x" }),
      TypeError,
      "to.name: expected a name; amount: expected an amount",
    );
  });

  it("refuses a schema that returns a promise", () => {
    const schema = z.string().refine(() => Promise.resolve(true));
    const parse = toParser(standard(schema));
    assertThrows(() => parse("a"), TypeError, "returned a promise");
    const own = toParser({ parse: () => Promise.reject(new Error("late")) });
    assertThrows(() => own("a"), TypeError, "returned a promise");
  });
});

// The type check runs these tests. They use classes, because an object literal
// could also fail for an excess property.
describe("the extensions of a state machine", () => {
  const options = { group: 1, id: 1, members: [] };

  it("are checked even if the class does not declare them", () => {
    class Invalid extends Journal {
      readonly checksum = () => "text";
    }
    void ((host: RaftHost) =>
      // @ts-expect-error a checksum is a number
      host.startGroup({ ...options, machine: new Invalid() }));
  });

  it("must be complete if the class declares them", () => {
    // @ts-expect-error `open` and `close` are missing
    class _Invalid extends Journal implements DiskMachine {
      readonly appliedIndex = 0;
    }
  });
});
