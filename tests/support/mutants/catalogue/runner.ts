/**
 * Bugs in the runner, which applies log entries to a state machine.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const RUNNER_MUTANTS: readonly Mutant[] = [
  {
    id: "snapshot-of-another-index",
    hazard: "H68",
    what: "a machine restores a snapshot whose content has the wrong index",
    tests: ["tests/unit/rsm/runner_snapshots_test.ts"],
    patches: [{
      find: `if (restored.index !== meta.index) {`,
      replace: `if (restored.index < 0) {`,
    }],
  },
  {
    id: "older-snapshot-restored",
    hazard: "H63",
    what: "a machine restores a snapshot that is older than its state",
    tests: ["tests/unit/rsm/runner_snapshots_test.ts"],
    patches: [{
      find: `this.#assertNotBehind("restore a snapshot at index", meta.index);`,
      replace: "",
    }],
  },
  {
    id: "query-during-an-apply",
    hazard: "H101, H123",
    what: "a query reads the state while an apply is running",
    tests: [
      "tests/unit/rsm/machine_runner_test.ts",
      "tests/unit/host/raft_group_test.ts",
    ],
    patches: [{
      find: `return this.#pending.then(() => this.query(query));`,
      replace: `return this.#machine.query(query);`,
    }],
  },
  {
    id: "failed-machine-goes-on",
    hazard: "H125, H127",
    what: "a machine is used again after an apply has failed",
    tests: ["tests/unit/rsm/machine_runner_test.ts"],
    patches: [{
      find: `return this.#failure = isDisk`,
      replace: `return isDisk`,
    }],
  },
  {
    id: "kept-result-shared",
    hazard: "H121",
    what: "a caller can change the stored result of a command",
    tests: ["tests/unit/rsm/runner_sessions_test.ts"],
    patches: [{
      find: `decodeCbor(copyBytes(bytes)) as R`,
      replace: `decodeCbor(bytes) as R`,
    }],
  },
  {
    id: "command-shares-the-log",
    hazard: "H121",
    what: "a machine can change a log entry by changing its command",
    tests: ["tests/unit/rsm/command_codec_test.ts"],
    patches: [{
      find: `decodeOwnCbor(withoutRequestHeader(data))`,
      replace: `decodeCbor(withoutRequestHeader(data))`,
    }],
  },
  {
    id: "digest-by-order-of-fields",
    hazard: "H102, H127",
    what: "the digest of a command depends on the order of its fields",
    tests: ["tests/unit/codec/value_hash_test.ts"],
    patches: [{
      find: `lowSum = (lowSum + own.low) | 0;`,
      replace: `lowSum = (31 * lowSum + own.low) | 0;`,
    }],
  },
  {
    id: "gap-in-the-log-applied",
    hazard: "H37",
    what: "a machine applies entries although earlier ones are missing",
    tests: ["tests/unit/rsm/machine_runner_test.ts"],
    patches: [{
      find: `if (index !== next) {`,
      replace: `if (index < next) {`,
    }],
  },
  {
    id: "numbers-skipped-again",
    hazard: "H57",
    what: "a restarted machine with its own disk skips numbers a second time",
    tests: ["tests/unit/rsm/machine_runner_test.ts"],
    patches: [{
      find: `this.#planControl(control, entry, isOnDisk ? undefined : batch);`,
      replace: `this.#planControl(control, entry, batch);`,
    }],
  },
  {
    id: "surplus-result-accepted",
    hazard: "H105",
    what: "a machine can return more results than it received commands",
    tests: ["tests/unit/rsm/machine_runner_test.ts"],
    patches: [{
      find: `if (results.length !== commandCount) {`,
      replace: `if (results.length < commandCount) {`,
    }],
  },
  {
    id: "damaged-sessions-restored",
    hazard: "H60, H70",
    what: "the checksum of the sessions in a snapshot is not verified",
    tests: ["tests/unit/rsm/runner_snapshots_test.ts"],
    patches: [{
      find: `frame[1] !== sessions.checksum() || `,
      replace: ``,
    }],
  },
  {
    id: "witness-with-a-state",
    hazard: "H89",
    what: "a member whose log is missing commands still answers queries",
    tests: ["tests/unit/host/membership/witness_test.ts"],
    patches: [{
      find: `if (entry.type === "omitted") this.#isMissingCommands = true;`,
      replace: ``,
    }],
  },
  {
    id: "results-not-in-snapshots",
    hazard: "H70, H102",
    what: "a retry gets no result after a snapshot was restored",
    tests: ["tests/unit/rsm/runner_snapshots_test.ts"],
    patches: [{
      find: `results: this.#results.capture(),`,
      replace: `results: [],`,
    }],
  },
];
