/**
 * Runs a function while this process holds a lock of the key-value machine.
 *
 * @module
 */
import * as z from "zod/mini";
import { joinSignals } from "../../util/aborts.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import {
  abortSignal,
  type OptionShape,
  parseOptions,
} from "../../codec/options.ts";
import { KV_LIMITS, type KvResult, type KvSingleCommand } from "./types.ts";

/** Renewal interval while waiting for a lock. */
const RENEW_MS = Math.floor(KV_LIMITS.waitingTtlMs / 3);
/**
 * Maximum interval between lease checks. Timers pause while the system is
 * suspended, so a longer one would fire too late.
 */
const MAX_CHECK_MS = 1_000;
/**
 * After this many consecutive late renewals, the group is considered too slow
 * for the lease's TTL.
 */
const MAX_LATE_RENEWALS = 5;
/** How long a proposal is retried across leader changes. */
const REPEAT_MS = 10_000;

/** Options of {@linkcode withLock}. */
export interface WithLockOptions {
  /** The name of the lock. */
  readonly name: string;
  /** Describes this process to clients that ask who holds the lock. */
  readonly owner: string;
  /**
   * How long the lock stays taken if this process dies, in milliseconds; at
   * least 1,000.
   *
   * @default {10_000}
   */
  readonly ttlMs?: number | undefined;
  /** Ends the wait for the lock, or aborts the work. */
  readonly signal?: AbortSignal | undefined;
}

// The store checks the values, as it does for every command.
const OPTIONS = z.strictObject(
  {
    name: z.string(),
    owner: z.string(),
    ttlMs: z._default(z.number(), 10_000),
    signal: z.optional(abortSignal()),
  } satisfies OptionShape<WithLockOptions>,
);

type LockSettings = z.output<typeof OPTIONS>;

/**
 * The group of a `KvMachine`, as `startGroup` returns it.
 *
 * @internal
 */
export interface LockGroup {
  /** Proposes a command, see `RaftGroup`. */
  propose(
    command: KvSingleCommand,
    options?: {
      readonly signal?: AbortSignal | undefined;
      readonly timeoutMs?: number | undefined;
    },
  ): Promise<{ readonly result: KvResult }>;
}

/**
 * The parts of a `KvMachine` that {@linkcode withLock} needs.
 *
 * @internal
 */
export interface LockMachine {
  /** Returns the token of the lock that belongs to a lease, if it has one. */
  tokenOf(lease: number): number | undefined;
  /**
   * Resolves when one of the leases gets a lock or ends, or when `signal`
   * aborts. May also resolve after other changes of the store.
   */
  changed(signal: AbortSignal, leases: readonly number[]): Promise<void>;
}

/**
 * Waits for a lock and then runs `work`. Only one process of the cluster runs
 * `work` for a lock at a time. Waiting processes get the lock in the order of
 * their calls. Resolves with the result of `work` after the lock was released.
 *
 * If this process loses contact with the group, the signal given to `work`
 * aborts before another process can get the lock. `work` must then stop at
 * once. A suspended process may still resume briefly after losing the lock, so
 * pass the fencing `token` to the system that `work` changes, and have it
 * reject any token below the highest it has seen. If `work` needs time to stop,
 * it can ask `remainingMs()` how long the lock is certain to last without
 * another renewal.
 *
 * If the group has no leader, the call rejects with `noLeader` or `timeout`
 * after about ten seconds. `member.stop()` does not release a lock.
 *
 * @example
 * ```ts
 * import { KvMachine, withLock } from "@balsa/raft/machines/kv";
 * import { startMember } from "@balsa/raft/member";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *
 * const machine = new KvMachine();
 * await using member = await startMember({
 *   address: "a:1",
 *   members: ["a:1"],
 *   machine,
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const lock = { name: "report", owner: "host-1" };
 * await withLock(member, machine, lock, (signal, token) => {
 *   console.log(signal.aborted, token); // false 1
 * });
 * ```
 *
 * @param machine The machine of this process, which the group uses.
 * @throws {RaftError} `storeFull` if the store refuses new data,
 * `leadershipLost` if the lock was lost or the group is too slow to renew it in
 * time, and the errors of `propose`.
 * @throws {TypeError} If an option does not exist.
 */
export async function withLock<T>(
  group: LockGroup,
  machine: LockMachine,
  options: WithLockOptions,
  work: (
    signal: AbortSignal,
    token: number,
    remainingMs: () => number,
  ) => T | Promise<T>,
): Promise<T> {
  const settings = parseOptions("Cannot take a lock", OPTIONS, options);
  const lock = new HeldLock(group, machine, settings);
  const { lease, lost, token } = await lock.take().catch((error) => {
    // Do not await the release: the group may be unreachable.
    void lock.release();
    throw error;
  });
  const end = joinSignals(settings.signal, lost);
  try {
    const result = await work(end.signal, token, () => lease.remainingMs());
    lease.check();
    lost.throwIfAborted();
    return result;
  } finally {
    end.release();
    await lock.release();
  }
}

