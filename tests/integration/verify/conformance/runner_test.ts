import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { parseArguments } from "../../../support/conformance/arguments.ts";
import type { Level } from "../../../support/conformance/compare.ts";
import {
  KitError,
  type KitFile,
  readKit,
} from "../../../support/conformance/kit_files.ts";
import { parseScenarioFile } from "../../../support/conformance/kit_schema.ts";
import type { ScenarioFile } from "../../../support/conformance/kit_types.ts";
import { type Outcome, runKit } from "../../../support/conformance/run_kit.ts";
import { parseTxt } from "../../../support/conformance/txt.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const KIT = "tests/integration/verify/conformance/cases";
const CONFIG = { electionTicks: 10, heartbeatTicks: 1 };

/**
 * Creates a scenario in which one of two nodes becomes leader. `expect`
 * contains the expected results of the last step.
 */
function election(expect: Record<string, unknown>): ScenarioFile {
  const steps = [
    { op: "start", nodes: [1, 2], config: CONFIG, conf: { voters: [1, 2] } },
    { op: "campaign", node: 1 },
    { op: "stabilize", expect },
  ];
  return parseScenarioFile({
    format: "raft-conformance/1",
    suite: "protocol",
    family: "elections",
    title: "Elections",
    source: {},
    scenarios: [{ name: "two nodes", description: "", steps }],
  });
}

function play(file: ScenarioFile, level: Level): string | undefined {
  const path = "elections.json";
  const files: KitFile[] = [{ path, type: "scenarios", file }];
  const [outcome, ...others] = runKit(files, level);
  assertEquals(others, []);
  return outcome?.failure;
}

describe("runKit()", () => {
  it("passes correct cases of every kind, at every level", async () => {
    const files = await readKit(KIT);
    assertEquals(
      new Set(files.map(({ type }) => type)),
      new Set(["confchange", "quorum", "scenarios", "tables"]),
    );
    for (const level of [1, 2, 3] as const) {
      const outcomes = [...runKit(files, level)];
      assertEquals(outcomes.filter(({ failure }) => failure !== undefined), []);
    }
  });
});

describe("the scenario runner", () => {
  it("reports the step, path, expected value and actual value of a mismatch", () => {
    assertEquals(
      play(election({ nodes: { 1: { commit: 7 } } }), 1),
      "step 3 (stabilize), nodes.1.commit: expected 7, found 1",
    );
    assertEquals(
      play(election({ applied: {} }), 1)?.split(", found")[0],
      "step 3 (stabilize), applied.1: expected nothing",
    );
    assertEquals(
      play(election({ error: "proposal-dropped" }), 1),
      'step 3 (stabilize), error: expected "proposal-dropped", found nothing',
    );
  });

  it("compares the state from level 1 on, replication from level 2 on, and the trace at level 3", () => {
    const leader = { match: 1, next: 2, state: "replicate" };
    const binding: readonly [Level, Record<string, unknown>][] = [
      [1, { nodes: { 1: { role: "follower" } } }],
      [1, { nodes: { 1: { log: { offset: 0, offsetTerm: 0, terms: [] } } } }],
      [1, { installed: { 2: { index: 1, term: 1, conf: { voters: [] } } } }],
      [1, { readStates: { 1: [] } }],
      [2, { progress: { 1: { 2: { ...leader, next: 9 } } } }],
      [2, { progress: { 1: null } }],
      [3, { progress: { 1: { 2: { ...leader, active: false } } } }],
      [3, { nodes: { 1: { settled: false, term: 9 } } }],
      [3, { nodes: { 1: { applied: 9 } } }],
      [3, { sent: [] }],
      [3, { delivered: 1 }],
      [3, { dropped: 1 }],
    ];
    for (const [least, expect] of binding) {
      for (const level of [1, 2, 3] as const) {
        const failure = play(election(expect), level);
        assertEquals(
          failure !== undefined,
          level >= least,
          `${JSON.stringify(expect)} at level ${level}: ${failure}`,
        );
      }
    }
  });

  it("reports an event that is not listed in a scenario with `complete: true`", () => {
    const file = election({});
    const [scenario] = file.scenarios;
    assert(scenario !== undefined);
    const complete = { ...file, scenarios: [{ ...scenario, complete: true }] };
    assertEquals(
      play(complete, 1)?.split(": ")[0],
      "step 3 (stabilize), applied.1",
    );
  });

  it("reports an exception of the core as a failure of the step", () => {
    const file = election({});
    const [scenario] = file.scenarios;
    assert(scenario !== undefined);
    const steps = [...scenario.steps, { op: "campaign", node: 9 } as const];
    const failure = play({ ...file, scenarios: [{ ...scenario, steps }] }, 1);
    assertEquals(failure?.slice(0, 28), "step 4 (campaign), operation");
  });
});

describe("the expectations of a scenario", () => {
  it("are all checked: if any of them is changed, the scenario fails at the strictest level", async () => {
    let changed = 0;
    for (const file of await readKit(KIT)) {
      if (file.type !== "scenarios") continue;
      for (const scenario of file.file.scenarios) {
        for (
          const path of spoilEach(scenario.steps.map(({ expect }) => expect))
        ) {
          changed++;
          const failure = play({ ...file.file, scenarios: [scenario] }, 3);
          assert(
            failure !== undefined,
            `"${scenario.name}" passes although ${path} was changed`,
          );
        }
      }
    }
    assert(changed > 40);
  });
});

