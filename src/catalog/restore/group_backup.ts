/**
 * Reads the backup from which a named group is restored.
 *
 * @module
 */
import type { BackupReader } from "../../codec/backup_format.ts";
import { readBackup } from "../../codec/backup_set.ts";
import { SnapshotFrameReader } from "../../codec/snapshot_frames.ts";
import type { GroupId } from "../../core/types.ts";
import type { GroupBackup } from "../../host/snapshots/backup.ts";
import { paced, SLICE_BYTES } from "../../host/snapshots/chunk_streams.ts";
import { KvMachine } from "../../machines/kv/machine.ts";
import { readSessions } from "../../rsm/session_snapshot.ts";
import type { Clock } from "../../util/clock.ts";
import { isObject } from "../../util/is_object.ts";
import { nameOption, phrase, phraseError } from "../../util/phrase.ts";
import { noop } from "../../util/tasks.ts";
import { checkNewName } from "../calls/creation.ts";
import { CATALOG_GROUP, isPermanent } from "../list/entries.ts";
import { Entries } from "../list/view.ts";
import type { CreateGroupOptions } from "../types.ts";

const FROM = nameOption("from");

type Backup = GroupBackup | AsyncIterable<Uint8Array>;

/** The options of `Catalog.create` for a restore. */
export type GroupRestoreOptions = CreateGroupOptions & {
  readonly backup: Backup;
};

export function hasBackup(
  options: CreateGroupOptions,
): options is GroupRestoreOptions {
  const backup: unknown = options?.backup;
  return isObject(backup) &&
    (Symbol.asyncIterator in backup || typeof backup.chunks === "function");
}

/**
 * Takes ownership of the caller's backup, and can close it even while a read
 * hangs.
 */
export class BackupStream {
  readonly #source: AsyncIterator<Uint8Array>;
  readonly #first: Promise<IteratorResult<Uint8Array>>;
  readonly #closing = new AbortController();

  constructor(backup: Backup) {
    const bytes = Symbol.asyncIterator in backup ? backup : backup.chunks();
    this.#source = bytes[Symbol.asyncIterator]();
    // Read at once: the error of an unread Node stream ends the process, and a
    // generator that has not started releases nothing when it is closed.
    this.#first = Promise.resolve(this.#source.next());
    this.#first.catch(noop);
  }

  /**
   * Yields the backup in paced slices, so that other groups get turns even if
   * the source and the storage never wait.
   */
  chunks(clock: Clock): AsyncIterable<Uint8Array> {
    return paced(this.#slices(), { clock, signal: this.#closing.signal });
  }

  async *#slices(): AsyncGenerator<Uint8Array, void, undefined> {
    for (let next = this.#first;; next = Promise.resolve(this.#source.next())) {
      const { done, value } = await next;
      if (done) return;
      let rest = value;
      for (; rest.length > SLICE_BYTES; rest = rest.subarray(SLICE_BYTES)) {
        yield rest.subarray(0, SLICE_BYTES);
      }
      yield rest;
    }
  }

  close(): void {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    Promise.resolve(this.#source.return?.()).catch(noop);
  }
}

/** Reads the groups with data, by name, from the backup of a catalog's own group. */
export async function readGroupNumbers(
  reader: Pick<BackupReader, "chunks" | "manifest">,
): Promise<Map<string, GroupId>> {
  const frames = new SnapshotFrameReader(reader.chunks());
  await readSessions(frames);
  const machine = new KvMachine();
  await machine.restore(frames.rest());
  const { all } = new Entries(machine);
  const listed = [...all.values()].filter(isPermanent);
  return new Map(listed.map(({ group, name }) => [name, group]));
}

/**
 * Verifies a whole backup, and passes one group to `visit`: the only one, or
 * the one that the backup's catalog calls `from`, which defaults to `name`.
 *
 * @throws {RangeError} If that group is not in the backup. Unless `from` or
 * `replace` is given, the only group may have any name. Also if `name` is new and
 * has a slip.
 */
export async function readNamedGroup(
  backup: AsyncIterable<Uint8Array>,
  { action, from, name, replace }: {
    readonly action: string;
    readonly name: string;
    readonly from: string | undefined;
    readonly replace: boolean;
  },
  visit: (reader: BackupReader) => Promise<void>,
): Promise<void> {
  let wanted: GroupId | undefined;
  let isFound = false;
  await readBackup(backup, async (reader, groupCount) => {
    const { group, name: found } = reader.manifest;
    // The wrong file would destroy one tenant's data, and expose another's.
    if (groupCount === 1 && (replace || from !== undefined)) {
      requireName(action, { found, wanted: from ?? name });
    }
    if (groupCount === 1 || group === wanted) {
      const storedName = groupCount === 1 ? found : from ?? name;
      if (!replace && storedName !== name) checkNewName(action, name);
      isFound = true;
      await visit(reader);
    } else if (group === CATALOG_GROUP) {
      wanted = (await readGroupNumbers(reader)).get(from ?? name);
    } else for await (const _ of reader.chunks());
  });
  if (isFound) return;
  throw phraseError(
    RangeError,
    phrase`${action}: the backup has no group ${
      JSON.stringify(from ?? name)
    }. Pass the name that the group has in the backup with ${FROM}`,
  );
}

function requireName(
  action: string,
  { found, wanted }: { found: string | undefined; wanted: string },
): void {
  if (found === wanted) return;
  throw phraseError(
    RangeError,
    found === undefined
      ? phrase`${action}: the backup has no group ${
        JSON.stringify(wanted)
      }, because it is not from a named group. If it holds the right data, restore it under a free name, without ${FROM} or ${
        nameOption("replace")
      }`
      : phrase`${action}: the backup belongs to the group ${
        JSON.stringify(found)
      }, not ${
        JSON.stringify(wanted)
      }. To restore that group's data, name it with ${FROM}`,
  );
}
