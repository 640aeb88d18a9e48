/**
 * Checks of leaders. A leader may send an entry to a witness only after the
 * data voters hold this entry (thesis §11.7.2, H89). Likewise, the
 * acknowledgement of a witness may count for the commit only if the data voters
 * hold the entry. Otherwise the witness could reject every candidate after the
 * leader fails. The leader does not wait for data voters that lag.
 *
 * @module
 */
import type { AppendEntries } from "../../../../src/core/message.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import type { ProgressStatus } from "../../../../src/core/status.ts";
import type {
  ConfState,
  LogIndex,
  MemberId,
  Term,
} from "../../../../src/core/types.ts";
import { isQuorum } from "../../../../src/simulator/checks/conf_model.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";

/** State that a checker keeps for each leader during one term. */
export class LeaderStates<State> {
  readonly #offices = new Map<MemberId, { term: Term; tenure: State }>();
  readonly #begin: (core: RawNode) => State;

  constructor(begin: (core: RawNode) => State) {
    this.#begin = begin;
  }

  /** The state of a leader; `undefined` if the member does not lead. */
  of(core: RawNode): State | undefined {
    const { id, role, term } = core;
    if (role !== "leader") {
      this.#offices.delete(id);
      return undefined;
    }
    const known = this.at(id, term);
    if (known !== undefined) return known;
    const tenure = this.#begin(core);
    this.#offices.set(id, { term, tenure });
    return tenure;
  }

  /** The state of a member as leader of `term`. */
  at(id: MemberId, term: Term): State | undefined {
    const known = this.#offices.get(id);
    return known?.term === term ? known.tenure : undefined;
  }
}

interface LeaderWatch {
  /**
   * Number of consecutive ticks in which each member was behind. The core's
   * own counter is never higher, because the core resets it after each short
   * round of replication.
   */
  readonly lags: Map<MemberId, number>;
  /**
   * Last index that the leader may send to witnesses. This limit can decrease,
   * so the field holds its maximum since the last Ready.
   */
  sendLimit: LogIndex;
  commitIndex: LogIndex;
}

export class WitnessChecks {
  readonly #offices = new LeaderStates<LeaderWatch>(({ commitIndex }) => ({
    lags: new Map(),
    sendLimit: 0,
    commitIndex,
  }));
  readonly #electionTicks: number;
  readonly #marks: MarkCounter;

  /**
   * After a data voter has lagged for `electionTicks` ticks, the leader may
   * send entries to witnesses without waiting for this voter.
   */
  constructor(electionTicks: number, marks: MarkCounter) {
    this.#electionTicks = electionTicks;
    this.#marks = marks;
  }

  stepped(core: RawNode): void {
    const tenure = this.#offices.of(core);
    if (tenure === undefined) return;
    const hasCommitted = core.commitIndex > tenure.commitIndex;
    tenure.commitIndex = core.commitIndex;
    if (core.conf.witnesses.length === 0) return;
    const { progress } = core.status();
    const waited = this.#waitedLimit(core, tenure, progress);
    const limit = Math.min(waited, dataLimit(core.conf, progress));
    tenure.sendLimit = Math.max(tenure.sendLimit, limit);
    if (hasCommitted) this.#checkCommit(core, progress, waited);
  }

  /**
   * Counts how long each follower has lagged, even without witnesses, since one
   * may join later.
   */
  ticked(core: RawNode): void {
    const tenure = this.#offices.of(core);
    if (tenure === undefined) return;
    for (const { id, matchIndex } of core.status().progress) {
      const lagTicks = tenure.lags.get(id) ?? 0;
      const isBehind = matchIndex < core.lastIndex;
      tenure.lags.set(id, isBehind ? lagTicks + 1 : 0);
    }
  }

  /**
   * Called when a Ready was taken. The leader may have created the messages at
   * any time since the last Ready.
   */
  readyTaken(core: RawNode, ready: Ready): void {
    const tenure = this.#offices.of(core);
    if (tenure === undefined || core.conf.witnesses.length === 0) return;
    for (const message of [...ready.messages, ...ready.messagesAfterPersist]) {
      if (message.type !== "appendEntries" || message.term !== core.term) {
        continue;
      }
      if (!core.conf.witnesses.includes(message.to)) continue;
      this.#checkSent(core, message, tenure.sendLimit);
    }
    tenure.sendLimit = 0;
    this.stepped(core);
  }

  #checkSent(
    { id }: RawNode,
    { to, prevLogIndex, entries }: AppendEntries,
    limit: LogIndex,
  ): void {
    const last = prevLogIndex + entries.length;
    if (entries.length === 0 || last <= limit) return;
    fail(
      "witnessOrder",
      `Leader ${id} sends entry ${last} to the witness ${to}, but the data voters that keep up only hold entries up to ${limit}`,
    );
  }

  /** A commit that needs a witness for its quorum must not exceed `limit`. */
  #checkCommit(
    { id, commitIndex, conf }: RawNode,
    progress: readonly ProgressStatus[],
    limit: LogIndex,
  ): void {
    const holds = (voter: MemberId) =>
      progress.some((one) => one.id === voter && one.matchIndex >= commitIndex);
    const isData = (voter: MemberId) => !conf.witnesses.includes(voter);
    if (!isQuorum(conf, (voter) => isData(voter) && holds(voter))) {
      this.#marks.hit("witnessCounted");
    }
    const counts = (voter: MemberId) =>
      holds(voter) && (isData(voter) || commitIndex <= limit);
    if (isQuorum(conf, counts)) return;
    fail(
      "witnessOrder",
      `Leader ${id} commits ${commitIndex} with the help of witnesses, but the data voters that keep up only hold entries up to ${limit}`,
    );
  }

  /**
   * Highest index held by all data voters that the leader waits for. It does
   * not wait for voters that lag or that it is not replicating to.
   */
  #waitedLimit(
    { conf, id: self }: RawNode,
    { lags }: LeaderWatch,
    progress: readonly ProgressStatus[],
  ): LogIndex {
    let limit = Infinity;
    for (const { id, learner, lostLog, matchIndex, state } of progress) {
      if (id === self || learner || conf.witnesses.includes(id)) continue;
      // The core has already counted the current tick, but this checker has
      // not.
      const lagTicks = (lags.get(id) ?? 0) + 1;
      if (lagTicks >= this.#electionTicks) {
        this.#marks.hit("laggardNotWaitedFor");
        continue;
      }
      if (state !== "replicate" || lostLog) continue;
      limit = Math.min(limit, matchIndex);
    }
    return limit;
  }
}

/**
 * Highest index that at least one data voter holds. In a joint configuration,
 * each half needs such a voter.
 */
function dataLimit(
  { voters, votersOutgoing, witnesses }: ConfState,
  progress: readonly ProgressStatus[],
): LogIndex {
  const halves = [voters, votersOutgoing].filter(({ length }) => length > 0);
  const held = halves.map((half) =>
    Math.max(
      0,
      ...progress.filter(({ id }) =>
        half.includes(id) && !witnesses.includes(id)
      )
        .map(({ matchIndex }) => matchIndex),
    )
  );
  return Math.min(...held);
}
