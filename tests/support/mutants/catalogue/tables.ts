/**
 * Bugs in the machine of `defineMachine`, and in the forks of its trees.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const DEFINE = "src/machines/define";
const TREE_TESTS = ["tests/unit/machines/tree/fork_test.ts"];
const MODEL_TESTS = ["tests/integration/machines/define/model_test.ts"];
const HARM_TESTS = [
  "tests/unit/machines/define/leader/harmful_handlers_test.ts",
];
const CURSOR_TESTS = [
  "tests/integration/machines/define/state/cursors_test.ts",
];
const BOUND_TESTS = [
  "tests/integration/machines/define/state/bound_types_test.ts",
];
const EDIT_TESTS = ["tests/integration/machines/define/state/edits_test.ts"];
const TIMER_TESTS = ["tests/unit/machines/define/timers/timers_test.ts"];
const CHECK_TESTS = [
  "tests/unit/machines/define/releases/release_check_test.ts",
];
const MIGRATION_TESTS = [
  "tests/unit/machines/define/releases/migrations_test.ts",
];
const DROP_TESTS = [
  "tests/integration/machines/define/state/dropped_properties_test.ts",
];
const PROPERTY_TESTS = [
  "tests/unit/machines/define/releases/new_properties_test.ts",
];
const DETERMINISM_TESTS = [
  "tests/unit/machines/define/releases/determinism_test.ts",
];

/** All mutants of this file. */
export const TABLES: readonly Mutant[] = [
  {
    id: "timers-not-rewound",
    hazard: "–",
    what: "a timer from a clock that was ahead waits for that time",
    tests: TIMER_TESTS,
    patches: [{
      find: `if (isRewindDue(store, now))`,
      replace: `if (false)`,
    }],
  },
  {
    id: "rewound-timer-fires-early",
    hazard: "–",
    what: "a clock that was briefly behind makes all timers fire early",
    tests: TIMER_TESTS,
    patches: [{
      find: `now < parseDeadline(id) &&`,
      replace: `false &&`,
    }],
  },
  {
    id: "extra-properties-dropped",
    hazard: "–",
    what: "a stored array loses its extra properties",
    tests: ["tests/integration/machines/define/values/round_trip_test.ts"],
    patches: [{
      find: `.length > itemCount`,
      replace: `.length < 0`,
    }],
  },
  {
    id: "null-prototype-dropped",
    hazard: "–",
    what: "a stored object gains a prototype",
    tests: ["tests/integration/machines/define/values/round_trip_test.ts"],
    patches: [{
      find: `if (prototype === null) this`,
      replace: `if (false) this`,
    }],
  },
  {
    id: "empty-prefix-deletes-all",
    hazard: "–",
    what: "an empty prefix deletes every row",
    tests: ["tests/unit/machines/define/handlers_test.ts"],
    patches: [{
      find: `prefix === "" || `,
      replace: ``,
    }],
  },
  {
    id: "tree-writes-into-its-fork",
    hazard: "H68",
    what: "a tree keeps changing the nodes that it shares with a fork",
    tests: TREE_TESTS,
    patches: [{
      find: `this.#generation = after(this.#generation);
    fork.#generation`,
      replace: `fork.#generation`,
    }],
  },
  {
    id: "page-copies-share-free-space",
    hazard: "H68",
    what: "two copies of a page append their records at the same position",
    tests: TREE_TESTS,
    patches: [{
      find: `isSameTree ? this.#end : this.#length`,
      replace: `this.#end`,
    }],
  },
  {
    id: "rebase-forgets-an-effect",
    hazard: "–",
    what: "a rebased fork is missing the first effect that is not applied yet",
    tests: MODEL_TESTS,
    patches: [{
      find: `index > lastIndex);`,
      replace: `index > lastIndex + 1);`,
    }],
  },
  {
    id: "range-delete-spares-copies",
    hazard: "–",
    what: "a row that a handler has changed survives its range delete",
    tests: MODEL_TESTS,
    patches: [{
      find: `if (key >= from && key < to)`,
      replace: `if (key > from && key < to)`,
    }],
  },
  {
    id: "range-delete-keeps-the-hash",
    hazard: "–",
    what: "the checksum still contains the rows of a deleted range",
    tests: MODEL_TESTS,
    patches: [{
      find: `tree.hashRange(from, to)`,
      replace: `0`,
    }],
  },
  {
    id: "timer-ignores-the-clock",
    hazard: "–",
    what: "a leader fires a timer that only an earlier leader found due",
    tests: TIMER_TESTS,
    patches: [{
      find: `dueAt <= dueBy`,
      replace: `!Number.isNaN(dueAt)`,
    }],
  },
  {
    id: "new-leader-trusts-timers",
    hazard: "–",
    what: "a timer that crashes its leader runs on every successor",
    tests: HARM_TESTS,
    patches: [{
      find: `this.#electedAt = now;`,
      replace: `this.#electedAt = -now;`,
    }],
  },
  {
    id: "suspects-run-together",
    hazard: "–",
    what: "the neighbours of a crashing timer are quarantined with it",
    tests: HARM_TESTS,
    patches: [{
      find: `count > (name === FIRE ? 1 : 0)`,
      replace: `false`,
    }],
  },
  {
    id: "broken-command-keeps-running",
    hazard: "–",
    what: "each timer of a broken command costs several failovers",
    tests: HARM_TESTS,
    patches: [{
      find: `BREAKER_THRESHOLD = 3`,
      replace: `BREAKER_THRESHOLD = Infinity`,
    }],
  },
  {
    id: "slow-timers-pause-their-command",
    hazard: "–",
    what: "timers that exceed a limit delay the healthy ones of their command",
    tests: HARM_TESTS,
    patches: [{
      find: `this.#quarantine(failed, afterOverLimit)`,
      replace: `this.#recordCrash(failed, afterOverLimit, NaN)`,
    }],
  },
  {
    id: "handler-swallows-its-budget",
    hazard: "–",
    what: "a handler hides `tooSlow` behind an error of its own",
    tests: HARM_TESTS,
    patches: [{
      find: `budget?.throwIfExceeded();`,
      replace: ``,
    }],
  },
  {
    id: "repeated-call-keeps-its-input",
    hazard: "–",
    what: "a call that runs again sees what its first attempt did to the input",
    tests: ["tests/integration/machines/define/store/indexes_test.ts"],
    patches: [{
      find: `retryOnMissedEdit(runNext, reload)`,
      replace: `retryOnMissedEdit(runNext)`,
    }],
  },
  {
    id: "pause-counts-as-work",
    hazard: "–",
    what: "a pause of the process fails a small handler",
    tests: HARM_TESTS,
    patches: [{
      find: `this.#elapsedMs - this.#longestGapMs`,
      replace: `this.#elapsedMs`,
    }],
  },
  {
    id: "command-visits-every-leader",
    hazard: "–",
    what: "a command that deposes leaders is resent until its deadline",
    tests: HARM_TESTS,
    patches: [{
      find: `MAX_LEADERS = 2`,
      replace: `MAX_LEADERS = Infinity`,
    }],
  },
  {
    id: "call-loses-new-property",
    hazard: "–",
    what: "a command is acknowledged without a property that was sent",
    tests: PROPERTY_TESTS,
    patches: [{
      find: `problems, handler.parseWhole)`,
      replace: `problems)`,
    }],
  },
  {
    id: "failed-second-parse-accepts",
    hazard: "–",
    what: "a schema that clones may drop any property",
    tests: DROP_TESTS,
    patches: [{
      find: `return findPath(input, output, isMissing);`,
      replace: `return undefined;`,
    }],
  },
  {
    id: "empty-object-drops-properties",
    hazard: "–",
    what: "an empty object schema beside a transform drops every property",
    tests: DROP_TESTS,
    patches: [{
      find: `isPlainObject(kept) && Object.keys(kept).length === 0`,
      replace: `false`,
    }],
  },
  {
    id: "numeric-keys-collide",
    hazard: "–",
    what: "two keys of a record that are the same number lose a value",
    tests: DROP_TESTS,
    patches: [{
      find: `else taken.add(key);`,
      replace: ``,
    }],
  },
  {
    id: "timer-starts-without-property",
    hazard: "–",
    what: "ctx.after accepts a property that the timer's schema drops",
    tests: PROPERTY_TESTS,
    patches: [{
      find: `handler.parseWhole(input);`,
      replace: `handler.parse(input);`,
    }],
  },
  {
    id: "timer-loses-new-property",
    hazard: "–",
    what: "a timer runs without its new property after a rollback",
    tests: PROPERTY_TESTS,
    patches: [{
      find: `origin = { report, release };`,
      replace: `origin = { report };`,
    }],
  },
  {
    id: "migration-reads-the-date",
    hazard: "–",
    what:
      "two runs on the same day pass for proof that a migration is deterministic",
    tests: DETERMINISM_TESTS,
    patches: [{
      find: `EXTREMES.every(agrees)`,
      replace: `true`,
    }],
  },
  {
    id: "random-fields-pass",
    hazard: "–",
    what: "the release check runs a field migration only once",
    tests: DETERMINISM_TESTS,
    patches: [{
      find: `if (pending.length === 0) return trial;`,
      replace: `if (pending.length >= 0) return trial;`,
    }],
  },
  {
    id: "failed-timer-keeps-its-writes",
    hazard: "–",
    what: "the writes of a timer's command are stored although it has thrown",
    tests: TIMER_TESTS,
    patches: [{
      find: `const call = { name, input`,
      replace: `Object(this).failed = transaction;\nconst call = { name, input`,
    }, {
      find: `edit.transaction.writes();`,
      replace:
        `[...timer ? Object(this).failed.writes() : [], ...edit.transaction.writes()];`,
    }],
  },
  {
    id: "raise-keeps-the-cursor",
    hazard: "–",
    what:
      "the rewrite for a new version skips the rows of the previous rewrite",
    tests: MIGRATION_TESTS,
    patches: [{
      find: `oldest : version]);
  meta.delete(CURSOR_KEY);`,
      replace: `oldest : version]);`,
    }],
  },
  {
    id: "check-ignores-new-rows",
    hazard: "–",
    what: "rows that the old leader writes after the scan are not checked",
    tests: CHECK_TESTS,
    patches: [{
      find: `this.#written.push({ table, key: write.key });`,
      replace: ``,
    }],
  },
  {
    id: "check-ends-at-first-repair",
    hazard: "–",
    what: "repairing one bad row hides the others",
    tests: CHECK_TESTS,
    patches: [{
      find: `{ ...write, type: "delete" }`,
      replace: `{ type: "deleteRange", table, from: "", to: "u" }`,
    }],
  },
  {
    id: "rolled-back-release-stays-trusted",
    hazard: "–",
    what: "the second attempt at a release skips the check",
    tests: CHECK_TESTS,
    patches: [{
      find: `own === previous ? "" : current`,
      replace: `current`,
    }],
  },
  {
    id: "checking-leader-executes",
    hazard: "–",
    what: "a leader raises the version before its check has ended",
    tests: CHECK_TESTS,
    patches: [{
      find: `if (checkedPercent !== undefined) return true;`,
      replace: `void checkedPercent;`,
    }],
  },
  {
    id: "refused-leader-executes",
    hazard: "–",
    what: "a refused release runs commands if no other can lead",
    tests: CHECK_TESTS,
    patches: [{
      find: `if (versions?.problem === undefined) return undefined;`,
      replace: `if (versions?.problem !== "") return undefined;`,
    }],
  },
  {
    id: "row-migrates-twice",
    hazard: "–",
    what: "a migration also converts the rows that its own version has written",
    tests: MIGRATION_TESTS,
    patches: [{
      find: `version > record.revision`,
      replace: `version >= record.revision`,
    }],
  },
  {
    id: "bug-passes-as-refusal",
    hazard: "–",
    what: "a handler's bug reaches the caller as a deliberate HandlerError",
    tests: ["tests/unit/machines/define/handlers_test.ts"],
    patches: [{
      file: `${DEFINE}/calls.ts`,
      find: `, isBug: true`,
      replace: ``,
    }],
  },
  {
    id: "cursor-secret-is-constant",
    hazard: "–",
    what: "anyone can decrypt a cursor",
    tests: CURSOR_TESTS,
    patches: [{
      find: `crypto.getRandomValues(new Uint8Array(SEAL_KEY_BYTES))`,
      replace: `new Uint8Array(SEAL_KEY_BYTES)`,
    }],
  },
  {
    id: "cursor-can-be-forged",
    hazard: "–",
    what: "a new index accepts a plain cursor, which probes its values",
    tests: CURSOR_TESTS,
    patches: [{
      find: `plain.includes(index.id)`,
      replace: `plain.length >= 0`,
    }],
  },
  {
    id: "cursor-secret-is-replaced",
    hazard: "–",
    what: "each leader invalidates all cursors",
    tests: CURSOR_TESTS,
    patches: [{
      find: `hasIndexes && repaired.get(META, CURSOR_KEY) === undefined`,
      replace: `hasIndexes`,
    }],
  },
  {
    id: "deletion-ignores-types",
    hazard: "–",
    what: "a bound of the wrong type deletes all rows",
    tests: BOUND_TESTS,
    patches: [{
      find: `hasRows ? "deletion" : "bound"`,
      replace: `hasRows ? "bound" : "bound"`,
    }],
  },
  {
    id: "trap-hides-an-edit",
    hazard: "–",
    what: "a lookup misses an assignment to a row that is held for long",
    tests: EDIT_TESTS,
    patches: [{
      find: `this.#traps.delete(held) && this.add(held)`,
      replace: `this.#traps.delete(held)`,
    }],
  },
  {
    id: "bypassed-trap-is-ignored",
    hazard: "–",
    what: "a lookup misses a property that is deleted and restored",
    tests: EDIT_TESTS,
    patches: [{
      find: `else isIntact = false;`,
      replace: ``,
    }],
  },
  {
    id: "cursor-of-another-index",
    hazard: "–",
    what: "an index accepts the cursor of another one with the same `on`",
    tests: CURSOR_TESTS,
    patches: [{
      find: `origin, id, on,`,
      replace: `origin, typeof id, on,`,
    }],
  },
  {
    id: "cursor-outlives-its-order",
    hazard: "–",
    what: "a cursor survives a release that changes `on`",
    tests: CURSOR_TESTS,
    patches: [{
      find: `id, on, reverse,`,
      replace: `id, on.length, reverse,`,
    }],
  },
  {
    id: "cursor-of-another-direction",
    hazard: "–",
    what: "a cursor continues in the other direction",
    tests: CURSOR_TESTS,
    patches: [{
      find: `on, reverse, prefix`,
      replace: `on, typeof reverse, prefix`,
    }],
  },
  {
    id: "cursor-of-another-prefix",
    hazard: "–",
    what: "a cursor continues under a wider prefix",
    tests: CURSOR_TESTS,
    patches: [{
      find: `reverse, prefix];`,
      replace: `reverse, typeof prefix];`,
    }],
  },
  {
    id: "cursor-outside-its-range",
    hazard: "–",
    what: "a cursor from outside the range gives the first page again",
    tests: CURSOR_TESTS,
    patches: [{
      file: `${DEFINE}/state/selection.ts`,
      find: `sortKey >= from && sortKey < to`,
      replace: `from < to && sortKey < to`,
    }],
  },
  {
    id: "cursor-counts-as-a-bound",
    hazard: "–",
    what: "the second page of tuple keys needs a prefix",
    tests: CURSOR_TESTS,
    patches: [{
      find: `resume ? { from, prefix, to } : range`,
      replace: `{ ...range, from, prefix, to }`,
    }],
  },
  {
    id: "origin-follows-the-history",
    hazard: "–",
    what: "a restore invalidates the cursors that the state holds",
    tests: CURSOR_TESTS,
    patches: [{
      find: `repaired.versions.stored === 0 && `,
      replace: ``,
    }],
  },
];
