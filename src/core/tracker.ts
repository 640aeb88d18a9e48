/**
 * The current configuration, what a leader knows about its members, and the
 * majorities that elections and commits need (thesis §4.3).
 *
 * @module
 */
import type { CoreConfig } from "./config.ts";
import { Progress } from "./progress.ts";
import type { ConfState, LogIndex, MemberId } from "./types.ts";

/** Returns all members that count in an election or a commit, ascending. */
export function allVoters(conf: ConfState): MemberId[] {
  return ascending([...conf.voters, ...conf.votersOutgoing]);
}

/** Returns all members that receive the log, ascending. */
export function allMembers(conf: ConfState): MemberId[] {
  return ascending([
    ...conf.voters,
    ...conf.votersOutgoing,
    ...conf.learners,
    ...conf.learnersNext,
  ]);
}

/** Returns true if the member votes. */
export function isVoter(conf: ConfState, id: MemberId): boolean {
  return conf.voters.includes(id) || conf.votersOutgoing.includes(id);
}

/**
 * Returns true if a member is a witness: a voter that stores the terms of
 * entries but not their payloads, and never leads (thesis §11.7.2).
 * `docs/internals/protocol.md` proves that no committed payload gets lost.
 */
export function isWitness(conf: ConfState, id: MemberId): boolean {
  return conf.witnesses.includes(id);
}

/** Returns the voters that are not witnesses, and so keep data and can lead. */
export function dataVoters({ voters, witnesses }: ConfState): MemberId[] {
  return voters.filter((id) => !witnesses.includes(id));
}

/**
 * The configuration, the progress of its members and the votes of an election.
 */
export class Tracker {
  /** The current configuration. */
  conf: ConfState;
  /** The members of `conf`, ascending. Messages are sent in this order. */
  members: readonly MemberId[];
  /** One record per member, including this one. */
  readonly progress: Map<MemberId, Progress> = new Map();
  /** The first response of each member in the current election. */
  readonly votes: Map<MemberId, boolean> = new Map();
  readonly #config: CoreConfig;
  readonly #matchOf = (id: MemberId): LogIndex | undefined =>
    this.progress.get(id)?.countedIndex;

  /** Id of this member; `null` until `reset` is called. */
  #self: MemberId | null = null;
  /**
   * The result of {@linkcode witnessLimit} when the quorum was last counted.
   */
  #witnessLimit: LogIndex = Infinity;
  readonly #limitedMatchOf = (id: MemberId): LogIndex | undefined => {
    const counted = this.progress.get(id)?.countedIndex;
    return counted !== undefined && isWitness(this.conf, id)
      ? Math.min(counted, this.#witnessLimit)
      : counted;
  };

