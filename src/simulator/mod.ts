/**
 * Deterministic simulation testing for your state machine.
 *
 * {@linkcode simulate} runs whole clusters in virtual time, injects crashes,
 * partitions and disk faults, and checks safety after every event. When the
 * faults stop, the cluster must recover. A seed produces the same run on every
 * runtime, and {@linkcode shrink} reduces a failing run to a smaller one.
 *
 * Seeds and {@linkcode SimOverrides} are not stable across releases: the same seed
 * may produce a different run, and the options may change.
 *
 * @example Find a bug, and reproduce it from the seed
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { simulate } from "@balsa/raft/simulator";
 * import assert from "node:assert/strict";
 *
 * const newDice = defineMachine({
 *   state: { last: 1 },
 *   // A bug: this can roll a 0.
 *   commands: { roll: { run: (state) => state.last = Math.random() * 7 | 0 } },
 * });
 * const run = (seed: number) =>
 *   simulate({
 *     seed,
 *     machine: newDice,
 *     next: () => ({ type: "command", command: { name: "roll" } }),
 *     invariant: ({ last }) => last >= 1 && last <= 6,
 *   });
 *
 * const { failure, hash } = await run(1);
 * assert.equal(failure?.check, "invariant");
 * assert.equal((await run(1)).hash, hash);
 * ```
 *
 * @module
 */
export {
  type SimFailure,
  type SimResult,
  simulate,
  type SimulateOptions,
} from "./simulate.ts";
export type { SimOptions, SimOverrides } from "./options/options.ts";
export type { HistoryEntry, Operation, Workload } from "./base/workload.ts";
export { SimRandom } from "./base/prng.ts";
export { shrink, type ShrinkOptions, type ShrinkResult } from "./shrink.ts";
