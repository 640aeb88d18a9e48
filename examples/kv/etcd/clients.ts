/**
 * Limits the memory that clients can occupy.
 *
 * @module
 */
import { HeldData } from "../internal/server.ts";

const MIB = 1024 * 1024;

/** Memory that a call needs besides the content of its request. */
export const REQUEST_BYTES = 4_096;
/** Maximum size of a request that needs no token. */
export const MAX_OPEN_REQUEST_BYTES = 8_192;

/**
 * The memory that all clients of a server share. If a budget is used up, the
 * calls or connections that have waited longest are ended.
 */
export interface ClientBudgets {
  /**
   * Responses that clients do not read, and requests of streams that are
   * incomplete or wait for an earlier request.
   */
  readonly held: HeldData;
  /** The other requests that have not arrived completely. */
  readonly unfinished: HeldData;
  /** Data of gRPC connections that waits for the network. */
  readonly waiting: HeldData;
  /**
   * Replaces the other budgets for calls that need no token, and for connections
   * that have made no other call. So strangers get little memory, and cannot
   * displace the calls of other clients.
   */
  readonly anonymous: HeldData;
}

/** Returns the budgets of a new server. */
export function createBudgets(): ClientBudgets {
  return {
    held: new HeldData(256 * MIB),
    unfinished: new HeldData(64 * MIB, 60_000),
    waiting: new HeldData(256 * MIB, 30_000),
    anonymous: new HeldData(4 * MIB, 10_000),
  };
}
