/**
 * Bugs of elections and terms.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** Bugs in granting, storing and counting votes. */
const VOTES: readonly Mutant[] = [
  {
    id: "vote-before-durable",
    hazard: "H01",
    what: "a member sends its vote before the vote is on disk",
    checkers: { kind: "safety" },
    patches: [{
      find: `raft.sendAfterPersist({
    type: pre ?`,
      replace: `raft.send({
    type: pre ?`,
    }],
  },
  {
    id: "candidacy-before-durable",
    hazard: "§3.8",
    what: "a candidate asks for votes before its term and log are on disk",
    patches: [{
      find: `raft.sendAfterPersist({
      type: "requestVote",`,
      replace: `raft.send({
      type: "requestVote",`,
    }],
  },
  {
    id: "own-vote-before-durable",
    hazard: "H01, H19",
    what: "a candidate counts its own vote before the vote is on disk",
    patches: [{
      find: `raft.sendAfterPersist({
        type: kind === "preVote"`,
      replace: `handleVoteResponse(raft, {
        type: kind === "preVote"`,
    }],
  },
  {
    id: "refused-vote-restarts-timeout",
    hazard: "§3.4",
    what: "a member that refuses its vote restarts its election timeout",
    tests: ["tests/unit/core/election_test.ts"],
    patches: [{
      find: "raft.electionElapsed = electionElapsed;",
      replace: "void electionElapsed;",
    }],
  },
  {
    id: "vote-not-stored",
    hazard: "H59",
    what: "a member does not write its vote to disk if the term is unchanged",
    tests: ["tests/unit/core/ready_test.ts"],
    patches: [{
      find: `last.term !== term || last.vote !== vote ||`,
      replace: `last.term !== term ||`,
    }],
  },
  {
    id: "vote-not-flushed",
    hazard: "H59",
    what: "a write of only the term and the vote is not flushed",
    tests: ["tests/unit/core/ready_test.ts"],
    patches: [{
      find: `changesLog || changesTermOrVote ||`,
      replace: `changesLog ||`,
    }],
  },
  {
    id: "vote-erased-in-term",
    hazard: "H02",
    what:
      "a member forgets its vote when it becomes a follower in the same term",
    tests: ["tests/unit/core/step_down_test.ts"],
    patches: [{
      find: `this.#reset(term);
    this.role = "follower";`,
      replace: `this.#reset(term);
    this.vote = null;
    this.role = "follower";`,
    }],
  },
  {
    id: "vote-forgotten-at-start",
    hazard: "H01",
    what: "a member forgets its vote when it restarts",
    checkers: {
      kind: "safety",
      overrides: {
        faults: { kinds: ["ambush", "crashLeader", "bounce"], gapMs: 500 },
      },
    },
    patches: [{
      find: `this.vote = restored.hardState.vote;`,
      replace: `this.vote = null;`,
    }],
  },
  {
    id: "vote-twice",
    hazard: "§3.4",
    what: "a member votes for several candidates in the same term",
    patches: [{
      find: `mayRepeat || isUndecided`,
      replace: `message.type === "requestVote" || isUndecided`,
    }],
  },
  {
    id: "vote-not-repeated",
    hazard: "H14",
    what: "a member refuses a repeated vote request of the candidate it chose",
    patches: [{
      find: `mayRepeat || isUndecided`,
      replace: `isUndecided`,
    }],
  },
  {
    id: "vote-for-shorter-log",
    hazard: "§3.6.1",
    what: "a member votes for a shorter log if both logs end in the same term",
    checkers: { kind: "safety" },
    patches: [{
      find: `(id.term === lastTerm && id.index >= this.runs.lastIndex)`,
      replace: `id.term === lastTerm`,
    }],
  },
  {
    id: "vote-by-length-alone",
    hazard: "§3.6.1",
    what: "a member votes for a longer log even if it ends in an older term",
    patches: [{
      find: `return id.term > lastTerm ||
      (id.term === lastTerm && id.index >= this.runs.lastIndex);`,
      replace: `return id.term > lastTerm || id.index >= this.runs.lastIndex;`,
    }],
  },
  {
    id: "vote-counted-per-answer",
    hazard: "H13",
    what: "a candidate counts two responds of one member as two votes",
    patches: [
      {
        find: `readonly votes: Map<MemberId, boolean> = new Map();`,
        replace: `readonly votes: Map<MemberId, boolean> = new Map();
  #grants = 0;`,
      },
      {
        find: `if (!this.votes.has(id)) this.votes.set(id, granted);`,
        replace: `if (this.votes.size === 0) this.#grants = 0;
    if (granted) this.#grants++;
    this.votes.set(id, granted);`,
      },
      {
        find:
          `return jointVote(voters, votersOutgoing, (id) => this.votes.get(id));`,
        replace: `if (this.#grants > voters.length / 2) return "won";
    return jointVote(voters, votersOutgoing, (id) => this.votes.get(id));`,
      },
    ],
  },
  {
    id: "pre-vote-counted-as-vote",
    hazard: "H03",
    what: "a candidate counts a late pre-vote as a vote",
    patches: [{
      find: `const pre = message.type === "requestPreVoteResponse";
  if (raft.role !== (pre ? "preCandidate" : "candidate")) return;`,
      replace: `const pre = raft.role === "preCandidate";
  if (!pre && raft.role !== "candidate") return;`,
    }],
  },
  {
    id: "learners-elect",
    hazard: "H12",
    what: "a candidate asks learners for votes and counts their responses",
    patches: [
      {
        find: `for (const to of allVoters(raft.tracker.conf)) {`,
        replace: `for (const to of raft.tracker.members) {`,
      },
      {
        find:
          `return jointVote(voters, votersOutgoing, (id) => this.votes.get(id));`,
        replace: `return jointVote(
      [...voters, ...this.conf.learners],
      votersOutgoing,
      (id) => this.votes.get(id),
    );`,
      },
    ],
  },
  {
    id: "learner-campaigns",
    hazard: "H12",
    what: "a learner campaigns to become leader",
    patches: [{
      find: `return isVoter(conf, this.id) &&`,
      replace: `return this.tracker.progress.has(this.id) &&`,
    }],
  },
];

