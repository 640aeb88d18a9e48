/**
 * Generates the token of a built-in admin server. It goes into a file, because
 * logs have more readers than the member's data.
 *
 * @module
 */
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { noop } from "../util/tasks.ts";

/** A token, and the file that contains it. */
export interface TokenFile {
  readonly token: string;
  /** An absolute path. */
  readonly path: string;
  /** Never rejects, because a token is useless once its server has closed. */
  remove(): Promise<void>;
}

/**
 * Writes a new token to a file that only this account can read.
 *
 * @param directory The member's data directory. Without one, the file goes into
 *   a new temporary directory.
 */
export async function createTokenFile(
  directory: string | undefined,
): Promise<TokenFile> {
  const folder = directory ?? await mkdtemp(join(tmpdir(), "balsa-admin-"));
  // Balsa's tools ignore files with this extension in a data directory.
  const path = resolve(folder, "admin-token.tmp");
  const token = randomBytes(32).toString("hex");
  // A file that a crash has left would keep its own mode, or could be a link.
  await rm(path, { force: true });
  await writeFile(path, `${token}\n`, { flag: "wx", mode: 0o600 });
  const created = directory === undefined ? folder : path;
  const remove = () => rm(created, { recursive: true }).catch(noop);
  return { token, path, remove };
}
