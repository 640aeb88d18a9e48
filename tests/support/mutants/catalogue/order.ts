/**
 * Bugs in the order of a remote client's commands.
 *
 * @module
 */
import type { Bug, Mutant } from "../mutant.ts";

const SIMULATED = "tests/integration/simulator/runs/remote_client_test.ts";

const BUGS: readonly Bug[] = [
  {
    id: "numbered-batch-runs-early",
    what: "a request runs although its predecessor has not",
    tests: ["tests/unit/rsm/numbered_batches_test.ts"],
    patches: [{
      find: `after <= newest && newest < session.sequence`,
      replace: `newest < session.sequence`,
    }],
  },
  {
    id: "numbered-batch-runs-late",
    what: "the late copy of an abandoned request runs after its successors",
    tests: ["tests/unit/rsm/numbered_batches_test.ts"],
    patches: [{
      find: `after <= newest && newest < session.sequence`,
      replace: `after <= newest`,
    }],
  },
  {
    id: "cut-batch-uses-all-numbers",
    what: "a batch is recorded beyond the last call that has run",
    patches: [{
      find: `atLastCall(session, this.#countCalls(effect))`,
      replace: `atLastCall(session, this.#countCalls(effect) + 1)`,
    }],
  },
  {
    id: "request-names-no-predecessor",
    what: "pipelined requests run in the order of their arrival",
    patches: [{
      find: `last: earlier.at(-1)?.last ?? 0`,
      replace: `last: 0`,
    }],
  },
  {
    id: "predecessor-abandoned-early",
    what:
      "a member stops waiting for a predecessor that the client still retries",
    patches: [{
      find: `now + order.afterMs`,
      replace: `now`,
    }],
  },
  {
    id: "session-ends-in-doubt",
    what:
      "a new session starts although a late copy can still run in the old one",
    patches: [{
      find: `this.#abandoned = Math.max(this.#abandoned, entry.last);`,
      replace: ``,
    }],
  },
  {
    id: "undecided-command-skipped",
    what:
      "a part of a request uses up the numbers of calls that authorize has yet to decide",
    tests: ["tests/integration/rpc/slow_authorize_test.ts"],
    patches: [{
      find: `undecidedAt ?? admissions.findLastIndex`,
      replace: `admissions.findLastIndex`,
    }],
  },
  {
    id: "retry-ignores-stored-results",
    what: "a member does not answer a retry from its session table",
    patches: [{
      find: `if (batch === undefined || batch.index > appliedIndex) return;`,
      replace: `if (batch === undefined || appliedIndex >= 0) return;`,
    }],
  },
  {
    id: "throwing-authorize-blocks-session",
    what: "later commands wait for one for which authorize throws",
    patches: [{
      find: `if (hasThrown) this.#place.release();`,
      replace: ``,
    }],
  },
  {
    id: "sent-denial-is-not-appended",
    what:
      "a denial has the outcome notAppended, although a duplicate may have run",
    patches: [{
      find: `(code === "invalidCommand" || code === "tooLarge")`,
      replace: `["forbidden", "invalidCommand", "tooLarge"].includes(code)`,
    }],
  },
  {
    id: "headers-reorder-commands",
    what: "commands are sent in the order in which their headers are ready",
    patches: [{
      find: `if (first === command) return read;`,
      replace: `if (first) return read;`,
    }],
  },
  {
    id: "users-share-a-session",
    what: "a command waits for the stuck commands of other users",
    hazard: "–",
    patches: [{
      find: `this.#sessions.add(shareKey, calls)`,
      replace: `this.#sessions.add("", calls)`,
    }, {
      find: `http.sharing === "task" && last && !last.request`,
      replace: `false`,
    }],
  },
  {
    id: "late-copy-ignores-restore",
    what: "a late copy from before a restore runs after newer sessions",
    patches: [{
      find: `order.historyId !== runner.historyId`,
      replace: `false`,
    }],
  },
  {
    id: "discarded-turn-runs-again",
    what:
      "a command runs in a restored log after its successors were acknowledged",
    tests: ["tests/unit/rpc/replaced_log_test.ts"],
    patches: [{
      find: `this.take(at).reject(rolledBack());`,
      replace: ``,
    }],
  },
  {
    id: "kept-result-is-discarded",
    what: "a command fails after a move, although the new log has its result",
    tests: ["tests/unit/rpc/replaced_log_test.ts"],
    patches: [{
      find: `first + at <= kept || `,
      replace: ``,
    }],
  },
  {
    id: "replaced-log-ends-session",
    what:
      "a response from a replaced log ends a session that has a late copy in the new one",
    tests: ["tests/unit/rpc/replaced_log_test.ts"],
    patches: [{
      find: `namedId !== progress.restore?.replacedId &&`,
      replace: ``,
    }],
  },
  {
    id: "resend-keeps-old-index",
    what: "a resent request names an index that is ahead of the restored log",
    tests: ["tests/unit/rpc/replaced_log_test.ts"],
    patches: [{
      find: `Math.min(this.#anchor.index, restoredThrough)`,
      replace: `this.#anchor.index`,
    }],
  },
];

/** All mutants of this file. */
export const ORDER_BUGS: readonly Mutant[] = BUGS.map((bug) => ({
  hazard: "H147",
  tests: [SIMULATED],
  scenario: "remote",
  ...bug,
}));
