/**
 * Changes the owner of the files that a tool has created as root, so that the
 * member's user can open them.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { resolveLinks } from "../../../storage/node/file_system.ts";

/**
 * Recursively changes the owner of `created` to the owner of `reference`. Does
 * not follow links, because that user could point them at files of other users.
 */
export function copyOwnership(created: string, reference: string): void {
  if (process.getuid?.() !== 0) return;
  const stats = fs.lstatSync(created, { throwIfNoEntry: false });
  if (stats === undefined || stats.isFile() && stats.nlink > 1) return;
  const names = stats.isDirectory() ? fs.readdirSync(created) : [];
  for (const name of names) copyOwnership(join(created, name), reference);
  const { gid, uid } = fs.statSync(reference);
  fs.lchownSync(created, uid, gid);
}

/**
 * Call this before a storage is created at `path`. The returned function
 * changes the storage's owner to the owner of `path` or, if `path` did not
 * exist, of its nearest existing parent.
 */
export function rememberOwner(path: string): () => void {
  const target = resolveLinks(path);
  let created = target;
  while (!fs.existsSync(dirname(created))) created = dirname(created);
  const reference = fs.existsSync(created) ? created : dirname(created);
  return () => {
    for (const file of [created, `${target}.lock`]) {
      copyOwnership(file, reference);
    }
  };
}
