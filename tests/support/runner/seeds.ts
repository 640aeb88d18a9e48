/**
 * `deno task test:seeds`: a short run of each search. The seeds are fixed, so
 * that CI fails only because of a change. `deno task verify` draws fresh ones.
 *
 * @module
 */
import { CORES, finish, programJob, runJobs } from "./jobs.ts";
import { CI_SEEDS } from "./tiers.ts";

const SEARCHES = [
  ["simulator", `--workers ${CORES} --seeds 1..${CI_SEEDS}`],
  ["simulator", "--workers 1 --seeds 1..6 --machine kv --ticks 400"],
  ["simulator", "--workers 1 --seeds 1..3 --scenario sqlite"],
  ["simulator", "--workers 1 --seeds 1..15 --scenario moves"],
  // Removes a restored cluster's first member while it probes for a second cluster.
  ["simulator", "--workers 1 --seeds 132201059..132201059 --scenario moves"],
  // A host with an earlier release joins while a restore is under way.
  ["simulator", "--workers 1 --seeds 136100103..136100103 --scenario moves"],
  // A recovery finds a draft that is newer than the release of its hosts.
  ["simulator", "--workers 1 --seeds 136401119..136401119 --scenario moves"],
  // A removed leader stays in office, and keeps retrying its state check.
  ["simulator", "--workers 1 --seeds 132400562..132400562"],
  // The history of a key-value store grows during an asynchronous apply.
  ["simulator", "--workers 1 --seeds 93454228..93454228 --machine kv"],
  ["crash", "--seed 1 --states 2000"],
] as const;

const jobs = SEARCHES.map(([search, args]) =>
  programJob(`tests/verify/${search}/main.ts`, args)
);
finish(await runJobs(jobs, CORES));
