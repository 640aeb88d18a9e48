/**
 * Bugs in snapshots, reads and leadership transfers.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const REPLICATION = "src/core/replication.ts";
const STEP = "src/core/step.ts";
const TICK = "src/core/tick.ts";

/** Snapshots. */
const SNAPSHOT_MUTANTS: readonly Mutant[] = [
  {
    id: "contradicting-snapshot-acknowledged",
    hazard: "H64",
    what: "a member acknowledges a snapshot that contradicts a committed entry",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `index = conflictAt(log, message.snapshot);`,
      replace: ``,
    }],
  },
  {
    id: "conflicting-snapshot-stored",
    hazard: "H145",
    what: "a snapshot is stored although it contradicts a committed entry",
    tests: ["tests/unit/host/snapshots/receiving_test.ts"],
    patches: [{
      find: `snapshot.term < (core.termAt(core.commitIndex) ?? 0)`,
      replace: `false`,
    }],
  },
  {
    id: "conflicting-read-index",
    hazard: "H145",
    what: "a member reads at the index of a leader with another log",
    tests: ["tests/unit/core/log_conflict_test.ts"],
    patches: [{
      find: `index = conflictAt(log, message);`,
      replace: ``,
    }],
  },
  {
    id: "uncommitted-conflict-stops",
    hazard: "H145",
    what: "a deposed leader's uncommitted entry stops a member",
    tests: ["tests/unit/core/log_conflict_test.ts"],
    patches: [{
      find: `if (index <= committed) raft.conflict`,
      replace: `raft.conflict`,
    }],
  },
  {
    id: "term-led-twice",
    hazard: "H145",
    what: "a member follows the second leader of a term",
    tests: ["tests/unit/host/health/log_conflict_test.ts"],
    patches: [{
      find: `if (Math.min(rival, start.index) > restoredThrough) {`,
      replace: `if (false) {`,
    }],
  },
  {
    id: "term-starts-ignored",
    hazard: "H145",
    what: "a leader with a compacted log overwrites committed entries",
    tests: ["tests/unit/host/health/log_conflict_test.ts"],
    patches: [{
      find:
        `index = Math.min(index, conflictAt(log, before), conflictAt(log, start));`,
      replace: ``,
    }],
  },
  {
    id: "unsent-entries-acknowledged",
    hazard: "H145",
    what: "a member acknowledges entries that a rival of its leader has sent",
    tests: ["tests/unit/host/health/log_conflict_test.ts"],
    patches: [{
      find: `return refuseUnsent(raft, message);`,
      replace: `return false;`,
    }],
  },
  {
    id: "log-conflict-forgotten",
    hazard: "H145",
    what: "a member whose log conflicts starts again",
    tests: ["tests/unit/host/health/log_conflict_test.ts"],
    patches: [{
      find: `tasks.start(save({ index, message, isLogConflict: true }));`,
      replace: ``,
    }],
  },
  {
    id: "self-listed-grows",
    hazard: "H146",
    what: "a member that lists only itself adds others",
    tests: ["tests/unit/host/startup/discovery_test.ts"],
    patches: [{
      find: `this.#context.settings.mustStayAlone`,
      replace: `false`,
    }],
  },
  {
    id: "self-listed-starts",
    hazard: "H146",
    what: "a member that lists only itself starts in a larger group",
    tests: ["tests/unit/host/startup/discovery_test.ts"],
    patches: [{
      find: `conf.addresses.length > 1`,
      replace: `false`,
    }],
  },
  {
    id: "stale-snapshot-installed",
    hazard: "H63",
    what: "a member installs a snapshot that is older than its commit index",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `if (snapshot.index <= log.commitIndex) return false;`,
      replace: `if (snapshot.index <= 0) return false;`,
    }],
  },
  {
    id: "snapshot-replaces-equal-log",
    hazard: "H63",
    what:
      "a snapshot deletes later entries although the log already matches it",
    patches: [{
      find: `if (log.matches(snapshot)) return false;`,
      replace: ``,
    }],
  },
  {
    id: "snapshot-keeps-old-conf",
    hazard: "H69",
    what: "a member that installs a snapshot keeps its old configuration",
    patches: [{
      find: `raft.tracker.switchTo(snapshot.conf, raft.log.lastIndex);`,
      replace: ``,
    }],
  },
  {
    id: "snapshot-with-present-conf",
    hazard: "H68, H69",
    what: "a leader sends an older snapshot with the current configuration",
    tests: ["tests/unit/core/snapshot_test.ts"],
    patches: [{
      find: `term: raft.term,
    snapshot,`,
      replace: `term: raft.term,
    snapshot: { ...snapshot, conf: raft.tracker.conf },`,
    }],
  },
  {
    id: "snapshot-for-unknown-peers",
    hazard: "H69",
    what:
      "a member installs a snapshot whose configuration does not contain it",
    patches: [{
      find: `return allMembers(snapshot.conf).includes(raft.id) ||
    !raft.tracker.progress.has(raft.id);`,
      replace: `return allMembers(snapshot.conf).length > 0;`,
    }],
  },
  {
    id: "stream-not-resumed-after-snapshot",
    hazard: "H34",
    what:
      "a leader sends no more entries after a follower installed a snapshot",
    patches: [{
      find: `} else if (progress.matchIndex + 1 >= raft.log.firstIndex) {
    progress.becomeReplicate();
  }`,
      replace: `}`,
    }],
  },
  {
    id: "failed-snapshot-believed",
    hazard: "H34, H75",
    what: "a leader treats a failed snapshot transfer as successful",
    tests: ["tests/unit/core/snapshot_test.ts"],
    patches: [{
      find: `if (!ok) progress.pendingSnapshotIndex = 0;`,
      replace: ``,
    }],
  },
  {
    id: "boundary-term-lost",
    hazard: "H25, H29",
    what: "the log forgets the term of the last compacted entry",
    patches: [{
      find: `this.prev = { term, index: through };`,
      replace: `this.prev = { term: 0, index: through };`,
    }],
  },
];

