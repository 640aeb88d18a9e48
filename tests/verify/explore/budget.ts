/**
 * Counts the proposals, crashes and other limited events of a run. All counts
 * are packed into one number.
 *
 * @module
 */
import { PLAIN_INPUTS, type PlainInput } from "./actions.ts";
import type { Bounds } from "./bounds.ts";

/** Bits per count. */
const BITS = 6;
const MASK = (1 << BITS) - 1;
/** Number of counts. */
const COUNTS = 5;
/** The largest allowed bound. */
export const MAX_BOUND: number = MASK;

/** What each type of input adds to the packed counts; 0 if it is unlimited. */
export const INPUT_COST: Readonly<Record<PlainInput["type"], number>> = {
  campaign: 0,
  persist: 0,
  propose: 1,
  crash: 1 << BITS,
  heartbeat: 1 << 2 * BITS,
  change: 1 << 3 * BITS,
};

/** What a disk stall adds to the packed counts. */
export const STALL_COST: number = 1 << 4 * BITS;

/**
 * Returns true if the bounds allow one more input of this type. `used` contains
 * the packed counts of the earlier inputs.
 */
export function isAffordable(
  input: number,
  used: number,
  bounds: Bounds,
): boolean {
  switch (PLAIN_INPUTS[input]?.type) {
    case "propose":
      return (used & MASK) < bounds.entries;
    case "crash":
      return (used >>> BITS & MASK) < bounds.crashes;
    case "heartbeat":
      return (used >>> 2 * BITS & MASK) < bounds.heartbeats;
    case "change":
      return bounds.change !== "none" && (used >>> 3 * BITS & MASK) < 1;
    default:
      return true;
  }
}

/** Returns true if the bounds allow one more stall. */
export function mayStall(used: number, bounds: Bounds): boolean {
  return (used >>> 4 * BITS & MASK) < bounds.stalls;
}

/** Returns true if no count in `used` is above the same count in `limit`. */
export function isWithin(used: number, limit: number): boolean {
  if (used === limit) return true;
  for (let place = 0; place < COUNTS; place++) {
    const shift = place * BITS;
    if ((used >>> shift & MASK) > (limit >>> shift & MASK)) return false;
  }
  return true;
}

/** Returns the sum of all counts. */
export function usedInAll(used: number): number {
  let sum = 0;
  for (let place = 0; place < COUNTS; place++) {
    sum += used >>> place * BITS & MASK;
  }
  return sum;
}
