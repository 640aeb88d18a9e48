/**
 * A ledger as a class, in memory and on its own disk. A ledger counts the writes of
 * each writer, and has blocks of random bytes that give it a size.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import * as fs from "node:fs";
import { join } from "node:path";
import { crc32 } from "node:zlib";
import * as z from "zod/mini";
import type {
  CommittedCommand,
  DiskMachine,
  SnapshotSource,
  StateMachine,
} from "../../../mod.ts";
import { present } from "../../support/present.ts";

export const BLOCK_BYTES = 100_000;

export interface Summary {
  readonly counts: Readonly<Record<string, number>>;
  readonly blocks: number;
  /** Only the query `full` reads the blocks. */
  readonly checksum: number;
}

export type Depth = "quick" | "full";
/** A writer's name, or a block. */
export type Command = string | Uint8Array;

export function checksumOf(blocks: Iterable<Uint8Array>, depth: Depth): number {
  let sum = 0;
  if (depth === "full") { for (const block of blocks) sum += crc32(block); }
  return sum;
}

export class Ledger implements StateMachine<Command, number, Depth, Summary> {
  readonly command = z.union([z.string(), z.instanceof(Uint8Array)]);
  protected state = {
    counts: {} as Record<string, number>,
    blocks: 0,
    index: 0,
  };
  readonly #blocks: Uint8Array[] = [];

  apply(entries: readonly CommittedCommand<Command>[]): number[] {
    const { state } = this;
    const results = entries.map(({ command, index }) => {
      state.index = index;
      if (typeof command === "string") {
        return state.counts[command] = (state.counts[command] ?? 0) + 1;
      }
      this.writeBlock(state.blocks, command);
      return ++state.blocks;
    });
    this.save();
    return results;
  }

  query(depth: Depth): Summary {
    const { blocks, counts } = structuredClone(this.state);
    return { blocks, counts, checksum: checksumOf(this.#read(blocks), depth) };
  }

  /** Yields the immutable blocks, and then the state, which is shorter than a block. */
  snapshot(): SnapshotSource {
    const blocks = this.#read(this.state.blocks);
    const state = new TextEncoder().encode(JSON.stringify(this.state));
    return {
      async *chunks() {
        yield* blocks;
        yield state;
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const block = Buffer.alloc(BLOCK_BYTES);
    let [count, length] = [0, 0];
    for await (let chunk of chunks) {
      while (chunk.length > 0) {
        const part = chunk.subarray(0, BLOCK_BYTES - length);
        block.set(part, length);
        chunk = chunk.subarray(part.length);
        length = (length + part.length) % BLOCK_BYTES;
        if (length === 0) this.writeBlock(count++, block);
      }
    }
    this.state = JSON.parse(block.toString("utf8", 0, length));
    this.save();
  }

  protected readBlock(at: number): Uint8Array {
    return present(this.#blocks[at]);
  }

  protected writeBlock(at: number, block: Uint8Array): void {
    this.#blocks[at] = new Uint8Array(block);
  }

  protected save(): void {}

  *#read(count: number): Generator<Uint8Array> {
    for (let at = 0; at < count; at++) yield this.readBlock(at);
  }
}

/** A ledger on disk. It never flushes, because it only has to survive `kill -9`. */
export class DiskLedger extends Ledger implements DiskMachine {
  readonly #directory: string;
  readonly #statePath: string;
  #file = -1;

  constructor(directory: string) {
    super();
    this.#directory = directory;
    this.#statePath = join(directory, "state");
  }

  get appliedIndex(): number {
    return this.state.index;
  }

  open(): void {
    fs.mkdirSync(this.#directory, { recursive: true });
    const { O_CREAT, O_RDWR } = fs.constants;
    this.#file = fs.openSync(join(this.#directory, "blocks"), O_CREAT | O_RDWR);
    if (!fs.existsSync(this.#statePath)) return;
    this.state = JSON.parse(fs.readFileSync(this.#statePath, "utf8"));
  }

  close(): void {
    fs.closeSync(this.#file);
    this.#file = -1;
  }

  protected override readBlock(at: number): Uint8Array {
    const block = new Uint8Array(BLOCK_BYTES);
    fs.readSync(this.#file, block, 0, BLOCK_BYTES, at * BLOCK_BYTES);
    return block;
  }

  protected override writeBlock(at: number, block: Uint8Array): void {
    fs.writeSync(this.#file, block, 0, BLOCK_BYTES, at * BLOCK_BYTES);
  }

  protected override save(): void {
    fs.writeFileSync(`${this.#statePath}.new`, JSON.stringify(this.state));
    fs.renameSync(`${this.#statePath}.new`, this.#statePath);
  }
}
