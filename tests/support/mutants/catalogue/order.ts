/**
 * Bugs in the order of a remote client's commands.
 *
 * @module
 */
import type { Bug, Mutant } from "../mutant.ts";

const BUGS: readonly Bug[] = [
  {
    id: "lane-never-chained",
    what: "a request runs although its predecessor has not",
    patches: [{
      find: `isChained: after !== undefined`,
      replace: `isChained: false`,
    }],
  },
  {
    id: "lane-cancels-nothing",
    what: "the late copy of an abandoned request runs after its successors",
    patches: [{
      find: `cancels.length > 0 ? cancels : undefined`,
      replace: `undefined`,
    }],
  },
  {
    id: "lane-skips-blocked-call",
    what: "later calls run although authorize has failed for an earlier one",
    patches: [{
      find: `order ? admissions.findIndex(mayBeAdmittedLater) : -1`,
      replace: `-1`,
    }, {
      find: `propose(session, order ? [] : [call])`,
      replace: `propose(session, [call])`,
    }],
  },
  {
    id: "truncated-batch-continues-chain",
    what: "the next request overtakes the calls that a member has left out",
    tests: ["tests/integration/rpc/order_test.ts"],
    patches: [{
      find: `blockedAt < 0 && callers.size === 1`,
      replace: `callers.size === 1`,
    }],
  },
  {
    id: "lane-resends-last",
    what: "newer commands overtake those that are resent",
    patches: [{
      find: `this.#entries.splice(at, count, ...added);`,
      replace: `this.#entries.splice(at, count);
    this.#entries.push(...added);`,
    }],
  },
  {
    id: "headers-reorder-commands",
    what: "commands are sent in the order in which their headers are ready",
    patches: [{
      find: `order?.wait(sent, reading, timeoutMs, signal) ?? reading`,
      replace: `reading`,
    }],
  },
  {
    id: "users-share-a-lane",
    hazard: "–",
    what: "a command waits for the stuck commands of other users",
    patches: [{
      find: `this.#lanes.delete(headersKey)`,
      replace: `this.#lanes.delete("")`,
    }, {
      find: `getOrAdd(this.#lanes, headersKey, create)`,
      replace: `getOrAdd(this.#lanes, "", create)`,
    }, {
      find: `canJoin && last !== undefined`,
      replace: `false && last !== undefined`,
    }],
  },
];

/** All mutants of this file. */
export const ORDER_BUGS: readonly Mutant[] = BUGS.map((bug) => ({
  hazard: "H147",
  tests: [
    "tests/integration/simulator/runs/remote_client_test.ts",
    "tests/integration/rpc/order_test.ts",
  ],
  ...bug,
}));