class HeldLock {
  readonly #group: LockGroup;
  readonly #machine: LockMachine;
  readonly #options: LockSettings;
  #lease: KeptLease | undefined;

  constructor(
    group: LockGroup,
    machine: LockMachine,
    options: LockSettings,
  ) {
    this.#group = group;
    this.#machine = machine;
    this.#options = options;
  }

  /**
   * Waits for the lock. Returns its token and a signal that aborts if it is
   * lost.
   */
  async take(): Promise<
    { lease: KeptLease; token: number; lost: AbortSignal }
  > {
    const { signal } = this.#options;
    for (let failures = 1;; failures++) {
      signal?.throwIfAborted();
      const lease = await this.#enqueue();
      this.#lease = lease;
      const renew = () => retryIfLeaderFails(() => lease.renew(signal), signal);
      while (await renew()) {
        failures = 0;
        signal?.throwIfAborted();
        const token = this.#machine.tokenOf(lease.id);
        // The renewal above may predate the acquisition, so renew again to
        // start with the full TTL.
        if (token !== undefined && await renew()) {
          const lost = await lease.keep(signal);
          if (!lost.aborted) return { lease, token, lost };
          if (!lease.hasEnded) throw lost.reason;
        }
        await this.#waitForToken(lease);
      }
      if (failures === MAX_LATE_RENEWALS) throw lease.lossError(SLOW);
    }
  }

  /** Waits until the lease holds the lock or needs a renewal. */
  async #waitForToken({ id }: KeptLease): Promise<void> {
    const { signal } = this.#options;
    // `AbortSignal.timeout` would not keep the program running.
    const end = joinSignals(signal);
    const timer = setTimeout(() => end.abort(), RENEW_MS);
    try {
      // Unrelated changes may wake us, and must not each trigger a renewal.
      while (!end.signal.aborted && this.#machine.tokenOf(id) === undefined) {
        await this.#machine.changed(end.signal, [id]);
      }
    } finally {
      clearTimeout(timer);
      end.abort();
    }
  }

  /**
   * Joins the lock's queue. An abort rejects immediately, and leaves the queue
   * once the proposal's result arrives.
   */
  #enqueue(): Promise<KeptLease> {
    const { name, owner, signal, ttlMs } = this.#options;
    const what = `the lock ${JSON.stringify(name)}`;
    return new Promise((resolve, reject) => {
      const abort = () => reject(signal?.reason);
      signal?.addEventListener("abort", abort);
      // A retry may create a second lease. The first is never renewed, so it
      // delays this process by at most `ttlMs`.
      const command = { type: "lock", name, owner, ttlMs, wait: true } as const;
      const propose = () => this.#group.propose(command);
      retryIfLeaderFails(propose, signal).then(async ({ result }) => {
        if (result.type !== "lock") {
          throw new RaftError(
            "invariantBroken",
            `Cannot take ${what}: the store returned ${result.type} instead of a lease`,
          );
        }
        const { lease: id } = result;
        const lease = new KeptLease(this.#group, { id, ttlMs, what });
        resolve(lease);
        if (signal?.aborted === true) await lease.revoke();
      }).catch(reject).finally(() =>
        signal?.removeEventListener("abort", abort)
      );
    });
  }

  async release(): Promise<void> {
    // If this fails, the lock is released when the lease ends.
    await this.#lease?.revoke().catch(() => {});
  }
}

/** A timestamp on both the monotonic and the wall clock. */
interface Instant {
  /** From `performance.now()`, which may pause during a system suspend. */
  readonly monotonicMs: number;
  /** From `Date.now()`, which may jump at any time. */
  readonly wallMs: number;
}

const ENDED = "it has expired or was revoked";
const LATE =
  "it was not renewed in time, or the clock of this computer was changed";
const SLOW = "the group responds too slowly to renew it in time";

const LONG_AGO: Instant = { monotonicMs: 0, wallMs: 0 };

function now(): Instant {
  return { monotonicMs: performance.now(), wallMs: Date.now() };
}

/**
 * Returns the elapsed time by whichever of the two clocks has advanced further.
 */
function msSince({ monotonicMs, wallMs }: Instant): number {
  const current = now();
  return Math.max(current.monotonicMs - monotonicMs, current.wallMs - wallMs);
}

