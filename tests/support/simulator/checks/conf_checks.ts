/**
 * Checks of configuration safety. Members must agree on each configuration. If
 * two members could win an election or commit at the same moment, their quorums
 * must overlap (thesis §4.1, H76, H77).
 *
 * @module
 */
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import type {
  ConfChangeStep,
  LogIndex,
  MemberId,
} from "../../../../src/core/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import {
  type ConfRoles,
  isQuorum,
  rolesKey,
  votesIn,
} from "../../../../src/simulator/checks/conf_model.ts";
import type { CommittedLog } from "../../../../src/simulator/checks/logs.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";

export class ConfChecks {
  readonly #members: readonly MemberView[];
  readonly #committed: CommittedLog;
  readonly #marks: MarkCounter;
  /** Pairs of configurations, and whether their quorums overlap. */
  readonly #overlaps = new Map<string, boolean>();
  /** Ticks since each leader was removed from the voters. */
  readonly #handOverTicks = new Map<MemberId, number>();
  readonly #maxHandOverTicks: number;

  constructor(
    members: readonly MemberView[],
    committed: CommittedLog,
    marks: MarkCounter,
    maxHandOverTicks: number,
  ) {
    this.#maxHandOverTicks = maxHandOverTicks;
    this.#members = members;
    this.#committed = committed;
    this.#marks = marks;
  }

  /**
   * Called when a member has started, applied entries, or changed its
   * configuration.
   */
  settled(member: MemberView, core: RawNode): void {
    const { appliedIndex, conf } = core;
    // A joining member starts with an empty configuration.
    if (appliedIndex === 0 && conf.voters.length === 0) return;
    const expected = this.#committed.confAt(appliedIndex);
    if (rolesKey(conf) !== rolesKey(expected.conf)) {
      fail(
        "confAgreement",
        `Member ${member.id} has applied index ${appliedIndex} and uses configuration ${
          rolesKey(conf)
        }, but entry ${expected.index} made it ${rolesKey(expected.conf)}`,
      );
    }
  }

  switched(member: MemberView, core: RawNode): void {
    const { conf } = core;
    if (conf.votersOutgoing.length > 0) this.#marks.hit("jointEntered");
    this.#checkOverlaps(member, core);
  }

  elected(
    member: MemberView,
    core: RawNode,
    hasVoted: (voter: MemberId) => boolean,
  ): void {
    const { conf, term } = core;
    // Only a voter that stores the whole log may win an election (H12, H89).
    if (!votesIn(conf, member.id) || conf.witnesses.includes(member.id)) {
      fail(
        "leaderEligible",
        `Member ${member.id} leads term ${term}, but must not lead in configuration ${
          rolesKey(conf)
        }`,
      );
    }
    if (!isQuorum(conf, hasVoted)) {
      fail(
        "electionQuorum",
        `Member ${member.id} leads term ${term} without the votes of a quorum of ${
          rolesKey(conf)
        }`,
      );
    }
    const newest = this.#committed.lastConf.conf.version;
    // A candidate that was paused may win an old election after it resumes.
    // This is harmless if the new leader cannot commit anything.
    if (conf.version < newest - 1 && this.#mayAct(member)) {
      fail(
        "configurationSafety",
        `Member ${member.id} leads term ${term} with configuration ${conf.version}, but ${newest} is committed`,
      );
    }
    if (conf.votersOutgoing.length > 0) this.#marks.hit("electedInJoint");
    if (conf.version < newest) this.#marks.hit("electedByOlderConf");
    this.#checkOverlaps(member, core);
  }

