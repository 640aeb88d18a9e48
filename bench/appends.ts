/**
 * Measures durable appends to the write-ahead log. The baselines write the same
 * number of bytes to plain files and flush them.
 *
 * @module
 */
import { join } from "node:path";
import type { GroupWrite, Storage } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { EMPTY_CONF } from "@balsa/raft/core";
import { Journal } from "./journal.ts";
import { type Cell, formatRatio, rate, spread, type Table } from "./stats.ts";

interface Workload {
  readonly what: string;
  /** Number of entries in an append. */
  readonly entries: number;
  /** Size of an entry in bytes. */
  readonly bytes: number;
}

const WORKLOADS: readonly Workload[] = [
  { what: "4 KiB", entries: 1, bytes: 4_096 },
  { what: "64 entries of 4 KiB", entries: 64, bytes: 4_096 },
  { what: "1 MiB of 1 KiB entries", entries: 1_024, bytes: 1_024 },
];
const ROUNDS = 5;
const GROUP = 1;

/**
 * Measures each workload for `seconds`. Alternates between the log and the
 * baselines.
 */
export async function measureAppends(
  directory: string,
  seconds: number,
): Promise<Table> {
  const reused = new Journal(join(directory, "reused"), "reused");
  const newBlocks = new Journal(join(directory, "new"), "new");
  const log = await Log.open(join(directory, "log"));
  const slice = seconds / ROUNDS / 3;
  const rows: Cell[][] = [];
  for (const workload of WORKLOADS) {
    const { bytes, entries, what } = workload;
    const raw = () => flushed(reused, entries * bytes);
    const sequential = () => flushed(newBlocks, entries * bytes);
    const append = () => log.append(entries, bytes);
    await rate(append, 1, slice);
    const ours: number[] = [];
    const bare: number[] = [];
    const fresh: number[] = [];
    for (let round = 0; round < ROUNDS; round++) {
      bare.push(await rate(raw, 1, slice));
      fresh.push(await rate(sequential, 1, slice));
      ours.push(await rate(append, 1, slice));
    }
    const appends = spread(ours);
    const mib = appends.median * entries * bytes / (1 << 20);
    const ratios = [bare, fresh].map((rates) =>
      formatRatio(appends.median, spread(rates).median)
    );
    rows.push([what, appends, mib, ...ratios]);
  }
  reused.close();
  newBlocks.close();
  await log.close();
  return {
    title: "Durable appends to the write-ahead log",
    head: [
      "append",
      "per s",
      "MiB/s",
      "of rewriting",
      "of new files",
    ],
    rows,
  };
}

const payloads = new Map<number, Uint8Array>();

function payload(bytes: number): Uint8Array {
  const known = payloads.get(bytes) ?? new Uint8Array(bytes).fill(120);
  payloads.set(bytes, known);
  return known;
}

function flushed(file: Journal, bytes: number): Promise<void> {
  file.write(payload(bytes));
  return new Promise((resolve) => file.flush(resolve));
}

/** A write-ahead log with one group. */
class Log {
  readonly #storage: Storage;
  #lastIndex = 0;

  private constructor(storage: Storage) {
    this.#storage = storage;
  }

  static async open(directory: string): Promise<Log> {
    const storage = new WalStorage({ directory });
    await storage.open({ deployment: "bench" });
    const conf = { ...EMPTY_CONF, voters: [1] };
    const snapshot = { index: 0, term: 0, conf };
    await storage.write([
      { group: GROUP, create: { id: 1, snapshot }, entries: [] },
    ]);
    return new Log(storage);
  }

  append(count: number, bytes: number): Promise<void> {
    const data = payload(bytes);
    const entries: GroupWrite["entries"] = Array.from(
      { length: count },
      (_, i) => ({
        type: "command",
        term: 1,
        index: this.#lastIndex + 1 + i,
        data,
      }),
    );
    this.#lastIndex += count;
    return this.#storage.write([{ group: GROUP, entries }]);
  }

  close(): Promise<void> {
    return this.#storage.close();
  }
}
