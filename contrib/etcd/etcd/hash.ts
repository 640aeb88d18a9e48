/**
 * The hash that operators use to compare the data of members.
 *
 * @module
 */
import type { KvItem } from "@balsa/raft/machines/kv";
import { hashBytes, hashText } from "../internal.ts";
import { etcdError } from "./errors.ts";
import { compactedAt } from "./kv.ts";
import type { EtcdStore } from "./store.ts";

/** The fixed cost of hashing an item, expressed in bytes. */
const ITEM_BYTES = 1_024;

/**
 * Returns a 32-bit hash of all keys at a revision, with their values,
 * revisions, versions and leases.
 *
 * Item hashes are summed, so order does not matter: the items that have since
 * been replaced come first, and the unchanged ones follow incrementally.
 *
 * @param revision 0 selects the newest revision of this member.
 * @param pause Called before each item, with a measure of the work in bytes.
 * @throws {EtcdError} `OutOfRange` if the history does not contain the
 *   revision.
 */
export async function hashAt(
  store: EtcdStore,
  revision: number,
  pause: (bytes: number) => Promise<void>,
): Promise<number> {
  const { machine } = store;
  const now = machine.revision;
  if (revision > now) throw etcdError("future");
  if (revision > 0 && revision < compactedAt(store)) {
    throw etcdError("compacted");
  }
  const wanted = revision > 0 ? revision : now;
  let sum = 0;
  const add = async (item: KvItem | undefined) => {
    await pause(ITEM_BYTES + (item ? item.key.length + item.value.length : 0));
    if (item === undefined || item.revision > wanted) return;
    const { created, key, lease, revision, value, version } = item;
    const head = hashText(`${created} ${revision} ${version} ${lease} ${key}`);
    sum = (sum + hashBytes(value, head)) >>> 0;
  };
  // Capture both before the first pause.
  const items = machine.entries();
  const later = machine.changesAfter(wanted, { previous: true });
  for (const { changes } of later ?? []) {
    // If a transaction writes and removes a key, both changes replace one item.
    const replaced = new Map(
      changes.map(({ previous }) => [previous?.key, previous]),
    );
    for (const item of replaced.values()) await add(item);
  }
  for (const item of items) await add(item);
  return sum;
}
