/**
 * `kv lock`: runs a command while it holds a lock.
 *
 * @module
 */
import { hostname } from "node:os";
import process from "node:process";
import { messageOf, sleep } from "@balsa/raft/internal";
import {
  type CallInit,
  type CommandIo,
  EXIT,
  ExitError,
  jsonPost,
  parseOrNull,
  type Servers,
} from "@balsa/raft/internal/cli";
import * as z from "zod";
import { withLimit } from "../util/pause.ts";
import { exitCodeFor, onSignal } from "../util/signals.ts";
import { GuardedProcess } from "./guarded_process.ts";

/** Options of {@linkcode runLocked}. */
export interface LockOptions {
  /** Name of the lock. */
  readonly name: string;
  /** The program to run, and its arguments. */
  readonly command: readonly string[];
  /** How long the lock lasts after each renewal, in milliseconds. */
  readonly ttlMs: number;
  /** How long to wait for the lock, in milliseconds. May be `Infinity`. */
  readonly waitMs: number;
}

/** Longest time that a server keeps a client in the queue of a lock. */
const MAX_WAIT_MS = 60_000;
/**
 * This process repeats its request after this time, so that it keeps its place
 * in the queue. It must be shorter than `MAX_WAIT_MS`.
 */
const REQUEST_MS = 50_000;
/**
 * While this process waits for the lock, it checks at this interval whether the
 * member still works.
 */
const CHECK_MS = 1_000;
/** How long the first request may take. */
const FIRST_MS = 10_000;
/**
 * Without `--wait`, this process waits as long as others hold the lock, but gives
 * up if no member can serve for this long.
 */
const OUTAGE_MS = 60_000;
/** This process does not report shorter outages, such as an election. */
const QUIET_MS = 3_000;
/**
 * HTTP statuses after which a later attempt can succeed. 0 means no response. A
 * member responds with 500 if its disk fails, and another member may then
 * respond.
 */
const TEMPORARY: ReadonlySet<number> = new Set(
  [0, 408, 429, 500, 502, 503, 504],
);
/** Delay before a failed request is retried. */
const RETRY_MS = 200;
/** Number of renewals per `ttlMs`. */
const RENEWALS = 4;
/**
 * Time between two checks whether the lock may have ended. The timers of the
 * guard stand still while the computer sleeps, so they would fire too late.
 */
const EXPIRY_CHECK_MS = 1_000;
/** How long to try to release the lock. After that, it expires by itself. */
const RELEASE_MS = 10_000;
/** Longest time between SIGTERM and SIGKILL. */
const MAX_GRACE_MS = 5_000;

/** Signals that are passed on to the command. */
const SIGNALS = [
  "SIGHUP",
  "SIGINT",
  "SIGQUIT",
  "SIGTERM",
  "SIGUSR1",
  "SIGUSR2",
] as const;

const holderSchema = z.object({ token: z.number() });
const errorSchema = z.object({
  error: z.object({ code: z.string(), message: z.string() }),
});

/**
 * Waits for the lock, runs the command, and releases the lock.
 *
 * @returns The exit code of the command. If a signal ended the command or the
 *   waiting, the code is 128 plus the number of the signal.
 * @throws {ExitError} Code 1, if the lock is not available.
 */
export async function runLocked(
  servers: Servers,
  options: LockOptions,
  io: CommandIo,
): Promise<number> {
  const lock = new Lock(servers, options, io);
  const waiting = new AbortController();
  let interruptCode = 0;
  let running: GuardedProcess | undefined;
  for (const signal of SIGNALS) {
    onSignal(signal, () => {
      if (running !== undefined) return running.signal(signal);
      interruptCode = exitCodeFor(signal);
      waiting.abort();
    });
  }
  try {
    await lock.take(options.waitMs, waiting.signal);
    if (waiting.signal.aborted) return interruptCode;
    running = lock.start(options.command);
    return await lock.keepFor(running);
  } catch (error) {
    if (waiting.signal.aborted) return interruptCode;
    throw error;
  } finally {
    await lock.release();
  }
}

/** A response, or the reason why there is none. */
interface LockResponse {
  /** The status of the response. 0 if no member responded. */
  readonly status: number;
  readonly body: unknown;
  /** The code of the error, or an empty string. */
  readonly code: string;
  /** The message of the error, or an empty string. */
  readonly message: string;
}

/** A lock that this process takes, renews and releases. */
class Lock {
  readonly #servers: Servers;
  readonly #io: CommandIo;
  readonly #path: string;
  readonly #ttlMs: number;
  readonly #graceMs: number;
  #token = 0;
  /**
   * No other client gets the lock before this time on the clock of
   * `performance.now()`. This process counts the duration of the lock from the
   * time at which it sent the last renewal. The server starts to count later,
   * so the lock does not expire before this time.
   */
  #heldUntil = -Infinity;
  /**
   * The same time on the clock of `Date.now()`, which continues while the
   * computer sleeps.
   */
  #heldUntilDate = -Infinity;
  /** When the last renewal was sent, on the clock of `performance.now()`. */
  #sentAt = -Infinity;
  /** The same time on the clock of `Date.now()`. */
  #sentAtDate = -Infinity;
  /** Message of the last renewal, if it failed. */
  #failure = "";
  /** When a member was last known to serve while this process waited. */
  #servedAt = 0;