/** Changes one value of a tree at a time, and yields its path meanwhile. */
function* spoilEach(tree: object, path = ""): Iterable<string> {
  for (const [key, value] of Object.entries(tree)) {
    if (typeof value === "object" && value !== null) {
      yield* spoilEach(value, `${path}/${key}`);
    } else if (value !== undefined) {
      Object.assign(tree, { [key]: other(value) });
      yield `${path}/${key}`;
      Object.assign(tree, { [key]: value });
    }
  }
}

function other(value: unknown): unknown {
  switch (typeof value) {
    case "number":
      return value + 1;
    case "boolean":
      return !value;
    case "string":
      return `${value}?`;
    default:
      return {};
  }
}

describe("the txt file and table runner", () => {
  it("detects every changed output of a txt file", async () => {
    for (const file of await readKit(KIT)) {
      if (file.type !== "quorum" && file.type !== "confchange") continue;
      const cases = file.cases.map((one, i) =>
        i % 2 === 0 ? one : { ...one, expected: `${one.expected} ` }
      );
      const outcomes = [...runKit([{ ...file, cases }], 1)];
      assertEquals(
        outcomes.map(({ failure }) => failure !== undefined),
        cases.map((_, i) => i % 2 === 1),
      );
    }
  });

  it("detects every wrong output of a table", async () => {
    const outcomes: Outcome[] = [];
    for (const file of await readKit(KIT)) {
      if (file.type !== "tables") continue;
      const tables = file.file.tables.map((table) => ({
        ...table,
        rows: table.rows.map(withWrongOutput),
      }));
      const changed = { ...file, file: { ...file.file, tables } };
      outcomes.push(...runKit([changed], 1));
    }
    assertEquals(outcomes.length, 12);
    assertEquals(outcomes.filter(({ failure }) => failure === undefined), []);
  });

  it("rejects a row without its inputs", () => {
    const tables = [{ name: "up-to-date", description: "", rows: [{}] }];
    const file: KitFile = {
      path: "log.json",
      type: "tables",
      file: { format: "raft-tables/1", name: "log", title: "", tables },
    };
    assertThrows(() => [...runKit([file], 1)], KitError, "up-to-date, row 1");
  });

  it("reports a quorum case with too few values", () => {
    const text = "vote cfg=(1,2) votes=(y)\n----\nVoteWon\n";
    const file: KitFile = {
      path: "quorum/vote.txt",
      type: "quorum",
      cases: parseTxt(text),
    };
    const [outcome] = runKit([file], 1);
    assert(outcome?.failure?.includes('found "error: mismatched input'));
  });
});

/** Changes the last value of a row, which is always an output. */
function withWrongOutput(
  row: Readonly<Record<string, unknown>>,
): Record<string, unknown> {
  const key = Object.keys(row).at(-1) ?? "";
  const value = row[key];
  return { ...row, [key]: typeof value === "boolean" ? !value : -1 };
}

describe("the kit parser", () => {
  const broken: Readonly<Record<string, string>> = {
    "invalid JSON": "{",
    "an unknown format": `{"format":"raft-conformance/2"}`,
    "an array instead of an object": "[]",
    "no scenarios": JSON.stringify({
      ...election({}),
      source: {},
      scenarios: [],
    }),
    "an unknown key": JSON.stringify({ ...election({}), source: {}, extra: 1 }),
    "an unknown operation": JSON.stringify({
      ...election({}),
      source: {},
      scenarios: [{ name: "a", description: "", steps: [{ op: "explode" }] }],
    }),
  };
  for (const [what, text] of Object.entries(broken)) {
    it(`rejects a file with ${what}`, async () => {
      await withFolder({ "sub/bad.json": text }, async (folder) => {
        await assertRejects(() => readKit(folder), KitError, "sub/bad.json");
      });
    });
  }

  for (
    const text of ["boom\n----\n", "vote cfg=(1)\nVoteWon\n", "# only this\n"]
  ) {
    it(`rejects the txt file ${JSON.stringify(text)}`, async () => {
      await withFolder({ "bad.txt": text }, async (folder) => {
        await assertRejects(() => readKit(folder), KitError, "bad.txt");
      });
    });
  }

  it("rejects a missing folder and a folder without kit files", async () => {
    await assertRejects(() => readKit(`${KIT}/nothing`), KitError, "no folder");
    await assertRejects(() => readKit(`${KIT}/quorums.txt`), KitError);
    await withFolder({ "README.md": "" }, async (folder) => {
      await assertRejects(() => readKit(folder), KitError, "no kit files");
    });
  });

  it("rejects two scenarios with the same name", () => {
    const { scenarios, ...file } = election({});
    assertThrows(
      () =>
        parseScenarioFile({
          ...file,
          source: {},
          scenarios: [...scenarios, ...scenarios],
        }),
      TypeError,
      "two nodes",
    );
  });
});

async function withFolder(
  files: Readonly<Record<string, string>>,
  use: (folder: string) => Promise<void>,
): Promise<void> {
  const folder = temporaryDirectory();
  await mkdir(join(folder, "sub"));
  for (const [path, text] of Object.entries(files)) {
    await writeFile(join(folder, path), text);
  }
  await use(folder);
}

describe("the command line", () => {
  it("accepts a folder and a level in any order", () => {
    assertEquals(parseArguments(["a"]), { folder: "a", level: 3 });
    assertEquals(parseArguments(["--level", "1", "a"]), {
      folder: "a",
      level: 1,
    });
    assertEquals(parseArguments(["a", "--level=2"]), { folder: "a", level: 2 });
  });

  it("rejects missing, unknown and wrong arguments", () => {
    for (
      const words of [
        [],
        ["a", "--level"],
        ["a", "--level=4"],
        ["a", "b"],
        ["a", "--fast"],
      ]
    ) {
      assertThrows(() => parseArguments(words), TypeError);
    }
  });
});
