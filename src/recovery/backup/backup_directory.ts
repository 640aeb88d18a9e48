/**
 * Writes backups into files.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, join, resolve } from "node:path";
import {
  nodeFileSystem,
  removePath,
  renamePath,
} from "../../../storage/node/file_system.ts";
import { type BackupContents, readBackup } from "../../codec/backup_set.ts";

/** The temporary files of {@linkcode BackupDirectory}. */
const TEMPORARY = /^\.balsa-[\da-f-]{36}\.part$/;
/**
 * A temporary file that is not written to for this long counts as abandoned.
 */
const ABANDONED_MS = 3_600_000;

/**
 * Writes a backup into a new file that only its owner can read, verifies the
 * data, and flushes the file. After a failure, the caller must delete the file.
 *
 * @throws {RaftError} `corrupt` if the backup is incomplete or damaged.
 */
export async function writeBackup(
  chunks: AsyncIterable<Uint8Array>,
  file: string,
): Promise<BackupContents> {
  const handle = await fs.promises.open(file, "wx", 0o600);
  async function* written() {
    for await (const chunk of chunks) {
      await handle.writeFile(chunk);
      yield chunk;
    }
  }
  try {
    const contents = await readBackup(written(), async (reader) => {
      for await (const _ of reader.chunks());
    });
    await nodeFileSystem().sync(handle.fd);
    return contents;
  } finally {
    await handle.close();
  }
}

/**
 * A directory in which a backup appears only when it is complete and durable.
 * Several processes may share it.
 */
export class BackupDirectory {
  readonly #path: string;

  constructor(path: string) {
    this.#path = resolve(path);
  }

  async list(): Promise<string[]> {
    const fileSystem = nodeFileSystem();
    // A new directory must survive a power loss, like the backups in it.
    for (const made of fileSystem.makeDirectory(this.#path)) {
      await fileSystem.syncDirectory(dirname(made));
    }
    return await fs.promises.readdir(this.#path);
  }

  async write(name: string, chunks: AsyncIterable<Uint8Array>): Promise<void> {
    await this.#removeAbandoned();
    const temporary = join(this.#path, `.balsa-${crypto.randomUUID()}.part`);
    try {
      await writeBackup(chunks, temporary);
      await renamePath(temporary, join(this.#path, name));
    } finally {
      await removePath(temporary);
    }
    await nodeFileSystem().syncDirectory(this.#path);
  }

  async delete(name: string): Promise<void> {
    await removePath(join(this.#path, name));
  }

  async #removeAbandoned(): Promise<void> {
    for (const name of await this.list()) {
      if (!TEMPORARY.test(name)) continue;
      // The process that wrote the file may have renamed it meanwhile.
      const info = await fs.promises.stat(join(this.#path, name))
        .catch(() => undefined);
      if (info !== undefined && Date.now() - info.mtimeMs > ABANDONED_MS) {
        await this.delete(name);
      }
    }
  }
}