  /**
   * Called for each tick of a member. A leader that is no longer a voter must
   * hand over and step down within a limit (thesis §4.2.2, H78).
   */
  ticked({ id }: MemberView, { conf, role, term }: RawNode): void {
    if (role !== "leader" || votesIn(conf, id)) {
      this.#handOverTicks.delete(id);
      return;
    }
    const ticks = (this.#handOverTicks.get(id) ?? 0) + 1;
    this.#handOverTicks.set(id, ticks);
    if (ticks === 1) this.#marks.hit("leaderWithoutVote");
    if (ticks <= this.#maxHandOverTicks) return;
    fail(
      "leaderEligible",
      `Member ${id} still leads term ${term}, ${ticks} ticks after it stopped being a voter`,
    );
  }

  /**
   * Called when the configuration of a leader has changed. A leader without a
   * vote may lead until it has a successor (thesis §4.2.2). A witness must not
   * lead.
   */
  leaderConfChanged(member: MemberView, { conf, term }: RawNode): void {
    if (!conf.witnesses.includes(member.id)) return;
    fail(
      "leaderEligible",
      `Member ${member.id} leads term ${term}, but is a witness`,
    );
  }

  #checkOverlaps(member: MemberView, core: RawNode): void {
    const key = rolesKey(core.conf);
    for (const other of this.#members) {
      if (other.core === undefined || other.id === member.id) continue;
      if (rolesKey(other.core.conf) === key) continue;
      if (!this.#mayAct(other) || !this.#mayAct(member)) continue;
      this.#marks.hit("confsDiffer");
      if (this.#overlap(core.conf, other.core.conf)) continue;
      fail(
        "configurationSafety",
        `Members ${member.id} and ${other.id} may both commit entries or win an election, although some quorums of ${key} and ${
          rolesKey(other.core.conf)
        } do not overlap`,
      );
    }
  }

  /**
   * Returns true if a member may still commit as leader or win an election. As
   * leader, it needs a quorum that knows no newer term. As candidate, it needs
   * a quorum that has no newer log.
   */
  #mayAct({ id, core }: MemberView): boolean {
    if (core === undefined) return false;
    const { conf, role, term } = core;
    const isGone = (voter: MemberId) => {
      const view = this.#findMember(voter);
      return view?.isDestroyed === true || view?.isRetired === true;
    };
    if (role === "leader") {
      return isQuorum(
        conf,
        (voter) =>
          voter === id || !isGone(voter) &&
            (this.#findMember(voter)?.disk.hardState.term ?? 0) <= term,
      );
    }
    if (!votesIn(conf, id) || conf.witnesses.includes(id)) return false;
    // A member does not campaign before it has applied all committed
    // configuration changes.
    const { index } = this.#committed.confAt(core.commitIndex);
    if (index > core.appliedIndex) return false;
    const { lastIndex } = core;
    const lastTerm = core.termAt(lastIndex) ?? 0;
    // A member with an emptied disk votes only for candidates with an empty log
    // (H80).
    const cannotVote = (voter: MemberId) => {
      const loss = this.#findMember(voter)?.loss;
      return isGone(voter) || loss?.isRefused === true ||
        lastIndex > 0 && loss?.isEmptied === true;
    };
    if (cannotVote(id)) return false;
    return isQuorum(conf, (voter) => {
      const log = this.#findMember(voter)?.disk.durable;
      if (cannotVote(voter)) return false;
      return voter === id || log === undefined || log.lastTerm < lastTerm ||
        log.lastTerm === lastTerm && log.lastIndex <= lastIndex;
    });
  }

  #overlap(left: ConfRoles, right: ConfRoles): boolean {
    const pair = `${rolesKey(left)} ${rolesKey(right)}`;
    const known = this.#overlaps.get(pair);
    if (known !== undefined) return known;
    const overlap = quorumsOverlap(left, right);
    this.#overlaps.set(pair, overlap);
    return overlap;
  }

  #findMember(id: MemberId): MemberView | undefined {
    return this.#members.find((member) => member.id === id);
  }
}

/**
 * Returns true if every quorum of `left` shares a voter with every quorum of
 * `right`. Tries all sets of voters.
 */
export function quorumsOverlap(left: ConfRoles, right: ConfRoles): boolean {
  const ids = [
    ...new Set([
      ...left.voters,
      ...left.votersOutgoing,
      ...right.voters,
      ...right.votersOutgoing,
    ]),
  ];
  const position = new Map(ids.map((id, i) => [id, i]));
  for (let set = 0; set < 2 ** ids.length; set++) {
    const isIn = (id: MemberId) => ((set >> (position.get(id) ?? 0)) & 1) === 1;
    if (isQuorum(left, isIn) && isQuorum(right, (id) => !isIn(id))) {
      return false;
    }
  }
  return true;
}

/**
 * Outside joint consensus, the only membership change that a leader may start
 * on its own is promoting a staging member that has caught up (thesis §4.2.1).
 */
export class PromotionChecks {
  /**
   * Per leader, the index range appended in its last tick, if no staging member
   * had caught up. This range must not contain a promotion.
   */
  readonly #others = new Map<MemberId, { after: LogIndex; last: LogIndex }>();

