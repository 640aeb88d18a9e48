/**
 * Bugs in the host: in storage writes, in the checks of received messages, and
 * when it applies entries, transfers snapshots or starts members.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const TOMBSTONES = "src/host/startup/tombstones.ts";

/** Storage writes, ticks and suspended clocks. */
const ENGINE_MUTANTS: readonly Mutant[] = [
  {
    id: "stalled-rewrite-keeps-its-slot",
    hazard: "H110",
    what: "groups without a quorum block the migrations of all others",
    tests: ["tests/unit/host/member/timeouts_test.ts"],
    patches: [{
      find: `this.#checkSoon, MAX_STEP_MS)`,
      replace: `this.#checkSoon, 40 * MAX_STEP_MS)`,
    }],
  },
  {
    id: "cooldown-ends-before-the-tick",
    hazard: "H110",
    what: "a second long call can begin before the overdue tick",
    tests: ["tests/unit/host/limits/turn_budget_test.ts"],
    patches: [{
      find: `if (this.#cooldownTicks > 0) this.#coolDown();`,
      replace: `if (this.#cooldownTicks < 0) this.#coolDown();`,
    }],
  },
  {
    id: "refused-queue-loses-its-place",
    hazard: "H110",
    what: "the first source of work in a turn starves the others",
    tests: ["tests/unit/host/limits/turn_budget_test.ts"],
    patches: [{
      find: `this.#owed.size === 0 || this.#owed.has(queue)`,
      replace: `this.#owed.size >= 0`,
    }],
  },
  {
    id: "queries-starve-applying",
    hazard: "H110",
    what: "one slice of entries is applied per slow query",
    tests: ["tests/unit/host/limits/turn_budget_test.ts"],
    patches: [{
      find: `endedAt + (endedAt - startedAt)`,
      replace: `startedAt`,
    }],
  },
  {
    id: "message-one-write-early",
    hazard: "H45, §3.8",
    what: "messages wait only for the previous write, not for their own",
    tests: ["tests/unit/host/engine/failing_storage_test.ts"],
    patches: [{
      find: `if (written && number > this.#durableNumber) break;`,
      replace: `if (written && number > this.#durableNumber + 1) break;`,
    }],
  },
  {
    id: "write-ends-for-the-wrong-member",
    hazard: "H45",
    what:
      "each member of a shared write gets the write number of the last member",
    tests: [
      "tests/unit/host/engine/write_pipeline_test.ts",
      "tests/unit/host/engine/write_batching_test.ts",
    ],
    patches: [{
      find: `owners[next]?.written(numbers[next] ?? 0);`,
      replace: `owners[next]?.written(numbers.at(-1) ?? next);`,
    }],
  },
  {
    id: "flush-as-the-last-member-wants",
    hazard: "H45, H59",
    what: "a shared write is flushed only if its last member requires a flush",
    tests: [
      "tests/unit/host/engine/write_pipeline_test.ts",
      "tests/unit/host/engine/write_batching_test.ts",
    ],
    patches: [{
      find: `if (options.sync) batch.sync = true;`,
      replace: `batch.sync = options.sync;`,
    }],
  },
  {
    id: "gathered-writes-lost",
    hazard: "H39",
    what: "writes that wait for a running write are lost when it ends",
    tests: [
      "tests/unit/host/engine/write_pipeline_test.ts",
      "tests/unit/host/engine/write_batching_test.ts",
    ],
    patches: [{
      find: `this.#inFlight = null;
    for (const pass of barriers`,
      replace: `this.#inFlight = null;
    this.#pending = emptyBatch();
    for (const pass of barriers`,
    }],
  },
  {
    id: "write-after-a-failure",
    hazard: "H44",
    what: "a host continues to write after its storage has failed",
    tests: [
      "tests/unit/host/engine/write_pipeline_test.ts",
      "tests/unit/host/engine/failing_storage_test.ts",
    ],
    patches: [{
      find: `    this.#failed = true;
`,
      replace: ``,
    }],
  },
  {
    id: "configuration-not-stored",
    hazard: "H69, H88",
    what: "a member does not store a configuration that it has applied",
    tests: [
      "tests/unit/host/membership/applied_changes_test.ts",
      "tests/unit/host/peers/moving_test.ts",
    ],
    patches: [{
      find: `this.#parts.durability.storeConf({ index: entry.index, conf });`,
      replace: ``,
    }],
  },
  {
    id: "unreadable-log-ignored",
    hazard: "H42",
    what: "a member ignores a failed read of entries that it must apply",
    tests: [
      "tests/unit/host/member/loads_from_storage_test.ts",
      "tests/unit/host/member/loads_test.ts",
    ],
    patches: [{
      find: `else if (load.through > core.appliedIndex) context.fail(error);`,
      replace: ``,
    }],
  },
  {
    id: "clock-jump-kept-quiet",
    hazard: "H117",
    what: "members keep their leases after the clock was suspended",
    tests: [
      "tests/unit/host/engine/lease_guard_test.ts",
      "tests/unit/host/reads/lease_test.ts",
    ],
    patches: [{
      find:
        `for (const member of this.turns.members.values()) member.clockJumped();`,
      replace: ``,
    }],
  },
  {
    id: "tick-before-messages",
    hazard: "H116",
    what:
      "a host processes a late tick before the messages that arrived earlier",
    tests: ["tests/unit/host/engine/write_batching_test.ts"],
    patches: [{
      find: `this.#deliver(now);
    if (ticks.run(now, this.#tick)) this.request();`,
      replace: `if (ticks.run(now, this.#tick)) this.request();
    this.#deliver(now);`,
    }],
  },
];

