/**
 * The addresses with which a member starts.
 *
 * @module
 */
import type { LogIndex, MemberId } from "../../core/types.ts";

/** Addresses of a group's members when this member starts. */
export interface MemberLocations {
  /** Index of the newest stored configuration. */
  readonly index: LogIndex;
  /** The members in the newest stored configuration. */
  readonly members: readonly {
    readonly id: MemberId;
    /** The member's address in the newest stored configuration. */
    readonly stored: string;
    /** The current address, which differs from `stored` after a move. */
    readonly address: string;
    /**
     * True if `address` comes from the operator and may be older than `stored`,
     * which is then used until a message arrives from `address`.
     */
    readonly isUnsure?: boolean | undefined;
  }[];
}
