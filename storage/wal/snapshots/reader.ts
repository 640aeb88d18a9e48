/**
 * Reads a stored snapshot.
 *
 * @module
 */
import type { SnapshotMeta } from "../../../src/core/types.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import type { SnapshotReader } from "../../../src/contracts/storage.ts";
import { corruption, errorCode, failed } from "../../common/errors.ts";
import type { WalFileSystem } from "../../node/file_system.ts";
import { ChunkReader } from "./chunk_reader.ts";
import {
  type OpenSnapshotFile,
  readFooter,
  readHeader,
  requireFooter,
  wholeFile,
  type WholeSnapshotFile,
} from "./snapshot_file.ts";

/**
 * Returns the data of a snapshot in chunks of at most 256 KiB. Verifies each
 * chunk again, because a disk can fail after the write (H60).
 */
export class SnapshotFileReader implements SnapshotReader {
  readonly meta: SnapshotMeta;
  readonly bytes: number;
  readonly token: string;
  readonly #fileSystem: WalFileSystem;
  readonly #path: string;
  #onRelease: (() => void) | undefined;

  /** Opens no file yet. `onRelease` is called at most once. */
  constructor(
    fileSystem: WalFileSystem,
    source: WholeSnapshotFile,
    onRelease: () => void,
  ) {
    this.#fileSystem = fileSystem;
    this.#path = source.path;
    this.meta = structuredClone(source.meta);
    this.bytes = source.bytes;
    this.token = source.token;
    this.#onRelease = onRelease;
  }

  /** See {@linkcode SnapshotReader.chunks}. */
  async *chunks(
    fromOffset = 0,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const path = this.#path;
    const fileSystem = this.#fileSystem;
    const file = this.#open();
    try {
      yield* this.#read({ fileSystem, file, path }, fromOffset);
    } catch (error) {
      throw failed(`read "${path}"`, error);
    } finally {
      fileSystem.close(file);
    }
  }

  /** See {@linkcode SnapshotReader.release}. */
  release(): void {
    const onRelease = this.#onRelease;
    this.#onRelease = undefined;
    onRelease?.();
  }

  #open(): number {
    const path = this.#path;
    try {
      return this.#fileSystem.open(path, "read");
    } catch (error) {
      if (errorCode(error) !== "ENOENT") throw failed(`read "${path}"`, error);
      // The store keeps the file until `release`, so if it vanishes earlier, it
      // was deleted externally.
      throw this.#onRelease === undefined
        ? gone(path)
        : corruption({ file: path, offset: 0 }, "the file is missing");
    }
  }

  async *#read(
    open: OpenSnapshotFile,
    fromOffset: number,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const { fileSystem, file, path } = open;
    const { header, start } = await readHeader(open);
    const footer = await readFooter(open, start);
    // Another snapshot may have replaced the file meanwhile.
    const found = wholeFile(path, header, footer);
    if (found.token !== this.token) throw gone(path);
    const reader = new ChunkReader(fileSystem, file, start);
    await reader.skip(fromOffset);
    const isFromStart = reader.offset === 0;
    for (;;) {
      const { offset } = reader;
      const item = await reader.next();
      if (item.type === "chunk") {
        const known = Math.max(0, fromOffset - offset);
        if (known < item.data.length) yield item.data.subarray(known);
        continue;
      }
      requireFooter(open, reader, item, isFromStart);
      return;
    }
  }
}

function gone(path: string): RaftError {
  return new RaftError(
    "compacted",
    `Cannot read the snapshot "${path}": another snapshot has replaced it`,
    { file: path },
  );
}