  constructor(servers: Servers, { name, ttlMs }: LockOptions, io: CommandIo) {
    this.#servers = servers;
    this.#io = io;
    this.#path = `/locks/${encodeURIComponent(name)}`;
    this.#ttlMs = ttlMs;
    this.#graceMs = Math.min(ttlMs / 5, MAX_GRACE_MS);
  }

  /**
   * Waits until this process holds the lock.
   *
   * @throws {ExitError} Code 1, if `waitMs` has passed, a server refuses the
   *   request permanently, or no member responds at the beginning or for
   *   {@linkcode OUTAGE_MS}.
   */
  async take(waitMs: number, signal: AbortSignal): Promise<void> {
    const until = performance.now() + waitMs;
    const owner = `${hostname()}:${process.pid}:${crypto.randomUUID()}`;
    // All clients of a lock share a session, because the servers remember only
    // a limited number of sessions.
    const session = this.#path.replaceAll("/", ":").slice(0, 100);
    let key = idempotencyKey(session);
    // If the addresses are wrong, fail now. Later errors are temporary.
    await withLimit(FIRST_MS, signal, async (end) => {
      const health = await this.#servers.call("/healthz", { signal: end });
      await health.arrayBuffer();
    });
    this.#servedAt = performance.now();
    let lastKey = "";
    let reported = "";
    for (;;) {
      // The first request may have taken the lock. The server recognizes the
      // retried request only if this request also has a waiting time.
      const leastMs = key === lastKey ? 1 : 0;
      lastKey = key;
      const restMs = Math.max(leastMs, Math.ceil(until - performance.now()));
      const request = { owner, waitMs: Math.min(restMs, MAX_WAIT_MS) };
      const response = await this.#ask(request, key, signal);
      const { code, message, status } = response;
      if (status === 200) return;
      const isServed = status === 409 || code === "sequenceReused";
      if (isServed) this.#servedAt = performance.now();
      const outageMs = performance.now() - this.#servedAt;
      const isRefused = !isServed && !isTemporary(response) ||
        waitMs === Infinity && outageMs >= OUTAGE_MS;
      // If the group has forgotten the shared session, the lock may be free. So
      // ask again with another session, even after `waitMs`.
      const isForgotten = code === "sessionExpired" && key.startsWith(session);
      const isOver = signal.aborted ||
        performance.now() >= until && !isForgotten;
      if (isOver || isRefused) throw failureOf(response, this.#servers);
      // Report only outages. A request to a healthy member also ends without
      // a response, after `REQUEST_MS`.
      if (outageMs >= QUIET_MS && message !== reported) {
        this.#io.err(`${message}. Trying again`);
        reported = message;
      }
      // Keep the key if no member has responded or the status is 5xx. This
      // process then keeps its place in the queue.
      if (code === "sessionExpired") key = idempotencyKey(crypto.randomUUID());
      else if (status < 500 && status > 0) key = idempotencyKey(session);
      await sleep(RETRY_MS);
    }
  }

  /** Starts a command. It is stopped before the lock can expire. */
  start(command: readonly string[]): GuardedProcess {
    return new GuardedProcess(command, {
      env: { BALSA_LOCK_TOKEN: `${this.#token}` },
      deadline: this.#deadline,
      graceMs: this.#graceMs,
    });
  }

  /**
   * Renews the lock until the command has ended. Returns its exit code, or 1 if
   * the command exits with 0 because it was stopped.
   *
   * @throws {ExitError} Code 1, if the lock ended before the command started.
   */
  async keepFor(running: GuardedProcess): Promise<number> {
    const renew = async () => {
      const { code, message } = await this.#renew();
      this.#failure = message;
      if (code === "lockLost") running.stop();
      else running.extend(this.#deadline);
    };
    const renewal = setInterval(() => void renew(), this.#ttlMs / RENEWALS);
    const stopIfLate = () => {
      if (performance.now() >= this.#deadline) running.stop();
    };
    const check = setInterval(() => {
      stopIfLate();
      // The timer of the renewals stands still while the computer sleeps.
      if (!running.isLate && this.#isRenewalDue) void renew();
    }, EXPIRY_CHECK_MS);
    try {
      const code = await running.ended;
      if (!running.hasStarted) {
        throw new ExitError(
          EXIT.failed,
          "Cannot start the command: the lock has expired or is about to expire",
        );
      }
      // The lock may have ended since the last check.
      stopIfLate();
      if (!running.isLate) return code;
      const reason = this.#failure ||
        "this process did not run, or the clock was changed";
      this.#io.err(
        `The command was stopped, because the lock ended: ${reason}`,
      );
      return code === 0 ? EXIT.failed : code;
    } finally {
      clearInterval(renewal);
      clearInterval(check);
    }
  }

  /** Releases the lock, so that the next client does not have to wait. */
  async release(): Promise<void> {
    if (this.#token === 0) return;
    // If the first renewal failed, this process still holds the lock.
    const restMs = this.#heldUntil === -Infinity
      ? this.#ttlMs
      : this.#heldUntil - performance.now();
    if (restMs <= 0) return;
    const signal = AbortSignal.timeout(Math.ceil(Math.min(restMs, RELEASE_MS)));
    const path = `?token=${this.#token}`;
    while (!signal.aborted) {
      const response = await this.#send(path, { method: "DELETE", signal });
      if (!isTemporary(response)) return;
      await sleep(RETRY_MS);
    }
  }

  /**
   * Time at which the command gets SIGTERM. SIGKILL follows after the grace
   * period. The lock is then held for another half of this period, because some
   * processes are slow to end.
   */
  get #deadline(): number {
    const now = performance.now();
    const restMs = Math.min(
      this.#heldUntil - now,
      this.#heldUntilDate - Date.now(),
    );
    return now + restMs - this.#graceMs * 3 / 2;
  }

  /** True if the last renewal was sent long ago on one of the clocks. */
  get #isRenewalDue(): boolean {
    const passedMs = Math.max(
      performance.now() - this.#sentAt,
      Date.now() - this.#sentAtDate,
    );
    return passedMs >= this.#ttlMs / RENEWALS;
  }

  async #ask(
    request: { readonly owner: string; readonly waitMs: number },
    key: string,
    signal: AbortSignal,
  ): Promise<LockResponse> {
    const post = jsonPost({ ...request, ttlMs: this.#ttlMs });
    const lost = new AbortController();
    // If the member's computer fails, the connection stays open. So check the
    // member. A single failed check can have another cause, such as a change of
    // the leader.
    let failures = 0;
    const check = setInterval(async () => {
      const isReady = await this.#servers.isReady().catch(() => false);
      failures = isReady ? 0 : failures + 1;
      if (isReady) this.#servedAt = performance.now();
      if (failures === 2) lost.abort();
    }, CHECK_MS);
    const leaving = AbortSignal.any([signal, lost.signal]);
    const response = await withLimit(
      REQUEST_MS,
      leaving,
      (end) =>
        this.#send("", {
          ...post,
          headers: { ...post.headers, "idempotency-key": key },
          signal: end,
        }),
    );
    clearInterval(check);
    if (response.status !== 200) return response;
    this.#token = holderSchema.parse(response.body).token;
    // Part of the lock's duration may be over already, so renew the lock now.
    return await this.#renew();
  }

  async #renew(): Promise<LockResponse> {
    this.#sentAt = performance.now();
    this.#sentAtDate = Date.now();
    const heldUntil = this.#sentAt + this.#ttlMs;
    const heldUntilDate = this.#sentAtDate + this.#ttlMs;
    const response = await this.#send("/keepalive", {
      ...jsonPost({ token: this.#token }),
      signal: AbortSignal.timeout(this.#ttlMs),
    });
    // Responses may arrive out of order.
    if (response.status === 200 && heldUntil > this.#heldUntil) {
      this.#heldUntil = heldUntil;
      this.#heldUntilDate = heldUntilDate;
    }
    return response;
  }

  async #send(path: string, init: CallInit): Promise<LockResponse> {
    try {
      const response = await this.#servers.call(`${this.#path}${path}`, init);
      const { status } = response;
      const text = await response.text();
      const body = parseOrNull(text);
      if (body === null) {
        // While the members restart, a proxy can respond with 5xx.
        const code = status < 500 ? "foreignResponse" : "unreachable";
        const message = this.#servers.errorOf(status, text).message;
        return { status: 0, body, code, message };
      }
      const parsed = errorSchema.safeParse(body);
      return { status, body, code: "", message: "", ...parsed.data?.error };
    } catch (error) {
      const message = messageOf(error);
      return { status: 0, body: undefined, code: "unreachable", message };
    }
  }
}

function isTemporary({ code, status }: LockResponse): boolean {
  return TEMPORARY.has(status) && code !== "foreignResponse";
}

/** Returns the error that ends the command after a response. */
function failureOf(
  { body, code, message, status }: LockResponse,
  servers: Servers,
): ExitError {
  // The advice for other errors is to check for an effect, but a place in the
  // queue ends by itself.
  const text = status === 409 || TEMPORARY.has(status)
    ? message
    : `${servers.errorOf(status, JSON.stringify(body)).message} (${code})`;
  return new ExitError(EXIT.failed, text);
}

/**
 * Returns a new value for `Idempotency-Key`. The sequence grows with time, so
 * processes with the same session do not have to agree on it. If two processes
 * choose the same value, the server refuses the second request.
 */
function idempotencyKey(session: string): string {
  const sequence = Date.now() * 100 + Math.floor(Math.random() * 100);
  return `${session}/${sequence}`;
}
