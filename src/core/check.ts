/**
 * Checks the invariants of one member. Every Ready asserts the cheap ones, so a
 * broken state is neither written nor sent. Tests and our own simulated runs
 * check all of them.
 *
 * @module
 */
import { checkMembership } from "./check_conf.ts";
import { assertInvariant, assertOrder } from "./invariant.ts";
import { isSettled } from "./quiesce.ts";
import { payloadBytes, type Raft } from "./raft.ts";
import type { HardState } from "./types.ts";

/**
 * Verifies all invariants of a member. Takes time linear in the number of
 * entries in memory.
 *
 * @throws {InvariantError} If an invariant is broken.
 */
export function checkRaft(raft: Raft): void {
  raft.log.check();
  assertRole(raft);
  // In production, this is asserted only on becoming leader, because callers
  // may bootstrap as in etcd: with a snapshot of term 1 and no stored term.
  assertOrder(
    raft.log.runs.lastTerm,
    raft.term,
    "last term of the log <= term",
  );
  checkTail(raft);
  checkTime(raft);
  checkMembership(raft);
  if (raft.role === "leader") checkLeader(raft);
}

/** Asserts the invariants that take constant time. */
export function assertConsistent(raft: Raft): void {
  raft.log.assertIndexes();
  assertRole(raft);
  assertOrder(
    raft.confIndex,
    raft.log.commitIndex,
    "index of the configuration <= commitIndex",
  );
}

/** Asserts that `next` may replace `last` on disk (thesis §3.8, H02). */
export function assertSuccessor(last: HardState, next: HardState): void {
  assertOrder(last.term, next.term, "stored term <= new term");
  assertOrder(last.commit, next.commit, "stored commit index <= new one");
  assertInvariant(
    next.term > last.term || last.vote === null || last.vote === next.vote,
    "the vote changed within a term",
  );
}

function assertRole(raft: Raft): void {
  const { role, leader, id, vote } = raft;
  assertInvariant(
    (role === "leader") === (leader === id),
    "a member must name itself as leader if and only if it leads",
  );
  assertInvariant(
    role === "leader" || role === "follower" || leader === null,
    "a candidate has a leader",
  );
  assertInvariant(
    (role !== "leader" && role !== "candidate") || vote === id,
    "a leader or candidate has not voted for itself",
  );
  const { readOnly, lease, transferTarget } = raft;
  assertInvariant(
    role === "leader" ||
      (transferTarget === null && readOnly.count === 0 &&
        raft.uncommittedBytes === 0 && !lease.isForfeited),
    "a non-leader has leader-only state",
  );
}

/** Checks the state of leases, fast failover and quiescing. */
function checkTime(raft: Raft): void {
  const { config, lease, log, quiescence, role, failureDetector } = raft;
  const grantTicks = config.leaseMs > 0 ? config.electionTicks : 0;
  assertInvariant(
    lease.ignoreCandidateTicks >= 0 &&
      lease.ignoreCandidateTicks <= Math.max(lease.initialTicks, grantTicks),
    `ignores candidates for ${lease.ignoreCandidateTicks} ticks`,
  );
  assertInvariant(
    lease.ignoreCandidateTicks === 0 || role !== "preCandidate",
    "a preCandidate has granted a lease",
  );
  assertInvariant(
    failureDetector.suspect === null ||
      (role === "follower" && failureDetector.suspect === raft.leader),
    `a ${role} that follows ${raft.leader} suspects ${failureDetector.suspect}`,
  );
  assertInvariant(
    failureDetector.held === null || role === "follower",
    `a ${role} holds back a pre-vote request`,
  );
  assertInvariant(
    !quiescence.isQuiesced || raft.leader !== null &&
        log.commitIndex === log.lastIndex && config.checkQuorum,
    `a ${role} is quiesced with leader ${raft.leader}, last index ${log.lastIndex} and commit index ${log.commitIndex}`,
  );
  assertInvariant(
    !quiescence.isQuiesced || role === "follower" ||
      (role === "leader" && isSettled(raft)),
    `a ${role} is quiesced although it has pending work`,
  );
}

function checkTail(raft: Raft): void {
  const { tail, runs } = raft.log;
  for (let i = tail.firstIndex; i <= tail.lastIndex; i++) {
    const entry = tail.at(i);
    assertInvariant(
      entry?.index === i && entry.term === runs.termAt(i),
      `the tail has entry ${entry?.index} of term ${entry?.term} at index ${i}`,
    );
  }
}

function checkLeader(raft: Raft): void {
  const { log, tracker } = raft;
  for (const [id, progress] of tracker.progress) {
    const { state, matchIndex, nextIndex } = progress;
    assertInvariant(
      matchIndex < nextIndex && nextIndex <= log.lastIndex + 1 ||
        state === "snapshot",
      `progress of ${id}: matchIndex is ${matchIndex} and nextIndex is ${nextIndex}, but the last entry is ${log.lastIndex}`,
    );
    assertInvariant(
      state === "replicate" ||
        (progress.inflights.count === 0 && progress.inflights.bytes === 0),
      `progress of ${id}: appends are in flight in the state ${state}`,
    );
    assertInvariant(
      progress.loss === "none" || state !== "replicate",
      `progress of ${id}: the state is replicate, but the member has denied an entry`,
    );
  }
  const own = tracker.progress.get(raft.id);
  assertInvariant(
    own === undefined || own.matchIndex <= log.stableIndex,
    `the leader counts its log up to ${own?.matchIndex}, but only ${log.stableIndex} is durable`,
  );
  checkCommit(raft);
  let bytes = 0;
  const from = Math.max(log.commitIndex + 1, raft.uncommittedFrom);
  for (let i = from; i <= log.lastIndex; i++) {
    bytes += payloadBytes(log.tail.at(i));
  }
  assertInvariant(
    bytes === raft.uncommittedBytes,
    `uncommittedBytes is ${raft.uncommittedBytes}, expected ${bytes}`,
  );
}

/**
 * Checks that the leader has committed all entries of its term that a quorum
 * has acknowledged (H40).
 */
function checkCommit({ log, term, tracker }: Raft): void {
  // In a group with witnesses, the commit index may lag until the next tick.
  if (tracker.conf.witnesses.length > 0) return;
  const index = tracker.quorumMatch();
  assertInvariant(
    index <= log.commitIndex || log.runs.termAt(index) !== term,
    `a quorum holds entry ${index}, but the commit index is ${log.commitIndex}`,
  );
}
