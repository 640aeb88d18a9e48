/**
 * Creates a new cluster from a backup.
 *
 * @module
 */
import fs from "node:fs";
import { basename, dirname } from "node:path";
import * as z from "zod/mini";
import { ADDRESS } from "../../codec/kinds/address.ts";
import { cleanValue } from "../../codec/kinds/confidential.ts";
import { NEW_NAME } from "../../codec/kinds/name.ts";
import { PATH } from "../../codec/kinds/path.ts";
import { nodeFileSystem } from "../../../storage/node/file_system.ts";
import { holdsLog, KEPT_PREFIX } from "../../../storage/wal/directory.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { CATALOG_GROUP, ISSUED_ABOVE } from "../../catalog/list/entries.ts";
import { readGroupNumbers } from "../../catalog/restore/group_backup.ts";
import {
  type BackupManifest,
  type BackupReader,
  READ_BACKUP,
} from "../../codec/backup_format.ts";
import { findLostHistory } from "../../codec/backup_name.ts";
import {
  type BackupContents,
  readBackup,
  readFirstGroup,
} from "../../codec/backup_set.ts";
import { deriveClusterId } from "../../codec/hash.ts";
import {
  callback,
  type OptionShape,
  parseOptions,
  utf8Text,
  wholeNumber,
} from "../../codec/options.ts";
import { SnapshotFrameReader } from "../../codec/snapshot_frames.ts";
import {
  actionOf,
  isRaftError,
  messageOf,
  withAction,
} from "../../contracts/errors.ts";
import type { Storage } from "../../contracts/storage.ts";
import type {
  ConfState,
  GroupId,
  MemberAddress,
  MemberId,
} from "../../core/types.ts";
import { EMPTY_CONF } from "../../core/types.ts";
import { STORAGE } from "../../codec/storage_option.ts";
import { MAX_SKIP, recoveryTerm } from "../../codec/recovery_term.ts";
import { liftFence, restoreGroup } from "../../rsm/restore_group.ts";
import { readSessions } from "../../rsm/session_snapshot.ts";
import { type ProgressListener, usedMemberIds } from "../groups/copy_group.ts";
import { inOwnSecond, type RecoveryClock } from "../groups/recovery_clock.ts";
import { refuseUnfinished } from "../files/data_directory.ts";
import {
  recoverOnce,
  type Recovery,
  withTarget,
  type WriteGroups,
} from "../groups/write_storage.ts";
import { ToolError } from "../tool_error.ts";
import { nameOption, phrase, phraseError } from "../../util/phrase.ts";

/** Options of {@linkcode restore}. */
export interface RestoreOptions {
  /** Path of the backup file. */
  readonly file: string;
  /**
   * Paths of further backups of the same deployment, which supply the groups that
   * `file` does not include. Each group comes from the first file that has it.
   *
   * @default {none}
   */
  readonly others?: readonly string[] | undefined;
  /**
   * Path of the write-ahead log to create. It must be empty or missing. Set either
   * this option or `storage`.
   */
  readonly directory?: string | undefined;
  /** Any storage without data. The restore opens and closes it. */
  readonly storage?: Storage | undefined;
  /** Name of the new deployment. */
  readonly deployment: string;
  /**
   * Id of the group in the new cluster. A backup of several groups is refused
   * with this option.
   *
   * @default {the ids in the backup}
   */
  readonly group?: GroupId | undefined;
  /** Id of this member. */
  readonly id: MemberId;
  /**
   * All initial members, including this one. Restore the same backup with the
   * same list for each of them.
   */
  readonly members: readonly MemberAddress[];
  /**
   * Allows the new cluster to use the name of the old deployment. Set this only
   * if every member of the old cluster is destroyed. Otherwise members of both
   * clusters could connect to each other. The new cluster refuses the old
   * member ids permanently.
   *
   * @default {false}
   */
  readonly sameDeployment?: boolean | undefined;
  /**
   * Number of revisions to skip in addition to the usual ones, from 1 to 10^13.
   * The state machine's other counters, such as lease ids, advance equally.
   *
   * It is rarely needed, because a recovery takes its numbers from the server's
   * clock: terms continue at about the Unix time in seconds, and the others at about
   * the Unix time in microseconds. A group's first recovery skips more than it can
   * have used. Between two recoveries, each second makes room for one election, for
   * 10,000 log entries of a machine from `defineMachine`, or for a million revisions
   * or lease ids. If the second recovery starts from older data than the first, the
   * writes between the two count too. If that is too little, or the clock has gone
   * back, skip a million for each missing second.
   *
   * If the clock is less than 1,000 seconds past the data's term, or outside the
   * years 2001 to 2096, a recovery skips 100,000 to 200,000 seconds instead. Until
   * the clock has caught up, the next recovery from older data can get lower
   * numbers. Its chance of continuing at the same ones is about 1 in 100,000 for
   * each second of room that the two histories use.
   *
   * @default {none}
   */
  readonly skipRevisions?: number | undefined;
  /** Receives the number of restored bytes. */
  readonly progress?: ProgressListener | undefined;
}

