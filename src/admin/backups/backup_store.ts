/**
 * The destination of scheduled backups.
 *
 * @module
 */
import type { GroupBackup } from "../../host/snapshots/backup.ts";
import { unlessAborted } from "../../util/aborts.ts";
import { noop } from "../../util/tasks.ts";

/** A place for backups, such as a bucket. */
export interface BackupStore {
  /**
   * Reads the whole stream, and resolves when the backup is stored durably. If the
   * stream fails, nothing may remain under this name.
   *
   * @param signal Aborts if the member stops or the backup takes too long.
   */
  write(
    name: string,
    stream: ReadableStream<Uint8Array>,
    signal: AbortSignal,
  ): Promise<unknown>;
  /** Returns the names of the backups. Other names are ignored. */
  list(): Promise<readonly string[]>;
  /** Deletes the backup with this name. */
  delete(name: string): Promise<unknown>;
}

/** A directory path, a store, or just its `write` function. */
export type BackupDestination = string | BackupStore | BackupStore["write"];

export async function openStore(to: BackupDestination): Promise<BackupStore> {
  if (typeof to === "function") {
    const nothing = () => Promise.resolve([]);
    return { write: to, list: nothing, delete: nothing };
  }
  if (typeof to !== "string") return to;
  // Imported lazily, because edge runtimes have no file system.
  const { BackupDirectory } = await import(
    "../../recovery/backup/backup_directory.ts"
  );
  return new BackupDirectory(to);
}

/** Writes a backup to a store, and releases it. */
export async function upload(
  backup: GroupBackup,
  store: BackupStore,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const chunks = backup.chunks();
  let isComplete = false;
  let isOver = false;
  const stream = new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        const { done, value } = await chunks.next();
        // The store must not mistake a truncated backup for a complete one.
        if (isOver || signal.aborted) throw new Error("The backup was aborted");
        // Copy the chunk, because the machine may reuse its buffer.
        if (done !== true) return controller.enqueue(new Uint8Array(value));
        isComplete = true;
        controller.close();
      },
    },
    { highWaterMark: 0 },
  );
  try {
    signal.throwIfAborted();
    const writing = Promise.resolve(store.write(name, stream, signal));
    await unlessAborted(writing, signal);
    if (!isComplete) {
      throw new Error("The destination has not read the whole stream");
    }
  } finally {
    isOver = true;
    backup.release();
    chunks.return().catch(noop);
  }
}
