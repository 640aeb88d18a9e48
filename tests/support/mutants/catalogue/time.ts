/**
 * Bugs in leases, in quiesced groups and in the detection of hanging disks.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** Leases (thesis §6.4.1). */
const LEASES: readonly Mutant[] = [
  {
    id: "lease-from-arrival",
    hazard: "H95",
    what: "a lease starts when a heartbeat is responded, not when it is sent",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `const sentAt = Math.min(message.sentAt, raft.now);`,
      replace: `const sentAt = raft.now;`,
    }],
  },
  {
    id: "timestamp-returned-at-once",
    hazard: "H95",
    what: "a leader returns a timestamp before it has confirmed its leadership",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `timestamps.reach(certainAt);`,
      replace: `timestamps.reach(Infinity);`,
    }],
  },
  {
    id: "lease-during-transfer",
    hazard: "H99",
    what: "a leader keeps its lease during a leadership transfer",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find:
        `if (raft.lease.isForfeited || raft.transferTarget !== null) return -Infinity;`,
      replace: ``,
    }],
  },
  {
    id: "lease-after-transfer",
    hazard: "H99, H115",
    what: "a leader uses its lease again after a failed leadership transfer",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find:
        `if (raft.lease.isForfeited || raft.transferTarget !== null) return -Infinity;`,
      replace: `if (raft.transferTarget !== null) return -Infinity;`,
    }],
  },
  {
    id: "lease-before-commit-in-term",
    hazard: "H93",
    what:
      "a new leader has a lease before it has committed an entry of its term",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `if (!raft.committedInTerm) return -Infinity;`,
      replace: ``,
    }],
  },
  {
    id: "lease-grant-forgotten-at-start",
    hazard: "H95",
    what: "a restarted member forgets its lease grant",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `mayHaveGranted ? this.config.electionTicks : 0,`,
      replace: `mayHaveGranted ? 0 : 0,`,
    }],
  },
  {
    id: "earlier-lease-ignored",
    hazard: "H95",
    what: "a restart that disables leases ends a lease grant",
    tests: ["tests/unit/host/reads/changed_timing_test.ts"],
    patches: [{
      find: `restored.grantedTicks ?? 0,`,
      replace: `0,`,
    }],
  },
  {
    id: "earlier-lease-shortened",
    hazard: "H95",
    what: "a short lease grant replaces a longer one from before the restart",
    tests: ["tests/unit/host/reads/changed_timing_test.ts"],
    patches: [{
      find: `raft.lease.ignoreCandidateTicks < electionTicks`,
      replace: `electionTicks > 0`,
    }],
  },
  {
    id: "earlier-lease-forgotten",
    hazard: "H95",
    what: "a shorter lease duration is stored before the earlier lease ends",
    tests: ["tests/unit/host/reads/changed_timing_test.ts"],
    patches: [{
      find: `if (storedMs > leaseMs) {`,
      replace: `if (storedMs > leaseMs) { await save();`,
    }],
  },
  {
    id: "lease-grant-not-kept",
    hazard: "H95",
    what: "a member breaks its lease grant",
    patches: [{
      find:
        `(isBoundByLease(raft, message) || isNew && isSticky(raft, message))`,
      replace: `isNew && raft.id === 0 && isBoundByLease(raft, message)`,
    }],
  },
  {
    id: "lease-grant-ends-early",
    hazard: "H95",
    what: "a member keeps its lease grant for half the time",
    patches: [
      {
        find: `raft.lease.ignoreCandidateTicks = electionTicks;`,
        replace: `raft.lease.ignoreCandidateTicks = electionTicks >> 1;`,
      },
      {
        find: `return raft.electionElapsed < electionTicks;`,
        replace: `return raft.electionElapsed < electionTicks >> 1;`,
      },
    ],
  },
  {
    id: "lease-holder-campaigns",
    hazard: "H95",
    what: "a member campaigns before its lease grant has ended",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find:
        `if (kind !== "transfer" && raft.lease.ignoreCandidateTicks > 0) return false;`,
      replace: ``,
    }],
  },
  {
    id: "lease-by-learners",
    hazard: "H95, H100",
    what: "a leader counts the grants of learners for its lease",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `return jointIndex(conf.voters, conf.votersOutgoing, reachedBy);`,
      replace: `return jointIndex(
    [...conf.voters, ...conf.learners],
    conf.votersOutgoing,
    reachedBy,
  );`,
    }],
  },
  {
    id: "lease-by-one-voter",
    hazard: "H95",
    what: "the grant of a single voter gives the leader a lease",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `return jointIndex(conf.voters, conf.votersOutgoing, reachedBy);`,
      replace: `return Math.max(
    ...conf.voters.filter((id) => id !== raft.id).map(reachedBy),
  );`,
    }],
  },
  {
    id: "lease-by-one-half",
    hazard: "H95, §4.3",
    what:
      "the new half of a joint configuration gives the leader a lease alone",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [{
      find: `return jointIndex(conf.voters, conf.votersOutgoing, reachedBy);`,
      replace: `return jointIndex(conf.voters, [], reachedBy);`,
    }],
  },
  {
    id: "lease-over-suspension",
    hazard: "H117",
    what: "a lease remains valid after the clock has jumped",
    tests: ["tests/unit/core/lease_test.ts"],
    patches: [
      {
        find: `raft.lease.lowWaterMarkMs = raft.now;`,
        replace: ``,
      },
      {
        find: `for (const progress of raft.tracker.progress.values()) {
    progress.grantedUntilMs = -Infinity;
  }`,
        replace: ``,
      },
    ],
  },
];

