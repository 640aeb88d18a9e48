/**
 * Bugs in client sessions.
 *
 * @module
 */
import type { Detection, Mutant } from "../mutant.ts";

const TABLE = "src/rsm/sessions.ts";

/** Clients retry their commands, and members restore snapshots. */
const UNSAFE_RETRIES: Detection = {
  kind: "safety",
  overrides: {
    ticks: 400,
    sessions: {
      clientRate: 1,
      sendCount: 20,
      forgetRate: 0.3,
      maxClients: 20,
      maxResultsPerClient: 100,
      maxResults: 1_000,
    },
    protocol: {
      kinds: ["snapshot"],
      snapshots: { everyCount: 5, trailingCount: 0, sendMs: 50 },
    },
  },
};

/** Bugs in the session table and its limits. */
const TABLE_MUTANTS: readonly Mutant[] = [
  {
    id: "retry-applied-again",
    hazard: "H102, §6.3",
    what: "a retried command is applied a second time",
    checkers: UNSAFE_RETRIES,
    patches: [{
      file: TABLE,
      find: `if (first !== undefined) {`,
      replace: `if (first !== undefined && sequence < 0) {`,
    }],
  },
  {
    id: "retry-answered-by-the-newest",
    hazard: "H105",
    what: "a retry gets the result of the client's newest command, not its own",
    patches: [{
      find: `firstIndex: first.index }`,
      replace: `firstIndex: active?.lastIndex ?? 0 }`,
    }],
  },
  {
    id: "expiry-by-local-count",
    hazard: "H103",
    what: "the limit of stored clients depends on a member's own snapshots",
    patches: [{
      find: `    this.#owner = Symbol();`,
      replace: `    this.#owner = Symbol();
    this.#commandCount += 1;`,
    }],
  },
  {
    id: "refusal-by-local-count",
    hazard: "H103",
    what: "a member refuses every tenth command since its start as expired",
    checkers: UNSAFE_RETRIES,
    patches: [{
      find:
        `  admit(ref: SessionRef, index: LogIndex, digest: number): SessionCheck {`,
      replace: `  #admitCount = 0;
  admit(ref: SessionRef, index: LogIndex, digest: number): SessionCheck {
    if (++this.#admitCount % 10 === 0) {
      return { type: "expired", lowWaterMark: ref.sequence };
    }`,
    }],
  },
  {
    id: "eviction-by-arrival",
    hazard: "H106",
    what: "the client that was added first retires, even if it is active",
    patches: [{
      find: `this.#active.push(key, active);`,
      replace: ``,
    }],
  },
  {
    id: "retired-client-unknown",
    hazard: "H103, H102",
    what:
      "a retired client counts as new, so its old commands are applied again",
    patches: [{
      find: `return this.#retiredQueue(key).get(key) ??`,
      replace: `return`,
    }],
  },
  {
    id: "dropped-result-forgotten",
    hazard: "H106, H102",
    what: "a command is applied again after its result was deleted",
    patches: [{
      find: `record.lowWaterMark = lowest.sequence;`,
      replace: ``,
    }],
  },
  {
    id: "retirement-forgets-the-last",
    hazard: "H102",
    what: "the last commands of a client are applied again after it retires",
    patches: [{
      find: `commands.at(-1)?.sequence ?? record.lowWaterMark;`,
      replace: `record.lowWaterMark;`,
    }],
  },
  {
    id: "reused-sequence-answered",
    hazard: "H102, H105",
    what: "a command gets the result of another command with the same sequence",
    patches: [{
      file: TABLE,
      find: `return first.digest === digest`,
      replace: `return first.digest >= 0`,
    }],
  },
  {
    id: "fork-shares-changes",
    hazard: "H68",
    what: "later commands change a table that a snapshot is still writing",
    patches: [{
      find: `    this.#owner = Symbol();`,
      replace: ``,
    }],
  },
];

