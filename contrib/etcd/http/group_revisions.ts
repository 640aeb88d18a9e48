/**
 * Keeps revisions monotonic when a group is deleted and recreated. Clients may
 * still have the ETags, fencing tokens and lease IDs of the deleted group.
 *
 * For each group number, the first group stores a low-water mark: the revision
 * at which a recreated group starts. Marks rise with the first group's
 * revision. A restore bumps that revision, and so lifts every mark above the
 * revisions of any lost group.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import { Buffer } from "node:buffer";
import { Problem, reservedKey } from "../internal/server.ts";
import { expect } from "./problems.ts";
import type { KvStore } from "./store.ts";

const LOW_WATER_PREFIX = reservedKey("revisions/");
/**
 * Revisions that a group may still use while it is being deleted: 100 seconds
 * at 100,000 writes per second. A larger margin would let fewer deletions fit
 * into the 10^12 revisions that a restore skips.
 */
const MARGIN = 1e7;
/** The margin if a group cannot report its revision: 11 days of writes. */
const BLIND_MARGIN = 1e11;

/** Pending `startRevisions` calls, shared by concurrent requests. */
const starting = new WeakMap<KvStore, Promise<void>>();

/** Returns true if a group other than the first may accept commands. */
export function hasStarted({ machine }: KvStore): boolean {
  return machine.revision > 0;
}

/**
 * Moves the revision of a new group to its low-water mark. Any member can do
 * this.
 */
export function startRevisions(
  first: KvStore,
  store: KvStore,
  number: number,
): Promise<void> {
  const start = async () => {
    // The group may have started while this member was lagging.
    await catchUp(store, store.timeoutMs);
    if (hasStarted(store)) return;
    // Raise the low-water mark now too, because a delayed deletion meant for
    // the previous group with this number could delete this one.
    const revision = await raiseLowWaterMark(first, number, { margin: MARGIN });
    await store.propose({ type: "startAt", revision });
  };
  const started = starting.get(store) ??
    start().finally(() => starting.delete(store));
  starting.set(store, started);
  return started;
}

/**
 * Raises the low-water mark above the revisions of a group. Call it before a
 * deletion.
 *
 * @param store The group's local store, if it is running.
 * @param listed The Raft group that has this number.
 */
export async function retireRevisions(
  first: KvStore,
  store: KvStore | undefined,
  number: number,
  listed: number,
): Promise<void> {
  // A group without a quorum must be deletable, too.
  const isKnown = store?.group.group === listed &&
    await catchUp(store, first.timeoutMs / 2).then(() => true, (error) => {
      if (isRaftError(error)) return false;
      throw error;
    });
  const { lastLeaseId = 0, revision = 0 } = store?.machine ?? {};
  await raiseLowWaterMark(first, number, {
    used: Math.max(revision, lastLeaseId),
    margin: isKnown ? MARGIN : BLIND_MARGIN,
  });
}

async function catchUp({ group }: KvStore, timeoutMs: number): Promise<void> {
  const wait = { timeoutMs: Math.ceil(timeoutMs) };
  await group.read({ type: "get", key: LOW_WATER_PREFIX }, wait);
}

/**
 * Sets a low-water mark to `max(mark, used) + margin` with compare-and-swap.
 *
 * @returns The previous mark.
 */
async function raiseLowWaterMark(
  first: KvStore,
  number: number,
  { margin, used = 0 }: { readonly margin: number; readonly used?: number },
): Promise<number> {
  const { group, machine, timeoutMs } = first;
  const key = `${LOW_WATER_PREFIX}${number}`;
  const deadline = performance.now() + timeoutMs;
  do {
    const answer = await group.read({ type: "get", key }, { timeoutMs });
    const { revision = 0, value = [] } = expect(answer, "get").item ?? {};
    const mark = Number(`${Buffer.from(value)}`) + machine.revision - revision;
    const result = await first.propose({
      type: "put",
      key,
      value: Buffer.from(`${Math.max(mark, used) + margin}`),
      expect: { type: "oneOf", revisions: [revision] },
    });
    if (result.type === "put") return mark;
  } while (performance.now() < deadline);
  throw new Problem(
    503,
    "timeout",
    `Cannot reserve revisions for group ${number}: other requests keep changing the group`,
  );
}
