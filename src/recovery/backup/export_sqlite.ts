/**
 * Extracts the plain SQLite file from the backup of a replicated database. This
 * needs no `node:sqlite`.
 *
 * @module
 */
import fs from "node:fs";
import { nodeFileSystem } from "../../../storage/node/file_system.ts";
import type { BackupManifest } from "../../codec/backup_format.ts";
import { readBackup } from "../../codec/backup_set.ts";
import { readSnapshot } from "../../codec/sqlite_format.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { GroupId } from "../../core/types.ts";
import type { ProgressListener } from "../groups/copy_group.ts";
import { createFile } from "../files/create_file.ts";
import {
  readFile,
  readMachineBytes,
  verifyBackup,
} from "../restore/restore.ts";
import { ToolError } from "../tool_error.ts";

interface ExportOptions {
  readonly backup: string;
  readonly file: string;
  /** By default, the first group of the backup. */
  readonly group: GroupId | undefined;
  readonly progress: ProgressListener | undefined;
  readonly signal: AbortSignal;
}

interface Exported {
  readonly manifest: BackupManifest;
  readonly bytes: number;
}

/**
 * Writes the backup's database to `file`. On failure, no file is left.
 *
 * @throws {ToolError} If the file exists, or the backup is of another machine.
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export async function exportSqlite(options: ExportOptions): Promise<Exported> {
  const { backup, file, signal } = options;
  const journal = [`${file}-wal`, `${file}-journal`].find(fs.existsSync);
  if (journal !== undefined) {
    throw new ToolError(
      `Cannot write "${file}": "${journal}" exists, and SQLite would apply it to the new file`,
    );
  }
  try {
    return await createFile(file, (part) => extract(part, options));
  } catch (error) {
    if (
      !isRaftError(error, "corrupt") && !isRaftError(error, "unsupportedFormat")
    ) throw error;
    // Another machine type's snapshot can look corrupt, so rule out real damage
    // first.
    await verifyBackup(backup, () => signal.throwIfAborted());
    throw new ToolError(
      `Cannot export "${backup}": the backup is intact, but it is not from openDatabase(), or it needs a newer release`,
    );
  }
}

async function extract(
  path: string,
  { backup, group, progress, signal }: ExportOptions,
): Promise<Exported> {
  const output = await fs.promises.open(path, "wx", 0o600);
  try {
    let bytes = 0;
    const { groups } = await readBackup(readFile(backup), async (reader) => {
      group ??= reader.manifest.group;
      if (reader.manifest.group !== group) {
        for await (const _ of reader.chunks()) signal.throwIfAborted();
        return;
      }
      const snapshot = readSnapshot(await readMachineBytes(reader));
      for await (const [kind, blocks] of snapshot) {
        if (kind !== "blocks") continue;
        signal.throwIfAborted();
        await output.writeFile(blocks);
        bytes += blocks.length;
        progress?.(bytes);
      }
    });
    const manifest = groups.find((entry) => entry.group === group);
    if (manifest === undefined) {
      throw new RangeError(
        `Cannot export "${backup}": it has no group ${group}`,
      );
    }
    await nodeFileSystem().sync(output.fd);
    return { manifest, bytes };
  } finally {
    await output.close();
  }
}