export const RESTORE_OPTIONS = z.strictObject(
  {
    file: PATH,
    others: z._default(z.array(PATH), []),
    directory: z.optional(PATH),
    storage: z.optional(STORAGE),
    deployment: z.pipe(utf8Text(), NEW_NAME),
    group: z.optional(wholeNumber()),
    id: wholeNumber(),
    members: z.array(z.object({
      id: wholeNumber(),
      address: z.pipe(utf8Text(), ADDRESS),
      // Otherwise a witness would silently become a voter with all the data.
      role: z.optional(
        z.literal("voter", {
          error: '"voter": a witness or a learner joins after the restore',
        }),
      ),
    })),
    sameDeployment: z.optional(z.boolean()),
    skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
    progress: z.optional(callback<ProgressListener>()),
  } satisfies OptionShape<RestoreOptions>,
);

/** A backup that was read completely and has no errors. */
export interface CheckedBackup extends BackupContents {
  /** Path of the file. */
  readonly file: string;
}

/** The result of {@linkcode restore}. */
export interface RestoreOutcome extends CheckedBackup {
  /** Id of the new storage. */
  readonly storageId: string;
  /**
   * The initial configuration of the first group.
   *
   * @ignore
   */
  readonly conf: ConfState;
  /** True if nothing was written, because this backup was restored before. */
  readonly isRepeated: boolean;
}

/**
 * Reads a whole backup and checks all data in it.
 *
 * @throws {RangeError} If the file cannot be read.
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export async function verifyBackup(
  file: string,
  progress?: ProgressListener,
): Promise<CheckedBackup> {
  cleanValue(PATH, file, "Cannot verify a backup: the file");
  return await verifyBytes(file, readFile(file), progress);
}

async function verifyBytes(
  file: string,
  bytes: AsyncIterable<Uint8Array>,
  progress?: ProgressListener,
): Promise<CheckedBackup> {
  let done = 0;
  const contents = await readBackup(bytes, async (reader) => {
    for await (const { length } of reader.chunks()) {
      done += length;
      progress?.(done);
    }
  }).catch((cause) => {
    if (!isRaftError(cause) || actionOf(cause) !== READ_BACKUP) throw cause;
    throw withAction(cause, `${READ_BACKUP} "${file}"`);
  });
  return { file, ...contents };
}

/**
 * Writes all groups of a backup into the storage of one member of a new cluster.
 * The backup is checked completely before anything is written. If the operation is
 * interrupted, a host refuses the storage until the same call has succeeded. After
 * that, restoring the same backup into the same storage does nothing.
 *
 * @throws {ToolError} If the storage has other data, or if the backup is from a
 *   deployment with the same name and `sameDeployment` is not set. Also if
 *   `file` is a scheduled backup, and its directory has another backup from an
 *   earlier, longer history of the deployment.
 * @throws {RangeError} If an option is wrong.
 * @throws {RaftError} `corrupt` if the backup is damaged, `unsupportedFormat`
 * if its format version is unknown, or another code if writing fails.
 */
export async function restore(
  options: RestoreOptions,
): Promise<RestoreOutcome> {
  options = parseOptions("Cannot restore", RESTORE_OPTIONS, options);
  const { directory, deployment, storage: given } = options;
  const storage = directory === undefined
    ? given
    : new WalStorage({ directory });
  if (storage === undefined || given !== undefined && storage !== given) {
    throw new RangeError(
      "Cannot restore: exactly one of the options `directory` and `storage` must be set",
    );
  }
  if (directory !== undefined) requireLogOrEmpty(directory);
  const { checked, conf, recovery } = await prepareRestore(options);
  return await withTarget(storage, deployment, async (target) => {
    const isRepeated = !await recoverOnce(target, recovery);
    return { ...checked, storageId: target.opened.storageId, conf, isRepeated };
  });
}

