/**
 * The client of the key-value server.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  KV_LIMITS,
  type KvDelete,
  type KvExpectation,
  type KvGrant,
  type KvItem,
  type KvKeyCondition,
  type KvKeyOperation,
  type KvLeaseId,
  type KvListAnswer,
  type KvPut,
  type KvQuery,
  type KvRenew,
  type KvSingleCommand,
  type KvSingleResult,
  lockKey,
  withLock,
  type WithLockOptions,
} from "@balsa/raft/machines/kv";
import {
  abortSignal,
  type CallShape,
  checkOptions,
  interruptible,
  joinSignals,
  KeptLease,
  type LockGroup,
  noop,
  unlessAborted,
} from "../internal/client.ts";
import { Batches, type BatchesOptions } from "./batches.ts";
import type { BatchRequest, KvLeaseStatus, KvOutcome } from "./format.ts";
import {
  type KvClientOptions,
  KvError,
  Members,
  parseClientOptions,
} from "./members.ts";
import type { KvClientWatchOptions, KvWatchEvent } from "./watch.ts";
import { WatchSet } from "./watch_set.ts";

/** A value to write. Text is stored as UTF-8. */
export type KvValue = string | Uint8Array;

/** Options that every call accepts. */
export interface KvCallOptions {
  /**
   * Aborts the call, which rejects with the signal's reason. A write may still
   * take effect.
   */
  readonly signal?: AbortSignal | undefined;
}

/** Options of reads. */
export interface KvReadOptions extends KvCallOptions {
  /**
   * How recent the answer is. A `linearizable` answer contains every write that
   * was acknowledged before the call. `lease` is faster, but needs clocks that
   * run at the same speed. `stale` returns the state of one member, which may
   * be outdated.
   *
   * @default {"linearizable"}
   */
  readonly consistency?: "linearizable" | "lease" | "stale" | undefined;
  /** Reads the state at this revision. @default {the current state} */
  readonly revision?: number | undefined;
}

/** Options of a list. */
export interface KvListOptions extends KvReadOptions {
  /** The common prefix of the keys. @default {all keys} */
  readonly prefix?: string | undefined;
  /** Begins after this key. @default {with the first key} */
  readonly after?: string | undefined;
  /** Maximum number of keys. @default {no limit} */
  readonly limit?: number | undefined;
}

/** Options of writes. */
export interface KvWriteOptions extends KvCallOptions {
  /**
   * `<client>/<sequence>`, for example `till-4/17`. All calls with this key
   * take effect once and get the same result, even in another process or after
   * a crash. Such calls are not batched.
   *
   * @default {none, so only the retries of this call are recognized}
   */
  readonly idempotencyKey?: string | undefined;
}

/** Options of {@linkcode KvClient.withLock}. */
export interface KvLockOptions extends WithLockOptions {
  /**
   * How long to wait while another client holds the lock, in milliseconds. The
   * call then rejects with `locked`, up to a second later.
   *
   * @default {no limit}
   */
  readonly waitMs?: number | undefined;
}

/** A command for {@linkcode KvClient.run}. */
export type KvClientCommand =
  | KvPut
  | KvDelete
  | Omit<KvGrant, "lease">
  | KvRenew
  | { readonly type: "revoke"; readonly lease: KvLeaseId };

/** The result of a command that has succeeded. */
export type KvClientResult<C extends KvClientCommand> = Extract<
  KvSingleResult,
  { readonly type: C["type"] extends "grant" | "renew" ? "lease" : C["type"] }
>;

/** Options of {@linkcode KvClient.delete}. */
export interface KvDeleteOptions extends KvWriteOptions {
  /**
   * The condition for the write. If it does not hold, the call rejects with
   * `preconditionFailed`.
   *
   * @default {none}
   */
  readonly expect?: KvExpectation | undefined;
}

/** Options of {@linkcode KvClient.put}. */
export interface KvPutOptions extends KvDeleteOptions {
  /**
   * The lease of the key. The key is removed when the lease ends. @default
   * {none}
   */
  readonly lease?: KvLeaseId | undefined;
}