/** Terms, roles and election timeouts. */
const TERMS: readonly Mutant[] = [
  {
    id: "pre-vote-raises-term",
    hazard: "§9.6, H09",
    what: "a pre-vote request raises the term of the receiver",
    patches: [{
      find: `if (isNew && message.type === "requestVote") {`,
      replace: `if (isNew) {`,
    }],
  },
  {
    id: "no-stickiness",
    hazard: "§4.2.3, H09",
    what: "a member responds to candidates although it has a live leader",
    patches: [{
      find: `return raft.electionElapsed < electionTicks;`,
      replace: `return raft.electionElapsed < 0;`,
    }],
  },
  {
    id: "pre-vote-tie-unsettled",
    hazard: "H16",
    what: "members that campaign at the same time split the votes",
    tests: ["tests/unit/core/failover_test.ts"],
    patches: [{
      find:
        `if (role !== "preCandidate" || !profile.fastFailover) return true;`,
      replace: `if (role !== null) return true;`,
    }],
  },
  {
    id: "pre-candidate-keeps-leader",
    hazard: "H05",
    what: "a member keeps its old leader when it becomes a pre-candidate",
    patches: [{
      find: `this.role = "preCandidate";
    this.leader = null;`,
      replace: `this.role = "preCandidate";`,
    }],
  },
  {
    id: "pre-vote-refusal-teaches-nothing",
    hazard: "H04",
    what: "a pre-candidate ignores the higher term in a refusal",
    patches: [{
      find: `if (message.reject) raft.becomeFollower(message.term, null);
      return;`,
      replace: `return;`,
    }],
  },
  {
    id: "old-pre-vote-unanswered",
    hazard: "H04",
    what: "a member does not respond to a pre-vote request of an older term",
    patches: [{
      find: `case "requestPreVote":
      raft.sendAfterPersist({`,
      replace: `case "requestPreVote":
      if (raft.id > 0) return;
      raft.sendAfterPersist({`,
    }],
  },
  {
    id: "old-leader-unanswered",
    hazard: "H04, H05",
    what: "a member does not tell the leader of an older term the new term",
    patches: [{
      find: `if (!config.checkQuorum && !config.preVote) {
        if (leader !== null || !profile.mixedSettings) return;
      }`,
      replace: `if (id > 0) return;`,
    }],
  },
  {
    id: "higher-term-in-answer-ignored",
    hazard: "H18",
    what: "a member keeps its term when a response contains a higher term",
    patches: [{
      find: `default:
      raft.becomeFollower(message.term, null);
      return;`,
      replace: `default:
      return;`,
    }],
  },
  {
    id: "candidate-ignores-leader-of-its-term",
    hazard: "§3.4",
    what: "a candidate does not follow the leader that won its term",
    patches: [{
      find: `raft.becomeFollower(message.term, message.from);
      return stepFollower(raft, message);`,
      replace: `return "accepted";`,
    }],
  },
  {
    id: "leader-campaigns",
    hazard: "H08",
    what: "a leader accepts a request to campaign",
    patches: [{
      find: `if (raft.role === "leader" || !raft.promotable) return false;`,
      replace: `if (!raft.promotable) return false;`,
    }],
  },
  {
    id: "timeout-not-random",
    hazard: "H16",
    what: "all members have the same election timeout",
    tests: ["tests/unit/core/election_timeout_test.ts"],
    patches: [{
      find: `this.electionTimeout = electionTicks +
      Math.floor(this.#random() * electionTicks);`,
      replace: `this.electionTimeout = electionTicks;`,
    }],
  },
  {
    id: "timeout-drawn-once",
    hazard: "H16",
    what: "a member keeps its first election timeout forever",
    tests: ["tests/unit/core/election_timeout_test.ts"],
    patches: [{
      find: `this.heartbeatElapsed = 0;
    this.drawElectionTimeout();`,
      replace: `this.heartbeatElapsed = 0;`,
    }],
  },
  {
    id: "timer-not-reset-by-leader",
    hazard: "§3.4",
    what: "a message from the leader does not reset the election timer",
    patches: [{
      find: `raft.electionElapsed = 0;
  raft.leader = leader;`,
      replace: `raft.leader = leader;`,
    }],
  },
  {
    id: "campaign-with-unapplied-change",
    hazard: "H77",
    what: "a member campaigns before it applies a committed membership change",
    patches: [{
      find:
        `if (raft.log.mayHoldUnappliedConf || raft.isStalled) return false;`,
      replace: `if (raft.isStalled) return false;`,
    }],
  },
  {
    id: "step-down-rolls-back",
    hazard: "H22",
    what: "a leader that steps down deletes its uncommitted entries",
    tests: ["tests/unit/core/step_down_test.ts"],
    patches: [{
      find: `this.#reset(term);
    this.role = "follower";`,
      replace:
        `if (this.role === "leader" && this.log.commitIndex < this.log.lastIndex) {
      const { log } = this;
      const from = log.commitIndex + 1;
      log.runs.truncate(from);
      log.tail.truncate(from);
      log.stableIndex = Math.min(log.stableIndex, from - 1);
      log.writtenIndex = Math.min(log.writtenIndex, from - 1);
    }
    this.#reset(term);
    this.role = "follower";`,
    }],
  },
  {
    id: "check-quorum-never-steps-down",
    hazard: "H10",
    what: "a leader without contact to a quorum does not step down",
    patches: [{
      find: `if (!raft.tracker.quorumActive(raft.id)) {`,
      replace: `if (raft.id === 0) {`,
    }],
  },
  {
    id: "check-quorum-remembers-for-ever",
    hazard: "H10",
    what: "one respond makes a member count as active for the whole term",
    patches: [{
      find: `progress.recentActive = false;`,
      replace: ``,
    }],
  },
  {
    id: "check-quorum-counts-learners",
    hazard: "H30",
    what: "the leader's quorum check counts learners as voters",
    tests: ["tests/unit/core/election_test.ts"],
    patches: [{
      find: `return jointVote(voters, votersOutgoing, (id) => {`,
      replace:
        `return jointVote([...voters, ...this.conf.learners], votersOutgoing, (id) => {`,
    }],
  },
  {
    id: "check-quorum-of-one-half",
    hazard: "H10, §4.3",
    what: "the quorum check ignores the old half of a joint configuration",
    patches: [{
      find: `return jointVote(voters, votersOutgoing, (id) => {`,
      replace: `return jointVote(voters, votersOutgoing.slice(0, 0), (id) => {`,
    }],
  },
];

/** All mutants of this file. */
export const ELECTIONS: readonly Mutant[] = [...VOTES, ...TERMS];