  constructor(conf: ConfState, config: CoreConfig, nextIndex: LogIndex) {
    this.#config = config;
    this.conf = conf;
    this.members = allMembers(conf);
    for (const id of this.members) {
      this.progress.set(id, this.#newProgress(id, 0, nextIndex));
    }
  }

  /**
   * Replaces the configuration. Keeps the records of members that stay (H85).
   */
  switchTo(conf: ConfState, lastIndex: LogIndex): void {
    const moved = movedBetween(this.conf, conf);
    this.conf = conf;
    this.members = allMembers(conf);
    const staying = new Set(this.members);
    for (const id of [...this.progress.keys()]) {
      if (!staying.has(id)) this.progress.delete(id);
    }
    for (const id of moved) this.progress.get(id)?.catchUp.moved();
    for (const id of this.members) {
      const known = this.progress.get(id);
      if (known !== undefined) {
        known.learner = !isVoter(conf, id);
        continue;
      }
      // A new member counts as active. Otherwise, check-quorum could make the
      // leader step down before the member can respond.
      const added = this.#newProgress(id, 0, Math.max(lastIndex, 1));
      added.recentActive = true;
      this.progress.set(id, added);
    }
  }

  /**
   * Discards all votes and progress because the term or the role has changed.
   */
  reset(self: MemberId, stableIndex: LogIndex, nextIndex: LogIndex): void {
    this.votes.clear();
    this.#self = self;
    for (const id of this.members) {
      const matchIndex = id === self ? stableIndex : 0;
      this.progress.set(id, this.#newProgress(id, matchIndex, nextIndex));
    }
  }

  /**
   * Returns the largest index that a quorum has stored. Witnesses count only up
   * to {@linkcode witnessLimit}.
   */
  quorumMatch(): LogIndex {
    if (this.conf.witnesses.length === 0) {
      return this.quorumIndex(this.#matchOf);
    }
    const { electionTicks } = this.#config;
    this.#witnessLimit = witnessLimit(this, this.#self, electionTicks);
    return this.quorumIndex(this.#limitedMatchOf);
  }

  /**
   * Returns the highest index that may be sent to a member. Witnesses get an
   * entry only after all data voters that keep up have it, so that any of those
   * voters can succeed the leader.
   */
  sendLimit(to: MemberId): LogIndex {
    if (!isWitness(this.conf, to)) return Infinity;
    const { electionTicks } = this.#config;
    return Math.min(
      dataLimit(this),
      witnessLimit(this, this.#self, electionTicks),
    );
  }

  /**
   * Returns the largest value that a quorum has acknowledged; 0 without voters.
   */
  quorumIndex(acked: (id: MemberId) => LogIndex | undefined): LogIndex {
    const { voters, votersOutgoing } = this.conf;
    const index = jointIndex(voters, votersOutgoing, acked);
    return index === Infinity ? 0 : index;
  }

  /** Records a vote. Only the first response of a member counts (H13). */
  recordVote(id: MemberId, granted: boolean): void {
    if (!this.votes.has(id)) this.votes.set(id, granted);
  }

  /** Returns the result of the votes so far. Only voters count (H12). */
  voteResult(): VoteResult {
    const { voters, votersOutgoing } = this.conf;
    return jointVote(voters, votersOutgoing, (id) => this.votes.get(id));
  }

  /** Like {@linkcode voteResult}, but every voter must grant its vote. */
  unanimousResult(): VoteResult {
    const votes = this.conf.voters.map((id) => this.votes.get(id));
    if (votes.includes(false)) return "lost";
    return votes.includes(undefined) ? "pending" : "won";
  }

  /**
   * Returns true if the leader has heard from a quorum. The leader itself
   * always counts. A member that lost its log never counts, because the leader
   * ignores its acknowledgements for the rest of the term.
   */
  quorumActive(self: MemberId): boolean {
    const { voters, votersOutgoing } = this.conf;
    return jointVote(voters, votersOutgoing, (id) => {
      const progress = this.progress.get(id);
      return id === self ||
        progress?.recentActive === true && !progress.lostLog;
    }) === "won";
  }

  #newProgress(
    id: MemberId,
    matchIndex: LogIndex,
    nextIndex: LogIndex,
  ): Progress {
    return new Progress({
      matchIndex,
      nextIndex: Math.max(nextIndex, matchIndex + 1),
      config: this.#config,
      learner: !isVoter(this.conf, id),
    });
  }
}

/**
 * Returns the highest index that all data voters have stored. Data voters are
 * the voters that are not witnesses. Witnesses do not receive entries above
 * this index, and do not count in the quorum that commits such entries.
 *
 * Ignores the leader `self` and all data voters that do not keep up. A data
 * voter does not keep up if it is not in the state `replicate`, has lost its
 * log, or has lagged for `maxLagTicks` ticks. A returning voter may take a long
 * time to catch up, and writes must not wait for it.
 */
function witnessLimit(
  { conf, progress }: Tracker,
  self: MemberId | null,
  maxLagTicks: number,
): LogIndex {
  let limit = Infinity;
  for (const [id, record] of progress) {
    if (id === self || record.learner || isWitness(conf, id)) continue;
    const isWaitedFor = record.state === "replicate" && !record.lostLog &&
      record.catchUp.lagTicks < maxLagTicks;
    if (isWaitedFor) limit = Math.min(limit, record.countedIndex);
  }
  return limit;
}

/**
 * Returns the highest index that at least one data voter has stored. In a joint
 * configuration, each half must have such a data voter. A witness must not have
 * entries above this index. Otherwise its log would be longer than the log of
 * every member that may lead, and the witness would vote for none of them.
 */
function dataLimit(
  { conf, progress }: Tracker,
): LogIndex {
  const heldBy = (half: readonly MemberId[]) => {
    let held = 0;
    for (const id of half) {
      if (isWitness(conf, id)) continue;
      held = Math.max(held, progress.get(id)?.countedIndex ?? 0);
    }
    return held;
  };
  const { voters, votersOutgoing } = conf;
  return votersOutgoing.length === 0
    ? heldBy(voters)
    : Math.min(heldBy(voters), heldBy(votersOutgoing));
}

/** Returns the members whose address has changed. */
export function movedBetween(before: ConfState, after: ConfState): MemberId[] {
  const places = new Map(
    before.addresses.map((member) => [member.id, member.address]),
  );
  return after.addresses
    .filter(({ id, address }) => (places.get(id) ?? address) !== address)
    .map(({ id }) => id);
}

function ascending(ids: readonly MemberId[]): MemberId[] {
  return [...new Set(ids)].sort((a, b) => a - b);
}

/** Result of a vote, based on the responses so far. */
export type VoteResult = "won" | "pending" | "lost";

/** Returns the index that a voter has acknowledged; `undefined` if unknown. */
type AckedIndex = (id: MemberId) => LogIndex | undefined;

/** Returns a voter's response; `undefined` if it has not responded. */
type VoteLookup = (id: MemberId) => boolean | undefined;

/** Reused for sorting, so that counting a quorum allocates nothing. */
const scratch: LogIndex[] = [];

/** The smallest number of voters that is a majority. */
export function majority(voterCount: number): number {
  return Math.floor(voterCount / 2) + 1;
}

/**
 * Returns the largest index that a majority of `voters` has acknowledged.
 * Without voters it returns `Infinity`, so that an empty half of a joint
 * configuration imposes no limit.
 */
export function majorityIndex(
  voters: readonly MemberId[],
  acked: AckedIndex,
): LogIndex {
  const count = voters.length;
  if (count === 0) return Infinity;
  for (let i = 0; i < count; i++) {
    insertSorted(scratch, i, acked(at(voters, i)) ?? 0);
  }
  return at(scratch, count - majority(count));
}

/**
 * Returns the largest index that majorities of both halves of a joint
 * configuration have acknowledged.
 */
export function jointIndex(
  voters: readonly MemberId[],
  votersOutgoing: readonly MemberId[],
  acked: AckedIndex,
): LogIndex {
  return Math.min(
    majorityIndex(voters, acked),
    majorityIndex(votersOutgoing, acked),
  );
}

/** Returns the result of a vote of `voters`; `won` if there are no voters. */
export function majorityVote(
  voters: readonly MemberId[],
  voteOf: VoteLookup,
): VoteResult {
  if (voters.length === 0) return "won";
  let granted = 0;
  let missing = 0;
  for (const id of voters) {
    const vote = voteOf(id);
    if (vote === undefined) missing++;
    else if (vote) granted++;
  }
  const needed = majority(voters.length);
  if (granted >= needed) return "won";
  return granted + missing >= needed ? "pending" : "lost";
}

/**
 * Returns the result of a vote that needs majorities in both halves of a joint
 * configuration.
 */
export function jointVote(
  voters: readonly MemberId[],
  votersOutgoing: readonly MemberId[],
  voteOf: VoteLookup,
): VoteResult {
  const incoming = majorityVote(voters, voteOf);
  const outgoing = majorityVote(votersOutgoing, voteOf);
  if (incoming === outgoing) return incoming;
  return incoming === "lost" || outgoing === "lost" ? "lost" : "pending";
}

/**
 * Inserts a value into the first `count` values, which are in ascending order.
 */
function insertSorted(
  values: LogIndex[],
  count: number,
  value: LogIndex,
): void {
  let i = count;
  for (; i > 0 && at(values, i - 1) > value; i--) values[i] = at(values, i - 1);
  values[i] = value;
}

function at(values: readonly number[], i: number): number {
  const value = values[i];
  if (value === undefined) throw new RangeError(`Cannot read element ${i}`);
  return value;
}
