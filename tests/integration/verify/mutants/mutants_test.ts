import { existsSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertThrows } from "@std/assert";
import { parseArguments } from "../../../support/mutants/arguments.ts";
import { MUTANTS } from "../../../support/mutants/catalogue/mod.ts";
import {
  chooseMutants,
  type Mutant,
  patchedFiles,
  readSources,
  StalePatchError,
  takeShard,
} from "../../../support/mutants/mutant.ts";
import { planChecks, selectTests } from "../../../support/mutants/plan.ts";
import { describeSum } from "../../../support/mutants/report.ts";

const sources = readSources(".");

function mutantOf(patches: readonly (readonly [string, string])[]): Mutant {
  return {
    id: "example",
    hazard: "H140",
    what: "replaces some text",
    patches: patches.map(([find, replace]) => ({ find, replace })),
  };
}

describe("the catalogue of mutants (H140)", () => {
  it("contains only patches that apply to the current sources", () => {
    const stale: string[] = [];
    for (const mutant of MUTANTS) {
      try {
        assert(patchedFiles(mutant, sources).size > 0, "no patches");
      } catch (error) {
        stale.push(`${mutant.id}: ${error}`);
      }
    }
    assertEquals(stale, []);
  });

  it("names a file only where a patch would be ambiguous without it", () => {
    const texts = [...sources.values()];
    const needless = MUTANTS.filter(({ patches }) =>
      patches.some(({ file, find }) =>
        file !== undefined &&
        texts.filter((text) => text.includes(find)).length === 1
      )
    );
    assertEquals(needless.map(({ id }) => id), []);
  });

  it("patches only code that has tests", () => {
    for (const mutant of MUTANTS) {
      const files = [...patchedFiles(mutant, sources).keys()];
      const tests = selectTests({ ...mutant, files });
      assert(tests.length > 0 || mutant.scenario, mutant.id);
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

  it("cites only hazards that the docs describe", () => {
    const page = readFileSync("docs/internals/hazards.md", "utf8");
    const unknown = MUTANTS.flatMap(({ id, hazard }) =>
      (hazard.match(/H\d+/g) ?? [])
        .filter((name) => !page.includes(`<a id="${name.toLowerCase()}">`))
        .map((name) => `${id}: ${name}`)
    );
    assertEquals(unknown, []);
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
      patchedFiles(mutant, new Map([["a", "one, two, three"], ["b", "four"]])),
      new Map([["a", "1, $& two, three"]]),
    );
  });

  it("looks only in the file that a patch names", () => {
    const patches = [{ file: "b", find: "one", replace: "1" }];
    assertEquals(
      patchedFiles(
        { id: "example", patches },
        new Map([["a", "one"], ["b", "one"]]),
      ),
      new Map([["b", "1"]]),
    );
  });

  it("throws if the old text is missing, occurs twice or equals the new text", () => {
    const read = new Map([["a", "one, two, two, four"], ["b", "four"]]);
    for (
      const [find, replace, count] of [
        ["three", "3", 0],
        ["two", "2", 2],
        ["four", "4", 2],
        ["one", "one", 1],
      ] as const
    ) {
      assertThrows(
        () => patchedFiles(mutantOf([[find, replace]]), read),
        StalePatchError,
        `a patch fits ${count} places`,
      );
    }
  });
});

describe("planChecks()", () => {
  function plan(file: string, more: Partial<Mutant> = {}): string[][] {
    const { ci, verify } = planChecks(
      { ...mutantOf([]), files: [file], ...more },
      500,
    );
    return [ci, verify].map((checks) =>
      checks.map((check) => Object.values(check).join(" "))
    );
  }

  it("excludes full-effort tests and higher seeds from the CI tier", () => {
    assertEquals(plan("src/core/a.ts"), [
      ["tests tests/unit/core default", "simulator main 1 60 1"],
      ["tests tests/unit/core full", "simulator main 61 500 1"],
    ]);
  });

  it("credits the CI tier only with the tests and scenarios that it runs", () => {
    const tests = ["tests/verify/a_test.ts"];
    assertEquals(plan("src/catalog/a.ts", { tests })[0], [
      "simulator moves 1 60 10",
    ]);
    assertEquals(plan("src/rsm/a.ts", { tests, scenario: "sqlite" })[0], []);
  });

  it("skips the simulator for code that it never runs", () => {
    assertEquals(plan("src/admin/a.ts", { tests: ["tests/unit/a_test.ts"] }), [
      ["tests tests/unit/a_test.ts default"],
      ["tests tests/unit/a_test.ts full"],
    ]);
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

describe("parseArguments()", () => {
  it("rejects an unknown flag and a count of zero", () => {
    assertThrows(() => parseArguments(["--nope"]), TypeError, "--nope");
    assertThrows(() => parseArguments(["--seeds", "0"]), TypeError, "--seeds");
  });
});

describe("--shard", () => {
  it("puts every mutant into exactly one shard", () => {
    const ids = ["1/3", "2/3", "3/3"]
      .flatMap((text) =>
        takeShard(MUTANTS, parseArguments(["--shard", text]).shard)
      )
      .map(({ id }) => id);
    assertEquals(ids.sort(), MUTANTS.map(({ id }) => id).sort());
  });

  it("selects all mutants by default", () => {
    assertEquals(
      takeShard(MUTANTS, parseArguments([]).shard).length,
      MUTANTS.length,
    );
  });

  it("rejects a shard that does not exist", () => {
    for (const text of ["0/3", "4/3", "1/0", "3"]) {
      assertThrows(() => parseArguments(["--shard", text]), TypeError);
    }
  });
});

describe("describeSum()", () => {
  it("counts the kills of the CI tier separately", () => {
    const base = { id: "example", message: "", seconds: 1 };
    const check = {
      suite: "tests",
      path: "tests/unit",
      effort: "default",
    } as const;
    assertEquals(
      describeSum([
        { ...base, outcome: "killed", tier: "ci", check },
        { ...base, outcome: "killed", tier: "verify", check },
        { ...base, outcome: "invalid" },
      ]),
      "2 killed (1 by the CI tier), 0 survived, 1 invalid",
    );
  });
});
