/**
 * Keeps each group's membership in sync with that of the catalog's group: checks
 * the groups when it is due, and does what `group_members.ts` plans.
 *
 * @module
 */
import type { GroupStatus } from "../../contracts/status.ts";
import type { MembershipChange } from "../../host/membership/membership_change.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { isRemoved, planMembers, type WantedMembers } from "./group_members.ts";
import type { StepProblems } from "./step_problems.ts";

/** Interval between two checks of the members of all groups. */
export const CHECK_MS = 30_000;
/** Interval between two checks of the groups that differ from the catalog. */
const RETRY_MS = 1_000;
/** Maximum number of concurrent membership changes. */
const MAX_PARALLEL = 16;

/** This host's member of a group of the catalog. */
export interface NamedMember {
  readonly name: string;
  readonly member: Pick<
    AnyGroup,
    "barrier" | "changeMembership" | "status" | "transferLeadership"
  >;
}

export interface MemberSyncOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clock: Pick<Clock, "now">;
  /** Returns the status of this host's member of the catalog's group. */
  readonly catalog: () => GroupStatus;
  /** Returns the membership learned from a peer after this host's removal. */
  readonly overview?: () => WantedMembers | undefined;
  /** Called before each round of checks. */
  readonly onCheck?: () => void;
  readonly problems: Pick<StepProblems, "reportFailure">;
}

/** Every method must get the same object for the same group. */
export class MemberSync {
  readonly #options: MemberSyncOptions;
  /** The groups whose members may differ from the catalog's. */
  readonly #unsettled = new Set<NamedMember>();
  /** When to next check the unsettled groups. */
  #unsettledAt = Infinity;
  /** When to next check all groups. */
  #allAt = 0;
  readonly #changing = new Set<NamedMember>();
  /** Groups waiting for a free slot, in FIFO order. */
  readonly #waiting = new Set<NamedMember>();
  /** When this host last added members to each group. */
  readonly #addedAt = new WeakMap<NamedMember, number>();

  constructor(options: MemberSyncOptions) {
    this.#options = options;
  }

  /** Schedules the first check of a group. */
  add(group: NamedMember): void {
    const dueAt = this.#options.clock.now() + RETRY_MS;
    this.#unsettled.add(group);
    this.#unsettledAt = Math.min(this.#unsettledAt, dueAt);
  }

  delete(group: NamedMember): void {
    this.#unsettled.delete(group);
  }

  /** Makes a check of all groups due, because the wanted members have changed. */
  invalidate(): void {
    this.#allAt = 0;
  }

  /**
   * Runs the checks that are due, and returns the time until the next one.
   *
   * @param listAll Returns all groups to keep in sync. Most calls do not need them.
   */
  check(listAll: () => readonly NamedMember[]): number {
    const now = this.#options.clock.now();
    if (now >= this.#allAt) {
      for (const group of listAll()) this.#unsettled.add(group);
      this.#allAt = now + CHECK_MS;
      this.#unsettledAt = now;
    }
    if (now >= this.#unsettledAt) {
      this.#options.onCheck?.();
      for (const group of this.#unsettled) {
        if (this.reconcile(group)) this.#unsettled.delete(group);
      }
      this.#unsettledAt = this.#unsettled.size > 0 ? now + RETRY_MS : Infinity;
    }
    return Math.min(this.#allAt, this.#unsettledAt) - now;
  }

  /**
   * Starts a membership change if the group differs from the catalog. The change
   * runs in the background, and ends when the host stops at the latest. It is
   * queued if too many are running.
   *
   * @returns True if there is nothing to change.
   */
  reconcile(group: NamedMember): boolean {
    const { address, catalog, clock, overview } = this.#options;
    const plan = planMembers({
      address,
      own: group.member.status(),
      catalog: catalog(),
      overview: overview?.(),
      addedMs: clock.now() - (this.#addedAt.get(group) ?? -Infinity),
      isChanging: this.#changing.has(group),
    });
    if (plan === null) return true;
    if (plan.needsWake) group.member.barrier().catch(noop);
    if (plan.changes === undefined) return false;
    if (this.#changing.size >= MAX_PARALLEL) this.#waiting.add(group);
    else void this.#change(group, plan.changes);
    return false;
  }

  /** Tries the changes in order, and stops at the first that the group accepts. */
  async #change(
    group: NamedMember,
    changes: readonly MembershipChange[],
  ): Promise<void> {
    const { member, name } = group;
    const { catalog, clock, problems } = this.#options;
    this.#changing.add(group);
    let isDone = false;
    for (const change of changes) {
      try {
        await member.changeMembership(change);
        if (change.add) this.#addedAt.set(group, clock.now());
        isDone = true;
        break;
      } catch (error) {
        const isOngoing = () => this.#unsettled.has(group);
        problems.reportFailure("change the members of", name, error, isOngoing);
      }
    }
    // This removed host may have a stale membership, so hand over to a leader
    // that can learn the current one.
    if (!isDone && isRemoved(catalog())) {
      await member.transferLeadership().catch(noop);
    }
    this.#changing.delete(group);
    // Some changes need several steps.
    if (isDone) this.reconcile(group);
    for (const next of this.#waiting) {
      if (this.#changing.size >= MAX_PARALLEL) return;
      this.#waiting.delete(next);
      this.reconcile(next);
    }
  }
}
