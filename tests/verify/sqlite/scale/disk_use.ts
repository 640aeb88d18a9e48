/**
 * Measures the disk space of a member on Linux: the allocated blocks of its
 * directory, and of the deleted files that it has open, such as SQLite's
 * temporary files.
 *
 * @module
 */
import { readdirSync, type Stats, statSync } from "node:fs";
import { basename, join } from "node:path";

export interface DiskUse {
  readonly total: number;
  /** Bytes per kind of file, such as `log`, `snapshots` and `state`. */
  readonly kinds: ReadonlyMap<string, number>;
  /** Size of the largest state file. */
  readonly database: number;
}

export function measureDisk(directory: string, pid: number): DiskUse {
  // By inode, because a file may be renamed or deleted between two looks.
  const files = new Map<number, readonly [kind: string, Stats]>();
  for (const [name, stats] of filesIn(directory, { recursive: true })) {
    files.set(stats.ino, [kindOf(name), stats]);
  }
  for (const [, stats] of filesIn(`/proc/${pid}/fd`, { recursive: false })) {
    if (stats.nlink === 0) files.set(stats.ino, ["temporary", stats]);
  }
  const kinds = new Map<string, number>();
  let [total, database] = [0, 0];
  for (const [kind, { blocks, size }] of files.values()) {
    kinds.set(kind, (kinds.get(kind) ?? 0) + 512 * blocks);
    total += 512 * blocks;
    if (kind === "state") database = Math.max(database, size);
  }
  return { total, kinds, database };
}

export function describeDisk({ kinds, total }: DiskUse): string {
  const parts = [...kinds].filter(([, bytes]) => megabytes(bytes) > 0)
    .map(([kind, bytes]) => `${kind} ${megabytes(bytes)}`);
  return `${megabytes(total)} MB (${parts.sort().join(", ")})`;
}

export function megabytes(bytes: number): number {
  return Math.round(bytes / 1e6);
}

function* filesIn(
  directory: string,
  options: { readonly recursive: boolean },
): Generator<[name: string, Stats]> {
  try {
    const names = readdirSync(directory, { ...options, encoding: "utf8" });
    for (const name of names) {
      const stats = statSync(join(directory, name), { throwIfNoEntry: false });
      if (stats?.isFile()) yield [name, stats];
    }
  } catch (error) {
    // A member that starts removes and creates directories.
    if (Object(error).code !== "ENOENT") throw error;
  }
}

function kindOf(name: string): string {
  if (name.startsWith("snapshots")) return "snapshots";
  if (!name.startsWith("sqlite-cache")) return "log";
  // Cache files are named like `scratch-ID.db` and `scratch-ID.db-wal`.
  const kind = basename(name).replace(/-.*\.db/, "");
  return kind === "snapshot" ? "spill" : kind;
}