/** Reads without a write. */
const READ_MUTANTS: readonly Mutant[] = [
  {
    id: "read-before-commit-in-term",
    hazard: "H93, §6.4",
    what:
      "a new leader serves reads before it has committed an entry of its term",
    checkers: {
      kind: "safety",
      overrides: {
        clients: { count: 4, thinkMs: 100 },
        protocol: { kinds: ["transfer"], gapMs: 600, leaseRate: 0 },
      },
    },
    patches: [{
      find: `if (!raft.committedInTerm) {`,
      replace: `if (raft.id === 0) {`,
    }],
  },
  {
    id: "read-without-quorum",
    hazard: "H94",
    what: "a leader serves reads without confirming its leadership",
    patches: [{
      find: `  readOnly.add(request, log.commitIndex);`,
      replace: `  respondToRead(raft, request, log.commitIndex);`,
    }],
  },
  {
    id: "read-confirmed-by-lost-log",
    hazard: "H80",
    what: "a member that lost its log confirms reads",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find:
        `tracker.progress.get(id)?.lostLog === true ? 0 : readOnly.ackedBy(id)`,
      replace: `readOnly.ackedBy(id)`,
    }],
  },
  {
    id: "read-joins-open-round",
    hazard: "H96",
    what: "responds to an earlier heartbeat round confirm a new read",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find:
        `this.#pending.push({ from, context, round: this.#round + 1, index });`,
      replace: `const round = this.#pending.at(-1)?.round ?? this.#round + 1;
    this.#pending.push({ from, context, round, index });`,
    }],
  },
  {
    id: "read-confirmed-by-any-answer",
    hazard: "H96",
    what: "a response to an old heartbeat confirms the newest round of reads",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find:
        `if (message.round > 0) confirmReads(raft, message.from, message.round);`,
      replace:
        `confirmReads(raft, message.from, raft.readOnly.ackedBy(raft.id));`,
    }],
  },
  {
    id: "read-confirmed-by-learners",
    hazard: "H100",
    what: "a leader counts learners when it confirms a read",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find: `const confirmed = tracker.quorumIndex(ackedBy);`,
      replace: `const confirmed = tracker.members.map(readOnly.ackedBy)
    .sort((a, b) => b - a)[tracker.conf.voters.length >> 1] ?? 0;`,
    }],
  },
  {
    id: "read-confirmed-by-one-half",
    hazard: "H94, §4.3",
    what: "the new half of a joint configuration confirms a read alone",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find: `const confirmed = tracker.quorumIndex(ackedBy);`,
      replace: `const { voters } = tracker.conf;
  const confirmed = voters.map(readOnly.ackedBy)
    .sort((a, b) => b - a)[voters.length >> 1] ?? 0;`,
    }],
  },
  {
    id: "read-alone-in-joint",
    hazard: "H94, §4.3",
    what: "a leader reads without the old half if it is alone in the new half",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find: `[...voters, ...votersOutgoing].every((id) => id === raft.id);`,
      replace: `voters.every((id) => id === raft.id);`,
    }],
  },
  {
    id: "read-at-applied-index",
    hazard: "H93",
    what: "a read waits for the leader's applied index, not its commit index",
    tests: ["tests/unit/core/read_test.ts"],
    patches: [{
      find: `  readOnly.add(request, log.commitIndex);`,
      replace: `  readOnly.add(request, log.appliedIndex);`,
    }],
  },
  {
    id: "held-reads-forgotten",
    hazard: "H98",
    what: "reads that wait for the first commit of a term are never responded",
    patches: [{
      find: `releaseHeldReads(raft);`,
      replace: ``,
    }],
  },
];

