/**
 * Uses Deno KV as the engine of a storage. It works with a separate database
 * file or with an existing instance, including one of `@deno/kv` on Node.
 *
 * A database file is locked while it is open. An existing instance has no lock.
 * If a second process then opens the same data, it takes over, and the members
 * of the first process stop with `locked`.
 *
 * Use a remote instance only for trials, because it can lose acknowledged
 * writes. After a network error, the client of Deno KV sends a commit again. If
 * the first copy arrives late, it replaces newer data.
 *
 * Deno needs the flag `--unstable-kv`.
 *
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { KvStorage, openDenoKv } from "@balsa/raft/storage/kv";
 *
 * const path = `${await Deno.makeTempDir()}/raft.kv`;
 * const storage = new KvStorage({ open: () => openDenoKv(path) });
 * const { groups } = await storage.open({ deployment: "orders" });
 * assertEquals(groups, []);
 * await storage.close();
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import { type OptionShape, parseOptions } from "../../src/codec/options.ts";
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import { closedError, fencedError, fullError, lockedError } from "./errors.ts";
import { failed } from "../common/errors.ts";
import { isSameBytes } from "../../src/util/bytes.ts";
import { MAX_KEY_BYTES } from "./keys.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "./ordered_kv.ts";
import { toOwnBytes } from "./own_bytes.ts";
import { sleep } from "../../src/util/timers.ts";

/**
 * A part of a Deno KV key that can be used in a prefix.
 *
 * @internal
 */
export type DenoKvKeyPart = string | number | bigint | boolean | Uint8Array;

/**
 * A row of Deno KV. `value` and `versionstamp` are null if the row does not
 * exist.
 */
export interface DenoKvEntry {
  /** Key of the row. */
  readonly key: readonly unknown[];
  /** Value of the row. */
  readonly value: unknown;
  /** Version of the commit that set the row. */
  readonly versionstamp: string | null;
}

/** The part of a Deno KV atomic operation that the engine uses. */
export interface DenoKvAtomic {
  /** Requires that a row still has the given version. */
  check(
    check: {
      readonly key: DenoKvKeyPart[];
      readonly versionstamp: string | null;
    },
  ): unknown;
  /** Sets a row. */
  set(key: DenoKvKeyPart[], value: unknown): unknown;
  /** Removes a row. */
  delete(key: DenoKvKeyPart[]): unknown;
  /** Applies all operations or none. */
  commit(): Promise<{ readonly ok: boolean; readonly versionstamp?: string }>;
}

/**
 * The part of `Deno.Kv` that the engine uses.
 *
 * @internal
 */
export interface DenoKvInstance {
  /** Reads a row. */
  get(key: DenoKvKeyPart[]): Promise<DenoKvEntry>;
  /** Lists the rows of a range. The end is exclusive. */
  list(
    selector: {
      readonly start: DenoKvKeyPart[];
      readonly end: DenoKvKeyPart[];
    },
    options: { readonly limit?: number; readonly reverse?: boolean },
  ): AsyncIterable<DenoKvEntry>;
  /** Starts an atomic operation. */
  atomic(): DenoKvAtomic;
  /** Closes the instance. */
  close(): void;
}

/** Options of {@linkcode useDenoKv}. */
export interface DenoKvOptions {
  /**
   * Prefix of every key, so that other applications can use the same instance.
   * Keep it short, because it counts towards the size limit of every commit.
   *
   * @default ["balsa"]
   */
  readonly prefix?: readonly DenoKvKeyPart[] | undefined;
}

const OPTIONS = z.strictObject(
  {
    prefix: z._default(
      z.readonly(z.array(
        z.union([
          z.string(),
          z.number(),
          z.bigint(),
          z.boolean(),
          z.instanceof(Uint8Array),
        ], { error: "a string, number, bigint, boolean or Uint8Array" }),
      )),
      ["balsa"],
    ),
  } satisfies OptionShape<DenoKvOptions>,
);

const VALUE_BYTES = 65_536;
const BATCH_BYTES = 819_200;
const BATCH_OPS = 1000;
/** Maximum size of all keys in a commit, including the guard's key. */
const BATCH_KEY_BYTES = 81_920;
/**
 * Maximum size of a row key in Deno KV, which encodes each zero byte as two
 * bytes.
 */
const ENCODED_KEY_BYTES = 2 * MAX_KEY_BYTES + 2;
const MAX_PREFIX_BYTES = 256;
/** Number of attempts to commit while another connection locks the database. */
const MAX_ATTEMPTS = 50;
/** Milliseconds between two attempts to commit. */
const RETRY_MS = 100;

/** Prefixes in use in this process, by instance. */
const inUse = new WeakMap<DenoKvInstance, Set<string>>();

/**
 * Opens a Deno KV database file and locks it through a separate lock file.
 * Creates the file and its folder if they are missing.
 *
 * @throws {RaftError} `unsupported` if the runtime has no Deno KV, `locked` if
 * another process has the file open, or `storageFailed`.
 * @throws {RangeError} If `path` is a URL.
 */