/** A transaction, see `KvTxn`. Its values can also be text. */
export interface KvTransaction {
  /** The conditions. @default {none, so `then` is carried out} */
  readonly if?:
    | readonly (Omit<KvKeyCondition, "value"> & {
      readonly value?: KvValue | undefined;
    })[]
    | undefined;
  /** The operations if all conditions hold. @default {none} */
  readonly then?: readonly KvStep[] | undefined;
  /** The operations if a condition does not hold. @default {none} */
  readonly else?: readonly KvStep[] | undefined;
}

/** An operation of a {@linkcode KvTransaction}. */
export type KvStep =
  | Exclude<KvKeyOperation, { readonly type: "put" }>
  | Omit<KvPut, "expect" | "value"> & { readonly value: KvValue };

/** A lease that the client renews until you revoke it. */
export interface KvLease {
  /** The ID, for {@linkcode KvPutOptions.lease}. */
  readonly id: number;
  /**
   * Aborts when the lease may have ended, for example because no member
   * responded. A lost lease never recovers and its keys are deleted, so create
   * a new one and write them again.
   */
  readonly lost: AbortSignal;
  /** Ends the lease and removes its keys. */
  revoke(): Promise<void>;
}

/** The client that holds a lock. */
export interface KvHolder {
  /** The `owner` that the client gave when it took the lock. */
  readonly owner: string;
  /** The fencing token. It is higher than that of all earlier holders. */
  readonly token: number;
}

const CALL_OPTIONS: CallShape<KvCallOptions> = { signal: abortSignal() };
const READ_OPTIONS: CallShape<KvReadOptions> = {
  ...CALL_OPTIONS,
  consistency: z.enum(["linearizable", "lease", "stale"]),
  revision: z.unknown(),
};
const LIST_OPTIONS: CallShape<KvListOptions> = {
  ...READ_OPTIONS,
  prefix: z.unknown(),
  after: z.unknown(),
  limit: z.unknown(),
};
const LEASE_OPTIONS: CallShape<Omit<KvReadOptions, "revision">> = {
  ...CALL_OPTIONS,
  consistency: READ_OPTIONS.consistency,
};
const WRITE_OPTIONS: CallShape<KvWriteOptions> = {
  ...CALL_OPTIONS,
  idempotencyKey: z.string(),
};
const DELETE_OPTIONS: CallShape<KvDeleteOptions> = {
  ...WRITE_OPTIONS,
  expect: z.unknown(),
};
const PUT_OPTIONS: CallShape<KvPutOptions> = {
  ...DELETE_OPTIONS,
  lease: z.unknown(),
};
const TXN_PARTS: CallShape<KvTransaction> = {
  if: z.unknown(),
  then: z.unknown(),
  else: z.unknown(),
};
/** Time limit for the first attempt of a request. */
const ATTEMPT_MS = 2_000;
/**
 * Replaces {@linkcode ATTEMPT_MS} for locks and leases while latency is low. If
 * a member hangs, there must be time to renew even the shortest lease on
 * another one.
 */
const LOCK_ATTEMPT_MS = KV_LIMITS.minTtlMs / 4;

const encoder = new TextEncoder();

/**
 * A client of the key-value server. Use one client for the whole program:
 * concurrent calls are batched, and all watches share at most two connections.
 *
 * If a member fails, the client retries its calls on another one. Each write
 * takes effect at most once.
 *
 * If a call fails, it rejects with a {@linkcode KvError}. Invalid options cause
 * a `TypeError` or a `RangeError`.
 */
