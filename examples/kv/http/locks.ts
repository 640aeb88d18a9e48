/**
 * The routes of locks.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import { sleep } from "@balsa/raft/internal";
import {
  isKvKey,
  KV_LIMITS,
  type KvCommand,
  type KvLockHolder,
  type KvMachine,
  type KvResult,
  lockKey,
} from "@balsa/raft/machines/kv";
import * as z from "zod";
import { watchClient } from "./hang_up.ts";
import { ttlMs } from "./leases.ts";
import { ignoreDuration } from "./metrics.ts";
import { withLimit } from "../util/pause.ts";
import {
  jsonResponse,
  Problem,
  type Reply,
  unavailable,
  unexpected,
  withOutcome,
} from "./replies.ts";
import {
  type IdempotencyKey,
  integerOf,
  jsonOf,
  refuseTags,
  textOf,
} from "./request.ts";
import {
  type Call,
  keyOfCall,
  type KvStore,
  parametersOf,
  READ_QUERY,
  WRITE_QUERY,
} from "./store.ts";

/** Longest time that a client can wait for a lock, in milliseconds. */
const MAX_WAIT_MS = 60_000;
/** Time between two renewals of the lease of a waiting client. */
const RENEW_MS = KV_LIMITS.waitingTtlMs / 3;
/** Time until the next attempt if the group has refused a command. */
const RETRY_MS = 100;
const KEEPALIVE = "/keepalive";
const NO_QUERY: ReadonlyMap<string, string> = new Map();

const lockRequest = z.strictObject({
  owner: z.string().refine(isKvKey, {
    error: `expected text of 1 to ${KV_LIMITS.maxKeyBytes} bytes`,
  }),
  ttlMs,
  waitMs: z.int().min(0).max(MAX_WAIT_MS).default(0),
});
const tokenRequest = z.strictObject({ token: z.int().min(1) });

/** `GET /locks/{name}` */
export async function getLock(store: KvStore, call: Call): Promise<Reply> {
  const name = lockOf(call.path);
  const query = parametersOf(call, READ_QUERY);
  const question = { type: "lock", name } as const;
  const [answer, headers] = await store.read(call, query, question);
  if (answer.type !== "lock") throw unexpected(answer.type);
  if (answer.holder === null) {
    throw new Problem(
      404,
      "noSuchLock",
      `Cannot read the lock ${JSON.stringify(name)}: no client holds it`,
      { headers },
    );
  }
  const { lease, owner, token } = answer.holder;
  const remainingMs = store.machine.remainingMs(lease, performance.now()) ?? 0;
  return jsonResponse({ name, owner, token, remainingMs }, { headers });
}

/** `POST /locks/{name}` */
export async function takeLock(store: KvStore, call: Call): Promise<Reply> {
  const name = lockOf(call.path);
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const body = await store.body(call, query);
  const { waitMs, ...fields } = jsonOf(body, lockRequest, "take the lock");
  const { owner, ttlMs } = fields;
  const deadline = performance.now() + waitMs;
  const command = { type: "lock", name, ...fields, wait: waitMs > 0 } as const;
  const key = keyOfCall(call);
  const stopCounting = waitMs > 0 ? countWaiting(store, key) : undefined;
  const client = waitMs > 0 ? watchClient(call, store.closing) : undefined;
  if (waitMs > 0) ignoreDuration(call.request);
  try {
    const { leaving } = client ?? { leaving: store.closing };
    const request = { name, key, deadline, leaving };
    const propose = (once: IdempotencyKey | null) =>
      store.write(call, query, command, once);
    const taken = await take(store, request, propose);
    return jsonResponse({ name, owner, ...taken, ttlMs });
  } finally {
    client?.stop();
    stopCounting?.();
  }
}

/** Counts a waiting client. Returns a function that stops counting it. */
function countWaiting(store: KvStore, key: IdempotencyKey | null): () => void {
  try {
    return store.watches.countLock();
  } catch (error) {
    // An earlier request with this key may have taken the lock.
    throw key === null ? error : withOutcome(error, "unknown");
  }
}

/** `POST /locks/{name}/keepalive` */
export async function renewLock(store: KvStore, call: Call): Promise<Reply> {
  const name = lockOf(call.path.slice(0, -KEEPALIVE.length));
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const body = await store.body(call, query);
  const { token } = jsonOf(body, tokenRequest, "renew the lock");
  const holder = await holderOf(store, call, name);
  if (holder?.token !== token) throw lockLost(name);
  const { lease, owner } = holder;
  const command = { type: "renew", lease } as const;
  // Each request must renew the lease, even a retried request.
  const result = await store.write(call, query, command, null);
  if (result.type !== "lease") throw lockLost(name);
  return jsonResponse({ name, owner, token, lease, ttlMs: result.ttlMs });
}