export async function openDenoKv(path: string): Promise<OrderedKv> {
  const open = denoFunction("openKv");
  if (open === undefined) {
    throw new RaftError(
      "unsupported",
      "Cannot open Deno KV: this runtime does not have it, or the flag --unstable-kv is missing",
    );
  }
  if (/^https?:\/\//.test(path)) {
    throw new RangeError(
      `Cannot open Deno KV: "${path}" is a URL, expected the path of a file`,
    );
  }
  const { makeFolderOf } = await import("./database_folder.ts");
  await makeFolderOf(path);
  const lock = takeLock(path);
  try {
    const openFile = async () => {
      const opened = await open(path);
      if (isInstance(opened)) return opened;
      throw new TypeError("Deno.openKv did not return a Deno KV instance");
    };
    emptyLog(await openFile(), path);
    const opened = await openFile();
    return new DenoKv(opened, {
      name: path,
      prefix: ["balsa"],
      isExclusive: true,
      release: () => {
        opened.close();
        lock.close();
      },
    });
  } catch (error) {
    lock.close();
    throw failed(`open "${path}"`, error);
  }
}

/**
 * Closes a database, so that SQLite moves all commits from its own log to the
 * database file. If a process was killed after a failed flush, its last commit
 * may exist only in the page cache, and not on the disk. After a power loss,
 * SQLite would then ignore this commit and all later ones in the log (H44).
 */
function emptyLog(database: DenoKvInstance, path: string): void {
  database.close();
  if (!exists(`${path}-wal`)) return;
  throw new Error(
    "SQLite cannot move its log to the database file; free some space, and close other connections to the file",
  );
}

/**
 * Uses an open instance. Closing the engine does not close the instance.
 *
 * If the instance uses a file, open this file, close it and open it again before
 * the call. Otherwise, a power loss can remove acknowledged commits if the
 * previous process was killed after a failed flush. {@linkcode openDenoKv} does
 * this itself.
 *
 * @throws {RaftError} `locked` if this process already uses the instance with
 * the same prefix.
 */
// deno-lint-ignore require-await -- a rejection, never a throw
export async function useDenoKv(
  kv: DenoKvInstance,
  options: DenoKvOptions = {},
): Promise<OrderedKv> {
  const { prefix } = parseOptions("Cannot use Deno KV", OPTIONS, options);
  const text = describePrefix(prefix);
  const name = `deno-kv:${text}`;
  const prefixes = inUse.get(kv) ?? new Set();
  if (prefixes.has(text)) {
    throw lockedError(name, "this process already has it open");
  }
  const engine = new DenoKv(kv, {
    name,
    prefix,
    isExclusive: false,
    release: () => void prefixes.delete(text),
  });
  inUse.set(kv, prefixes.add(text));
  return engine;
}

/** How an engine was opened. */
interface Opening {
  readonly name: string;
  readonly prefix: readonly DenoKvKeyPart[];
  readonly isExclusive: boolean;
  readonly release: () => void;
}

