import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { type CampaignOptions, runCampaign } from "./campaign.ts";
import { MUTANTS } from "./catalogue/mod.ts";
import { chooseMutants, type Mutant } from "./mutant.ts";

function optionsFor(mutants: readonly Mutant[]): CampaignOptions {
  return {
    root: ".",
    mutants,
    seeds: 1,
    workers: 2,
    by: "first",
    checkTypes: false,
    onVerdict: () => {},
  };
}

describe("runCampaign() (H140)", () => {
  it("reports which check found each mutant, and which mutants were not found or do not compile", async () => {
    const ids = ["commit-of-earlier-term", "candidacy-before-durable"];
    const harmless: Mutant = {
      id: "harmless",
      hazard: "H140",
      what: "reads a number that is never used",
      patches: [{
        file: "src/core/election.ts",
        find: `raft.vote = message.from;`,
        replace: `raft.vote = message.from + 0;`,
      }],
    };
    const broken: Mutant = {
      id: "broken",
      hazard: "H140",
      what: "does not compile",
      patches: [{
        file: "src/core/election.ts",
        find: `raft.vote = message.from;`,
        replace: `raft.vote = ;`,
      }],
    };
    const verdicts = await runCampaign(
      optionsFor([...chooseMutants(MUTANTS, ids), harmless, broken]),
    );
    assertEquals(
      verdicts.map(({ mutant, outcome, caught }) => [
        mutant.id,
        outcome,
        caught?.suite,
      ]),
      [
        ["commit-of-earlier-term", "killed", "conformance"],
        ["candidacy-before-durable", "killed", "simulator"],
        ["harmless", "survived", undefined],
        ["broken", "broken", undefined],
      ],
    );
    assertMatch(verdicts[0]?.caught?.by ?? "", /^\d+ of \d+ cases$/);
    assertEquals(verdicts[1]?.caught?.by, "durableBeforeSent");
  });
});
