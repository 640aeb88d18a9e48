import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertThrows } from "@std/assert";
import { parseArguments } from "./arguments.ts";
import type { Verdict } from "./campaign.ts";
import { MUTANTS } from "./catalogue/mod.ts";
import {
  chooseMutants,
  type Mutant,
  patchedFiles,
  StalePatchError,
  testsOf,
} from "./mutant.ts";
import { describeSum, describeTable, reportJson } from "./report.ts";

function readSource(file: string): string {
  return readFileSync(join(process.cwd(), file), "utf8");
}

function mutantOf(patches: readonly (readonly [string, string])[]): Mutant {
  return {
    id: "example",
    hazard: "H140",
    what: "replaces some text",
    patches: patches.map(([find, replace]) => ({ file: "a", find, replace })),
  };
}

describe("the catalogue of mutants (H140)", () => {
  it("contains only patches that fit the current sources", () => {
    for (const mutant of MUTANTS) {
      const files = patchedFiles(mutant, readSource);
      assert(files.size > 0, mutant.id);
    }
  });

  it("patches only production code that has tests", () => {
    const parts =
      /^(src\/(catalog|core|edge|host|machines|member|rsm|contracts|codec|util)|storage\/(common|wal)|transports\/(link|websocket))[/.]/;
    for (const mutant of MUTANTS) {
      for (const { file } of mutant.patches) {
        assertMatch(file, parts, mutant.id);
      }
      const tests = testsOf(mutant);
      assert(tests.length > 0, mutant.id);
      for (const test of tests) assert(existsSync(test), test);
    }
  });

  it("gives every mutant a unique id, a description and the rule that it breaks", () => {
    const ids = MUTANTS.map(({ id }) => id);
    assertEquals(new Set(ids).size, ids.length);
    for (const { id, hazard, what } of MUTANTS) {
      assertMatch(id, /^[a-z]+(-[a-z]+)+$/);
      assertMatch(hazard, /^(–|(H\d+|§\d+(\.\d+)*)(, (H\d+|§\d+(\.\d+)*))*)$/);
      assert(what.length > 20, id);
    }
  });

  it("contains no two mutants with the same patches", () => {
    const bugs = MUTANTS.map(({ patches }) => JSON.stringify(patches));
    assertEquals(new Set(bugs).size, bugs.length);
  });
});

describe("patchedFiles()", () => {
  it("applies all patches of a mutant to the same file", () => {
    const mutant = mutantOf([["one", "1"], ["two", "$& two"]]);
    assertEquals(
      patchedFiles(mutant, () => "one, two, three"),
      new Map([["a", "1, $& two, three"]]),
    );
  });

  it("throws if the old text is missing, occurs twice or equals the new text", () => {
    const read = () => "one, two, two";
    for (
      const [find, replace, count] of [
        ["three", "3", 0],
        ["two", "2", 2],
        ["one", "one", 1],
      ] as const
    ) {
      assertThrows(
        () => patchedFiles(mutantOf([[find, replace]]), read),
        StalePatchError,
        `a patch fits a in ${count} places`,
      );
    }
  });
});

describe("testsOf()", () => {
  it("returns the tests that a mutant names, or else the test folders of the patched sources", () => {
    const patches = [{ file: "src/host/a.ts", find: "1", replace: "2" }];
    const mutant = { ...mutantOf([]), patches };
    assertEquals(testsOf(mutant), ["tests/host"]);
    const tests = ["tests/rsm/sessions_test.ts"];
    assertEquals(testsOf({ ...mutant, tests }), tests);
  });
});

describe("chooseMutants()", () => {
  it("returns the mutants with the given ids, or all mutants if no ids are given", () => {
    assertEquals(chooseMutants(MUTANTS, []), [...MUTANTS]);
    const [first] = MUTANTS;
    assertEquals(chooseMutants(MUTANTS, [first?.id ?? ""]), [first]);
    assertThrows(() => chooseMutants(MUTANTS, ["none"]), RangeError, `"none"`);
  });
});

describe("the command line of `deno task mutants`", () => {
  it("tests all mutants with all suites by default", () => {
    assertEquals(parseArguments([]), {
      ids: [],
      seeds: 2000,
      workers: 2,
      by: "first",
      json: undefined,
      checkTypes: false,
      onlyStaleCheck: false,
      help: false,
    });
  });

  it("accepts ids and options in any order", () => {
    const words = "a --seeds 10 --by=simulator b --json out --only-stale-check";
    assertEquals(parseArguments(words.split(" ")), {
      ids: ["a", "b"],
      seeds: 10,
      workers: 2,
      by: "simulator",
      json: "out",
      checkTypes: false,
      onlyStaleCheck: true,
      help: false,
    });
  });

  it("rejects unknown options and invalid values", () => {
    for (const text of ["--nope", "--seeds", "--seeds 0", "--by luck"]) {
      assertThrows(() => parseArguments(text.split(" ")), TypeError);
    }
  });
});

describe("the report on mutants", () => {
  const caught = {
    suite: "simulator",
    by: "logMatching",
    message: "two logs differ",
    seed: 7,
  } as const;
  const verdicts: Verdict[] = [
    {
      mutant: mutantOf([]),
      outcome: "killed",
      caught,
      problem: "",
      seconds: 1.26,
    },
    {
      mutant: mutantOf([]),
      outcome: "survived",
      caught: undefined,
      problem: "",
      seconds: 90,
    },
  ];

  it("contains the id, the rule, the suite and the seed of each mutant", () => {
    assertEquals(describeTable(verdicts).split("\n").slice(2), [
      "| example | H140 | replaces some text | simulator: logMatching | 7    |",
      "| example | H140 | replaces some text | survived               |      |",
    ]);
  });

  it("ends with the number of killed mutants and the number of surviving ones", () => {
    assertEquals(describeSum(verdicts), "1 killed, 1 survived");
    const broken = { ...verdicts[1], outcome: "broken" } as Verdict;
    assertEquals(describeSum([broken]), "0 killed, 0 survived, 1 broken");
  });

  it("is also available as JSON", () => {
    const [first] = JSON.parse(reportJson(verdicts));
    assertEquals(first, {
      id: "example",
      hazard: "H140",
      what: "replaces some text",
      outcome: "killed",
      caught,
      problem: "",
      seconds: 1.3,
    });
  });
});
