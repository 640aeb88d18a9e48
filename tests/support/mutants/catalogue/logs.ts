/**
 * Bugs in the write-ahead log and in the stored snapshots.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const COMPACTION = "storage/wal/compaction.ts";
const SEGMENT = "storage/wal/segment.ts";

const CRASH_TESTS: readonly string[] = [
  "tests/integration/verify/crash/crash_states_test.ts",
];
const DAMAGE_TESTS: readonly string[] = [
  "tests/integration/storage/wal/damage_test.ts",
];
const CONTRACT_TESTS: readonly string[] = [
  "tests/integration/storage/wal/contract_test.ts",
];

/** Flushes and failed writes. */
const FLUSH_MUTANTS: readonly Mutant[] = [
  {
    id: "write-resolves-before-its-flush",
    hazard: "H45",
    what: "a write resolves before its flush has ended",
    tests: CRASH_TESTS,
    patches: [{
      find: `if (this.#options.flush === "fdatasync") await this.#sync();`,
      replace: `if (this.#options.flush === "fdatasync") void this.#sync();`,
    }],
  },
  {
    id: "caller-joins-the-running-flush",
    hazard: "H45, H59",
    what: "a call resolves with a flush that began before the call",
    tests: ["tests/unit/storage/common/io_queue_test.ts", ...CONTRACT_TESTS],
    patches: [{
      find: `    return outcome.promise;`,
      replace: `    return (this.#running ?? outcome).promise;`,
    }],
  },
  {
    id: "full-segment-not-flushed",
    hazard: "H52",
    what: "a new segment is written before the previous one is durable",
    tests: CRASH_TESTS,
    patches: [{
      find: `this.#put(builder, type);
    await this.#sync();`,
      replace: `this.#put(builder, type);`,
    }],
  },
  {
    id: "log-goes-on-after-a-failed-flush",
    hazard: "H44",
    what: "the log accepts writes after a failed flush",
    tests: ["tests/unit/storage/wal/faults_test.ts"],
    patches: [{
      find: `    this.#failure ??= reason;
`,
      replace: ``,
    }],
  },
  {
    id: "log-written-after-the-lock-is-lost",
    hazard: "H58",
    what: "a write succeeds although another process has taken the lock",
    tests: ["tests/integration/storage/node/lock_test.ts"],
    patches: [{
      find: `this.#lock.confirm();
    this.#checkFiles?.();
    builder.clear();`,
      replace: `this.#checkFiles?.();
    builder.clear();`,
    }],
  },
  {
    id: "refused-batch-half-kept",
    hazard: "–",
    what: "a rejected batch still changes the log bounds of some groups",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `const checked = checkBatch(batch, this.#contentsOf);`,
      replace:
        `const checked = batch.flatMap((one) => checkBatch([one], this.#contentsOf)
      .map((it) => (this.#set(one.group, it.contents), it)));`,
    }],
  },
];

/** Bugs in the creation, replacement and deletion of files. */
const NAME_MUTANTS: readonly Mutant[] = [
  {
    id: "renamed-file-not-durable",
    hazard: "H51",
    what: "the directory is not flushed after a file is replaced",
    tests: ["tests/unit/storage/wal/shutdown_marker_test.ts"],
    patches: [{
      find: `await retryWhileHeld(() => fileSystem.rename(temporary, path));
  await fileSystem.syncDirectory(dirname(path));`,
      replace:
        `await retryWhileHeld(() => fileSystem.rename(temporary, path));`,
    }],
  },
  {
    id: "new-segment-name-not-durable",
    hazard: "H51",
    what: "the directory is not flushed after a segment is created",
    tests: CRASH_TESTS,
    patches: [{
      file: SEGMENT,
      find: `await fileSystem.syncDirectory(directory);`,
      replace: ``,
    }],
  },
  {
    id: "segment-named-before-it-is-durable",
    hazard: "H51",
    what: "a segment gets its final name before its header is durable",
    tests: CRASH_TESTS,
    patches: [{
      find: `await fileSystem.sync(file);
    confirmTemporary?.();`,
      replace: `confirmTemporary?.();`,
    }],
  },
  {
    id: "segment-removed-too-early",
    hazard: "H54",
    what: "a segment is deleted before the record that frees it is durable",
    tests: [...CRASH_TESTS, "tests/unit/storage/wal/compaction_test.ts"],
    patches: [{
      file: COMPACTION,
      find: `await writer.flushed();`,
      replace: ``,
    }],
  },
];

