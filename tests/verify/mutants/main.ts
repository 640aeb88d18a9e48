/**
 * `deno task mutants`: checks that the simulator and the tests find deliberate
 * bugs.
 *
 * @module
 */
import { writeFile } from "node:fs/promises";
import process from "node:process";
import {
  type MutantArguments,
  parseArguments,
  USAGE,
} from "../../support/mutants/arguments.ts";
import { runCampaign } from "../../support/mutants/campaign.ts";
import { MUTANTS } from "../../support/mutants/catalogue/mod.ts";
import {
  chooseMutants,
  type Mutant,
  takeShard,
} from "../../support/mutants/mutant.ts";
import { describeSum, describeVerdict } from "../../support/mutants/report.ts";

const EXIT = { ok: 0, failed: 1, usage: 64 } as const;

process.exitCode = await main(process.argv.slice(2));

async function main(words: readonly string[]): Promise<number> {
  let args: MutantArguments;
  let mutants: readonly Mutant[];
  try {
    args = parseArguments(words);
    mutants = takeShard(chooseMutants(MUTANTS, args.ids), args.shard);
  } catch (error) {
    console.error(error instanceof Error ? error.message : error);
    console.error(`\n${USAGE}`);
    return EXIT.usage;
  }
  if (args.help) {
    console.log(USAGE);
    return EXIT.ok;
  }
  const verdicts = await runCampaign({
    mutants,
    seeds: args.seeds,
    workers: args.workers,
    onVerdict: (verdict) => console.log(describeVerdict(verdict)),
  });
  if (args.json !== undefined) {
    await writeFile(args.json, `${JSON.stringify(verdicts, null, 2)}\n`);
  }
  console.log(describeSum(verdicts));
  const areAllKilled = verdicts.every(({ outcome }) => outcome === "killed");
  return areAllKilled ? EXIT.ok : EXIT.failed;
}