/**
 * Checks a backup and the options, and returns the recovery that writes its groups.
 *
 * @param open Reads `options.file`. The simulator has no files.
 * @throws The errors of {@linkcode restore}.
 */
export async function prepareRestore(
  given: RestoreOptions,
  open: (file: string) => AsyncIterable<Uint8Array> = readFile,
  clock: RecoveryClock = inOwnSecond,
): Promise<{ checked: CheckedBackup; conf: ConfState; recovery: Recovery }> {
  const options = parseOptions("Cannot restore", RESTORE_OPTIONS, given);
  const { file, id, others, progress, skipRevisions } = options;
  const main = await verifyBytes(file, open(file));
  const backups = [main];
  for (const other of others) backups.push(await verifyOther(other, main));
  const chosen = chooseGroups(backups);
  if (others.length > 0) await dropUnlisted(chosen, main);
  const checked = { ...main, groups: [...chosen.values()] };
  const { digest, groups, manifest } = checked;
  if (manifest.index === 0 && groups.length === 1) {
    throw new ToolError(
      `Cannot restore "${file}": the backup is empty. Create a new cluster without it`,
    );
  }
  refuseLostHistory(file);
  if (options.group !== undefined && groups.length > 1) {
    throw new RangeError(
      `Cannot restore "${file}" as group ${options.group}: it contains ${groups.length} groups, expected one`,
    );
  }
  // Check the options for all groups before anything is written.
  for (const one of groups) confFor(one, digest, options);
  const write = async (storage: Storage, wallMs: number): Promise<void> => {
    let done = 0;
    const pending = new Set(chosen.keys());
    for (const { digest, file } of backups) {
      const read = await readBackup(open(file), async (reader) => {
        if (!pending.delete(reader.manifest.group)) {
          for await (const _ of reader.chunks());
          return;
        }
        const conf = confFor(reader.manifest, digest, options);
        const { group = reader.manifest.group } = options;
        const firstTerm = recoveryTerm(
          reader.manifest.term,
          wallMs,
          skipRevisions,
        );
        const target = { storage, group, id, conf, firstTerm };
        // A group that was fenced for a move to another cluster stays fenced,
        // unless it is restored under another group number.
        const source = group === reader.manifest.group
          ? reader
          : { manifest: reader.manifest, ...await liftFence(reader.chunks()) };
        await restoreGroup(source, target, (bytes) => progress?.(done + bytes));
        done += reader.bytes;
      });
      if (read.digest === digest) continue;
      throw new ToolError(
        `Cannot restore "${file}": the file changed while it was being read`,
      );
    }
  };
  const writeGroups: WriteGroups = ({ storage }) =>
    clock((wallMs) => write(storage, wallMs));
  const digests = backups.map(({ digest }) => digest).join(" and ");
  const recovery = { source: `backup ${digests}`, writeGroups };
  return { checked, conf: confFor(manifest, digest, options), recovery };
}

/** @throws {ToolError} If a scheduled backup may be of a cluster that has lost its data. */
function refuseLostHistory(file: string): void {
  const lost = findLostHistory(
    basename(file),
    () => fs.readdirSync(dirname(file)),
  );
  if (lost !== undefined) {
    throw new ToolError(
      `Cannot restore "${file}": its cluster may have started empty after losing its data, because "${lost}" is from an earlier and longer history of the same deployment. Restore that backup, or rename this one if you do want it`,
    );
  }
}

/** Takes each group from the first backup that has it. */
function chooseGroups(
  backups: readonly CheckedBackup[],
): Map<GroupId, BackupManifest> {
  const chosen = new Map<GroupId, BackupManifest>();
  for (const one of backups.flatMap(({ groups }) => groups)) {
    if (!chosen.has(one.group)) chosen.set(one.group, one);
  }
  return chosen;
}

/**
 * Leaves out the named groups that the catalog in `main` does not list, because
 * nothing could serve or delete them.
 */
async function dropUnlisted(
  chosen: Map<GroupId, BackupManifest>,
  { file, manifest }: CheckedBackup,
): Promise<void> {
  const named = [...chosen.keys()].filter((group) => group > ISSUED_ABOVE);
  if (named.length === 0 || manifest.group !== CATALOG_GROUP) return;
  const numbers = await readFirstGroup(readFile(file), readGroupNumbers);
  const listed = new Set(numbers.values());
  for (const group of named) if (!listed.has(group)) chosen.delete(group);
}

/**
 * Verifies a further backup, and refuses one from another cluster, where the same
 * group number can belong to another tenant.
 */
