/**
 * Runs the membership changes that callers request (thesis §4).
 *
 * @module
 */
import type { ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import type { DropReason } from "../../core/message.ts";
import type { ForwardResponse } from "../../core/ready.ts";
import { allMembers } from "../../core/tracker.ts";
import type {
  ConfChange,
  ConfChangeEntry,
  ConfChangeStep,
  ConfState,
  LogIndex,
  MemberId,
  SnapshotMeta,
  Term,
} from "../../core/types.ts";
import { nameMembers } from "../../util/wording.ts";
import type { MemberContext } from "../context/context.ts";
import {
  addressOf,
  hasSteps,
  type MembershipChange,
  type MembershipOptions,
  type Plan,
  planChange,
  refusal,
  type RefusalReason,
  toConfChange,
  whyInvalid,
} from "./membership_change.ts";
import {
  type ForwardableWait,
  PendingCall,
  PendingCalls,
} from "../calls/pending_call.ts";
import { isTransient } from "../writes/proposal_errors.ts";
import type { Proposals } from "../writes/proposals.ts";

/**
 * How long to wait for the leader's response before resending. All attempts
 * expect the same configuration version, so at most one succeeds.
 */
const RESEND_MS = 500;

/** A configuration that is in force on this member. */
export interface MembershipOutcome {
  /** The configuration in force. */
  readonly conf: ConfState;
  /**
   * Index of the log entry with this configuration. If this member received the
   * configuration in a snapshot, the index of the snapshot.
   */
  readonly index: LogIndex;
}

/** The progress of a change. */
type ChangeStage =
  /** No log entry of the change has taken effect yet. */
  | "waiting"
  /** The new voters are learners and receive the log. */
  | "catchingUp"
  /** The joint configuration is in force and ends automatically. */
  | "leaving"
  /** The change is in force, but a quorum may not know of its removals yet. */
  | "confirming";

/**
 * A proposed entry that has not taken effect yet. It is conditional on the
 * configuration's `version`, so it takes effect at most once, however often it
 * is resent, and never after another change.
 */
interface Proposed {
  readonly change: ConfChange;
  readonly version: number;
  /**
   * - `learners`: the entry adds the new voters as learners.
   * - `final`: the entry makes the requested change.
   */
  readonly kind: "learners" | "final";
  /** Identifies the latest attempt; 0 once its response has arrived. */
  requestId: number;
  /** Number of attempts that were not refused. One of them may take effect. */
  attempts: number;
  /** Term of the leader that has accepted the entry; 0 if none has. */
  term: Term;
  /**
   * Time at which the entry is sent again if no response arrives. `null` until
   * the next tick sets it.
   */
  retryAt: number | null;
}

/** The call whose change is in progress. */
class PendingChange extends PendingCall<MembershipOutcome> {
  readonly plan: Plan;
  readonly forward: boolean;
  stage: ChangeStage = "waiting";
  proposed: Proposed | null = null;
  /** The result of the call. Only set in the stage `confirming`. */
  result: MembershipOutcome | null = null;
  /** Time of the first tick in the stage `confirming`. */
  confirmingSince: number | null = null;

  constructor(
    plan: Plan,
    wait: ForwardableWait,
    resolve: (outcome: MembershipOutcome) => void,
    reject: (error: unknown) => void,
  ) {
    super(wait, resolve, reject);
    this.plan = plan;
    this.forward = wait.forward;
  }

  /** True while the change only waits for new voters to catch up. */
  get isCatchingUp(): boolean {
    return this.stage === "catchingUp" && (this.proposed?.term ?? 0) === 0;
  }

  /** The `outcome` of the error if the call fails now. */
  get outcome(): ProposalOutcome {
    return this.stage === "waiting" && this.proposed === null
      ? "notAppended"
      : "unknown";
  }
}

/**
 * Runs the membership changes that callers request from one member, one at a
 * time. If the member does not lead, it sends its proposals to the leader.
 */
export class Memberships {
  readonly #context: MemberContext;
  readonly #proposals: Pick<Proposals<unknown>, "newRequestId">;
  /** Contains only `#running`. */
  readonly #calls: PendingCalls<PendingChange>;
  #running: PendingChange | null = null;

  constructor(
    context: MemberContext,
    proposals: Pick<Proposals<unknown>, "newRequestId">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
    this.#calls = new PendingCalls({
      onSettled: () => this.#running = null,
    });
  }

  get pendingCount(): number {
    return this.#calls.count;
  }

  /**
   * Starts a change. Resolves when it is in force on this member.
   *
   * @param registrations Steps that register storage ids in the same entry.
   */
  request(
    change: MembershipChange,
    options: MembershipOptions,
    wait: ForwardableWait,
    registrations: readonly ConfChangeStep[] = [],
  ): Promise<MembershipOutcome> {
    const plan = planChange(change, options);
    const steps = [...plan.steps, ...registrations];
    if (steps.length === 0) {
      const more = "the change is empty";
      return Promise.reject(
        refusal("invalidChange", { outcome: "notAppended", more }),
      );
    }
    if (this.#context.settings.mustStayAlone && change.add?.length) {
      const about = { outcome: "notAppended" } as const;
      return Promise.reject(refusal("selfListed", about));
    }
    return this.#run({ ...plan, steps }, wait);
  }

  /** Leaves a joint configuration that was entered with `leave: "explicit"`. */
  leaveJoint(wait: ForwardableWait): Promise<MembershipOutcome> {
    return this.#run(planChange({}, {}), wait);
  }

  /** Called when the change in a log entry took effect. */
  applied({ change, index }: ConfChangeEntry, conf: ConfState): void {
    const running = this.#running;
    if (running === null) return;
    const { plan, proposed, stage } = running;
    const isJoint = conf.votersOutgoing.length > 0;
    if (stage === "confirming") return;
    if (stage === "leaving") {
      if (!isJoint) this.#complete(conf, index);
      return;
    }
    running.proposed = null;
    if (proposed === null || !isSameChange(change, proposed.change)) {
      this.#handleOtherChange(running, change, { conf, index });
    } else if (proposed.kind === "learners") running.stage = "catchingUp";
    else if (isJoint && plan.options.leave !== "explicit") {
      running.stage = "leaving";
    } else this.#complete(conf, index);
  }

  /**
   * A snapshot may cover the entry of the change. The call succeeds if the
   * snapshot's configuration includes the change. Otherwise, the outcome of a
   * `final` entry is unknown and the call fails.
   */
  installed({ conf, index }: SnapshotMeta): void {
    const running = this.#running;
    if (running === null) return;
    const { plan, proposed, stage } = running;
    if (stage === "leaving") {
      if (conf.votersOutgoing.length === 0) this.#complete(conf, index);
    } else if (proposed !== null && proposed.version < conf.version) {
      if (hasSteps(conf, plan.steps)) this.#complete(conf, index);
      else if (proposed.kind === "final") this.#fail("leadershipLost");
      else running.proposed = null;
    }
  }

  /** Handles the leader's response to a forwarded proposal. */
  responded({ outcome, requestId }: ForwardResponse): void {
    const running = this.#running;
    if (running?.proposed?.requestId !== requestId) return;
    // Ignore a duplicate of this response.
    running.proposed.requestId = 0;
    this.#handleOutcome(running, running.proposed, outcome);
  }

  /**
   * Called after a change of leader. Rejects the running change if it must not
   * be forwarded and this member no longer leads.
   */
  leaderChanged(): void {
    const running = this.#running;
    if (running === null || running.forward) return;
    const isInForce = running.stage === "leaving" ||
      running.stage === "confirming";
    if (this.#context.core.role === "leader" || isInForce) return;
    const { newVoters } = running.plan;
    const more = running.isCatchingUp
      ? `${nameMembers(newVoters)} ${
        newVoters.length === 1 ? "remains a learner" : "remain learners"
      }`
      : undefined;
    this.#fail("leadershipLost", more);
  }

  /** Called when a new member reports that it belongs to another group. */
  otherGroupReported(id: MemberId): void {
    // Ignore reports until the new voters have been added as learners. An
    // earlier report may come from an outdated address of a new voter.
    if (this.#running?.isCatchingUp !== true) return;
    if (!this.#running.plan.newVoters.includes(id)) return;
    const address = addressOf(this.#context.core.conf, id);
    const more = `member ${id} at "${address}"; it remains a learner`;
    this.#fail("otherGroup", more);
  }

  /** Continues the change. Rejects the call after its deadline. */
  tick(now: number): void {
    this.#calls.expire(now, (running) => this.#timeoutError(running));
    if (this.#running === null) return;
    const { proposed } = this.#running;
    if (this.#running.stage === "confirming") {
      const since = this.#running.confirmingSince ??= now;
      // After a forced change, there may be no quorum that could confirm it.
      const isForced = this.#running.plan.options.force === true;
      const isOver = isForced && now - since >= this.#context.electionMs;
      return isOver ? this.#resolve() : this.#confirm();
    }
    if (proposed === null) return this.#continue(this.#running);
    // A leader accepted the entry in the current term, so do not send it again.
    if (proposed.term === this.#context.core.term) return;
    proposed.retryAt ??= now + RESEND_MS;
    if (now >= proposed.retryAt) this.#send(this.#running, proposed);
  }

  /** Rejects the change in progress because the member is stopping. */
  stop(): void {
    // If this member was notified of its removal, a quorum knows of the change.
    const { removal } = this.#context.core;
    if (removal?.reason === "removed") this.#resolve();
    this.#calls.stop(({ outcome }) => this.#context.stopError(outcome));
  }

  #run(plan: Plan, wait: ForwardableWait): Promise<MembershipOutcome> {
    const { signal } = wait;
    if (signal?.aborted === true) return Promise.reject(signal.reason);
    if (this.#running !== null) {
      if (!replacesRunning(this.#running, plan)) {
        const more = this.#running.isCatchingUp
          ? `this member is waiting for ${
            this.#describeLagging(this.#running)
          } to catch up; retry that change with a corrected address if it is wrong`
          : undefined;
        return Promise.reject(
          refusal("changePending", { outcome: "notAppended", more }),
        );
      }
      this.#fail("corrected", nameMembers(this.#running.plan.newVoters));
    }
    return new Promise((resolve, reject) => {
      const running = new PendingChange(plan, wait, resolve, reject);
      this.#running = running;
      this.#calls.add(running);
      this.#context.inTurn(() => this.#continue(running));
    });
  }

  /** Proposes the next log entry that the change needs, if it can be proposed. */
  #continue(running: PendingChange): void {
    const isBusy = running.proposed !== null || running.stage === "leaving";
    if (running.isSettled || isBusy) return;
    const { core } = this.#context;
    const { conf } = core;
    const { learners, newVoters, options, steps } = running.plan;
    if (running.stage === "waiting") {
      // Removal is idempotent, so that the caller can retry after a timeout.
      const isDone = steps.length > 0 &&
        steps.every(({ id, type }) =>
          type === "remove" && conf.removed.includes(id)
        );
      if (isDone) return this.#complete(conf, core.appliedIndex);
      if (this.#refuseIfInvalid(running)) return;
      // Re-add a learner that an earlier change added with a wrong address.
      const missing = learners.filter(({ id, address }) =>
        !conf.learners.includes(id) || addressOf(conf, id) !== address
      );
      if (missing.length > 0) {
        const change = { transition: "simple", steps: missing } as const;
        return this.#propose(running, change, "learners");
      }
      if (newVoters.length > 0) running.stage = "catchingUp";
    }
    const mustWait = running.stage === "catchingUp" && core.role === "leader" &&
      this.#lagging(running).length > 0;
    // Wake the group: a quiesced leader would not notice that a new voter has
    // started.
    if (mustWait) core.wake();
    else this.#propose(running, toConfChange(steps, conf, options), "final");
  }

  /**
   * Called when another change took effect before the requested one. If the
   * other change includes the requested one or makes it impossible, the call
   * ends. Otherwise the next tick proposes the requested change for the new
   * configuration.
   */
  #handleOtherChange(
    { plan, stage }: PendingChange,
    { steps }: ConfChange,
    { conf, index }: MembershipOutcome,
  ): void {
    // The leader registers storage ids on its own, which is not a conflict.
    const isRegistration = steps.length > 0 &&
      steps.every(({ type }) => type === "register");
    if (isRegistration) return;
    const { learners, newVoters, options } = plan;
    if (options.expect !== undefined) return this.#fail("conflict");
    if (hasSteps(conf, plan.steps)) return this.#complete(conf, index);
    const isCorrected =
      newVoters.some((id) => !allMembers(conf).includes(id)) ||
      learners.some(({ address, id }) => addressOf(conf, id) !== address);
    if (stage === "catchingUp" && isCorrected) {
      this.#fail("corrected", nameMembers(newVoters));
    }
  }

  /**
   * Checks the change before new voters receive the log. If the change cannot
   * succeed, rejects the call and returns true.
   */
  #refuseIfInvalid({ forward, plan }: PendingChange): boolean {
    const { conf, role } = this.#context.core;
    const { added, named, newVoters, options: { expect } } = plan;
    const missing = named.filter((id) => !allMembers(conf).includes(id));
    // Adding an existing voter would first turn it into a learner and remove
    // its vote. The leader refuses to promote one.
    const voting = [...new Set([...added, ...newVoters])]
      .filter((id) => conf.voters.includes(id));
    if (role !== "leader" && !forward) this.#fail("notLeader");
    else if (expect !== undefined && expect !== conf.version) {
      this.#fail("conflict");
    } else if (missing.some((id) => conf.removed.includes(id))) {
      this.#fail("removedMember", missing.join(", "));
    } else if (missing.length > 0) {
      this.#fail("unknownMember", missing.join(", "));
    } else if (voting.length > 0) {
      const more = `${nameMembers(voting)} ${
        voting.length === 1 ? "is already a voter" : "are already voters"
      }`;
      this.#fail("invalidChange", more);
    } else return false;
    return true;
  }

  #propose(
    running: PendingChange,
    change: ConfChange,
    kind: Proposed["kind"],
  ): void {
    const { version } = this.#context.core.conf;
    const unsent = { requestId: 0, attempts: 0, term: 0, retryAt: null };
    running.proposed = { change, version, kind, ...unsent };
    this.#send(running, running.proposed);
  }

  /**
   * Proposes an entry if this member leads. Otherwise sends it to the leader.
   */
  #send(running: PendingChange, proposed: Proposed): void {
    const { core } = this.#context;
    const { change, version } = proposed;
    const { force } = running.plan.options;
    proposed.requestId = this.#proposals.newRequestId();
    proposed.attempts++;
    proposed.term = 0;
    proposed.retryAt = null;
    const guard = { expect: version, force };
    const outcome = core.proposeConfChange(change, guard, proposed.requestId);
    if (outcome.type !== "forwarded") {
      this.#handleOutcome(running, proposed, outcome);
    }
  }

  #handleOutcome(
    running: PendingChange,
    proposed: Proposed,
    outcome: ForwardResponse["outcome"],
  ): void {
    if (outcome.type === "appended") {
      proposed.term = outcome.term;
      return;
    }
    proposed.attempts--;
    // Keep the proposal while an earlier attempt has no response, because that
    // attempt may still take effect.
    if (proposed.attempts === 0) running.proposed = null;
    else proposed.retryAt = 0;
    this.#handleDrop(proposed, outcome.reason);
  }

  /**
   * Rejects the call, unless the leader's refusal is transient, in which case
   * the next tick retries.
   */
  #handleDrop({ change }: Proposed, reason: DropReason): void {
    const { conf } = this.#context.core;
    // Only `leaveJoint` can leave this joint configuration, so waiting is
    // useless.
    const isHeld = reason === "changePending" && change.steps.length > 0 &&
      conf.votersOutgoing.length > 0 && !conf.autoLeave;
    // `conflict` is transient too, because this member will soon apply the
    // leader's newer configuration.
    const mayRetry = isTransient(reason) || reason === "conflict";
    if (mayRetry && !isHeld) return;
    // The change was valid when the new voters were added as learners. If the
    // leader refuses it now, one of the new voters belongs to another group.
    if (reason === "invalidChange" && this.#running?.isCatchingUp === true) {
      const { newVoters } = this.#running.plan;
      return this.#fail(
        "otherGroup",
        newVoters.length === 1
          ? `${nameMembers(newVoters)}; it remains a learner`
          : `one of ${nameMembers(newVoters)}; they remain learners`,
      );
    }
    const more = reason === "invalidChange"
      ? whyInvalid(conf, change)
      : undefined;
    this.#fail(reason, more);
  }

  #lagging({ plan }: PendingChange): MemberId[] {
    return plan.newVoters.filter((id) => !this.#context.core.isCaughtUp(id));
  }

  #describeLagging(running: PendingChange): string {
    const { conf } = this.#context.core;
    return this.#lagging(running)
      .map((id) => `member ${id} at "${addressOf(conf, id)}"`).join(", ");
  }

  #timeoutError(running: PendingChange): RaftError {
    const { leader } = this.#context.core;
    const { isCatchingUp, outcome, stage } = running;
    if (stage === "confirming") return refusal("unconfirmed", { outcome });
    if (stage === "waiting" && (running.proposed?.term ?? 0) === 0) {
      const reason = leader === null ? "noLeader" : "changePending";
      return refusal(reason, { outcome, leader });
    }
    const more = isCatchingUp
      ? `still waiting for ${
        this.#describeLagging(running)
      }. New members remain learners until you retry the change`
      : undefined;
    return refusal("timeout", { outcome, leader, more });
  }

  #complete(conf: ConfState, index: LogIndex): void {
    if (this.#running === null) return;
    this.#running.stage = "confirming";
    this.#running.proposed = null;
    this.#running.result = { conf, index };
    this.#confirm();
  }

  /**
   * Resolves the call if a quorum knows of the removals. The caller may then
   * delete the removed members, because no other member needs their votes
   * (H78).
   */
  #confirm(): void {
    if (this.#context.core.confirmRemovals()) this.#resolve();
  }

  #resolve(): void {
    const result = this.#running?.result ?? null;
    if (this.#running === null || result === null) return;
    this.#calls.resolve(this.#running, result);
  }

  #fail(reason: RefusalReason, more?: string): void {
    if (this.#running === null) return;
    const { outcome } = this.#running;
    const { leader } = this.#context.core;
    this.#calls.reject(
      this.#running,
      refusal(reason, { outcome, more, leader }),
    );
  }
}

/**
 * A new change supersedes the running one if it covers all voters that are
 * still catching up. This lets a caller correct a wrong address.
 */
function replacesRunning(
  { isCatchingUp, plan: { newVoters } }: PendingChange,
  { added, named }: Plan,
): boolean {
  return isCatchingUp &&
    newVoters.every((id) => added.includes(id) || named.includes(id));
}

function isSameChange(a: ConfChange, b: ConfChange): boolean {
  return a.transition === b.transition &&
    a.steps.length === b.steps.length &&
    a.steps.every(({ address, storageId, id, type }, at) => {
      const step = b.steps[at];
      return type === step?.type && id === step.id &&
        address === step.address && storageId === step.storageId;
    });
}