/** Bugs in the checks that verify the sender of a message. */
const PEER_MUTANTS: readonly Mutant[] = [
  {
    id: "repeated-proposal-appended",
    hazard: "H102, H104",
    what: "a leader appends a proposal twice if the network delivers it twice",
    tests: ["tests/unit/host/writes/outcomes_test.ts"],
    patches: [{
      find: `return countIds(run.missing) < countIds(missing);`,
      replace: `return true;`,
    }],
  },
  {
    id: "earlier-run-forgotten",
    hazard: "H102",
    what: "a leader appends a duplicate from before a restart of its sender",
    tests: ["tests/unit/host/writes/outcomes_test.ts"],
    patches: [{
      find: `const MAX_RUNS = 8;`,
      replace: `const MAX_RUNS = 1;`,
    }],
  },
  {
    id: "member-believed-anywhere",
    hazard: "H58, H131",
    what: "a host accepts messages of a member from any address",
    tests: [
      "tests/unit/host/health/message_gate_test.ts",
      "tests/unit/host/peers/moving_test.ts",
    ],
    patches: [{
      find: `if (!hasArrived && !hasMoved) return "wrongAddress";`,
      replace: `if (!hasArrived && !hasMoved) return null;`,
    }],
  },
  {
    id: "replaced-disk-believed",
    hazard: "H80",
    what:
      "a host accepts messages of a member whose data directory was replaced",
    tests: ["tests/unit/host/member/data_directory_test.ts"],
    patches: [{
      find: `) return "replacedDisk";`,
      replace: `) peer.ackedStorageId = null;`,
    }],
  },
  {
    id: "other-group-believed",
    hazard: "H87",
    what: "a member accepts messages of another group with the same id",
    tests: ["tests/unit/host/startup/bootstrap_mistakes_test.ts"],
    patches: [{
      find: `if (this.#isOtherCluster(clusterId)) return "otherGroup";`,
      replace: ``,
    }],
  },
  {
    id: "vote-for-both-copies",
    hazard: "H58",
    what: "two copies of a moved member both get a vote in the same term",
    tests: [
      "tests/unit/host/peers/moving_test.ts",
      "tests/integration/host/peers/moved_elections_test.ts",
    ],
    patches: [{
      find: `this.#isSecondProcess(peer, sender, message)`,
      replace: `false`,
    }],
  },
  {
    id: "removed-member-stays",
    hazard: "H79, H09",
    what: "a member does not stop after it learned of its removal",
    tests: ["tests/unit/host/membership/membership_test.ts"],
    patches: [{
      find: `this.#finish(removalReason(this.context.name, removal, readmit));`,
      replace: `removalReason(this.context.name, removal, readmit);`,
    }],
  },
];

