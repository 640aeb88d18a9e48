/**
 * Gives the files that a tool has created as root to the member's user.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { resolveLinks } from "../../../storage/node/file_system.ts";

/**
 * Gives `made` and everything in it to the owner of `model`. Follows no links,
 * because that user may have planted them.
 */
export function giveToOwner(made: string, model: string): void {
  if (process.getuid?.() !== 0) return;
  const stats = fs.lstatSync(made, { throwIfNoEntry: false });
  if (stats === undefined || stats.isFile() && stats.nlink > 1) return;
  const names = stats.isDirectory() ? fs.readdirSync(made) : [];
  for (const name of names) giveToOwner(join(made, name), model);
  const { gid, uid } = fs.statSync(model);
  fs.lchownSync(made, uid, gid);
}

/**
 * Call this before a storage is created at `path`. Returns a function that gives it
 * to the owner of that path or, if it is missing, of the nearest folder.
 */
export function rememberOwner(path: string): () => void {
  const target = resolveLinks(path);
  let made = target;
  while (!fs.existsSync(dirname(made))) made = dirname(made);
  const model = fs.existsSync(made) ? made : dirname(made);
  return () => {
    for (const one of [made, `${target}.lock`]) giveToOwner(one, model);
  };
}
