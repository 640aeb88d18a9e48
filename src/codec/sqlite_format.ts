/**
 * The log entries and snapshots of a replicated database. They describe a file in
 * blocks, regardless of its page size, so reading them needs no SQLite.
 *
 * @module
 */
import * as z from "zod/mini";
import { SnapshotFrameReader } from "./snapshot_frames.ts";
import { RaftError } from "../contracts/errors.ts";
import { BYTE_ARRAY } from "./bytes_schema.ts";
import { BLOCK_BYTES, type Patch } from "./sqlite_blocks.ts";

export const SNAPSHOT_FORMAT = "balsa-sqlite-1";

/**
 * Records that a member's batch of calls was executed. `results` is empty if
 * that member executed the batch itself, or in a snapshot after a purge.
 */
export type Receipt = [member: number, batch: number, results: Uint8Array];

/**
 * A log entry with part of the changes from one round (calls executed
 * together).
 */
export interface Part {
  readonly member: number;
  /** Random id of the round. */
  readonly round: number;
  /** The version of the database on which the calls ran. */
  readonly base: number;
  /** Zero-based position of this part in its round. */
  readonly position: number;
  readonly patches: Patch[];
  /** Only in the last part. */
  readonly commit?: {
    readonly blockCount: number;
    readonly receipts: Receipt[];
    readonly isImport: boolean;
  } | undefined;
}

/** The replicated state apart from the file and the staged parts. */
export interface Summary {
  /** Number of accepted rounds. */
  version: number;
  wasImported: boolean;
  /** The latest receipt of each member, and the version that its round created. */
  receipts: Map<
    number,
    { version: number; batch: number; results: Uint8Array }
  >;
  /** The round whose parts are staged, or 0. */
  stagedRound: number;
}

/**
 * A snapshot frame. Concatenating all `blocks` frames gives a plain SQLite
 * file.
 */
export type SnapshotItem =
  | readonly ["blocks" | "staged", Uint8Array]
  | readonly ["summary", Summary];

const count = z.int().check(z.minimum(0));
const range = z.tuple([count, BYTE_ARRAY])
  .check(z.refine(([offset, { length }]) => offset + length <= BLOCK_BYTES));

export const PART: z.ZodMiniType<Part> = z.strictObject({
  member: count,
  round: count,
  base: count,
  position: count,
  patches: z.array(z.tuple([count, z.array(range)])),
  commit: z.optional(z.strictObject({
    blockCount: count,
    receipts: z.array(z.tuple([count, count, BYTE_ARRAY])),
    isImport: z.boolean(),
  })),
});

/**
 * Yields the content of the machine's snapshot. The summary comes last.
 *
 * @throws {RaftError} `corrupt`, or `unsupportedFormat` for another machine.
 */
export async function* readSnapshot(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<SnapshotItem, void, undefined> {
  const reader = new SnapshotFrameReader(chunks);
  try {
    if ((await reader.next())[0] !== SNAPSHOT_FORMAT) {
      throw new RaftError(
        "unsupportedFormat",
        "Cannot read the snapshot: it is not from openDatabase(), or it needs a newer release",
      );
    }
    let item: SnapshotItem;
    do {
      item = await reader.next() as SnapshotItem; // Its checksum was right.
      yield item;
    } while (item[0] !== "summary");
    await reader.end();
  } finally {
    await reader.close();
  }
}
