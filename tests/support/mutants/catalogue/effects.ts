/**
 * Bugs in the execution of requests on the leader.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const upgradeTests = ["tests/unit/host/context/upgrades_test.ts"];
const bankTests = ["tests/integration/simulator/runs/bank_test.ts"];
const slowTests = ["tests/unit/machines/define/leader/slow_handlers_test.ts"];
const tests = ["tests/unit/host/context/executor_test.ts"];

/** All mutants of this file. */
export const EFFECTS: readonly Mutant[] = [
  {
    id: "fork-before-the-log-is-applied",
    hazard: "–",
    what: "a leader forks a machine that is missing entries of its log",
    tests: bankTests,
    patches: [{
      find:
        `return !this.#hasFork && appliedIndex < this.#parts.core.lastIndex;`,
      replace: `return appliedIndex < 0;`,
    }],
  },
  {
    id: "fork-of-an-earlier-term",
    hazard: "–",
    what: "a leader uses the fork of an earlier leadership",
    tests: bankTests,
    patches: [{
      find: `return role === "leader" && this.#speculation?.term === term;`,
      replace: `return this.#speculation !== undefined;`,
    }],
  },
  {
    id: "fork-kept-after-a-refusal",
    hazard: "–",
    what: "a fork keeps effects that the core has not appended",
    tests: bankTests,
    patches: [{
      find: `if (isRefused || !this.#speculation?.isInSync)`,
      replace: `if (!this.#speculation?.isInSync)`,
    }],
  },
  {
    id: "paused-chunk-kept-after-another-entry",
    hazard: "–",
    what: "a leader appends effects at other indexes than their handlers saw",
    tests: slowTests,
    patches: [{
      find: `this.#paused.first.index <= lastIndex`,
      replace: `lastIndex < 0`,
    }],
  },
  {
    id: "requests-without-slices",
    hazard: "H110",
    what: "a leader sends no heartbeat until it has executed a whole chunk",
    tests: slowTests,
    patches: [{
      find: `if (!engine.budget.hasTime) break;`,
      replace: ``,
    }],
  },
  {
    id: "fork-kept-after-an-error",
    hazard: "–",
    what: "a fork keeps the writes of a request that failed halfway",
    tests,
    patches: [{
      find: `this.#isInSync = false;
    return refuse(`,
      replace: `return refuse(`,
    }],
  },
  {
    id: "sessions-not-forked",
    hazard: "H102",
    what: "a leader does not record the requests that it executes",
    tests: bankTests,
    patches: [{
      find: `this.#sessions.admit(session, index, digest);`,
      replace: ``,
    }],
  },
  {
    id: "forked-sessions-miss-a-clear",
    hazard: "H102",
    what: "a leader executes the requests of a cleared client",
    tests,
    patches: [{
      find: `this.#sessions.clear(control.client);`,
      replace: `{}`,
    }],
  },
  {
    id: "refusal-bypasses-the-log",
    hazard: "§6.4",
    what: "a leader reports a refusal before the writes that caused it commit",
    tests,
    patches: [{
      find: `export class Proposals`,
      replace: `import { decodeEntry } from "../../rsm/command_codec.ts";
export class Proposals`,
    }, {
      find: `this.#markAppended(appended, "queued", outcome);`,
      replace: `this.#markAppended(appended, "queued", outcome);
        entries.forEach((entry, at) => {
          const { control } = decodeEntry(entry);
          const proposal = chunk[at];
          if (control?.type !== "leaderRefused" || proposal === undefined) return;
          this.#refuse(proposal, refusedByLeader(control.code, control));
        });`,
    }],
  },
  {
    id: "rebase-loses-an-effect",
    hazard: "–",
    what:
      "a fork that starts again from the store forgets its oldest pending effect",
    tests: bankTests,
    patches: [{
      find: `index > lastIndex)`,
      replace: `index > lastIndex + 1)`,
    }],
  },
  {
    id: "postponed-timer-not-deleted",
    hazard: "–",
    what: "a timer that has failed once stays in the state after it has fired",
    tests: bankTests,
    patches: [{
      find: `this.#finish(timer);\n    return timer;`,
      replace:
        `if (timer.failures === 0) this.#finish(timer);\n    return timer;`,
    }],
  },
  {
    id: "rows-not-validated",
    hazard: "–",
    what: "a command stores a row that its schema refuses",
    tests: ["tests/unit/machines/define/state/row_schemas_test.ts"],
    patches: [{
      find: `validate?.(key, copy.value);`,
      replace: `void validate;`,
    }],
  },
  {
    id: "rename-staged-twice",
    hazard: "–",
    what: "the leader's view repeats the renames of an upgrade",
    tests: ["tests/unit/machines/define/state/row_schemas_test.ts"],
    patches: [{
      find: `writes.slice(this.#upgrade.length)`,
      replace: `writes`,
    }],
  },
  {
    id: "spread-counts-as-naming",
    hazard: "–",
    what: "a migration may collect the rest of a row and forget it",
    tests: ["tests/unit/machines/define/state/row_schemas_test.ts"],
    patches: [{
      find: `isEnumerating = true;`,
      replace: `isEnumerating = false;`,
    }],
  },
  {
    id: "migrated-row-migrated-again",
    hazard: "–",
    what: "a row that the new version has written is converted once more",
    tests: bankTests,
    patches: [{
      find: `version > record.revision &&`,
      replace: `version >= record.revision &&`,
    }],
  },
  {
    id: "effects-without-a-limit",
    hazard: "H36",
    what: "a leader executes a whole chunk, however large its effects are",
    tests,
    patches: [{
      find: `this.#isInSync && chunk.bytes < maxEntryBytes`,
      replace: `this.#isInSync`,
    }],
  },
  {
    id: "version-raised-despite-an-older-voter",
    hazard: "–",
    what: "a newer leader executes requests while an older voter is alive",
    tests: upgradeTests,
    patches: [{
      find: `if (successors.length > 0 && hasTimeLeft) return true;`,
      replace: ``,
    }],
  },
  {
    id: "version-raised-before-all-are-heard",
    hazard: "–",
    what: "a new leader takes a voter that has not responded yet for gone",
    tests: upgradeTests,
    patches: [{
      find: `ticks < electionTicks && dataVoters(core.conf).some(isUnheard)`,
      replace: `ticks < 0 && dataVoters(core.conf).some(isUnheard)`,
    }],
  },
  {
    id: "unknown-command-applied",
    hazard: "H127",
    what: "an old release applies a command that its schema refuses",
    tests: ["tests/unit/host/member/unknown_commands_test.ts"],
    patches: [{
      find: `if (!isOnDisk) this.#assertAccepted(decoded.command);`,
      replace: ``,
    }],
  },
  {
    id: "outdated-member-answers",
    hazard: "–",
    what: "a read that waited for an upgrade is answered by the older release",
    tests: upgradeTests,
    patches: [{
      find: `if (outdated !== undefined) throw outdated;`,
      replace: ``,
    }],
  },
];
