/**
 * Takes a lock for a client, and keeps its place in the queue while it waits.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import {
  KV_LIMITS,
  type KvCommand,
  type KvMachine,
  type KvResult,
  lockKey,
} from "@balsa/raft/machines/kv";
import { Problem, sleep, unavailable } from "../internal/server.ts";
import { withLimit } from "../util/pause.ts";
import { expect, withOutcome } from "./problems.ts";
import type { IdempotencyKey } from "./schemas.ts";
import type { KvStore } from "./store.ts";

/** Interval between lease renewals for a waiting client. */
const RENEW_MS = KV_LIMITS.waitingTtlMs / 3;
/** Retry delay after the group has refused a command. */
const RETRY_MS = 100;

/** A request to take a lock. */
interface LockRequest {
  readonly store: KvStore;
  readonly name: string;
  readonly key: IdempotencyKey | undefined;
  /** Aborts when the server begins to close. */
  readonly closing: AbortSignal;
  /** When the client stops waiting, by `performance.now()`. */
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
 * A retry with the same `Idempotency-Key` gets the original lease. If that
 * still holds the lock, it is renewed. If it has left the queue, the client is
 * queued again.
 *
 * @param propose Proposes the request's command, once per idempotency key.
 * @throws {Problem} 409, if the client does not get the lock in time, or has
 *   lost it since its first request.
 */
export async function takeLock(
  request: LockRequest,
  propose: (key: IdempotencyKey | undefined) => Promise<KvResult>,
): Promise<TakenLock> {
  const { name, store: { machine } } = request;
  let { key } = request;
  for (;;) {
    const result = await propose(key);
    if (result.type === "locked") throw locked(name, result.owner);
    const { lease, token: granted } = expect(result, "lock");
    if (granted === null) {
      const token = await waitForLock(request, lease);
      if (token !== undefined) return { token, lease };
    } else if (key === undefined || await renew(request, lease)) {
      // A request with an idempotency key may be a retry, hence the renewal.
      return { token: granted, lease };
    }
    // The lease has ended.
    if (key === undefined) continue;
    // An earlier response may have told the client that it holds the lock.
    if (formerHolders(machine, name).some((one) => one.lease === lease)) {
      const owner = findOwner(machine, name);
      const problem = owner === undefined
        ? lockLost(name)
        : locked(name, owner);
      throw withOutcome(problem, "unknown");
    }
    key = keyAfter(key, lease);
  }
}

/**
 * Derives the idempotency key for requeueing after a lease has ended. All
 * retries derive the same key, and the slash prevents collisions with
 * client-chosen keys. The sequence number is reused, because it is already high
 * enough for a new session.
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
 * @throws {Problem} 409, on timeout or if the client has hung up. 503, if the
 *   member is stopping.
 */
async function waitForLock(
  request: LockRequest,
  lease: number,
): Promise<number | undefined> {
  const { deadline, leaving, name, store: { machine } } = request;
  for (let renewals = 0;; renewals++) {
    const token = machine.tokenOf(lease);
    const owner = findOwner(machine, name) ?? "";
    if (leaving.aborted) return await abandonWait(request, lease, owner);
    const leftMs = Math.max(0, deadline - performance.now());
    if (token === undefined && leftMs === 0) {
      await timeOut(request, { lease, renewals }, locked(name, owner));
    }
    if (!await renew(request, lease)) return undefined;
    // The renewal above gives a new holder the full TTL.
    if (token !== undefined && !leaving.aborted) return token;
    const pauseMs = Math.ceil(Math.min(leftMs, RENEW_MS));
    await withLimit(pauseMs, leaving, async (end) => {
      if (machine.tokenOf(lease) === undefined) {
        await machine.changed(end, [lease]);
      }
    });
  }
}

/** Fails a request whose client has hung up or whose member is stopping. */
async function abandonWait(
  request: LockRequest,
  lease: number,
  owner: string,
): Promise<never> {
  const { closing, key, name } = request;
  const problem = () => closing.aborted ? stopping(name) : locked(name, owner);
  // A client with an `Idempotency-Key` keeps its place in the queue, because it
  // can retry on another member.
  if (key !== undefined) throw withOutcome(problem(), "unknown");
  await proposeWithRetry(request, { type: "revoke", lease });
  throw problem();
}

/** Leaves the queue and throws, unless the lock was granted just in time. */
async function timeOut(
  request: LockRequest,
  { lease, renewals }: { readonly lease: number; readonly renewals: number },
  problem: Problem,
): Promise<void> {
  const revoke = { type: "revoke", lease, waiting: true } as const;
  if (request.key === undefined) {
    if ((await proposeWithRetry(request, revoke)).type === "revoke") {
      throw problem;
    }
    return;
  }
  // `renewals` makes this a no-op if another request with the same key has
  // renewed the lease. The client then stays queued for about two seconds.
  const result = await proposeWithRetry(request, { ...revoke, renewals });
  if (result.type === "revoke") throw problem;
  if (!await holds(request, lease)) throw withOutcome(problem, "unknown");
}

/**
 * Returns true if a lease holds a lock. Afterwards, this member's machine has
 * applied all writes that were acknowledged before the call.
 */
async function holds(
  { name, store: { group, timeoutMs } }: LockRequest,
  lease: number,
): Promise<boolean> {
  const answer = await group.read({ type: "lock", name }, { timeoutMs })
    .catch((error) => {
      throw withOutcome(error, "unknown");
    });
  return answer.type === "lock" && answer.holder?.lease === lease;
}

/** Renews a lease. Returns false if it has ended. */
async function renew(request: LockRequest, lease: number): Promise<boolean> {
  const result = await proposeWithRetry(request, { type: "renew", lease });
  return result.type !== "noSuchLease";
}

/** Retries transient failures for as long as the client is waiting. */
async function proposeWithRetry(
  { deadline, leaving, store }: LockRequest,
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

/** Returns the name of a lock's owner, as far as this member knows. */
function findOwner(machine: KvMachine, name: string): string | undefined {
  const answer = machine.query({ type: "lock", name });
  return answer.type === "lock" ? answer.holder?.owner : undefined;
}

/** Returns all holders of a lock that the history still contains. */
export function formerHolders(machine: KvMachine, name: string): TakenLock[] {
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

export function lockLost(name: string): Problem {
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
