/**
 * The state that `../failover.ts` keeps in a member.
 *
 * @module
 */
import type { RequestPreVote } from "../message.ts";
import type { MemberId } from "../types.ts";

/** A follower's suspicion that its leader's process has exited. */
export class FailureDetector {
  /** The suspected leader; `null` for none. */
  suspect: MemberId | null = null;
  /** Ticks until this member asks for pre-votes; 0 once it has asked. */
  waitTicks = 0;
  /** The last pre-vote request that was ignored because there was a leader. */
  held: RequestPreVote | null = null;

  /** Clears the suspicion, for example because the leader sent a message. */
  clear(): void {
    this.suspect = null;
    this.waitTicks = 0;
    this.held = null;
  }
}
