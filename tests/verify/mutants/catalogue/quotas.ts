/**
 * Bugs in how the state is counted, and in what a full store refuses.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const QUOTA_TESTS = ["tests/unit/machines/define/leader/quota_test.ts"];

/** All mutants of this file. */
export const QUOTAS: readonly Mutant[] = [
  {
    id: "quota-misses-range-delete",
    hazard: "–",
    what: "the rows of a deleted range still count",
    tests: QUOTA_TESTS,
    patches: [{
      file: "src/machines/define/store/store.ts",
      find: `tree.measureRange(key, to)`,
      replace: `0`,
    }],
  },
  {
    id: "quota-misses-pending-writes",
    hazard: "–",
    what: "the leader counts only the writes that it has applied",
    tests: QUOTA_TESTS,
    patches: [{
      file: "src/machines/define/store/staged_store.ts",
      find: `return this.#bytes >= bytes;`,
      replace: `return this.#applied.bytes >= bytes;`,
    }],
  },
  {
    id: "retried-timer-pays-for-rows",
    hazard: "–",
    what: "a postponed timer grows a full store by the size of its failure",
    tests: QUOTA_TESTS,
    patches: [{
      file: "src/machines/define/leader/growth.ts",
      find: `return isInternal(table) ? 0 : measureRecord(key, value);`,
      replace: `return measureRecord(key, value);`,
    }],
  },
];