/** `DELETE /locks/{name}?token=…` */
export async function releaseLock(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const name = lockOf(call.path);
  const query = parametersOf(call, [...WRITE_QUERY, "token"]);
  refuseTags(call.request, call.env);
  const token = integerOf(query, "token", 1);
  if (token === undefined) {
    throw new Problem(
      400,
      "badRequest",
      "Cannot release the lock: expected the query parameter token",
    );
  }
  const holder = await holderOf(store, call, name);
  // The client may retry a request that has already released the lock. So
  // search the former holders too.
  const taken = holder?.token === token
    ? holder
    : formerHolders(store.machine, name).find((one) => one.token === token);
  if (taken === undefined) {
    const problem = lockLost(name);
    // The history may have dropped the lock after an earlier request with this
    // key had released it.
    throw keyOfCall(call) === null ? problem : withOutcome(problem, "unknown");
  }
  const command = { type: "revoke", lease: taken.lease } as const;
  const result = await store.write(call, query, command);
  if (result.type !== "revoke") throw lockLost(name);
  return jsonResponse({ released: true });
}

/** A request to take a lock. */
interface LockRequest {
  readonly name: string;
  /** The `Idempotency-Key`, or `null`. */
  readonly key: IdempotencyKey | null;
  /** When the client stops waiting, on the clock of `performance.now()`. */
  readonly deadline: number;
  /** Aborts when the client hangs up or the server begins to close. */
  readonly leaving: AbortSignal;
}

/** A lock that a client holds or has held. */
interface TakenLock {
  readonly token: number;
  readonly lease: number;
}

/**
 * Takes a lock, or waits for it.
 *
 * If the client retries its request with the same `Idempotency-Key`, the store
 * returns the first lease again. If the client still holds the lock, it gets the
 * full time again. If it has left the queue, it enters the queue again.
 *
 * @param propose Proposes the command of the request, once for each key.
 * @throws {Problem} 409, if the client does not get the lock in time, or has
 *   lost it since its first request.
 */
async function take(
  store: KvStore,
  request: LockRequest,
  propose: (key: IdempotencyKey | null) => Promise<KvResult>,
): Promise<TakenLock> {
  const { machine } = store;
  const { name } = request;
  let { key } = request;
  for (;;) {
    const result = await propose(key);
    if (result.type === "locked") throw locked(name, result.owner);
    if (result.type !== "lock") throw unexpected(result.type);
    const { lease } = result;
    let token = result.token ?? undefined;
    if (token === undefined) token = await waitForLock(store, request, lease);
    // The request may be a retry. Its lease then started earlier and may
    // end soon, so renew it.
    else if (key !== null && !await renew(store, request, lease)) {
      token = undefined;
    }
    if (token !== undefined) return { token, lease };
    // The lease has ended.
    if (key === null) continue;
    // An earlier response may have told the client that it holds the lock.
    if (formerHolders(machine, name).some((one) => one.lease === lease)) {
      const owner = ownerOf(machine, name);
      const problem = owner === undefined
        ? lockLost(name)
        : locked(name, owner);
      throw withOutcome(problem, "unknown");
    }
    key = keyAfter(key, lease);
  }
}

/**
 * Returns the key for another attempt after a lease has ended. It is the same
 * for all requests with the same `Idempotency-Key`. A client cannot choose it,
 * because it contains a slash. It keeps the sequence, which the client has
 * chosen high enough for a name that the store does not know.
 */
function keyAfter(
  { client, sequence }: IdempotencyKey,
  lease: number,
): IdempotencyKey {
  const [name = ""] = client.split("/");
  return { client: `${name.slice(0, 100)}/${lease}`, sequence };
}

/**
 * Waits until a lease holds the lock, and renews it meanwhile.
 *
 * @returns The token, or `undefined` if the lease has ended.
 * @throws {Problem} 409, if the time is over or the client has hung up. 503, if
 *   the member is stopping.
 */