export class KvClient {
  readonly #members: Members;
  readonly #watches: WatchSet;
  /** Options of the requests for reads and writes. */
  readonly #requests: Omit<BatchesOptions, "path" | "type">;
  readonly #writes: Batches;
  readonly #reads = new Map<string, Batches>();
  /**
   * A separate queue for lock and lease commands, so other calls cannot delay
   * them.
   */
  readonly #lockWrites: Batches;
  readonly #lockReads: Batches;
  readonly #group: LockGroup = {
    propose: async (command, { signal } = {}) => {
      const result = await this.#lockWrites.call(command, signal);
      return {
        result: expectOutcome(result, "lease", "lock", "revoke", "noSuchLease"),
      };
    },
    lossError: (message) =>
      new KvError({
        code: "leaseLost",
        message,
        outcome: undefined,
        retryable: true,
      }),
  };

  /**
   * Creates a client, which connects on its first call.
   *
   * @throws {TypeError | RangeError} If an option is invalid.
   */
  constructor(options: KvClientOptions) {
    const settings = parseClientOptions(options);
    const { timeoutMs } = settings;
    this.#members = new Members(settings);
    this.#watches = new WatchSet(this.#members, timeoutMs);
    const { count } = this.#members;
    // Leave enough time to try every other member.
    const attemptMs = count === 1
      ? ATTEMPT_MS
      : Math.min(ATTEMPT_MS, timeoutMs / (count + 1));
    this.#requests = {
      members: this.#members,
      timeoutMs,
      attemptMs,
      // Assume high latency until a member has responded.
      pace: { neededMs: attemptMs },
    };
    this.#writes = new Batches({
      ...this.#requests,
      path: "/batch",
      type: "writes",
    });
    const locks = {
      ...this.#requests,
      // Locks and leases fail over independently, so that a brief stall does
      // not disconnect the watches.
      members: new Members(settings),
      attemptMs: Math.min(attemptMs, LOCK_ATTEMPT_MS),
    };
    this.#lockWrites = new Batches({
      ...locks,
      path: "/batch",
      type: "writes",
    });
    this.#lockReads = new Batches({
      ...locks,
      path: "/batch?consistency=linearizable",
      type: "reads",
    });
  }

  /** Reads a key. Resolves with `null` if the key does not exist. */
  async get(key: string, options: KvReadOptions = {}): Promise<KvItem | null> {
    checkOptions("Cannot get", options, READ_OPTIONS);
    const { revision } = options;
    const answer = await this.#read({ type: "get", key, revision }, options);
    return answer.item;
  }

  /**
   * Yields the keys with their values in order, all from the same revision.
   * Rejects with `compacted` if concurrent writes push that revision out of the
   * history.
   */
  async *list(
    options: KvListOptions = {},
  ): AsyncGenerator<KvItem, void, undefined> {
    checkOptions("Cannot list", options, LIST_OPTIONS);
    const { after, consistency, prefix, revision, signal } = options;
    let { limit: rest = Infinity } = options;
    const ending = new AbortController();
    const end = joinSignals(signal, ending.signal);
    const read = async (
      part: Pick<KvListOptions, "after" | "revision">,
      consistency: KvReadOptions["consistency"],
    ): Promise<KvListAnswer> => {
      const limit = Math.min(rest, KV_LIMITS.maxListLimit);
      const page = await this.#read(
        { type: "list", prefix, limit, ...part },
        { consistency, signal: end.signal },
      );
      rest -= page.items.length;
      return page;
    };
    try {
      let coming: Promise<KvListAnswer> | undefined = read(
        { after, revision },
        consistency,
      );
      while (coming !== undefined) {
        const page: KvListAnswer = await coming;
        // A past revision is the same on all members, so a stale read suffices.
        coming = page.next === null || rest <= 0
          ? undefined
          : read({ after: page.next, revision: page.revision }, "stale");
        // Avoid an unhandled rejection. A failed prefetch is reported after
        // this page.
        coming?.catch(() => {});
        for (const item of page.items) {
          yield item;
          signal?.throwIfAborted();
        }
      }
    } finally {
      ending.abort();
      end.release();
    }
  }

  /** Writes a key. Resolves with the new revision. */
  async put(
    key: string,
    value: KvValue,
    options: KvPutOptions = {},
  ): Promise<number> {
    checkOptions("Cannot put", options, PUT_OPTIONS);
    const { idempotencyKey, signal, ...rest } = options;
    const put = { type: "put", key, value: toBytes(value), ...rest } as const;
    return (await this.run(put, { idempotencyKey, signal })).revision;
  }

  /** Removes a key. Resolves with `false` if the key did not exist. */
  async delete(
    key: string,
    options: KvDeleteOptions = {},
  ): Promise<boolean> {
    checkOptions("Cannot delete", options, DELETE_OPTIONS);
    const { expect, ...rest } = options;
    return (await this.run({ type: "delete", key, expect }, rest)).deleted;
  }

  /**
   * Runs a store command and resolves with its full result. Use it to get the
   * revision of a deletion, or to grant a lease that the client does not renew
   * and that can outlive this program.
   *
   * @example
   * ```ts ignore
   * const { lease } = await kv.run({ type: "grant", ttlMs: 60_000 });
   * await kv.put("offer", "valid for a minute", { lease });
   * ```
   */
  run<C extends KvClientCommand>(
    command: C,
    options?: KvWriteOptions,
  ): Promise<KvClientResult<C>>;
  async run(
    command: KvClientCommand,
    options: KvWriteOptions = {},
  ): Promise<KvSingleResult> {
    checkOptions("Cannot run a command", options, WRITE_OPTIONS);
    const result = await this.#write(command, options);
    return expectOutcome(result, "put", "delete", "lease", "revoke");
  }

  /** Reads and writes several keys atomically. */
  async txn(
    transaction: KvTransaction,
    options: KvWriteOptions = {},
  ): Promise<Omit<KvSingleResult & { readonly type: "txn" }, "type">> {
    checkOptions("Cannot run a transaction", transaction, TXN_PARTS);
    checkOptions("Cannot run a transaction", options, WRITE_OPTIONS);
    const { else: otherwise, if: conditions, then } = transaction;
    const result = await this.#write({
      type: "txn",
      if: conditions?.map(({ value, ...rest }) => ({
        ...rest,
        value: value === undefined ? undefined : toBytes(value),
      })),
      then: then?.map(toOperation),
      else: otherwise?.map(toOperation),
    }, options);
    const { results, revision, succeeded } = expectOutcome(result, "txn");
    return { results, revision, succeeded };
  }

  /**
   * Yields each change exactly once, in revision order, and resumes on another
   * member after a failure. Rejects with `compacted` if the history no longer
   * contains the next change.
   *
   * All watches of a client share at most two connections, so they do not delay
   * other calls. A watch that replays a long history, or that the program reads
   * slowly, does not hold up the live ones. A client can have 10,000 watches;
   * further ones reject with `overloaded`.
   *
   * While no member is reachable, the watch waits and reports nothing. If you
   * fill a cache from a watch, the cache can become stale without an error. To
   * detect this, also read a key from time to time.
   */
  watch(
    options: KvClientWatchOptions = {},
  ): AsyncGenerator<KvWatchEvent, void, undefined> {
    return interruptible(
      (signal) => this.#watches.watch({ ...options, signal }),
      options.signal,
    );
  }

  /**
   * Yields the current holder of a lock, and then each new one. `null` means
   * that the lock is free. Use it to follow the leader of an election. It
   * shares the connections of {@linkcode watch}, and fails in the same cases.
   */
  watchLock(
    name: string,
    options: KvCallOptions = {},
  ): AsyncGenerator<KvHolder | null, void, undefined> {
    checkOptions("Cannot watch the lock", options, CALL_OPTIONS);
    return interruptible(
      (signal) => this.#holders(lockKey(name), signal),
      options.signal,
    );
  }

  async *#holders(
    key: string,
    signal: AbortSignal,
  ): AsyncGenerator<KvHolder | null, void, undefined> {
    // Use a list, which unlike `get` reports the revision even for a missing
    // key. If the key exists, it is the first match for its own prefix.
    const query = { type: "list", prefix: key, limit: 1 } as const;
    const page = await this.#read(query, { signal });
    const [item] = page.items;
    yield item?.key === key ? toHolder(item.value, item.revision) : null;
    const events = this.#watches.watch({ key, from: page.revision, signal });
    for await (const { changes, revision } of events) {
      const last = changes.at(-1);
      yield last?.type === "put" ? toHolder(last.value, revision) : null;
    }
  }

  /**
   * Creates a lease and renews it until you revoke it. If this program dies,
   * the lease expires after `ttlMs`, and its keys are removed.
   *
   * If the client cannot renew the lease in time, {@linkcode KvLease.lost}
   * aborts. The client does not replace a lost lease. Create a new lease, and
   * write the keys again.
   *
   * @param ttlMs The time to live in milliseconds (1 s to 24 h).
   */
  async lease(
    ttlMs: number,
    options: KvCallOptions = {},
  ): Promise<KvLease> {
    checkOptions("Cannot create a lease", options, CALL_OPTIONS);
    const { signal = new AbortController().signal } = options;
    signal.throwIfAborted();
    const granting = KeptLease.grant(this.#group, ttlMs);
    try {
      const lease = await unlessAborted(granting, signal);
      // The lease may have expired while the response was in transit.
      const lost = await lease.keep(signal);
      lost.throwIfAborted();
      return { id: lease.id, lost, revoke: () => lease.revoke() };
    } catch (error) {
      // The group may have created the lease, or may still do so. Do not wait
      // for the revocation, because the cluster may be unreachable.
      granting.then((lease) => lease.revoke()).catch(noop);
      throw error;
    }
  }

  /** Resolves with the IDs of all leases, including those of locks. */
  async leases(
    options: Omit<KvReadOptions, "revision"> = {},
  ): Promise<readonly KvLeaseId[]> {
    checkOptions("Cannot list the leases", options, LEASE_OPTIONS);
    return (await this.#read({ type: "leaseIds" }, options)).leases;
  }

  /** Reads a lease. Resolves with `null` if it does not exist or has ended. */
  async leaseStatus(
    lease: KvLeaseId,
    options: Omit<KvReadOptions, "revision"> = {},
  ): Promise<KvLeaseStatus | null> {
    checkOptions("Cannot read a lease", options, LEASE_OPTIONS);
    const { leases } = await this.#read({ type: "leases", lease }, options);
    return leases[0] ?? null;
  }

  /**
   * Acquires a lock and runs `work` while holding it. `work` must stop when its
   * signal aborts, because another client may then acquire the lock. Pass the
   * fencing token to any system that `work` changes, and have it reject tokens
   * lower than one it has seen. `remainingMs()` returns how long the lock is
   * guaranteed to last without another renewal.
   */
  async withLock<T>(
    { waitMs = Infinity, ...options }: KvLockOptions,
    work: (
      signal: AbortSignal,
      token: number,
      remainingMs: () => number,
    ) => T | Promise<T>,
  ): Promise<T> {
    if (!(typeof waitMs === "number" && waitMs >= 0)) {
      throw new RangeError(
        `Cannot take a lock: waitMs is ${waitMs}, expected a number of at least 0`,
      );
    }
    const deadline = performance.now() + waitMs;
    const key = lockKey(options.name);
    const waiting = new AbortController();
    let wake = noop;
    let watching: Promise<void> | undefined;
    const watch = async () => {
      for await (const holder of this.#holders(key, waiting.signal)) {
        if (holder?.owner === options.owner) wake();
      }
    };
    const machine = {
      tokenOf: async (lease: number) => {
        const query = { type: "get", key } as const;
        const answer = await this.#lockReads.call(query, options.signal);
        const { item } = expectOutcome(answer, "get");
        if (item?.lease === lease) return item.revision;
        if (item === null || performance.now() < deadline) return undefined;
        // Leave the queue first, because the program may exit after the error.
        await this.#group.propose({ type: "revoke", lease });
        throw locked(options.name, item.value);
      },
      changed: (signal: AbortSignal) =>
        new Promise<void>((resolve) => {
          wake = resolve;
          // If the watch fails, `withLock` still reads the lock at each
          // renewal.
          watching ??= watch().catch(noop);
          signal.addEventListener("abort", () => resolve(), { once: true });
          if (signal.aborted) resolve();
        }),
    };
    try {
      return await withLock(this.#group, machine, options, (...held) => {
        waiting.abort();
        return work(...held);
      });
    } finally {
      waiting.abort();
    }
  }

  async #read<T extends KvQuery["type"] & KvOutcome["type"]>(
    query: KvQuery & { readonly type: T },
    { consistency = "linearizable", signal }: KvReadOptions,
  ): Promise<Outcome<T>> {
    let reads = this.#reads.get(consistency);
    if (reads === undefined) {
      const { pace } = this.#requests;
      reads = new Batches({
        ...this.#requests,
        path: `/batch?consistency=${consistency}`,
        type: "reads",
        // Stale and lease reads skip the quorum, so their low latency must not
        // shorten the timeouts of locks.
        pace: consistency === "linearizable" ? pace : { ...pace },
      });
      this.#reads.set(consistency, reads);
    }
    return expectOutcome<T>(await reads.call(query, signal), query.type);
  }

  #write(
    command: KvSingleCommand,
    { idempotencyKey, signal }: KvWriteOptions,
  ): Promise<KvOutcome> {
    return this.#writes.call(
      command,
      signal,
      parseIdempotencyKey(idempotencyKey),
    );
  }
}