class DenoKv implements OrderedKv {
  readonly name: string;
  readonly limits: KvLimits;
  readonly isExclusive: boolean;
  readonly #kv: DenoKvInstance;
  readonly #opening: Opening;
  /** The last {@linkcode KvGuard} that held, and the version of its row. */
  #known:
    | { readonly guard: KvGuard; readonly versionstamp: string }
    | undefined;
  /** Settles when all earlier commits have settled. */
  #queue: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  constructor(kv: DenoKvInstance, opening: Opening) {
    this.#kv = kv;
    this.#opening = opening;
    this.name = opening.name;
    this.isExclusive = opening.isExclusive;
    const prefixBytes = sizeOf(opening.prefix);
    if (prefixBytes > MAX_PREFIX_BYTES) {
      throw new RangeError(
        `Cannot use Deno KV: the prefix has ${prefixBytes} bytes, expected at most ${MAX_PREFIX_BYTES}`,
      );
    }
    const keyBytes = prefixBytes + ENCODED_KEY_BYTES;
    // One of the keys is reserved for the guard.
    const keys = Math.min(BATCH_OPS, Math.floor(BATCH_KEY_BYTES / keyBytes));
    this.limits = {
      keyBytes: 1024,
      valueBytes: VALUE_BYTES,
      // Deno KV counts every key twice.
      batchBytes: BATCH_BYTES - 2 * keys * keyBytes,
      batchOps: keys - 1,
    };
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#requireOpen();
    const { value } = await this.#kv.get(this.#keyOf(key));
    return value === null ? undefined : toOwnBytes(this.name, value);
  }

  async *list(range: RowRange): AsyncGenerator<KvRow> {
    this.#requireOpen();
    const selector = {
      start: this.#keyOf(range.start),
      end: this.#keyOf(range.end),
    };
    const options = {
      ...range.limit === undefined ? {} : { limit: range.limit },
      reverse: range.reverse === true,
    };
    for await (const { key, value } of this.#kv.list(selector, options)) {
      yield [toOwnBytes(this.name, key.at(-1)), toOwnBytes(this.name, value)];
    }
  }

  commit(operations: readonly RowOperation[], guard?: KvGuard): Promise<void> {
    const done = this.#queue.then(() => this.#commit(operations, guard));
    this.#queue = done.catch(() => {});
    return done;
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    await this.#queue;
    this.#opening.release();
  }

  async #commit(
    operations: readonly RowOperation[],
    guard: KvGuard | undefined,
  ): Promise<void> {
    for (let attempt = 1;; attempt++) {
      try {
        return await this.#tryCommit(operations, guard);
      } catch (error) {
        // If the disk is full or the database is locked, nothing was written.
        const text = messageOf(error);
        if (text.includes("disk is full")) throw fullError(this.name, error);
        const isBusy = text.includes("database is locked");
        if (!isBusy || attempt === MAX_ATTEMPTS) throw error;
        await sleep(RETRY_MS);
      }
    }
  }

  async #tryCommit(
    operations: readonly RowOperation[],
    guard: KvGuard | undefined,
  ): Promise<void> {
    this.#requireOpen();
    const atomic = this.#kv.atomic();
    if (guard !== undefined) {
      const versionstamp = await this.#look(guard);
      atomic.check({ key: this.#keyOf(guard.key), versionstamp });
    }
    for (const operation of operations) {
      const key = this.#keyOf(operation.key);
      if (operation.type === "delete") atomic.delete(key);
      else atomic.set(key, operation.value);
    }
    const { ok } = await atomic.commit();
    if (!ok) throw fencedError(this.name);
  }

  /** Returns the version of the guard's row after checking its value. */
  async #look(guard: KvGuard): Promise<string | null> {
    if (this.#known?.guard === guard) return this.#known.versionstamp;
    const found = await this.#kv.get(this.#keyOf(guard.key));
    const value = found.value === null
      ? undefined
      : toOwnBytes(this.name, found.value);
    if (!isSameBytes(value, guard.value)) throw fencedError(this.name);
    const { versionstamp } = found;
    if (versionstamp !== null) this.#known = { guard, versionstamp };
    return versionstamp;
  }

  #keyOf(key: Uint8Array): DenoKvKeyPart[] {
    return [...this.#opening.prefix, key];
  }

  #requireOpen(): void {
    if (this.#isClosed) throw closedError(this.name);
  }
}

/** Locks a file next to the database. The lock ends with the process. */
function takeLock(path: string): { readonly close: () => void } {
  const file = `${path}.lock`;
  const open = denoFunction("openSync");
  if (open === undefined) {
    throw lockedError(path, "this runtime cannot lock files");
  }
  let opened: unknown;
  try {
    opened = open(file, { read: true, write: true, create: true });
    const exclusive = true;
    if (callMethod(opened, "tryLockSync", exclusive) === true) {
      const close = () => {
        // Unlock the file before closing it. If this process is just starting a
        // child process, the child may have a copy of the open file, and this
        // copy would keep the lock.
        callMethod(opened, "unlockSync");
        callMethod(opened, "close");
      };
      return { close };
    }
  } catch (error) {
    throw failed(`lock "${file}"`, error);
  }
  callMethod(opened, "close");
  throw lockedError(path, "another process has it open");
}

function exists(file: string): boolean {
  try {
    denoFunction("statSync")?.(file);
    return true;
  } catch {
    return false;
  }
}

/** Returns a function of the `Deno` namespace, if there is one. */
function denoFunction(
  name: string,
): ((...values: unknown[]) => unknown) | undefined {
  const deno: unknown = Reflect.get(globalThis, "Deno");
  const found: unknown = isObject(deno) ? Reflect.get(deno, name) : undefined;
  return typeof found === "function"
    ? (...values) => Reflect.apply(found, deno, values)
    : undefined;
}

function callMethod(
  target: unknown,
  name: string,
  ...values: unknown[]
): unknown {
  const method: unknown = isObject(target)
    ? Reflect.get(target, name)
    : undefined;
  if (typeof method === "function") {
    return Reflect.apply(method, target, values);
  }
  throw new TypeError(`Cannot call ${name}: there is no such method`);
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

function isInstance(value: unknown): value is DenoKvInstance {
  return isObject(value) &&
    ["get", "list", "atomic", "close"].every(
      (name) => typeof Reflect.get(value, name) === "function",
    );
}

function describePrefix(prefix: readonly DenoKvKeyPart[]): string {
  return prefix.map((part) =>
    part instanceof Uint8Array ? `[${part.join()}]` : `${typeof part} ${part}`
  ).join(", ");
}

/**
 * Returns an upper bound for the number of bytes that a prefix takes in Deno
 * KV.
 */
function sizeOf(prefix: readonly DenoKvKeyPart[]): number {
  let bytes = 0;
  for (const part of prefix) {
    if (typeof part === "string") {
      bytes += 2 * new TextEncoder().encode(part).length + 2;
    } else if (part instanceof Uint8Array) bytes += 2 * part.length + 2;
    else bytes += 2 + String(part).length;
  }
  return bytes;
}
