/** Tests the search for the end of a string in a JSON text. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { findStringEnd } from "../../../src/codec/json_strings.ts";

const text = fc.string({ unit: fc.constantFrom(...'a"\\\n') });

it("A string ends at its first quote that is not escaped", () =>
  fc.assert(
    fc.property(text, text, text, (before, content, after) => {
      const head = before + JSON.stringify(content);
      assertEquals(findStringEnd(head + after, before.length), head.length - 1);
      const open = head.slice(0, -1);
      assertEquals(findStringEnd(open, before.length), open.length);
    }),
    { seed: 1, numRuns: 1_000 },
  ));
