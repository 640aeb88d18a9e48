/**
 * Backups of a running group. The group continues to work while a backup is
 * streamed.
 *
 * @module
 */
import {
  backupChunks,
  type BackupManifest,
} from "../../codec/backup_format.ts";
import { setChunks } from "../../codec/backup_set.ts";
import type { Clock } from "../../util/clock.ts";
import { countOf } from "../../util/wording.ts";
import { paced } from "./chunk_streams.ts";
import type { Capture } from "./taker.ts";

/**
 * The state of a group at one instant. Its format is defined in
 * `src/codec/backup_format.ts`. `balsa verify-backup` and `balsa restore` read
 * this format.
 *
 * Until the backup is streamed or released, the machine keeps a second copy of
 * everything that changes. The additional memory grows with the writes, not
 * with the size of the state.
 */
export interface GroupBackup {
  /** Describes the contents of the backup. */
  readonly manifest: BackupManifest;
  /**
   * Returns the bytes of the backup. The caller can read them once, at any
   * speed. Only a few chunks are in memory at a time, each of at most a few
   * hundred kilobytes.
   *
   * @throws {RaftError} `machineFailed` if the machine cannot stream its state.
   * The bytes read so far are then not a valid backup.
   * @throws {TypeError} If the backup has already been read or released.
   */
  chunks(): AsyncGenerator<Uint8Array, void, undefined>;
  /**
   * Releases the captured state. Further calls do nothing. The state is also
   * released when the stream ends, or when the caller stops reading after the
   * first chunk. Call this method if you may give up before the first chunk.
   */
  release(): void;
}

/** Where and when a backup is taken. */
export interface BackupContext {
  readonly deployment: string;
  readonly group: number;
  readonly name: string | undefined;
  readonly clock: Clock;
  readonly onRelease?: () => void;
}

/** Turns a captured state into a backup. */
export function createBackup(
  { meta, source }: Capture,
  { deployment, group, name, clock, onRelease }: BackupContext,
): GroupBackup {
  const { index, term, conf } = meta;
  // A clock before 1970 would make the backup unreadable.
  const takenAtMs = Math.max(0, Math.round(clock.wallNow()));
  const origin = { deployment, group, ...name === undefined ? {} : { name } };
  const manifest = { ...origin, index, term, conf, takenAtMs };
  const { signal } = new AbortController();
  let isReleased = false;
  let isRead = false;
  const release = () => {
    if (isReleased) return;
    isReleased = true;
    onRelease?.();
    source.release?.();
  };
  async function* chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    // The machine could yield a partial state, which would get a valid digest.
    if (isRead || isReleased) {
      throw new TypeError(
        "Cannot read the backup: it has already been read or released. Take another one",
      );
    }
    isRead = true;
    try {
      const pace = { clock, signal, inBackground: true };
      yield* backupChunks(manifest, paced(source.chunks(), pace));
    } finally {
      release();
    }
  }
  return { manifest, chunks, release };
}

/**
 * Combines the backups of several groups into one, which `restore` brings back
 * as a whole. Each group keeps the state at which it was captured, so the groups
 * are not from the same instant. The `manifest` is that of the first group.
 * Streaming or releasing the result releases all backups.
 *
 * @example
 * ```ts
 * import { combineBackups, RaftHost } from "@balsa/raft";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import { mkdtempSync } from "node:fs";
 * import { writeFile } from "node:fs/promises";
 * import { tmpdir } from "node:os";
 *
 * await using host = await RaftHost.start({
 *   deployment: "shop",
 *   address: "a:1",
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const groups = await Promise.all([1, 2].map((group) =>
 *   host.startGroup({ group, members: ["a:1"], machine: new KvMachine() })
 * ));
 * const backups = await Promise.all(groups.map((group) => group.backup()));
 * const folder = mkdtempSync(`${tmpdir()}/balsa-`);
 * await writeFile(`${folder}/shop.backup`, combineBackups(backups).chunks(), {
 *   mode: 0o600,
 * });
 * ```
 *
 * @throws {RangeError} If the list is empty, contains a group twice, or mixes
 * deployments.
 */
export function combineBackups(given: readonly GroupBackup[]): GroupBackup {
  const backups = [...given];
  const [first] = backups;
  const manifests = backups.map(({ manifest }) => manifest);
  const groups = new Set(manifests.map(({ group }) => group));
  const deployments = new Set(manifests.map(({ deployment }) => deployment));
  if (
    first === undefined || groups.size < backups.length || deployments.size > 1
  ) {
    throw new RangeError(
      `Cannot combine ${backups.length} backups: they are from ${
        countOf(groups.size, "group")
      } of ${
        countOf(deployments.size, "deployment")
      }, but must be from distinct groups of one deployment`,
    );
  }
  if (backups.length === 1) return first;
  const release = () => backups.forEach((backup) => backup.release());
  async function* chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    try {
      yield* setChunks(backups);
    } finally {
      release();
    }
  }
  return { manifest: first.manifest, chunks, release };
}
