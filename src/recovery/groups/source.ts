/**
 * The old data that a recovery tool reads, in any storage.
 *
 * @module
 */
import type {
  OpenedStorage,
  Storage,
  StoredGroup,
} from "../../contracts/storage.ts";
import type { Entry, LogIndex } from "../../core/types.ts";

/** Approximate number of bytes per read or write of entries. */
export const BATCH_BYTES: number = 4 << 20;

/** An open storage and its identity. Disposing of it closes the storage. */
export interface Source extends AsyncDisposable {
  /** The storage's path or, if it has none, a name for error messages. */
  readonly directory: string;
  readonly owner: { readonly deployment: string; readonly storageId: string };
  /**
   * PID of the lock holder, or `null`. If there is one, `storage` is a
   * point-in-time view of its log.
   */
  readonly heldBy: number | null;
  readonly storage: Storage;
  readonly opened: OpenedStorage;
}

/**
 * @param allowsDamage Returns damaged groups instead of rejecting.
 * @throws {RaftError} If the storage or one of its groups cannot be opened.
 */
export async function openSource(
  { deployment, storage }: { deployment: string; storage: Storage },
  directory: string,
  { allowsDamage = false } = {},
): Promise<Source> {
  const opened = await storage.open({ deployment });
  const damage = opened.groups.find((group) => group.damage)?.damage;
  if (damage !== undefined && !allowsDamage) {
    await storage.close();
    throw damage;
  }
  const owner = { deployment, storageId: opened.storageId };
  const source = { directory, owner, heldBy: null, storage, opened };
  return { ...source, [Symbol.asyncDispose]: () => storage.close() };
}

/** Streams entries in order, one batch at a time. */
export async function* streamEntries(
  storage: Pick<Storage, "read">,
  { group, firstIndex, lastIndex }: StoredGroup,
  range: { from?: LogIndex | undefined; through?: LogIndex | undefined } = {},
): AsyncGenerator<Entry, void, undefined> {
  const through = Math.min(range.through ?? lastIndex, lastIndex);
  let from = range.from ?? firstIndex;
  while (from <= through) {
    const maxBytes = BATCH_BYTES;
    const entries = await storage.read({ group, from, through, maxBytes });
    yield* entries;
    from += entries.length;
  }
}
