/**
 * Bugs in the calls of a host that wait for a result: proposals, sessions,
 * reads and membership changes.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const PROPOSALS = "src/host/writes/proposals.ts";

const BANK_TESTS = ["tests/integration/simulator/runs/bank_test.ts"];
const IMPATIENT_TESTS = [
  "tests/integration/host/limits/impatient_callers_test.ts",
];
const PROPOSAL_TESTS: readonly string[] = [
  "tests/unit/host/writes/proposals_test.ts",
  "tests/unit/host/writes/outcomes_test.ts",
];

/** Proposals and their outcomes. */
const PROPOSAL_MUTANTS: readonly Mutant[] = [
  {
    id: "long-timeout-stops-shedding",
    hazard: "H36",
    what: "a caller with a long timeout switches load shedding off",
    tests: ["tests/integration/host/limits/load_shedder_test.ts"],
    patches: [{
      find: `Math.min(askedMs, this.timeoutMs)`,
      replace: `askedMs`,
    }, {
      find: `Math.min(timeLeft(wait, now), this.timeoutMs);`,
      replace: `timeLeft(wait, now);`,
    }],
  },
  {
    id: "signal-shortens-stated-timeout",
    hazard: "H36",
    what: "a call that states its timeout is refused because of its signal",
    tests: IMPATIENT_TESTS,
    patches: [{
      find: `hasOnlySignal = signal !== undefined && timeoutMs === undefined;`,
      replace: `hasOnlySignal = signal !== undefined;`,
    }],
  },
  {
    id: "signal-is-never-short",
    hazard: "H36",
    what: "a queue grows until every call is aborted before it runs",
    tests: IMPATIENT_TESTS,
    patches: [{
      find: `hasOnlySignal ? SIGNAL_TIMEOUT_MS : Infinity`,
      replace: `Infinity`,
    }],
  },
  {
    id: "one-queue-fills-host",
    hazard: "H36",
    what: "the queue of one group makes the host refuse calls of the others",
    tests: IMPATIENT_TESTS,
    patches: [{
      find: `counts.sort((a, b) => a - b).at(-MIN_WAITING_GROUPS) ?? 1`,
      replace: `Infinity`,
    }],
  },
  {
    id: "burst-is-shed",
    hazard: "H36",
    what: "a burst is judged by the throughput of a few slow calls",
    tests: ["tests/integration/host/limits/load_shedder_test.ts"],
    patches: [{
      find: `MAX_GROWTH * interval.backlog`,
      replace: `Infinity`,
    }],
  },
  {
    id: "lost-forward-stays-load",
    hazard: "H36",
    what: "a quiesced follower counts its lost proposals as load for good",
    tests: ["tests/unit/host/member/quiesce_test.ts"],
    patches: [{
      find: `context.mayHaveCalls && this.#hasCalls) &&`,
      replace: `context.mayHaveCalls && this.pendingCount > 0) &&`,
    }],
  },
  {
    id: "deadline-says-not-appended",
    hazard: "H104",
    what: "a timeout reports an appended proposal as not appended",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `if (!isNotAppended) {`,
      replace: `if (isNotAppended === undefined) {`,
    }],
  },
  {
    id: "stop-says-not-appended",
    hazard: "H104",
    what: "a stopping member reports its appended proposals as not appended",
    tests: PROPOSAL_TESTS,
    patches: [{
      file: PROPOSALS,
      find: `stopError(isNotAppended ? "notAppended" : "unknown")`,
      replace: `stopError(isNotAppended ? "unknown" : "notAppended")`,
    }],
  },
  {
    id: "unanswered-says-not-appended",
    hazard: "H104",
    what: "a forwarded proposal without a response is reported as not appended",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `lost the connection or sent a snapshot",
    { outcome: "unknown" },`,
      replace: `lost the connection or sent a snapshot",
    { outcome: "notAppended" },`,
    }],
  },
  {
    id: "unanswered-sent-again",
    hazard: "H102",
    what: "a forwarded proposal without a response is sent to the next leader",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `this.#retryOrReject(proposal, noResponse());`,
      replace: `proposal.stage = "queued";
      this.#queue.push(proposal);`,
    }],
  },
  {
    id: "result-of-another-entry",
    hazard: "H105",
    what: "a proposal gets the result of the entry that replaced it",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `if (proposal.term !== term) return`,
      replace: `if (proposal.term < term) return`,
    }],
  },
  {
    id: "own-term-counts-as-replaced",
    hazard: "H104",
    what: "the first entry of a term marks proposals of that term as replaced",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `if (proposal.term < term) this.#retry`,
      replace: `if (proposal.term <= term) this.#retry`,
    }],
  },
  {
    id: "snapshot-strands-proposals",
    hazard: "H71",
    what: "a proposal is not settled when a snapshot replaces its entry",
    tests: [
      "tests/unit/host/writes/batches_test.ts",
      "tests/unit/host/snapshots/following_test.ts",
    ],
    patches: [{
      find: `if (proposal.index > last.index) continue;`,
      replace: `continue;`,
    }],
  },
  {
    id: "snapshot-says-not-appended",
    hazard: "H71, H104",
    what: "a proposal whose entry a snapshot replaced counts as not appended",
    tests: [
      "tests/unit/host/writes/batches_test.ts",
      "tests/unit/host/snapshots/following_test.ts",
    ],
    patches: [{
      find: `if (proposal.index > last.index) continue;`,
      replace:
        `if (proposal.index > last.index) continue; this.#calls.reject(proposal, withOutcome(resultGone(proposal), "notAppended"));`,
    }],
  },
  {
    id: "request-appended-in-later-term",
    hazard: "H102",
    what: "a leader appends a request that was sent to it in an earlier term",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `leaderTerm !== raft.term`,
      replace: `leaderTerm > raft.term`,
    }],
  },
  {
    id: "request-id-not-looked-for",
    hazard: "H102",
    what:
      "a follower overlooks its request in the log and sends it to the next leader",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `this.#locateRequest(header.requestId, entry);`,
      replace: ``,
    }],
  },
  {
    id: "request-of-another-member",
    hazard: "H105",
    what: "a follower takes the entry of another member for its own request",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `header?.member !== this.#context.core.id`,
      replace: `header === undefined`,
    }],
  },
  {
    id: "request-of-another-term",
    hazard: "H105",
    what: "a follower takes an entry of its earlier run for its request",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `request?.term !== first.term`,
      replace: `request === undefined`,
    }],
  },
  {
    id: "request-superseded-by-own-term",
    hazard: "H102",
    what:
      "the first entry of a term makes a follower repeat that term's requests",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `request.term >= term ||`,
      replace: `request.term > term ||`,
    }],
  },
  {
    id: "request-in-snapshot-sent-again",
    hazard: "H71, H102",
    what:
      "a follower repeats a request whose entry a snapshot may have covered",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `this.#forwarded.skipped(last);`,
      replace: ``,
    }],
  },
  {
    id: "request-header-of-another-member",
    hazard: "H105",
    what: "a leader appends an entry with the request header of a third member",
    tests: ["tests/unit/host/health/faulty_member_test.ts"],
    patches: [{
      find:
        `if ((readRequestHeader(data)?.member ?? from) !== from) return false;`,
      replace: ``,
    }],
  },
  {
    id: "request-ids-start-at-zero",
    hazard: "H105",
    what: "a restarted member reuses the request ids of its earlier proposals",
    tests: ["tests/unit/host/writes/request_ids_test.ts"],
    patches: [{
      find: `this.#lastRequestId = requestNumberBase(clock);`,
      replace: `this.#lastRequestId = 0 * requestNumberBase(clock);`,
    }],
  },
];