/** Bugs when a log is opened after a crash, a clean close or damage. */
const OPENING_MUTANTS: readonly Mutant[] = [
  {
    id: "torn-tail-kept",
    hazard: "H47, H53",
    what: "the remains of an unfinished write stay at the end of the log",
    tests: DAMAGE_TESTS,
    patches: [{
      find: `await fillWithZeros(fileSystem, file, from, dirtyEnd);`,
      replace: ``,
    }],
  },
  {
    id: "frame-checksum-not-compared",
    hazard: "H47",
    what: "recovery accepts a frame that was only partly written",
    tests: DAMAGE_TESTS,
    patches: [{
      find: `return sum === head.bodyChecksum ? head : undefined;`,
      replace: `return sum >= 0 ? head : undefined;`,
    }],
  },
  {
    id: "damage-taken-for-a-torn-tail",
    hazard: "H48",
    what:
      "recovery cuts the log at a damaged frame although valid frames follow",
    tests: ["tests/integration/storage/wal/bit_rot_test.ts"],
    patches: [{
      find: `if (remains.frameAt !== undefined) {`,
      replace: `if (remains.frameAt === from) {`,
    }],
  },
  {
    id: "lost-end-unnoticed",
    hazard: "H47, H61",
    what: "the log opens although its end was lost after a clean close",
    tests: ["tests/unit/storage/wal/shutdown_marker_test.ts"],
    patches: [{
      find: `if (endsAtMarker) return;`,
      replace: `if (endsAtMarker || found.offset > 0) return;`,
    }],
  },
  {
    id: "shutdown-marker-outlives-the-restart",
    hazard: "H47",
    what:
      "the log does not delete its clean-shutdown marker before the next write",
    tests: ["tests/unit/storage/wal/shutdown_marker_test.ts"],
    patches: [{
      find: `await removeShutdownMarker(this.#options.place);`,
      replace: `void removeShutdownMarker;`,
    }],
  },
  {
    id: "no-vote-read-as-vote",
    hazard: "H15",
    what: "a stored state without a vote is read as a vote for member 0",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `vote: bytes[at + 24] === 1 ? getU64(view, at + 8) : null,`,
      replace:
        `vote: bytes[at + 24] === undefined ? null : getU64(view, at + 8),`,
    }],
  },
];

/** Bugs in the state that the log keeps for each group. */
const GROUP_MUTANTS: readonly Mutant[] = [
  {
    id: "replaced-end-rises-again",
    hazard: "H53",
    what: "old entries after a shorter replacement remain in the log",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `const lastIndex = first + count - 1;`,
      replace:
        `const lastIndex = Math.max(bounds.lastIndex, first + count - 1);`,
    }],
  },
  {
    id: "replaced-term-stays",
    hazard: "H53, H29",
    what: "the term of a replaced entry remains in the table of terms",
    tests: ["tests/unit/storage/wal/recovery_test.ts"],
    patches: [{
      find: `?.firstIndex ?? 0) >= index) count--;`,
      replace: `?.firstIndex ?? 0) > index) count--;`,
    }],
  },
  {
    id: "installed-snapshot-keeps-other-log",
    hazard: "H67, H64",
    what: "entries that contradict an installed snapshot remain in the log",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `if (holdsEntry(bounds, snapshot)) return`,
      replace: `if (index <= bounds.lastIndex) return`,
    }],
  },
  {
    id: "old-configuration-in-checkpoints",
    hazard: "H69",
    what: "a checkpoint contains an outdated configuration",
    tests: ["tests/unit/storage/wal/recovery_test.ts"],
    patches: [{
      find: `state.conf = readConf(record);
        state.encoded = undefined;`,
      replace: `state.conf = readConf(record);`,
    }],
  },
];

