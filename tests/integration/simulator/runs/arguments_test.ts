import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { parseArguments } from "../../../support/simulator/arguments.ts";
import {
  SCENARIO_SEEDS,
  type SeedReport,
  selectShare,
  summarize,
} from "../../../support/simulator/campaign.ts";
import { ALL_MARKS, noMarks } from "../../../support/simulator/marks.ts";

describe("parseArguments()", () => {
  it("parses one seed, a range and a trace", () => {
    assertEquals(parseArguments(["--seed", "7"]).seeds, {
      type: "one",
      seed: 7,
    });
    assertEquals(parseArguments(["--seeds=1..20"]).seeds, {
      type: "range",
      from: 1,
      through: 20,
    });
    assertEquals(parseArguments(["--replay", "x.jsonl"]).seeds, {
      type: "trace",
      path: "x.jsonl",
    });
    assertEquals(parseArguments(["--seed", "1"]).shrink, false);
    assertEquals(parseArguments(["--shrink", "--seed", "1"]).shrink, true);
    assertEquals(parseArguments(["--help"]).seeds.type, "help");
  });

  it("parses --machine, and refuses kv together with a trace", () => {
    const parse = (...words: string[]) =>
      parseArguments(["--seed=1", ...words]);
    assertEquals(parse().machine, "lists");
    assertEquals(parse("--machine", "kv").machine, "kv");
    assertThrows(() => parse("--machine", "x"), TypeError, '--machine "x"');
    assertThrows(
      () => parse("--machine", "kv", "--trace", "x.jsonl"),
      TypeError,
      "Cannot record",
    );
  });

  it("parses overrides of the seed's options", () => {
    const read = (...words: string[]) =>
      parseArguments(["--seed", "1", ...words]).overrides;
    assertEquals(read(), {});
    assertEquals(read("--ticks", "9"), { ticks: 9 });
    const options = {
      members: 2,
      faults: { kinds: ["crash" as const], gapMs: 4 },
    };
    assertEquals(read("--options", JSON.stringify(options)), options);
    for (const wrong of ["", "{", "[]", '{"memers":1}', '{"faults":{"x":1}}']) {
      assertThrows(
        () => read("--options", wrong),
        TypeError,
        "Cannot parse --options",
      );
    }
  });

  it("rejects invalid arguments and explains the error", () => {
    for (
      const [words, reason] of [
        [[], "0 of --seed"],
        [["--seed", "1", "--seeds", "1..2"], "2 of --seed"],
        [["--seed"], "--seed"],
        [["--seed=-1"], 'the seed "-1"'],
        [["--seed", "1e3"], 'the seed "1e3"'],
        [["--seeds", "3"], 'the seed ""'],
        [["--seeds", "3..1"], "the end is below"],
        [["--seeds", "1..2..3"], "expected A..B"],
        [["--ticks", "0", "--seed", "1"], "--ticks"],
        [["--workers", "two", "--seeds", "1..2"], "--workers"],
        [["--nonsense", "1"], "--nonsense"],
        [["seed"], "'seed'"],
      ] as const
    ) {
      assertThrows(() => parseArguments(words), TypeError, reason);
    }
  });
});

describe("selectShare()", () => {
  it("gives each seed to one worker, and spreads the scenarios evenly", () => {
    const seeds = Array.from({ length: 235 }, (_, i) => 7 + i);
    for (let of = 1; of <= 12; of++) {
      const shares = Array.from(
        { length: of },
        (_, i) => selectShare(seeds, { number: i + 1, of }),
      );
      assertEquals(shares.flat().sort((left, right) => left - right), seeds);
      const counts = shares.map((share) =>
        share.filter((seed) => seed % SCENARIO_SEEDS === 0).length
      );
      assert(Math.max(...counts) - Math.min(...counts) <= 1, `${counts}`);
    }
  });
});

describe("summarize()", () => {
  const marks = { ...noMarks(), crashed: 2 };
  const report = (seed: number): SeedReport => ({
    seed,
    hash: `${seed}`.padStart(16, "0"),
    steps: 10,
    committedCount: 3,
    okCount: 2,
    unknownCount: 1,
    marks,
    failure: undefined,
  });

  it("does not depend on the order of the workers' reports", () => {
    const reports = [1, 2, 3, 4].map(report);
    const summary = summarize(reports);
    assertEquals(summarize([...reports].reverse()), summary);
    assertEquals(summary.steps, 40);
    assertEquals(summary.marks.crashed, 8);
  });

  it("requires all coverage marks only for 2000 or more seeds (H138)", () => {
    const summaryOf = (seeds: number) =>
      summarize(Array.from({ length: seeds }, (_, i) => report(i)));
    assertEquals(summaryOf(1_999).needsAllMarks, false);
    assertEquals(summaryOf(2_000).needsAllMarks, true);
    assertEquals(summaryOf(1).missingMarks.length, ALL_MARKS.length - 1);
  });

  it("sorts failures by seed", () => {
    const failure = {
      kind: "safety",
      check: "logMatching",
      message: "x",
    } as const;
    const summary = summarize([
      { ...report(9), failure },
      report(4),
      { ...report(2), failure },
    ]);
    assertEquals(summary.failures.map(({ seed }) => seed), [2, 9]);
  });
});