/** Sessions. */
const SESSION_MUTANTS: readonly Mutant[] = [
  {
    id: "earlier-attempt-forgotten",
    hazard: "H104",
    what: "a session reports only the outcome of its last attempt",
    tests: PROPOSAL_TESTS,
    patches: [{
      find: `proposal.hasCopies = true;`,
      replace: ``,
    }],
  },
  {
    id: "sequence-given-twice",
    hazard: "H102",
    what: "a session gives the same sequence to two concurrent commands",
    tests: ["tests/unit/host/writes/sessions_test.ts"],
    patches: [{
      find: `    this.#nextSequence += 1;
    this.#inProgress.add(sequence);`,
      replace: `    this.#inProgress.add(sequence);`,
    }],
  },
  {
    id: "sessions-share-their-sequences",
    hazard: "H102, H105",
    what: "two sessions with one name take each other's commands for retries",
    tests: ["tests/unit/host/writes/sessions_test.ts"],
    patches: [{
      file: "src/host/writes/session.ts",
      find: `nonce: this.#nonce,`,
      replace: `nonce: 1,`,
    }],
  },
  {
    id: "anchored-before-catching-up",
    hazard: "H103",
    what: "a member that is behind anchors a command at its old commit index",
    tests: ["tests/unit/host/writes/sessions_test.ts"],
    patches: [{
      find: `if (!status().ready) await`,
      replace: `if (status().commitIndex < 0) await`,
    }],
  },
];

