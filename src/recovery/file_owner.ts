/**
 * Gives the files that a tool has created as root to the member's user.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { resolveLinks } from "../../storage/node/file_system.ts";

/** Gives `made` and everything in it to the owner of `model`. */
export function giveToOwner(made: string, model: string): void {
  if (process.getuid?.() !== 0 || !fs.existsSync(made)) return;
  const { gid, uid } = fs.statSync(model);
  const names = fs.lstatSync(made).isDirectory()
    ? fs.readdirSync(made, { encoding: "utf8", recursive: true })
    : [];
  for (const name of ["", ...names]) fs.lchownSync(join(made, name), uid, gid);
}

/**
 * Runs `create`, which makes a storage at `path`. The new files get the owner of
 * that path or, if it is missing, of the nearest folder.
 */
export async function asOwnerOf<T>(
  path: string,
  create: () => Promise<T>,
): Promise<T> {
  let made = resolveLinks(path);
  while (!fs.existsSync(dirname(made))) made = dirname(made);
  const model = fs.existsSync(made) ? made : dirname(made);
  const result = await create();
  for (const one of [made, `${path}.lock`]) giveToOwner(one, model);
  return result;
}