/** Bugs in quiesced groups and in the detection of hanging disks. */
const QUIESCING: readonly Mutant[] = [
  {
    id: "quiesced-never-wakes",
    hazard: "H107",
    what: "messages do not wake a quiesced member",
    tests: ["tests/unit/core/quiesce_test.ts"],
    patches: [{
      find: `if (raft.quiescence.isQuiesced) wakeForMessage(raft, message);`,
      replace: ``,
    }],
  },
  {
    id: "proposal-does-not-wake",
    hazard: "H107",
    what: "a proposal does not wake a quiesced leader",
    tests: ["tests/unit/core/quiesce_test.ts"],
    patches: [{
      find: `wakeForCall(this.#raft);
    return submit(this.#raft, { requestId, commands, change: null });`,
      replace:
        `return submit(this.#raft, { requestId, commands, change: null });`,
    }],
  },
  {
    id: "quiesce-without-agreement",
    hazard: "H107",
    what: "a follower quiesces although it has more entries than the leader",
    tests: ["tests/unit/core/quiesce_test.ts"],
    patches: [{
      find: `log.lastIndex === message.commitIndex;`,
      replace: `log.lastIndex >= message.commitIndex;`,
    }],
  },
  {
    id: "quiesced-follower-unheard",
    hazard: "H107",
    what: "a follower that cannot quiesce yet does not tell the leader",
    tests: ["tests/unit/core/quiesce_test.ts"],
    patches: [
      {
        find: `quiescence.end();
    ping(raft, message.from);`,
        replace: ``,
      },
      {
        find: `if (progress.matchIndex < log.lastIndex) return false;`,
        replace: ``,
      },
      {
        find: `if (progress.state !== "replicate") return false;`,
        replace: `if (progress.nextIndex < 0) return false;`,
      },
      {
        find: `case "quiesce":
      hearLeader(raft, message.from);`,
        replace: `case "quiesce":
      raft.electionElapsed = -Infinity;`,
      },
    ],
  },
  {
    id: "quiesce-forgets-absent",
    hazard: "H107",
    what: "a quiesced leader does not remember which members were absent",
    patches: [{
      find: `quiescence.absent = members.filter((id) => isSilent(raft, id));`,
      replace: ``,
    }],
  },
  {
    id: "quiet-without-end",
    hazard: "H107",
    what: "a quiet leader never resumes its heartbeats",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `--quiescence.quietTicks > 0) return;`,
      replace: `quiescence.quietTicks > 0) return;`,
    }],
  },
  {
    id: "quiet-despite-silence",
    hazard: "H107",
    what: "a leader stays quiet although a follower does not respond",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `at > quiescence.quietSince && config.leaseMs === 0`,
      replace: `config.leaseMs === 0`,
    }],
  },
  {
    id: "quiet-despite-lease",
    hazard: "H107",
    what: "overlapping writes keep a leader from renewing its lease",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `at > quiescence.quietSince && config.leaseMs === 0`,
      replace: `at > quiescence.quietSince`,
    }],
  },
  {
    id: "quiet-never-renews",
    hazard: "H107",
    what:
      "steady writes renew neither leases nor the `staleMs` of older followers",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `if (isDue) broadcastHeartbeat(raft, 0);`,
      replace: ``,
    }],
  },
  {
    id: "quiet-after-heartbeat",
    hazard: "H32",
    what:
      "a leader that has sent heartbeats gets no response to its empty appends",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `raft.quiescence.asked.clear();
  raft.quiescence.quietTicks = 0;`,
      replace: `raft.quiescence.asked.clear();`,
    }],
  },
  {
    id: "quiet-clock-stands-still",
    hazard: "H107",
    what: "a quiet append carries the time of the last tick",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `raft.now = Math.max(raft.now, Math.floor(raft.host.now()));`,
      replace: ``,
    }],
  },
  {
    id: "quiet-time-ahead",
    hazard: "H95",
    what: "a quiet append carries a later time than the leader's clock shows",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `Math.floor(raft.host.now()));`,
      replace: `Math.floor(raft.host.now()) + 5_000);`,
    }],
  },
  {
    id: "quiet-entries-unanswered",
    hazard: "H32",
    what: "a follower does not acknowledge the entries of a quiet append",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `sentAt === undefined || entries.length > 0`,
      replace: `sentAt === undefined`,
    }],
  },
  {
    id: "quiet-older-follower-awake",
    hazard: "H107",
    what:
      "a follower that ignores an append's request to quiesce is not asked again",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `if (!message.sentAt) quiescence.asked.delete(from);`,
      replace: ``,
    }],
  },
  {
    id: "quiet-leader-stops-unnoticed",
    hazard: "H107",
    what:
      "followers stay quiesced although their leader has stopped at the last write",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `if (appliedIndex < this.#quiescedIndex) {`,
      replace: `if (appliedIndex < 0) {`,
    }],
  },
  {
    id: "quiet-during-change",
    hazard: "H107",
    what:
      "followers quiesce although the leader has yet to apply a membership change",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `!isLast || hasWork(raft)`,
      replace: `!isLast`,
    }],
  },
  {
    id: "quiet-follower-unhealthy",
    hazard: "H107",
    what:
      "a follower fails the health check while it applies the write that quiesced it",
    tests: ["tests/integration/host/crowded_host_test.ts"],
    patches: [{
      find: `return core.quiesced && core.appliedIndex >= core.commitIndex;`,
      replace: `return core.quiesced;`,
    }],
  },
  {
    id: "late-pings-ignored",
    hazard: "H107",
    what: "late pings do not wake a quiesced member",
    tests: ["tests/unit/host/member/quiesce_test.ts"],
    patches: [{
      find: `return "late";`,
      replace: `return "unchanged";`,
    }],
  },
  {
    id: "inbound-loss-ignored",
    hazard: "H107",
    what: "the end of a peer's connection is not reported",
    tests: ["tests/unit/transports/link/idle_test.ts"],
    patches: [{
      find: `if (!hasOther)`,
      replace: `if (!hasOther && hasOther)`,
    }],
  },
  {
    id: "autopilot-never-wakes",
    hazard: "H107",
    what: "the autopilot judges a quiesced group without waking it",
    tests: ["tests/integration/host/autopilot_test.ts"],
    patches: [{
      find: `else this.#group.barrier().catch(noop);`,
      replace: ``,
    }],
  },
  {
    id: "autopilot-counts-quiescence",
    hazard: "H107",
    what: "the autopilot takes quiesced members for gone",
    tests: ["tests/integration/host/autopilot_test.ts"],
    patches: [{
      find: `if (this.#isComplete(status)) this.#health = new Map();`,
      replace: `if (this.#isComplete(status)) noop();`,
    }],
  },
  {
    id: "quiesce-needs-everybody",
    hazard: "H107",
    what: "a group cannot quiesce while one member is down",
    patches: [{
      find: `if (isSilent(raft, id)) continue;`,
      replace: ``,
    }],
  },
  {
    id: "stalled-leader-stays",
    hazard: "H20",
    what: "a leader with a hanging disk continues to lead",
    tests: ["tests/unit/core/stall_test.ts"],
    patches: [{
      find: `if (!raft.isStalled || raft.transferTarget !== null) return;`,
      replace: `if (raft.id > 0) return;`,
    }],
  },
  {
    id: "hung-machine-leads",
    hazard: "H20",
    what: "a leader whose apply() never returns continues to lead",
    tests: ["tests/unit/host/member/hanging_machines_test.ts"],
    patches: [{
      find: `machineWatch.isStalled || this.snapshots.isBlocked`,
      replace: `this.snapshots.isBlocked`,
    }],
  },
  {
    id: "blocked-leader-leads",
    hazard: "H20",
    what:
      "a leader that cannot send a snapshot to its quorum continues to lead",
    tests: ["tests/unit/host/snapshots/resuming_test.ts"],
    patches: [{
      find: `machineWatch.isStalled || this.snapshots.isBlocked`,
      replace: `machineWatch.isStalled`,
    }],
  },
  {
    id: "tick-delay-with-fraction",
    hazard: "H119",
    what:
      "the ticker waits for a fraction of a millisecond that the clock drops",
    tests: ["tests/unit/host/engine/coarse_clock_test.ts"],
    patches: [{
      find: `const wholeMs = Math.ceil(delayMs);`,
      replace: `const wholeMs = delayMs;`,
    }],
  },
];

/** All mutants of this file. */
export const TIME: readonly Mutant[] = [...LEASES, ...QUIESCING];
