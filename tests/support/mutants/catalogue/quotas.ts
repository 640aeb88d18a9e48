/**
 * Bugs in how the state is counted, and in what a full store refuses.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const QUOTA_TESTS = ["tests/unit/machines/define/leader/quota_test.ts"];
const MODEL_RUNS = ["tests/integration/machines/define/model_runs_test.ts"];

/** All mutants of this file. */
export const QUOTAS: readonly Mutant[] = [
  {
    id: "quota-misses-range-delete",
    hazard: "–",
    what: "the rows of a deleted range still count",
    tests: QUOTA_TESTS,
    patches: [{
      file: "src/machines/define/store/store.ts",
      find: `tree.measureRange(from, to)`,
      replace: `0`,
    }],
  },
  {
    id: "quota-misses-pending-writes",
    hazard: "–",
    what: "the leader counts only the writes that it has applied",
    tests: QUOTA_TESTS,
    patches: [{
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
      find: `return isInternal(table) ? 0 : measureRecord(key, value);`,
      replace: `return measureRecord(key, value);`,
    }],
  },
  {
    id: "insert-hides-behind-update",
    hazard: "–",
    what: "an insert that also updates a row uses the reserve",
    tests: MODEL_RUNS,
    patches: [{
      find: `rows > 0 || timers > 0 && !changesRow`,
      replace: `(rows > 0 || timers > 0) && !changesRow`,
    }],
  },
  {
    id: "lone-timer-uses-reserve",
    hazard: "–",
    what: "a command that only adds a timer uses the reserve",
    tests: MODEL_RUNS,
    patches: [{
      find: `if (table === TIMERS) timers += added;`,
      replace: ``,
    }],
  },
  {
    id: "claim-counts-as-new",
    hazard: "–",
    what: "an update that starts a timer fails at the quota",
    tests: MODEL_RUNS,
    patches: [{
      find: `timers > 0 && !changesRow`,
      replace: `timers > 0`,
    }],
  },
  {
    id: "large-update-counts-as-new",
    hazard: "–",
    what: "a large update fails at the quota",
    tests: MODEL_RUNS,
    patches: [{
      find: `isNew ? "new"`,
      replace: `isNew || bytes > 1_024 ? "new"`,
    }],
  },
  {
    id: "updates-take-whole-reserve",
    hazard: "–",
    what: "updates leave no room for timers",
    tests: MODEL_RUNS,
    patches: [{
      find: `update: 0.4`,
      replace: `update: 1`,
    }],
  },
  {
    id: "timers-stop-with-updates",
    hazard: "–",
    what: "timers get no more of the reserve than updates",
    tests: MODEL_RUNS,
    patches: [{
      find: `timer: 1 }`,
      replace: `timer: 0.4 }`,
    }],
  },
  {
    id: "keys-use-reserve",
    hazard: "–",
    what: "idempotency keys use up the reserve of updates and timers",
    tests: MODEL_RUNS,
    patches: [{
      find: ` + measureKeys(store)`,
      replace: ``,
    }],
  },
  {
    id: "range-delete-frees-nothing",
    hazard: "–",
    what: "a deleted range does not offset a command's other writes",
    tests: MODEL_RUNS,
    patches: [{
      file: "src/machines/define/leader/growth.ts",
      find: `bytes -= tree.measureRange(from, to);`,
      replace: ``,
    }],
  },
];