async function verifyOther(
  file: string,
  main: CheckedBackup,
): Promise<CheckedBackup> {
  const other = await verifyBackup(file);
  const { deployment, group } = main.manifest;
  const isForeign = other.manifest.deployment !== deployment ||
    other.manifest.group === group &&
      await readHistoryId(file) !== await readHistoryId(main.file);
  if (!isForeign) return other;
  throw new ToolError(
    `Cannot restore "${main.file}" with "${file}": they are from different clusters`,
  );
}

function readHistoryId(file: string): Promise<string | null> {
  return readFirstGroup(readFile(file), async (reader) => {
    const frames = new SnapshotFrameReader(reader.chunks());
    return (await readSessions(frames)).historyId;
  });
}

/**
 * Refuses a directory with unknown files, because they may be the old data of a
 * state machine or of another storage.
 *
 * @throws {ToolError} Unless the directory is missing, empty or a log.
 */
export function requireLogOrEmpty(directory: string): void {
  refuseUnfinished(directory);
  const stats = fs.statSync(directory, { throwIfNoEntry: false });
  if (stats === undefined) return;
  if (!stats.isDirectory()) {
    throw phraseError(
      ToolError,
      phrase`Cannot use "${directory}": it is a file. For a database, pass ${
        nameOption("storage")
      }`,
    );
  }
  // A process that is killed while it creates a log leaves locks and temporary
  // files, and the root of a file system has lost+found.
  const other = fs.readdirSync(directory).find((name) =>
    !/^lock-|\.tmp$|^lost\+found$/.test(name) && !name.startsWith(KEPT_PREFIX)
  );
  if (other === undefined || holdsLog(nodeFileSystem(), directory)) return;
  throw new ToolError(
    `Cannot use "${directory}": it contains "${other}". Check the path, then move that out of the directory, or into a subdirectory "${KEPT_PREFIX}restore"`,
  );
}

/** Returns the initial configuration of a group. */
function confFor(
  manifest: BackupManifest,
  digest: string,
  options: RestoreOptions,
): ConfState {
  const { deployment, group = manifest.group, members, id } = options;
  const ids = [...new Set(members.map(({ id }) => id))].sort((a, b) => a - b);
  const isValid = ids.length === members.length && ids.includes(id);
  if (!isValid) {
    throw phraseError(
      RangeError,
      phrase`Cannot restore "${options.file}": ${
        nameOption("members")
      } has the ids [${
        members.map(({ id }) => id).join(", ")
      }], expected distinct positive ids that include this member's id ${id}`,
    );
  }
  const isSame = deployment === manifest.deployment;
  if (isSame && options.sameDeployment !== true) {
    throw phraseError(
      ToolError,
      phrase`Cannot restore "${options.file}": the backup is from deployment "${deployment}", so the new deployment needs another name. If every old member is destroyed, you can keep the name with ${
        nameOption("sameDeployment")
      }`,
    );
  }
  const removed = isSame ? usedMemberIds(manifest.conf) : [];
  const used = ids.filter((id) => removed.includes(id));
  if (used.length > 0) {
    throw new RangeError(
      `Cannot restore "${options.file}": ids ${
        used.join(", ")
      } belonged to members of the old deployment "${deployment}". Choose new ids`,
    );
  }
  const addresses = [...members].sort((a, b) => a.id - b.id)
    .map(({ id, address }) => ({ id, address }));
  return {
    ...EMPTY_CONF,
    version: manifest.conf.version + 1,
    voters: ids,
    removed,
    addresses,
    // Members that were restored from different backups have different cluster
    // ids, so they ignore each other.
    clusterId: deriveClusterId([deployment, group, addresses, digest]),
    // The entry that skips revisions follows the snapshot.
    restoredThrough: manifest.index + 1,
  };
}

/** @throws {RangeError} If the file cannot be read. */
export async function* readFile(
  file: string,
): AsyncGenerator<Uint8Array, void, undefined> {
  try {
    yield* fs.createReadStream(file, { highWaterMark: 256 << 10 });
  } catch (cause) {
    throw new RangeError(
      `Cannot read "${file}": ${messageOf(cause)}`,
      { cause },
    );
  }
}

/**
 * Returns the state machine's part of a group's snapshot, without the library's
 * section that precedes it.
 */
export async function readMachineBytes(
  reader: BackupReader,
): Promise<AsyncIterable<Uint8Array>> {
  const frames = new SnapshotFrameReader(reader.chunks());
  await readSessions(frames);
  return frames.rest();
}
