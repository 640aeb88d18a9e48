/**
 * Bugs in the replication and commit of log entries.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** The commit index. */
const COMMITS: readonly Mutant[] = [
  {
    id: "commit-of-earlier-term",
    hazard: "H21, §3.6.2",
    what: "a leader commits an entry of an earlier term by counting copies",
    checkers: { kind: "safety" },
    patches: [{
      find:
        `if (index < from || this.log.runs.termAt(index) !== this.term) return false;`,
      replace: `if (index < from) return false;`,
    }],
  },
  {
    id: "no-noop",
    hazard: "H21, §6.4",
    what: "a new leader appends no entry of its own term",
    patches: [{
      find:
        `this.log.append({ type: "noop", term: this.term, index, ...this.#offer });
    this.uncommittedFrom = index + 1;`,
      replace: `this.uncommittedFrom = index;`,
    }],
  },
  {
    id: "quorum-off-by-one",
    hazard: "H30",
    what: "half of an even number of voters counts as a majority",
    patches: [{
      find: `return Math.floor(voterCount / 2) + 1;`,
      replace: `return Math.ceil(voterCount / 2);`,
    }],
  },
  {
    id: "joint-commit-by-one-half",
    hazard: "H30, §4.3",
    what: "the new half of a joint configuration commits entries alone",
    patches: [{
      find: `return Math.min(
    majorityIndex(voters, acked),
    majorityIndex(votersOutgoing, acked),
  );`,
      replace: `return majorityIndex(voters, acked);`,
    }],
  },
  {
    id: "joint-vote-by-one-half",
    hazard: "H30, §4.3",
    what: "the new half of a joint configuration elects a leader alone",
    patches: [{
      find: `if (incoming === outgoing) return incoming;`,
      replace:
        `if (incoming !== outgoing || voters.length > 0) return incoming;`,
    }],
  },
  {
    id: "learners-commit",
    hazard: "H30",
    what: "a leader counts learners when it commits entries",
    patches: [{
      find: `const index = jointIndex(voters, votersOutgoing, acked);`,
      replace: `const index = jointIndex(
      [...voters, ...this.conf.learners],
      votersOutgoing,
      acked,
    );`,
    }],
  },
  {
    id: "own-ack-before-durable",
    hazard: "H41",
    what:
      "a new leader counts its own copy of its first entry before the flush",
    checkers: { kind: "safety" },
    patches: [{
      find: `this.uncommittedFrom = index + 1;`,
      replace: `this.uncommittedFrom = index + 1;
    own?.maybeUpdate(index);`,
    }],
  },
  {
    id: "own-ack-of-all-written",
    hazard: "H41, H39",
    what:
      "after a flush, a leader also counts its entries in unfinished writes",
    tests: ["tests/unit/core/ready_test.ts"],
    patches: [{
      find: `if (own?.maybeUpdate(raft.log.stableIndex)) {`,
      replace: `if (own?.maybeUpdate(raft.log.writtenIndex)) {`,
    }],
  },
  {
    id: "flush-of-overwritten-entry-counts",
    hazard: "H38",
    what: "a new entry counts as durable when the write of the old entry ends",
    tests: [
      "tests/unit/core/replication_test.ts",
      "tests/unit/core/tail_test.ts",
    ],
    patches: [{
      find: `limit = Math.min(limit, write.firstIndex - 1);`,
      replace: `limit = Math.min(limit, this.writtenIndex);`,
    }],
  },
  {
    id: "heartbeat-commit-unbounded",
    hazard: "H28",
    what:
      "a heartbeat's commit index can exceed what the follower acknowledged",
    patches: [{
      find: `Math.min(progress.countedIndex, raft.log.commitIndex);`,
      replace: `raft.log.commitIndex;`,
    }],
  },
  {
    id: "heartbeat-without-commit",
    hazard: "H31",
    what: "heartbeats do not raise the commit index of followers",
    patches: [{
      find: `Math.min(progress.countedIndex, raft.log.commitIndex);`,
      replace: `0;`,
    }],
  },
  {
    id: "commit-not-broadcast",
    hazard: "H31",
    what: "a leader does not send a new commit index to its followers at once",
    patches: [
      {
        find: `releaseHeldReads(raft);
  broadcastAppend(raft);`,
        replace: `releaseHeldReads(raft);`,
      },
    ],
  },
  {
    id: "commit-beyond-proof",
    hazard: "H24",
    what: "a follower commits entries that may differ from the leader's",
    checkers: {
      kind: "safety",
      overrides: {
        faults: { kinds: ["ambush", "crashLeader", "bounce"], gapMs: 500 },
      },
    },
    patches: [{
      find: `log.commitTo(Math.min(commitIndex, matched));`,
      replace: `log.commitTo(Math.min(commitIndex, log.lastIndex));`,
    }],
  },
];