/** A lease that this process keeps alive. */
export class KeptLease {
  readonly id: number;
  /** True once the group has reported that the lease does not exist. */
  hasEnded = false;
  readonly #group: LockGroup;
  readonly #ttlMs: number;
  readonly #what: string;
  readonly #lost = new AbortController();
  /** When the latest successful renewal was sent. */
  #renewedAt = LONG_AGO;
  /** When the renewal in progress was sent. */
  #askedAt = LONG_AGO;
  #isRevoked = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** `what` describes the lease in the error that reports its loss. */
  constructor(
    group: LockGroup,
    lease: {
      readonly id: number;
      readonly ttlMs: number;
      readonly what: string;
    },
  ) {
    this.#group = group;
    this.id = lease.id;
    this.#ttlMs = lease.ttlMs;
    this.#what = lease.what;
  }

  /**
   * Starts renewing in the background. Resolves with a signal that aborts as
   * soon as the lease may have expired, and may already be aborted.
   */
  async keep(signal?: AbortSignal): Promise<AbortSignal> {
    // If the last response was late, the next renewal is already due, or the
    // lease may have ended since then.
    let isDue = this.#safeMs() <= 2 * this.#ttlMs / 3;
    for (let count = 0; isDue || this.#safeMs() <= 0; count++) {
      isDue = false;
      const renew = () => this.renew(signal);
      const isSlow = count === MAX_LATE_RENEWALS;
      if (!isSlow && await retryIfLeaderFails(renew, signal)) continue;
      this.#lose(isSlow ? SLOW : ENDED);
      return this.#lost.signal;
    }
    this.#watch();
    return this.#lost.signal;
  }

  /**
   * Aborts the signal of {@linkcode keep} if the lease may have ended. Call
   * this after the work: after a system suspend, the expiry timer may not have
   * fired yet.
   */
  check(): void {
    if (this.#safeMs() <= 0) this.#watch();
  }

  /** Returns how long the lease is certain to last, in milliseconds. */
  remainingMs(): number {
    return this.#lost.signal.aborted ? 0 : Math.max(0, this.#safeMs());
  }

  /** Stops the renewals and ends the lease. */
  async revoke(): Promise<void> {
    this.#isRevoked = true;
    clearTimeout(this.#timer);
    await retryIfLeaderFails(() =>
      this.#group.propose({ type: "revoke", lease: this.id })
    );
  }

  /** Renews the lease. Returns false if the lease has ended. */
  async renew(signal?: AbortSignal, timeoutMs?: number): Promise<boolean> {
    const sentAt = now();
    const { result } = await this.#group.propose(
      { type: "renew", lease: this.id },
      { signal, timeoutMs },
    );
    if (result.type !== "lease") {
      this.hasEnded = true;
      return false;
    }
    // Responses may arrive out of order.
    if (sentAt.monotonicMs >= this.#renewedAt.monotonicMs) {
      this.#renewedAt = sentAt;
    }
    return true;
  }

  lossError(reason: string): Error {
    const message = `Cannot keep ${this.#what}: ${reason}`;
    return new RaftError("leadershipLost", message);
  }

  /** The guaranteed remaining TTL; negative once the lease may have expired. */
  #safeMs(): number {
    return this.#ttlMs - msSince(this.#renewedAt);
  }

  /** Regularly checks whether the lease has ended or needs a renewal. */
  #watch(): void {
    const safeMs = this.#safeMs();
    if (safeMs <= 0) return this.#lose(LATE);
    const thirdMs = this.#ttlMs / 3;
    // A response may be lost, so resend after a third of the TTL.
    const isDue = safeMs <= 2 * thirdMs && msSince(this.#askedAt) >= thirdMs;
    if (isDue) void this.#renewAgain();
    const delayMs = Math.min(safeMs, thirdMs / 4, MAX_CHECK_MS);
    this.#timer = setTimeout(() => this.#watch(), delayMs);
  }

  async #renewAgain(): Promise<void> {
    this.#askedAt = now();
    try {
      // An overloaded member sheds calls that would wait for half their timeout.
      const exists = await this.renew(undefined, 2 * this.#ttlMs);
      // The lease may have been revoked after the renewal was sent.
      if (!exists && !this.#isRevoked) this.#lose(ENDED);
    } catch {
      // The next renewal may still be in time.
    }
    this.#askedAt = LONG_AGO;
  }

  #lose(reason: string): void {
    clearTimeout(this.#timer);
    this.#lost.abort(this.lossError(reason));
  }
}

/**
 * Retries a proposal if the leader changes before the result is known. The
 * command may then be applied twice. Gives up {@linkcode REPEAT_MS} after the
 * first failure.
 */
async function retryIfLeaderFails<T>(
  propose: () => Promise<T>,
  signal?: AbortSignal,
): Promise<T> {
  for (let deadline: number | undefined;;) {
    try {
      return await propose();
    } catch (error) {
      // Check for an abort first, because its reason may itself be a
      // `leadershipLost` error.
      signal?.throwIfAborted();
      if (!isRaftError(error, "leadershipLost")) throw error;
      deadline ??= performance.now() + REPEAT_MS;
      if (performance.now() >= deadline) throw error;
    }
  }
}