/** Bugs in how a member applies entries. */
const APPLY_MUTANTS: readonly Mutant[] = [
  {
    id: "applies-to-a-replaced-state",
    hazard: "H67, H73",
    what:
      "entries after a snapshot are applied before the snapshot is restored",
    tests: ["tests/unit/host/snapshots/installing_test.ts"],
    patches: [{
      find: `this.#isHeld = true;
    this.#batches = [];`,
      replace: `this.#batches = [];`,
    }],
  },
  {
    id: "applies-overlap",
    hazard: "H123",
    what: "a machine gets new entries before it has applied the previous ones",
    tests: ["tests/unit/host/raft_group_test.ts"],
    patches: [{
      find: `return this.#running === null && !this.#isHeld;`,
      replace: `return !this.#isHeld;`,
    }],
  },
  {
    id: "batch-applied-from-its-middle",
    hazard: "H37",
    what: "a member skips the first entries of a batch",
    tests: ["tests/unit/host/context/applier_test.ts"],
    patches: [{
      find: `this.#batches.shift();
      this.#taken = 0;`,
      replace: `this.#batches.shift();`,
    }],
  },
];

/** Snapshots of the host. */
const TRANSFER_OF_STATE_MUTANTS: readonly Mutant[] = [
  {
    id: "snapshot-said-taken-too-early",
    hazard: "H75",
    what: "a snapshot is acknowledged before the machine has restored it",
    tests: [
      "tests/unit/host/snapshots/receiving_test.ts",
      "tests/unit/host/snapshots/installing_test.ts",
    ],
    patches: [{
      find:
        `await unlessAborted(incoming.installed.promise, incoming.controller.signal);`,
      replace: ``,
    }],
  },
  {
    id: "snapshot-installed-before-stored",
    hazard: "H54, H75",
    what: "the core installs a snapshot before its data is stored",
    tests: ["tests/unit/host/snapshots/receiving_test.ts"],
    patches: [{
      find: `await this.#store(incoming);
      await this.#install(incoming);`,
      replace: `await this.#install(incoming);
      await this.#store(incoming);`,
    }],
  },
  {
    id: "snapshot-resumed-by-index",
    hazard: "H65",
    what: "a transfer resumes with data of another snapshot at the same index",
    tests: ["tests/unit/host/snapshots/receiver_test.ts"],
    patches: [{
      find: `const { token } = transfer;`,
      replace: `const token = \`\${transfer.meta.index}\`;`,
    }],
  },
  {
    id: "resumed-snapshot-from-its-start",
    hazard: "H65",
    what: "a resumed transfer receives the first part of the snapshot again",
    tests: ["tests/unit/host/snapshots/resuming_test.ts"],
    patches: [{
      find: `const chunks = transfer.chunks(writer.offset);`,
      replace: `const chunks = transfer.chunks();`,
    }],
  },
  {
    id: "short-snapshot-sent-as-whole",
    hazard: "H65",
    what: "a leader sends an incomplete stored snapshot as a complete one",
    tests: ["tests/unit/host/snapshots/sender_test.ts"],
    patches: [{
      find: `if (end < reader.bytes) throw tooShort(reader, end);`,
      replace: `if (end < 0) throw tooShort(reader, end);`,
    }],
  },
  {
    id: "lost-snapshot-reported-taken",
    hazard: "H75, H34",
    what: "a failed snapshot transfer is reported to the core as successful",
    tests: ["tests/unit/host/snapshots/sender_test.ts"],
    patches: [{
      find: `core.reportSnapshot(to, false);`,
      replace: `core.reportSnapshot(to, true);`,
    }],
  },
  {
    id: "log-cut-behind-a-transfer",
    hazard: "H66",
    what: "a leader drops entries that a follower needs after its snapshot",
    tests: [
      "tests/unit/host/snapshots/following_test.ts",
      "tests/integration/host/snapshots/sockets_test.ts",
    ],
    patches: [{
      find: `      this.#sender?.pinnedIndex ?? Infinity,
`,
      replace: ``,
    }],
  },
  {
    id: "log-cut-before-the-snapshot",
    hazard: "H54",
    what: "the log is compacted before the snapshot is stored",
    tests: ["tests/unit/host/snapshots/taking_test.ts"],
    patches: [{
      find: `const bytes = await this.#store(run);
      this.#context.inTurn(() => this.#stored(run, bytes));`,
      replace: `this.#context.inTurn(() => this.#stored(run, 0));
      await this.#store(run);`,
    }],
  },
  {
    id: "state-captured-during-a-restore",
    hazard: "H68",
    what: "a snapshot is captured while another one is still being restored",
    tests: ["tests/unit/host/snapshots/backup_test.ts"],
    patches: [{
      find:
        `const isSettled = runner.appliedIndex === index && !applier.isBusy &&`,
      replace: `const isSettled = !applier.isBusy &&`,
    }],
  },
  {
    id: "due-snapshot-forgotten",
    hazard: "H72",
    what: "a failed snapshot resets the counter of entries for the next one",
    tests: ["tests/unit/host/snapshots/receiving_test.ts"],
    patches: [{
      find: `      this.#entries += run.entries;
      this.#bytes += run.bytes;
`,
      replace: ``,
    }],
  },
];