/** Bugs in the low-water marks that stand for forgotten clients. */
const FORGETTING_MUTANTS: readonly Mutant[] = [
  {
    id: "forgotten-client-begins-anew",
    hazard: "H102, H103",
    what: "old plain commands of a forgotten client are applied again",
    patches: [{
      find: `isAnchored(key) ? -1 : this.#forgotten.sequence;`,
      replace: `-1;`,
    }],
  },
  {
    id: "forgotten-sequence-goes-back",
    hazard: "H102, H103",
    what: "the highest forgotten sequence can decrease",
    patches: [{
      find: `Math.max(this.#forgotten.sequence, lowWaterMark);`,
      replace: `lowWaterMark;`,
    }],
  },
  {
    id: "forgotten-index-goes-back",
    hazard: "H102, H103",
    what: "the highest forgotten index can decrease",
    patches: [{
      find: `Math.max(this.#forgotten.index, lastIndex);`,
      replace: `lastIndex;`,
    }],
  },
  {
    id: "anchor-ignored",
    hazard: "H102, H103",
    what: "old anchored commands of a forgotten client are applied again",
    patches: [{
      find: `afterIndex < this.#forgotten.index ||`,
      replace: ``,
    }],
  },
  {
    id: "anchor-ignored-after-return",
    hazard: "H102",
    what: "a forgotten client's old commands are applied again once it is back",
    patches: [{
      file: TABLE,
      find: `if (refusal !== undefined) return refusal;`,
      replace: `const isBack = active !== undefined &&
        refusal?.type === "unanchored" && Number(ref.afterIndex) < index;
      if (refusal !== undefined && !isBack) return refusal;`,
    }],
  },
  {
    id: "anchor-in-the-future",
    hazard: "H102",
    what: "a command is applied before the index that it claims to follow",
    patches: [{
      find: ` || afterIndex >= index`,
      replace: ``,
    }],
  },
];

/** Sessions after a snapshot or a replay of the log. */
const RESTORE_MUTANTS: readonly Mutant[] = [
  {
    id: "sessions-not-in-snapshots",
    hazard: "H70",
    what: "a snapshot does not contain the active clients",
    checkers: UNSAFE_RETRIES,
    patches: [{
      find: `fork.#active = new FifoMap(this.#active);`,
      replace: ``,
    }],
  },
  {
    id: "retired-not-in-snapshots",
    hazard: "H70, H103",
    what: "a snapshot does not contain the retired clients",
    patches: [{
      find: `fork.#retiredPlain = new FifoMap(this.#retiredPlain);`,
      replace: ``,
    }],
  },
  {
    id: "retired-anchored-not-in-snapshots",
    hazard: "H70, H103",
    what: "a snapshot does not contain the retired anchored clients",
    patches: [{
      find: `fork.#retiredAnchored = new FifoMap(this.#retiredAnchored);`,
      replace: ``,
    }],
  },
  {
    id: "forgotten-not-in-snapshots",
    hazard: "H70, H103",
    what: "a snapshot does not contain the marks of the forgotten clients",
    patches: [{
      find: `new Sessions(this.#limits, this.#forgotten);`,
      replace: `new Sessions(this.#limits);`,
    }],
  },
  {
    id: "sessions-of-before-the-snapshot",
    hazard: "H67, H70",
    what:
      "an installed snapshot replaces the machine's state, not the sessions",
    patches: [{
      find: `this.sessions = restored.sessions;`,
      replace:
        `if (this.#runner.appliedIndex === 0) this.sessions = restored.sessions;`,
    }],
  },
  {
    id: "replay-without-sessions",
    hazard: "H57, H70",
    what: "a log replay for a machine with its own disk skips the sessions",
    patches: [{
      find: `const step = session === undefined
      ? APPLY_STEP`,
      replace: `const step = session === undefined || isOnDisk
      ? APPLY_STEP`,
    }],
  },
  {
    id: "durable-machine-fed-again",
    hazard: "H57",
    what: "a machine with its own disk gets old entries again after a restart",
    patches: [{
      find:
        `const isOnDisk = entry.index <= (this.#machine.appliedIndex ?? 0);`,
      replace: `const isOnDisk = entry.index <= 0;`,
    }],
  },
];

/** All mutants of this file. */
export const SESSIONS: readonly Mutant[] = [
  ...TABLE_MUTANTS,
  ...FORGETTING_MUTANTS,
  ...RESTORE_MUTANTS,
];
