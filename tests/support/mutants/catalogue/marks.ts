/**
 * Missed marks: a member has work, but skips the part that would do it.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const TURNS = ["tests/unit/host/engine/turns_test.ts"];

/** The simulator must find each of these by itself. */
function missed(
  id: string,
  what: string,
  find: string,
  replace: string,
): Mutant {
  return {
    id,
    hazard: "H110",
    what,
    tests: TURNS,
    checkers: { kind: "liveness" },
    patches: [{ find, replace }],
  };
}

/** All mutants of this file. */
export const MISSED_MARKS: readonly Mutant[] = [
  missed(
    "forwarded-proposal-unmarked",
    "a leader does not submit a forwarded proposal",
    `this.#held.push(message);
    this.#context.mayHaveCalls = true;`,
    `this.#held.push(message);`,
  ),
  missed(
    "calls-unmarked-while-pending",
    "a member forgets its pending calls, and so their deadlines",
    `context.mayHaveCalls = this.marked || this.#hasCalls;`,
    `context.mayHaveCalls = this.marked;`,
  ),
  missed(
    "ready-skipped",
    "the output of a tick or a durable write waits for another event",
    `return core.hasReady() || core.removal !== null ||`,
    `return core.removal !== null ||`,
  ),
  missed(
    "unblocked-calls-skipped",
    "calls that a tick has unblocked are not submitted",
    `if (context.mayHaveCalls && this.#canSubmit) return false;`,
    ``,
  ),
  missed(
    "appended-entries-unreported",
    "the host's limits do not count new entries",
    `if (mustSync || hardState || softState ||`,
    `if (hardState || softState ||`,
  ),
  missed(
    "stored-entries-unreported",
    "durable entries still count as unwritten",
    `this.context.shares.mark(CHANGE.stored);`,
    ``,
  ),
  missed(
    "applied-entries-unreported",
    "the host's limits do not count new results and events",
    `context.shares.mark(CHANGE.applied);`,
    ``,
  ),
  missed(
    "background-work-unreported",
    "the host's limits miss the effects of background tasks",
    `this.shares.mark(CHANGE.all);`,
    ``,
  ),
  {
    id: "last-tick-postponed-forever",
    hazard: "H107",
    what: "each write postpones a member's last tick again",
    tests: TURNS,
    patches: [{ find: `return now < dueAt;`, replace: `return true;` }],
  },
];