type Outcome<T> = Extract<KvOutcome, { readonly type: T }>;

/**
 * @throws {KvError} If the outcome is a refusal instead of the expected type.
 */
function expectOutcome<T extends KvOutcome["type"]>(
  outcome: KvOutcome,
  ...types: readonly T[]
): Outcome<T> {
  const isExpected = (it: KvOutcome): it is Outcome<T> =>
    types.some((type) => type === it.type);
  if (isExpected(outcome)) return outcome;
  throw toError(outcome);
}

/** @throws {RangeError} If the key is malformed. */
function parseIdempotencyKey(key: string | undefined): BatchRequest["once"] {
  if (key === undefined) return null;
  const [, client, digits] = /^([!-.0-~]{1,128})\/(\d+)$/.exec(key) ?? [];
  const sequence = Number(digits);
  if (client && Number.isSafeInteger(sequence)) return { client, sequence };
  throw new RangeError(
    `Cannot use the idempotency key: it is "${key}", expected <client>/<sequence>, for example till-4/17`,
  );
}

function locked(name: string, holder: Uint8Array): KvError {
  const owner = JSON.stringify(new TextDecoder().decode(holder));
  return new KvError({
    code: "locked",
    message: `Cannot take the lock ${JSON.stringify(name)}: ${owner} holds it`,
    outcome: "notAppended",
    retryable: true,
  });
}

