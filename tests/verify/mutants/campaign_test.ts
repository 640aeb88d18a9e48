import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { runCampaign } from "../../support/mutants/campaign.ts";
import { MUTANTS } from "../../support/mutants/catalogue/mod.ts";
import { chooseMutants, type Mutant } from "../../support/mutants/mutant.ts";
import { describeVerdict } from "../../support/mutants/report.ts";

const VOTE = "raft.vote = message.from;";
const tests = ["tests/unit/core/election_test.ts"];

function replaceVote(replace: string): Mutant {
  const patches = [{ file: "src/core/election.ts", find: VOTE, replace }];
  return {
    id: "example",
    hazard: "H140",
    what: "changes a vote",
    tests,
    patches,
  };
}

async function assertVerdicts(
  mutants: readonly Mutant[],
  expected: readonly RegExp[],
): Promise<void> {
  const verdicts = await runCampaign({
    mutants,
    seeds: 3,
    workers: 1,
    onVerdict: () => {},
  });
  const lines = verdicts.map(describeVerdict);
  assertEquals(lines.length, expected.length);
  expected.forEach((pattern, at) => assertMatch(lines[at] ?? "", pattern));
}

describe("runCampaign() (H140)", () => {
  it("reports which check killed each mutant", () =>
    assertVerdicts([
      ...chooseMutants(MUTANTS, [
        "commit-of-earlier-term",
        "feed-hides-a-snapshot",
      ]),
      ...chooseMutants(MUTANTS, ["candidacy-before-durable"]).map((mutant) => ({
        ...mutant,
        tests: [],
      })),
      replaceVote("raft.vote = message.from + 0;"),
    ], [
      /^killed .* by tests\/unit\/core/,
      /^killed .* by tests\/unit\/host\/feed\/feed_test.ts/,
      /^killed .* by seed \d \(main\): durableBeforeSent/,
      /^SURVIVED/,
    ]));

  it("lets a mutant survive its tests if the simulator's checkers must detect it, and report another kind of failure", () =>
    assertVerdicts(
      chooseMutants(MUTANTS, ["ack-before-durable"]).flatMap((mutant) =>
        (["safety", "liveness"] as const).map((kind) => ({
          ...mutant,
          checkers: { kind, overrides: { ticks: 100 } },
        }))
      ),
      [/^killed/, /^SURVIVED .* the simulator's checkers do not detect/],
    ));

  it("does not count a mutant that fails to load or uses an unknown name", () => {
    const find = "/**\n * Checks the tokens";
    const replace = `throw new Error("early");\n${find}`;
    return assertVerdicts([
      replaceVote("raft.vote = ;"),
      { ...replaceVote("raft.vote = ;"), tests: [] },
      {
        ...replaceVote(""),
        tests: ["tests/integration/admin/access_test.ts"],
        patches: [{ file: "src/admin/access.ts", find, replace }],
      },
      replaceVote("raft.vote = sender;"),
      replaceVote("raft.voteFor(message.from);"),
    ], [
      /^INVALID .* Cannot load/,
      /^INVALID .* Cannot load/,
      /^INVALID .* Cannot load .* early/,
      /^INVALID .* sender is not defined/,
      /^INVALID .* is not a function/,
    ]);
  });

  it("does not count a test that also fails on the original", () =>
    assertVerdicts(
      chooseMutants(MUTANTS, ["feed-hides-a-snapshot"]).map((mutant) => ({
        ...mutant,
        tests: ["tests/integration/verify/mutants/always_fails.ts"],
      })),
      [/^INVALID .* The original library also fails/],
    ));
});
