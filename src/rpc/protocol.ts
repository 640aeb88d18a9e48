/**
 * What `connect` and `rpcApp` agree on.
 *
 * @module
 */
import type { ProposalOutcome } from "../contracts/errors.ts";
import type { LogIndex } from "../core/types.ts";

export const MAX_BODY_BYTES: number = 1 << 20;
/** The default timeout of a call, and the longest one of a single request. */
export const TIMEOUT_MS = 10_000;
/** How often a feed proves that its member can reach a quorum. */
export const PING_MS = 3_000;

export interface ResponseBody {
  readonly value?: unknown;
  readonly error?: {
    readonly code: string | number;
    readonly message: string;
    readonly outcome?: ProposalOutcome | undefined;
    readonly data?: unknown;
    /** Distinguishes a handler's codes from those of a `RaftError`. */
    readonly handler?: "refused" | "failed";
  };
  /** A committed index, for `afterIndex` of later commands. */
  readonly index?: LogIndex | undefined;
  /** Present if the member has served the call, even if the handler threw. */
  readonly isLeader?: boolean;
}