  /** @param before Last index of the member's log before the tick. */
  ticked(core: RawNode, before: LogIndex): void {
    const { conf, id, lastIndex, role } = core;
    this.#others.delete(id);
    if (role !== "leader" || lastIndex === before) return;
    if (conf.votersOutgoing.length > 0) return;
    if (conf.staging.some((memberId) => core.isCaughtUp(memberId))) return;
    this.#others.set(id, { after: before, last: lastIndex });
  }

  readyTaken(
    { conf, id }: Pick<RawNode, "conf" | "id">,
    { entries }: Pick<Ready, "entries">,
  ): void {
    const { after, last } = this.#others.get(id) ?? { after: 0, last: 0 };
    this.#others.delete(id);
    for (const { index, type } of entries) {
      if (type !== "confChange" || index <= after || index > last) continue;
      fail(
        "changeRules",
        `Leader ${id} promotes one of ${conf.staging}, but none of them has caught up`,
      );
    }
  }
}

/** Shared by all calls that request an identical membership change. */
export interface ChangeCount {
  /** Number of calls whose change may be in the log. */
  possible: number;
}

/**
 * Compares the changes that callers requested with those in the log. A change
 * that was `notAppended` must not be in the log.
 */
export class ChangeChecks {
  readonly #committed: Pick<CommittedLog, "confs">;
  /** Keyed by the steps of the change. */
  readonly #counts = new Map<string, ChangeCount>();

  constructor(committed: Pick<CommittedLog, "confs">) {
    this.#committed = committed;
  }

  requested(steps: readonly ConfChangeStep[]): ChangeCount {
    const key = serializeSteps(steps);
    const count = this.#counts.get(key) ?? { possible: 0 };
    this.#counts.set(key, count);
    count.possible++;
    return count;
  }

  notAppended(count: ChangeCount): void {
    count.possible--;
  }

  /** Called at the end of the run. */
  check(): void {
    const applied = new Map<string, number>();
    for (const [at, { change, index }] of this.#committed.confs.entries()) {
      const before = this.#committed.confs[at - 1]?.conf;
      if (change === undefined || before === undefined) continue;
      const { steps } = change;
      const key = serializeSteps(steps);
      const count = this.#counts.get(key);
      // Some changes have no caller: the leader itself leaves joint
      // configurations, promotes staging members and updates addresses.
      const isOwn = steps.every(({ id, type }) =>
        type === "update" || steps.length === 1 && before.staging.includes(id)
      );
      if (count === undefined || isOwn) continue;
      const times = (applied.get(key) ?? 0) + 1;
      applied.set(key, times);
      if (times <= count.possible) continue;
      fail(
        "changeOutcome",
        `Entry ${index} makes the change ${key}, but no call can have caused it: each call for this change was rejected as not appended, or caused an earlier entry`,
      );
    }
  }
}

function serializeSteps(steps: readonly ConfChangeStep[]): string {
  return steps.map((step) =>
    `${step.type} ${step.id} ${"address" in step ? step.address : ""}`
  ).join(", ");
}