/** Reads. */
const HOST_READ_MUTANTS: readonly Mutant[] = [
  {
    id: "lease-unchecked-after-query",
    hazard: "H95",
    what: "a read is answered although the lease ended during the query",
    tests: [
      "tests/unit/host/reads/lease_test.ts",
      "tests/unit/host/engine/lease_guard_test.ts",
    ],
    patches: [{
      find: `if (read.isSettled || this.#requeueIfLeaseExpired(read)) return;
    const { core, runner }`,
      replace: `const { core, runner }`,
    }],
  },
  {
    id: "lease-read-not-applied",
    hazard: "H101",
    what: "a lease read does not wait until the committed entries are applied",
    tests: ["tests/unit/host/reads/lease_test.ts"],
    patches: [{
      find: `this.#addConfirmed(read, commitIndex)`,
      replace: `this.#addConfirmed(read, 0 * commitIndex)`,
    }],
  },
  {
    id: "read-before-its-index",
    hazard: "H101",
    what: "a read is answered although its last entry is not applied yet",
    tests: ["tests/unit/host/reads/reads_test.ts"],
    patches: [{
      find: `if (index > appliedIndex) return true;`,
      replace: `if (index > appliedIndex + 1) return true;`,
    }],
  },
  {
    id: "read-contexts-start-at-zero",
    hazard: "H96",
    what: "a restarted member reuses the context numbers of its earlier reads",
    tests: ["tests/unit/host/writes/request_ids_test.ts"],
    patches: [{
      find: `this.#lastContext = requestNumberBase(context.clock);`,
      replace: `this.#lastContext = 0 * requestNumberBase(context.clock);`,
    }],
  },
  {
    id: "lost-read-not-repeated",
    hazard: "H98",
    what: "a read request without a response is not sent again",
    tests: ["tests/unit/host/reads/reads_test.ts"],
    patches: [{
      find: `else this.#requestIndex(round, now);`,
      replace: ``,
    }],
  },
];

/** Membership changes. */
const CHANGE_MUTANTS: readonly Mutant[] = [
  {
    id: "voter-not-waited-for",
    hazard: "H81",
    what: "a new member becomes a voter before it has caught up",
    tests: ["tests/unit/host/membership/membership_test.ts"],
    patches: [{
      find: `this.#lagging(running).length > 0;`,
      replace: `false;`,
    }],
  },
  {
    id: "forwarded-voter-not-waited-for",
    hazard: "H81",
    what: "a change from a follower adds a voter before it has caught up",
    tests: ["tests/unit/host/membership/membership_test.ts"],
    patches: [{
      find: `if (!mayCheck || late.length === 0) return`,
      replace: `if (!mayCheck || late.length >= 0) return`,
    }],
  },
  {
    id: "change-forwarded-twice",
    hazard: "H102",
    what: "a membership change can take effect twice if its response is lost",
    tests: ["tests/unit/host/membership/membership_test.ts"],
    patches: [{
      find: `const guard = { expect: version, force };`,
      replace: `const guard = { force };`,
    }],
  },
  {
    id: "corrected-address-comes-back",
    hazard: "H90",
    what: "a waiting change restores an address that another caller corrected",
    tests: ["tests/unit/host/membership/membership_callers_test.ts"],
    patches: [{
      find: `if (stage === "catchingUp" && isCorrected) {`,
      replace: `if (stage === "leaving" && isCorrected) {`,
    }],
  },
  {
    id: "follower-notifies-without-proof",
    hazard: "H79",
    what: "a follower stops a removed member whose vote may still be needed",
    tests: ["tests/unit/core/removal/removal_test.ts"],
    patches: [{
      find: `return !removal.lastRemoved.includes(removed) || hasProof(raft);`,
      replace: `return true;`,
    }],
  },
  {
    id: "joint-change-called-done",
    hazard: "H91",
    what:
      "a change is reported as done while its joint configuration is active",
    tests: ["tests/unit/host/membership/membership_test.ts"],
    patches: [{
      find: `isJoint && plan.options.leave !== "explicit"`,
      replace: `isJoint && plan.options.leave === "auto"`,
    }],
  },
  {
    id: "replaced-change-called-done",
    hazard: "H91, H105",
    what: "a change is reported as done although another change replaced it",
    tests: ["tests/unit/host/membership/membership_misuse_test.ts"],
    patches: [{
      find: `proposed === null || !isSameChange(change, proposed.change)`,
      replace: `proposed === null`,
    }],
  },
];

const NOTICES = "src/host/writes/commit_notices.ts";
const NOTICE_TESTS = ["tests/unit/host/writes/commit_notices_test.ts"];