/** Transfers of leadership. */
const TRANSFER_MUTANTS: readonly Mutant[] = [
  {
    id: "writes-during-transfer",
    hazard: "H112",
    what: "a leader accepts proposals during a leadership transfer",
    patches: [{
      file: REPLICATION,
      find: `if (raft.transferTarget !== null || isHandingOver(raft)) {`,
      replace: `if (isHandingOver(raft)) {`,
    }],
  },
  {
    id: "transfer-never-aborted",
    hazard: "H113",
    what: "a leader never gives up a failed leadership transfer",
    patches: [{
      file: TICK,
      find: `raft.transferTarget = null;`,
      replace: ``,
    }],
  },
  {
    id: "transfer-before-caught-up",
    hazard: "§3.10, H112",
    what: "the target of a transfer campaigns before it has the whole log",
    patches: [{
      find:
        `if (progress.matchIndex === raft.log.lastIndex) sendTimeoutNow(raft, target);
  else maybeSendAppend(raft, target, "always");`,
      replace: `sendTimeoutNow(raft, target);
  maybeSendAppend(raft, target, "always");`,
    }],
  },
  {
    id: "transfer-to-learner",
    hazard: "H12, H113",
    what: "a leader transfers its leadership to a learner",
    patches: [{
      find:
        `return progress !== undefined && !progress.learner && !progress.lostLog &&`,
      replace: `return progress !== undefined && !progress.lostLog &&`,
    }],
  },
  {
    id: "transfer-by-pre-vote",
    hazard: "H114",
    what: "the target of a transfer asks for pre-votes before it campaigns",
    patches: [{
      find: `if (maybeCampaign(raft, "transfer")) return;`,
      replace: `if (maybeCampaign(raft, "preVote")) return;`,
    }],
  },
  {
    id: "transfer-refused-by-sticky",
    hazard: "H114",
    what:
      "members with a live leader ignore the target of a leadership transfer",
    patches: [{
      file: STEP,
      find:
        `if (message.type === "requestVote" && message.transfer) return false;`,
      replace: ``,
    }],
  },
  {
    id: "old-timeout-now-obeyed",
    hazard: "H115",
    what: "a member campaigns after a transfer request of an earlier term",
    patches: [{
      find: `if (message.term < raft.term) {`,
      replace:
        `if (message.term < raft.term && message.type !== "timeoutNow") {`,
    }, {
      find: `if (raft.leader === null || raft.leader === message.from) {`,
      replace: `if (raft.term > 0) {`,
    }],
  },
];

/** All mutants of this file. */
export const SERVICES: readonly Mutant[] = [
  ...SNAPSHOT_MUTANTS,
  ...READ_MUTANTS,
  ...TRANSFER_MUTANTS,
];
