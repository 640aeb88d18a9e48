/**
 * Releases have no numbers, so the group records the order in which they first
 * led. It tells a property that a later release has added to the input of a timer
 * from one that this release has removed.
 *
 * @module
 */
import { idOfRelease } from "./fingerprint.ts";
import type { Rows } from "./transaction.ts";
import { encodeKey } from "../store/keys.ts";

/** The key in `META` of the IDs of the releases that have led, oldest first. */
const ORDER_KEY = encodeKey("releaseOrder");
const MAX_RELEASES = 32;

/** Records the releases with these fingerprints, unless they have led before. */
export function extendOrder(meta: Rows, fingerprints: readonly string[]): void {
  const ids = fingerprints.filter(Boolean).map(idOfRelease);
  const order = [...new Set([...readOrder(meta), ...ids])];
  if (order.length > 1) meta.set(ORDER_KEY, order.slice(-MAX_RELEASES));
}

/** Returns true if the release with the ID `id` first led after `other` did. */
export function isLater(meta: Rows, id: string, other: string): boolean {
  const order = readOrder(meta);
  return order.indexOf(id) > order.indexOf(other);
}

function readOrder(meta: Rows): string[] {
  return meta.get(ORDER_KEY) as string[] | undefined ?? [];
}