function toBytes(value: KvValue): Uint8Array {
  if (typeof value === "string") return encoder.encode(value);
  if (value instanceof Uint8Array) return value;
  throw new TypeError(
    `Cannot use a value of type ${typeof value}: expected a string or a Uint8Array`,
  );
}

function toHolder(owner: Uint8Array, token: number): KvHolder {
  return { owner: new TextDecoder().decode(owner), token };
}

function toOperation(step: KvStep): KvKeyOperation {
  return step.type === "put" ? { ...step, value: toBytes(step.value) } : step;
}

/** Returns the error for a command that had no effect. */
function toError(result: KvOutcome): Error {
  switch (result.type) {
    case "conflict":
      return refused(
        "preconditionFailed",
        result.revision === 0
          ? "The condition does not hold: the key does not exist"
          : `The condition does not hold: the key is at revision ${result.revision}`,
      );
    case "noSuchLease":
      return refused(
        "noSuchLease",
        `Cannot use lease ${result.lease}: it does not exist or has ended`,
      );
    case "leaseFull":
      return refused(
        "leaseFull",
        `Cannot add a key to lease ${result.lease}: it has too many keys; use a further lease`,
      );
    case "tooLarge":
      return refused(
        "tooLarge",
        `Cannot run the transaction: it reads values of ${result.bytes} bytes`,
      );
    default:
      return unexpected(result.type);
  }
}

function refused(code: string, message: string): KvError {
  return new KvError({
    code,
    message,
    outcome: "notAppended",
    retryable: false,
  });
}

function unexpected(type: string): Error {
  return new Error(
    `Cannot use the response: it has the type ${type}; check that the server and this client have the same version`,
  );
}
