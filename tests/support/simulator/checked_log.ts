/**
 * A write-ahead log that searches its disk for purged commands.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type {
  GroupWrite,
  WriteOptions,
} from "../../../src/contracts/storage.ts";
import type { GroupId, LogIndex } from "../../../src/core/types.ts";
import { fail } from "../../../src/simulator/base/violation.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import type { InternalWalOptions } from "../../../storage/wal/options.ts";
import type { Image } from "../crash/recorder.ts";

export interface WrittenCommand {
  readonly group: GroupId;
  readonly index: LogIndex;
  readonly data: Buffer;
}

/** Shorter commands could match other bytes by chance. */
const MIN_BYTES = 12;
/** Only the newest purged commands are searched for, to limit the cost. */
const MAX_SEARCHED = 64;

export class CheckedLog extends WalStorage {
  readonly #commands: WrittenCommand[];
  readonly #durable: () => Image;
  readonly #compacted = new Map<GroupId, LogIndex>();

  /** @param durable Returns the disk without its unflushed changes. */
  constructor(
    options: InternalWalOptions,
    commands: WrittenCommand[],
    durable: () => Image,
  ) {
    super(options);
    this.#commands = commands;
    this.#durable = durable;
  }

  override write(
    batch: readonly GroupWrite[],
    options?: WriteOptions,
  ): Promise<void> {
    for (const { entries, group } of batch) {
      for (const entry of entries) {
        if (entry.type !== "command" || entry.data.length < MIN_BYTES) continue;
        const data = Buffer.from(entry.data);
        this.#commands.push({ group, index: entry.index, data });
      }
    }
    return super.write(batch, options);
  }

  override compact(group: GroupId, through: LogIndex): Promise<void> {
    this.#compacted.set(group, through);
    return super.compact(group, through);
  }

  override async purge(group: GroupId): Promise<void> {
    const through = this.#compacted.get(group) ?? 0;
    const isPurged = (it: WrittenCommand) =>
      it.group === group && it.index <= through;
    const purged = this.#commands.filter(isPurged).slice(-MAX_SEARCHED);
    await super.purge(group);
    for (const [path, content] of this.#durable().files) {
      if (!path.endsWith(".wal")) continue;
      const bytes = Buffer.from(content);
      for (const { data, index } of purged) {
        if (!bytes.includes(data)) continue;
        // A retry may have written the same bytes again.
        const isCopied = this.#commands
          .some((other) => !isPurged(other) && other.data.includes(data));
        if (isCopied) continue;
        fail("snapshotTruth", `"${path}" has entry ${index} after a purge`);
      }
    }
  }
}