/** Reading of entries. */
const READING_MUTANTS: readonly Mutant[] = [
  {
    id: "spoilt-entry-served",
    hazard: "H60",
    what: "a read does not verify the checksum of an entry",
    tests: [...DAMAGE_TESTS, "tests/integration/storage/wal/bit_rot_test.ts"],
    patches: [{
      find: `record.group === group &&
      isIntact(record, source.recordSeed);`,
      replace: `record.group === group;`,
    }],
  },
  {
    id: "misplaced-entry-served",
    hazard: "H61",
    what: "a read accepts an older record in the place of an entry",
    tests: DAMAGE_TESTS,
    patches: [{
      find: `const isExpected = record.checksum === place.checksum &&`,
      replace: `const isExpected =`,
    }],
  },
];

/** Stored snapshots. */
const STORED_SNAPSHOT_MUTANTS: readonly Mutant[] = [
  {
    id: "log-cut-beyond-its-snapshot",
    hazard: "H54",
    what: "a group can drop entries that no snapshot contains",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `if (!Number.isSafeInteger(through) || through > index) {`,
      replace: `if (!Number.isSafeInteger(through) || index < 0) {`,
    }],
  },
  {
    id: "snapshot-installed-without-data",
    hazard: "H54",
    what: "a write can install a snapshot whose data is not stored",
    tests: CONTRACT_TESTS,
    patches: [{
      find: `requireData(before, group, write.snapshot);`,
      replace: `before && (void requireData, newestSnapshot(before));`,
    }],
  },
  {
    id: "waiting-snapshot-counts",
    hazard: "H54, H63",
    what:
      "a snapshot becomes current although its last entry is not in the log",
    tests: ["tests/unit/storage/wal/snapshots/storage_test.ts"],
    patches: [{
      find: `if (!holdsEntry(before.bounds, meta)) return`,
      replace: `if (!holdsEntry(before.bounds, meta) && meta.index < 0) return`,
    }],
  },
  {
    id: "group-created-over-old-snapshots",
    hazard: "H54",
    what: "a group is created while the snapshots of a destroyed one are left",
    tests: [
      "tests/unit/storage/wal/snapshots/storage_test.ts",
    ],
    patches: [{
      find: `if (this.#leaving.has(group)) {`,
      replace: `if (this.#leaving.has(-group)) {`,
    }],
  },
  {
    id: "old-snapshot-removed-too-early",
    hazard: "H54",
    what: "an old snapshot is deleted while a restart may still need it",
    tests: [
      "tests/unit/storage/wal/snapshots/storage_test.ts",
      "tests/integration/verify/crash/crash_states_test.ts",
    ],
    patches: [{
      find: `await settled();
    if (
`,
      replace: `void settled;
    if (
`,
    }],
  },
  {
    id: "snapshot-named-before-it-is-durable",
    hazard: "H51, H54",
    what: "a snapshot gets its final name before its footer is durable",
    tests: ["tests/unit/storage/wal/snapshots/crash_test.ts"],
    patches: [{
      find:
        `await writeFullyLater(this.#fileSystem, this.#file, bytes, position);
    await this.sync();`,
      replace:
        `await writeFullyLater(this.#fileSystem, this.#file, bytes, position);`,
    }],
  },
  {
    id: "transfer-of-another-token-resumed",
    hazard: "H65",
    what: "a partial snapshot is resumed for a transfer with another token",
    tests: ["tests/unit/storage/wal/snapshots/resume_test.ts"],
    patches: [{
      find: `.encode(token)`,
      replace: `.encode("token")`,
    }],
  },
  {
    id: "spoilt-snapshot-served",
    hazard: "H60",
    what: "a read does not verify the checksum of a stored snapshot chunk",
    tests: ["tests/unit/storage/wal/snapshots/damage_test.ts"],
    patches: [{
      find: `if (view.getUint32(4, true) !== sum) {`,
      replace: `if (sum < 0) {`,
    }],
  },
];

/** All mutants of this file. */
export const LOGS: readonly Mutant[] = [
  ...FLUSH_MUTANTS,
  ...NAME_MUTANTS,
  ...OPENING_MUTANTS,
  ...GROUP_MUTANTS,
  ...READING_MUTANTS,
  ...STORED_SNAPSHOT_MUTANTS,
];
