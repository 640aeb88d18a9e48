/**
 * Limits the memory that clients can occupy.
 *
 * @module
 */
import { HeldData } from "./held_data.ts";

const MIB = 1024 * 1024;

/** Memory overhead of a call, excluding its payload. */
export const REQUEST_BYTES = 4_096;
/** Maximum size of a request that needs no token. */
export const MAX_OPEN_REQUEST_BYTES = 8_192;

/**
 * The memory that all clients of a server share. If a budget is used up, the
 * calls or connections that have waited longest are ended.
 */
export interface ClientBudgets {
  /** Unread responses, and stream requests that are incomplete or queued. */
  readonly held: HeldData;
  /** Partially received unary requests. */
  readonly unfinished: HeldData;
  /** gRPC data that is waiting for the network. */
  readonly waiting: HeldData;
  /**
   * A small, separate budget for calls that need no token and for connections
   * that have made only such calls. It keeps anonymous clients from displacing
   * authenticated ones.
   */
  readonly anonymous: HeldData;
}

export function createBudgets(): ClientBudgets {
  return {
    held: new HeldData(256 * MIB),
    unfinished: new HeldData(64 * MIB, 60_000),
    waiting: new HeldData(256 * MIB, 30_000),
    anonymous: new HeldData(4 * MIB, 10_000),
  };
}