async function waitForLock(
  store: KvStore,
  request: LockRequest,
  lease: number,
): Promise<number | undefined> {
  const { closing, machine } = store;
  const { deadline, key, leaving, name } = request;
  /** How often this request has renewed the lease. */
  let renewals = 0;
  for (;;) {
    const token = machine.tokenOf(lease);
    const owner = ownerOf(machine, name) ?? "";
    if (leaving.aborted) {
      // A client with an `Idempotency-Key` can retry its request on another
      // member and keep its place in the queue. So only the lease of a client
      // without a key is revoked here.
      const command = { type: "revoke", lease } as const;
      if (key === null) await settle(store, request, command);
      const problem = closing.aborted ? stopping(name) : locked(name, owner);
      throw key === null ? problem : withOutcome(problem, "unknown");
    }
    const leftMs = Math.max(0, deadline - performance.now());
    if (token === undefined && leftMs === 0) {
      // This has no effect if the client has got the lock meanwhile. It also has
      // no effect if another request with the same `Idempotency-Key` has renewed
      // the lease. The client then keeps its place for about two seconds.
      const command = {
        type: "revoke",
        lease,
        waiting: true,
        ...key === null ? {} : { renewals },
      } as const;
      const result = await settle(store, request, command);
      if (result.type === "revoke") throw locked(name, owner);
      if (key !== null && !await holds(store, name, lease)) {
        throw withOutcome(locked(name, owner), "unknown");
      }
    }
    if (!await renew(store, request, lease)) return undefined;
    renewals += 1;
    // The lease was just renewed. So a client that holds the lock now has it
    // for the full duration of the lease.
    if (token !== undefined && !leaving.aborted) return token;
    const pauseMs = Math.ceil(Math.min(leftMs, RENEW_MS));
    await withLimit(pauseMs, leaving, async (end) => {
      if (machine.tokenOf(lease) === undefined) {
        await machine.changed(end, [lease]);
      }
    });
  }
}

/**
 * Returns true if a lease holds a lock. Afterwards, this member's machine has
 * applied all writes that were acknowledged before the call.
 */
async function holds(
  { group, timeoutMs }: KvStore,
  name: string,
  lease: number,
): Promise<boolean> {
  const answer = await group.read({ type: "lock", name }, { timeoutMs })
    .catch((error) => {
      throw withOutcome(error, "unknown");
    });
  return answer.type === "lock" && answer.holder?.lease === lease;
}

/** Renews a lease. Returns false if it has ended. */
async function renew(
  store: KvStore,
  request: LockRequest,
  lease: number,
): Promise<boolean> {
  const result = await settle(store, request, { type: "renew", lease });
  return result.type !== "noSuchLease";
}

/**
 * Proposes a command for a client that has asked for a lock. If the group cannot
 * write, tries again as long as the client waits.
 */
async function settle(
  store: KvStore,
  { deadline, leaving }: LockRequest,
  command: KvCommand,
): Promise<KvResult> {
  for (;;) {
    try {
      return await store.propose(command);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const isOver = leaving.aborted || performance.now() >= deadline ||
        store.group.status().stopped !== null;
      // Even if this command was not applied, the client may still be in the
      // queue and get the lock.
      if (isOver || !error.retryable) throw withOutcome(error, "unknown");
      await sleep(RETRY_MS);
    }
  }
}

/**
 * Returns the holder of a lock. The machine of this member then contains all
 * acknowledged writes. Call this before a write.
 */
async function holderOf(
  store: KvStore,
  call: Call,
  name: string,
): Promise<KvLockHolder | null> {
  const question = { type: "lock", name } as const;
  const [answer] = await store.read(call, NO_QUERY, question)
    .catch((error) => {
      throw withOutcome(error, "notAppended");
    });
  if (answer.type !== "lock") throw unexpected(answer.type);
  return answer.holder;
}

/** Returns the name of a lock's owner, as far as this member knows. */
function ownerOf(machine: KvMachine, name: string): string | undefined {
  const answer = machine.query({ type: "lock", name });
  return answer.type === "lock" ? answer.holder?.owner : undefined;
}

/** Returns all holders of a lock that the history still contains. */
function formerHolders(machine: KvMachine, name: string): TakenLock[] {
  const key = lockKey(name);
  const revisions = machine.changesAfter(machine.oldestRevision, { key });
  return [...revisions ?? []].flatMap(({ changes, revision }) =>
    changes.flatMap((change) =>
      change.type === "put"
        ? [{ token: revision, lease: Number(change.item.lease) }]
        : []
    )
  );
}

const LOCK_PREFIX = "/locks/";

/** Returns the name in `/locks/{name}`. */
function lockOf(path: string): string {
  const name = textOf(path.slice(LOCK_PREFIX.length), "name");
  if (name !== "" && isKvKey(`${LOCK_PREFIX}${name}`)) return name;
  throw new Problem(
    400,
    "badRequest",
    `Cannot use the lock: expected a name of 1 to ${
      KV_LIMITS.maxKeyBytes - LOCK_PREFIX.length
    } bytes`,
  );
}

function locked(name: string, owner: string): Problem {
  return new Problem(
    409,
    "locked",
    `Cannot take the lock ${JSON.stringify(name)}: ${
      JSON.stringify(owner)
    } holds it`,
    { details: { owner } },
  );
}

function lockLost(name: string): Problem {
  return new Problem(
    409,
    "lockLost",
    `Cannot use the lock ${JSON.stringify(name)}: the client has lost it`,
  );
}

function stopping(name: string): Problem {
  return unavailable(
    "stopping",
    `Cannot wait for the lock ${JSON.stringify(name)}: the member is stopping`,
  );
}
