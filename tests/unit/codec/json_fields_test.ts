/** Tests the search for a field that `JSON.parse` would drop. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { findJsonLoss } from "../../../src/codec/kinds/json.ts";

const text = fc.string({ unit: fc.constantFrom(...'a"\\{}:,'), maxLength: 2 });
const json = fc.jsonValue({ stringUnit: text, maxDepth: 3 })
  .map((value) => JSON.stringify(value));

it("A field counts as repeated only within one object", () =>
  fc.assert(
    fc.property(text, json, (name, value) => {
      const key = JSON.stringify(name);
      const field = `${key} : ${value}`;
      const once = `[{${key}:{${field}}},{${field}}]`;
      assertEquals(findJsonLoss(once), undefined);
      assertEquals(
        findJsonLoss(`[{${key}:${once},${field}}]`),
        `the field ${key} is repeated`,
      );
    }),
    { seed: 1 },
  ));

it("A field counts as repeated however it is escaped", () => {
  assertEquals(
    findJsonLoss('{"a":1,"\\u0061":2}'),
    'the field "\\u0061" is repeated',
  );
  assertEquals(findJsonLoss('{"a":1,"\\\\u0061":2}'), undefined);
  assertEquals(findJsonLoss('{"\\x":1,"\\y":2}'), undefined);
});
