/**
 * Defines the options of the write-ahead log and their defaults.
 *
 * @module
 */
import * as z from "zod/mini";
import { resolveDataPath } from "../node/data_path.ts";
import { STORAGE_ID, TAIL_BYTES } from "../common/options.ts";
import {
  type OptionShape,
  parseOptions,
  wholeNumber,
  type WithDefaults,
  withMethods,
} from "../../src/codec/options.ts";
import { nodeFileSystem, type WalFileSystem } from "../node/file_system.ts";
import type { FlushMode } from "./log_tail.ts";

/** Options of {@linkcode WalStorage}. */
export interface WalStorageOptions {
  /**
   * The data directory. Created if it does not exist. Only one process at a
   * time can use it.
   */
  readonly directory: string;
  /**
   * Size of a full segment in bytes, at least 256. Segments are preallocated,
   * and exceed 16 MiB only on a host with many groups: each begins with a
   * checkpoint of about 500 bytes per group. Choose larger segments for more than
   * 10,000 groups.
   *
   * @default {64 MiB}
   */
  readonly segmentBytes?: number | undefined;
  /**
   * How durable a write is when it resolves.
   *
   * - `"fdatasync"`: it has been flushed to the disk, and survives a power loss.
   * - `"none"`: it has reached the operating system, and survives a crash of the
   *   process, but not of the server. After a power loss, acknowledged writes
   *   may be missing, or the log may be corrupt. Do not use it for data that
   *   matters.
   *
   * @default {"fdatasync"}
   */
  readonly flush?: FlushMode | undefined;
  /**
   * What the log keeps in memory and on disk.
   *
   * These options carry no compatibility promise: any release may change them.
   */
  readonly tuning?: {
    /**
     * Maximum memory for the newest entries that `open` returns per group, in
     * bytes. Each entry counts as its payload plus 400 bytes. With many groups
     * the limit is lower, so that the total is at most 64 MiB.
     *
     * @default {4 MiB}
     */
    readonly tailBytes?: number | undefined;
    /**
     * Number of obsolete segments to keep, for example for debugging. The newest
     * ones are kept.
     *
     * @default {0}
     */
    readonly retainSegments?: number | undefined;
    /**
     * Number of snapshots to keep per group, at least 1. If the newest snapshot
     * is damaged, `open` uses an older one, provided that the log still has all
     * entries after it. If it does not, a snapshot that is being written takes
     * the place of the oldest one, but never of the newest.
     *
     * @default {2}
     */
    readonly retainSnapshots?: number | undefined;
  } | undefined;
}

/** Adds the options that only our own tools and tests set. */
export interface InternalWalOptions extends WalStorageOptions {
  /**
   * Storage id of a new log: 32 lower-case hexadecimal digits. Random if
   * absent. Ignored if the directory already contains a log.
   */
  readonly storageId?: string | undefined;
  /** The file operations. Default: the file system of the host. */
  readonly fileSystem?: WalFileSystem | undefined;
}

/** The validated options, with defaults filled in. */
export type WalSettings =
  & WithDefaults<Omit<InternalWalOptions, "storageId" | "tuning">>
  & WithDefaults<NonNullable<WalStorageOptions["tuning"]>>
  & Pick<InternalWalOptions, "storageId">;

const MAX_RETAINED = 1_000_000;

const OPTIONS = z.strictObject(
  {
    directory: z.string(),
    segmentBytes: z._default(wholeNumber(256, 1 << 30), 64 << 20),
    flush: z._default(z.enum(["fdatasync", "none"]), "fdatasync"),
    tuning: z.prefault(
      z.strictObject({
        tailBytes: TAIL_BYTES,
        retainSegments: z._default(wholeNumber(0, MAX_RETAINED), 0),
        retainSnapshots: z._default(wholeNumber(1, MAX_RETAINED), 2),
      }),
      {},
    ),
    storageId: STORAGE_ID,
    fileSystem: z._default(
      withMethods<WalFileSystem>("open", "write", "sync", "lock"),
      nodeFileSystem,
    ),
  } satisfies OptionShape<InternalWalOptions>,
);

/**
 * Validates the options and fills in the defaults.
 *
 * @throws {TypeError} If an option is unknown.
 * @throws {RangeError} If an option is out of range.
 */
export function readOptions(options: WalStorageOptions): WalSettings {
  const { tuning, ...parsed } = parseOptions(
    "Invalid WalStorage options",
    OPTIONS,
    options,
  );
  const directory = resolveDataPath(
    "Cannot open the log: directory",
    parsed.directory,
  );
  return { ...parsed, ...tuning, directory };
}
