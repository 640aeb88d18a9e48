/** Checks that the author of an engine is told each rule that the suite tests. */
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { ENGINE_CASES } from "../../../src/testing/suites/engine_cases.ts";

/** The phrases that state the rule of a case, by the start of its name. */
const RULES: Readonly<Record<string, readonly string[]>> = {
  "list sorts keys": ["unsigned bytes", "bounds", "`limit`", "`reverse`"],
  "operations and concurrent commits": ["order", "operations"],
  "a commit whose guard": ["guard", "changes nothing", "locked"],
  "a second engine": ["second `open`", "throws `locked`", "`isExclusive`"],
  "a crash keeps": ["atomic", "durable", "crash"],
  "the engine neither keeps": ["views", "keep them", "returned"],
  "rows and commits": ["as large as `limits`"],
  "a closed engine": ["every call rejects except"],
};

describe("the rules of OrderedKv", () => {
  it("cover every engine case", () => {
    const text = readFileSync("storage/kv/ordered_kv.ts", "utf8").replace(
      /[\s*]+/g,
      " ",
    );
    const missing = Object.keys(ENGINE_CASES).flatMap((name) => {
      const rule = Object.entries(RULES)
        .find(([start]) => name.startsWith(start));
      return rule?.[1].filter((phrase) => !text.includes(phrase)) ?? [name];
    });
    assertEquals(missing, []);
  });
});