/** Bugs in the handling of append requests and of their responses. */
const APPENDS: readonly Mutant[] = [
  {
    id: "ack-before-durable",
    hazard: "H45, §3.8",
    what: "a follower acknowledges entries before they are on disk",
    checkers: { kind: "safety" },
    patches: [{
      find: `"acknowledged index <= lastIndex");
  raft.sendAfterPersist({`,
      replace: `"acknowledged index <= lastIndex");
  raft.send({`,
    }],
  },
  {
    id: "ack-beyond-proof",
    hazard: "H24",
    what: "a follower acknowledges entries that may differ from the leader's",
    patches: [{
      find: `acknowledge(raft, from, matched, sentAt);`,
      replace: `acknowledge(raft, from, log.lastIndex, sentAt);`,
    }],
  },
  {
    id: "short-append-truncates",
    hazard: "H23",
    what: "a follower deletes all entries after the last entry of an append",
    checkers: { kind: "safety" },
    patches: [{
      find: `return prev.index + entries.length;
  }`,
      replace: `const end = prev.index + entries.length;
    if (end < this.lastIndex && end >= this.commitIndex) {
      this.#truncate(end + 1);
    }
    return end;
  }`,
    }],
  },
  {
    id: "conflict-kept",
    hazard: "§3.5",
    what: "a follower keeps its own entries that conflict with the leader's",
    checkers: { kind: "safety" },
    patches: [{
      find: `if (entry === undefined || !this.matches(entry)) break;`,
      replace:
        `if (entry === undefined || entry.index > this.lastIndex) break;`,
    }],
  },
  {
    id: "append-below-commit-compared",
    hazard: "H25",
    what: "a follower rejects an append that starts in its compacted entries",
    tests: ["tests/unit/core/append_test.ts"],
    patches: [{
      find: `if (prevLogIndex < log.commitIndex) {`,
      replace: `if (prevLogIndex < 0) {`,
    }],
  },
  {
    id: "prev-term-not-compared",
    hazard: "§3.5",
    what: "a follower does not compare the term of the entry before an append",
    patches: [{
      find: `if (!this.matches(prev)) return undefined;`,
      replace: `if (prev.index > this.lastIndex) return undefined;`,
    }],
  },
  {
    id: "missing-term-is-zero",
    hazard: "H29",
    what: "a missing entry counts as an entry of term 0",
    tests: ["tests/unit/core/append_test.ts"],
    patches: [
      {
        find: `log.runs.termAt(progress.nextIndex - 1) === undefined ||`,
        replace: `progress.nextIndex < 1 ||`,
      },
      {
        find: `return this.runs.termAt(id.index) === id.term;`,
        replace: `return (this.runs.termAt(id.index) ?? 0) === id.term;`,
      },
    ],
  },
  {
    id: "stale-rejection-lowers-match",
    hazard: "H26",
    what: "a late rejection lowers the index that a follower has acknowledged",
    patches: [{
      find: `if (rejected <= this.matchIndex) return false;`,
      replace: `this.matchIndex = Math.min(this.matchIndex, hint);`,
    }],
  },
  {
    id: "stale-rejection-moves-probe",
    hazard: "H26",
    what: "a late rejection of an earlier probe changes the current probe",
    patches: [{
      find: `if (this.nextIndex - 1 !== rejected) return false;`,
      replace: ``,
    }],
  },
  {
    id: "hint-skips-match",
    hazard: "–",
    what: "the search for a matching entry skips a term that both logs have",
    patches: [{
      find: `while (i >= 0 && (this.#runs[i]?.term ?? 0) > term) i--;`,
      replace: `while (i >= 0 && (this.#runs[i]?.term ?? 0) >= term) i--;`,
    }],
  },
  {
    id: "rejected-stream-goes-on",
    hazard: "H26, H32",
    what: "a leader does not switch to probing after a rejected append",
    patches: [{
      find: `if (progress.state === "replicate") progress.becomeProbe();
  maybeSendAppend(raft, from, "always");`,
      replace: `maybeSendAppend(raft, from, "always");`,
    }],
  },
  {
    id: "probe-success-unnoticed",
    hazard: "H32, H34",
    what: "a leader keeps probing after a response confirms the known match",
    patches: [{
      find:
        `const probed = progress.state === "probe" && progress.matchIndex === index;`,
      replace: `const probed = false;`,
    }],
  },
  {
    id: "new-member-counted-unasked",
    hazard: "H81",
    what: "a leader assumes that a new member already has the whole log",
    patches: [{
      find: `const added = this.#newProgress(id, 0, Math.max(lastIndex, 1));`,
      replace: `const added = this.#newProgress(id, lastIndex, lastIndex + 1);`,
    }],
  },
];

/** All mutants of this file. */
export const REPLICATION_MUTANTS: readonly Mutant[] = [
  ...COMMITS,
  ...APPENDS,
];
