/**
 * The hash with which operators compare the keys of the members.
 *
 * @module
 */
import { hashBytes, hashText } from "@balsa/raft/internal";
import type { KvItem } from "@balsa/raft/machines/kv";
import { etcdError } from "./errors.ts";
import { compactedAt } from "./kv.ts";
import type { EtcdStore } from "./store.ts";

/** Hashing an item takes about as long as hashing this many more bytes. */
const ITEM_BYTES = 1_024;

/**
 * Returns a 32-bit hash of all keys at a revision, with their values, revisions,
 * versions and leases.
 *
 * The hash is the sum of the hashes of the items. So the function can begin
 * with the current keys, which it can read in steps, and then undo the later
 * changes in any order.
 *
 * @param revision 0 selects the newest revision of this member.
 * @param pause Called before each item, with a measure of the work in bytes.
 * @throws {EtcdError} Code 11, if the history does not contain the revision.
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
  let sum = 0;
  const add = async (item: KvItem, sign: 1 | -1) => {
    const { created, key, lease, revision, value, version } = item;
    await pause(ITEM_BYTES + key.length + value.length);
    const head = hashText(`${created} ${revision} ${version} ${lease} ${key}`);
    sum = (sum + sign * hashBytes(value, head)) >>> 0;
  };
  // Capture both before the first pause.
  const items = machine.entries();
  const later = machine.changesAfter(revision > 0 ? revision : now, {
    previous: true,
  });
  for (const { changes } of later ?? []) {
    for (const change of changes) {
      if (change.type === "put") await add(change.item, -1);
      if (change.previous !== undefined) await add(change.previous, 1);
    }
  }
  for (const item of items) await add(item, 1);
  return sum;
}
