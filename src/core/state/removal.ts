/**
 * The state that `../removal.ts` keeps in a member.
 *
 * @module
 */
import type { RemovalReason } from "../message.ts";
import type { MemberId } from "../types.ts";

/** A report from another member that this member was removed. */
export interface Removal {
  /** Why this member was removed. */
  readonly reason: RemovalReason;
  /** Configuration version of the member that reported the removal. */
  readonly version: number;
}

/**
 * Tracks this member's own removal and, on a leader, the removal notices still
 * to be sent.
 */
export class RemovalState {
  /** Set when another member reports this member's removal; never cleared. */
  notice: Removal | null = null;
  /**
   * On a leader: ticks since it stopped being a voter. On other members: ticks
   * since the member last asked the voters to confirm its removal.
   */
  ticks = 0;
  /** Removed members that this leader still has to notify. */
  removedToNotify: MemberId[] = [];
  /**
   * Members that the latest membership change removed. After a restart or a
   * snapshot, that change is unknown, so the list contains all removed members.
   */
  lastRemoved: readonly MemberId[] = [];

  /** Called when the term or the role changes. */
  reset(): void {
    this.removedToNotify = [];
  }
}