/** Bugs in how a host starts its members. */
const START_MUTANTS: readonly Mutant[] = [
  {
    id: "tombstones-lost",
    hazard: "H80",
    what: "the ids of destroyed members are lost when their log is rewritten",
    tests: ["tests/unit/host/startup/tombstones_test.ts"],
    patches: [{
      find: `const kept = isVoid ? this.#all() : [];`,
      replace: `const kept = isVoid ? this.#all().slice(0, 0) : [];`,
    }],
  },
  {
    id: "start-with-an-older-configuration",
    hazard: "H69",
    what: "a member starts with a configuration older than its snapshot's",
    tests: ["tests/unit/host/snapshots/starting_test.ts"],
    patches: [{
      find:
        `return conf !== undefined && conf.index > snapshot.index ? conf : snapshot;`,
      replace: `return conf ?? snapshot;`,
    }],
  },
  {
    id: "initial-members-disagree",
    hazard: "H87",
    what:
      "initial members with differently ordered member lists create two groups",
    tests: [
      "tests/unit/host/startup/bootstrap_mistakes_test.ts",
      "tests/unit/host/raft_host/starting_test.ts",
    ],
    patches: [{
      find: `.sort((left, right) => left.id - right.id);`,
      replace: `;`,
    }],
  },
];

/** Comparisons of the members' states. */
const DIVERGENCE_MUTANTS: readonly Mutant[] = [
  {
    id: "copied-state-gets-a-vote",
    hazard: "H127",
    what:
      "a state from another member's snapshot votes like an independent one",
    tests: ["tests/unit/host/health/diverged_test.ts"],
    patches: [{
      find: `this.computedBy = restored.computedBy;`,
      replace: `this.computedBy = [];`,
    }],
  },
  {
    id: "divergence-forgotten-at-restart",
    hazard: "H127",
    what: "a new process starts a member that has stopped with a wrong state",
    tests: ["tests/unit/host/health/diverged_test.ts"],
    patches: [{
      file: TOMBSTONES,
      find: `const record = parseHostRecord(entry);`,
      replace: `const record = parseHostRecord(entry);
        if ("divergence" in record) continue;`,
    }],
  },
];

/** All mutants of this file. */
export const HOSTS: readonly Mutant[] = [
  ...ENGINE_MUTANTS,
  ...PEER_MUTANTS,
  ...APPLY_MUTANTS,
  ...TRANSFER_OF_STATE_MUTANTS,
  ...START_MUTANTS,
  ...DIVERGENCE_MUTANTS,
];
