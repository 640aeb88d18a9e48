/**
 * The copy of the database on which a member runs writes. It is in WAL mode,
 * because the WAL lists the pages that SQLite has changed.
 *
 * @module
 */
import {
  BLOCK_BYTES,
  changedRanges,
  type Patch,
  RUN_BLOCKS,
} from "../codec/sqlite_blocks.ts";
import { FileCopy, stamp } from "./copy.ts";
import { pause } from "./files.ts";
import type { Thread } from "./thread.ts";

/** What a round has done to the copy. */
export interface Changes {
  readonly blockCount: number;
  /** The blocks that may have changed, in ascending order. */
  readonly blocks: Uint32Array;
}

export class Scratch extends FileCopy {
  /** True if the current round has replaced the whole database. */
  isImport = false;
  /** The outcome of {@linkcode isolate}, if the current round has called it. */
  #isolated: "failed" | "succeeded" | undefined;

  /** Begins a round, and returns the number of blocks. */
  begin(): number {
    this.isImport = false;
    this.#isolated = undefined;
    return Math.ceil(this.file.size / BLOCK_BYTES);
  }

  /**
   * Runs work that may commit several times, and leave state on the connection.
   * If it throws, the round has no changes, so it must have the round to itself.
   */
  async isolate<T>(
    work: (thread: Thread) => Promise<T>,
    caller: { check(): void },
  ): Promise<T> {
    this.#isolated = "failed";
    const value = await work(this.thread);
    caller.check();
    this.#isolated = "succeeded";
    return value;
  }

  /**
   * Ends a round. Its blocks count as stale until {@linkcode confirm}.
   *
   * @param oldCount Number of blocks when the round began.
   * @returns `undefined` if the round has worked on a damaged copy.
   */
  async collect(oldCount: number): Promise<Changes | undefined> {
    const { file, thread } = this;
    const touched = await thread.call("listChanges");
    // If the file was replaced, the round would succeed but lose its changes.
    file.confirm();
    if (await this.#hasDamage(touched, oldCount)) {
      this.discard();
      return undefined;
    }
    if (touched.size > 0) await thread.call("checkpoint");
    if (this.#isolated !== undefined) await thread.call("disconnect");
    if (this.#isolated === "failed") this.isImport = false;
    let blockCount = oldCount;
    if (touched.size > 0 || this.isImport) {
      blockCount = Math.ceil(file.size / BLOCK_BYTES);
      // With small pages, SQLite can truncate the file inside a block.
      touched.add(0).add(blockCount - 1);
      for (let at = oldCount; at < blockCount; at++) touched.add(at);
    }
    for (const block of touched) this.invalidate(block);
    this.invalidateFrom(blockCount);
    if (this.#isolated === "failed") {
      return { blockCount: oldCount, blocks: new Uint32Array() };
    }
    const blocks = Uint32Array.from(touched).filter((at) => at < blockCount);
    return { blockCount, blocks: blocks.sort() };
  }

  /** Returns the patches that turn these blocks of the state into `version`. */
  diff(blocks: Uint32Array, version: number): Patch[] {
    const { state } = this.source;
    return Array.from(blocks, (block): Patch => {
      const content = this.file.read(block * BLOCK_BYTES, BLOCK_BYTES);
      if (block === 0) stamp(content, version);
      return [block, changedRanges(state.read(block), content)];
    }).filter(([block, { length }]) => length > 0 || block >= state.blockCount);
  }

  /** Marks the copy as up to date after its last round was accepted. */
  confirm(): void {
    if (this.#isolated !== "failed") this.markCurrent();
  }

  /**
   * Checks the old content of every block that `diff` will read. Isolated work
   * can move any block's rows, so all blocks are checked after it.
   */
  async #hasDamage(touched: Set<number>, oldCount: number): Promise<boolean> {
    const blocks = this.#isolated === undefined
      ? touched.size > 0 ? [0, oldCount - 1, ...touched] : []
      : Array.from({ length: oldCount }, (_, block) => block);
    for (const [at, block] of blocks.entries()) {
      if (block >= 0 && block < oldCount && !this.isIntact(block, 1)) {
        return true;
      }
      if ((at + 1) % RUN_BLOCKS === 0) await pause(this.directory.clock);
    }
    return false;
  }
}
