/**
 * Bugs in indexes, live queries and tasks. The simulated bank must find them all.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const BANK_TEST = "tests/verify/simulator/bank_features_test.ts";
const INDEX_TESTS = [
  "tests/integration/machines/define/store/indexes_test.ts",
  BANK_TEST,
];
const LIVE_TESTS = [
  "tests/unit/machines/define/store/subscriptions_test.ts",
  "tests/integration/host/defined/live_queries_test.ts",
  "tests/integration/rpc/http/live_test.ts",
  BANK_TEST,
];
const PAGE_TESTS = ["tests/integration/machines/define/values/pages_test.ts"];
const TASK_TESTS = [
  "tests/unit/machines/define/leader/tasks_test.ts",
  BANK_TEST,
];

/** All mutants of this file. */
export const BANK_FEATURE_BUGS: readonly Mutant[] = [
  {
    id: "index-keeps-deleted-range",
    hazard: "–",
    what:
      "an index that starts with other values keeps the rows of a deleted range",
    tests: INDEX_TESTS,
    patches: [{
      find: `this.move(key, left, UNLISTED, onWrite);`,
      replace: ``,
    }],
  },
  {
    id: "index-misses-edit-in-place",
    hazard: "–",
    what: "a lookup does not see that the handler has edited a row in place",
    tests: INDEX_TESTS,
    patches: [{
      find: `detector.detect(this.#relist);`,
      replace: `detector.detect(() => {});`,
    }],
  },
  {
    id: "unique-index-checks-only-new-rows",
    hazard: "–",
    what: "a command can give an existing row the unique value of another one",
    tests: INDEX_TESTS,
    patches: [{
      find: `values !== this.#storedValues(index, key)`,
      replace: `!this.#storedValues(index, key)`,
    }],
  },
  {
    id: "live-query-misses-new-entry",
    hazard: "–",
    what: "a row that enters the range of an index wakes no live query",
    tests: LIVE_TESTS,
    patches: [{
      find: `onWrite?.(id, only(entry));`,
      replace: ``,
    }],
  },
  {
    id: "live-query-trusts-idle-links",
    hazard: "H107",
    what: "a live query looks current on a member that its leader cannot dial",
    tests: ["tests/unit/transports/link/group_test.ts"],
    patches: [{
      find: `if (this.keepsAwake) this.#context.core.wake();`,
      replace: ``,
    }],
  },
  {
    id: "live-query-without-barrier",
    hazard: "–",
    what: "a live query begins with the state of a member that is behind",
    tests: LIVE_TESTS,
    patches: [{
      find: `await this.#group.barrier({ signal });`,
      replace: ``,
    }],
  },
  {
    id: "remote-live-query-drops-updates",
    hazard: "–",
    what: "a remote client ignores each result after the first",
    tests: LIVE_TESTS,
    patches: [{
      find: `if (result === undefined) return;`,
      replace: `if (result === undefined || query.result) return;`,
    }],
  },
  {
    id: "task-exceeds-concurrency",
    hazard: "–",
    what: "running tasks do not count against the concurrency limit",
    tests: TASK_TESTS,
    patches: [{
      find: `task.concurrency - runs.length`,
      replace: `task.concurrency`,
    }],
  },
  {
    id: "task-attempt-repeated",
    hazard: "–",
    what: "a new leader continues the attempt of its predecessor",
    tests: TASK_TESTS,
    patches: [{
      find: `attemptTerm !== term || term`,
      replace: `count === 0 || term`,
    }],
  },
  {
    id: "failed-task-dropped",
    hazard: "–",
    what: "a task whose function has thrown is not retried",
    tests: TASK_TESTS,
    patches: [{
      find: `this.#postpone(fail(timer, count, error), timer.failures);`,
      replace: `this.#table.remove(id);`,
    }],
  },
  {
    id: "page-skips-migrations",
    hazard: "–",
    what: "an unread page returns rows that still need a migration",
    tests: PAGE_TESTS,
    patches: [{
      find: `if (steps.length === 0) return record.value;`,
      replace: `if (steps.length >= 0) return record.value;`,
    }],
  },
  {
    id: "page-hides-its-rows-from-live-queries",
    hazard: "–",
    what: "a live query misses a change of a row in its page",
    tests: PAGE_TESTS,
    patches: [{
      find: `onRead?.(this.#name, only(sortKey));`,
      replace: `void onRead;`,
    }],
  },
  {
    id: "unread-page-is-free",
    hazard: "–",
    what: "the values of an unread page do not count toward the limit",
    tests: PAGE_TESTS,
    patches: [{
      find: `writer.meter?.addValues(values);`,
      replace: `void values;`,
    }],
  },
];