/** Commit notices that the leader holds back. */
const NOTICE_MUTANTS: readonly Mutant[] = [
  {
    id: "notice-delays-read",
    hazard: "–",
    what: "a follower's read waits for a held commit notice",
    tests: NOTICE_TESTS,
    patches: [{
      find: `if (type === "readIndex") this.#send(from);`,
      replace: ``,
    }],
  },
  {
    id: "notice-delays-min-index",
    hazard: "–",
    what: "a read with minIndex waits for a held commit notice",
    tests: NOTICE_TESTS,
    patches: [{
      find: `this.#requestCommit();`,
      replace: ``,
    }],
  },
  {
    id: "notice-delays-forwarded-write",
    hazard: "–",
    what: "a forwarded write waits for a held commit notice",
    tests: NOTICE_TESTS,
    patches: [{
      find: `type !== "propose" && `,
      replace: ``,
    }],
  },
  {
    id: "notice-delays-held-write",
    hazard: "–",
    what:
      "a forwarded write that had to wait for a fork waits for its notice too",
    tests: ["tests/unit/host/context/executor_test.ts"],
    patches: [{
      find: `this.#step(message, clock.now())`,
      replace: `core.step(message, 0)`,
    }],
  },
  {
    id: "notice-held-for-whole-burst",
    hazard: "H31",
    what: "every commit extends the wait of a held empty append",
    tests: NOTICE_TESTS,
    patches: [{
      file: NOTICES,
      find: `if (isFirst) `,
      replace: ``,
    }],
  },
];

/** The methods of `member.commands`. */
const COMMAND_MUTANTS: readonly Mutant[] = [
  {
    id: "command-without-session",
    hazard: "H102",
    what: "member.commands proposes without a session, so a retry runs again",
    tests: BANK_TESTS,
    patches: [{
      find: `[...sessionToTuple(session), batch]`,
      replace: `[batch]`,
    }],
  },
  {
    id: "command-retried-as-new",
    hazard: "H102, H104",
    what: "member.commands retries after a timeout with a new sequence number",
    tests: BANK_TESTS,
    patches: [{
      find: `group.command(own, options)`,
      replace: `group.command(own, options).catch((error) =>
        error.code === "timeout" ? group.command(own, options) : Promise.reject(error))`,
    }],
  },
];

const KEY_TESTS = ["tests/unit/machines/define/idempotency_test.ts"];

const KEY_MUTANTS: readonly Mutant[] = [
  {
    id: "key-shared-by-callers",
    hazard: "H102",
    what: "a caller gets the stored result of another",
    tests: KEY_TESTS,
    patches: [{
      find: `digest([caller, idempotencyKey])`,
      replace: `digest([idempotencyKey])`,
    }],
  },
  {
    id: "key-ignores-input",
    hazard: "H102",
    what: "a key returns its result for any input",
    tests: BANK_TESTS,
    patches: [{
      find: `[name, canonicalize(call.input)]`,
      replace: `[name]`,
    }],
  },
  {
    id: "key-expires-early",
    hazard: "H102",
    what: "a key is not kept for its retention",
    tests: BANK_TESTS,
    patches: [{
      find: `(time + retentionMs) / step`,
      replace: `time / step`,
    }],
  },
  {
    id: "key-follows-clock-jump",
    hazard: "H102",
    what: "a leader whose clock is ahead expires all keys",
    tests: KEY_TESTS,
    patches: [{
      find: `Math.min(now - wallTime, step)`,
      replace: `now - wallTime`,
    }],
  },
  {
    id: "key-clock-never-returns",
    hazard: "H102",
    what: "each term of a leader whose clock is ahead ages the keys",
    tests: KEY_TESTS,
    patches: [{
      find: `Math.max(-step,`,
      replace: `Math.max(0,`,
    }],
  },
  {
    id: "key-room-taken-by-one",
    hazard: "H102",
    what: "one caller can take all the room for keys",
    tests: KEY_TESTS,
    patches: [{
      find: `if (held > free)`,
      replace: `if (free < 0)`,
    }],
  },
  {
    id: "key-room-not-freed",
    hazard: "H102",
    what: "expired keys still count against the limit",
    tests: KEY_TESTS,
    patches: [{
      find: `used -= bytes;`,
      replace: ``,
    }],
  },
];

/** All mutants of this file. */
export const CALLS: readonly Mutant[] = [
  ...PROPOSAL_MUTANTS,
  ...SESSION_MUTANTS,
  ...COMMAND_MUTANTS,
  ...KEY_MUTANTS,
  ...HOST_READ_MUTANTS,
  ...CHANGE_MUTANTS,
  ...NOTICE_MUTANTS,
];
