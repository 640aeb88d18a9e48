/**
 * `kv lock`: runs a command while it holds a lock.
 *
 * @module
 */
import { hostname } from "node:os";
import process from "node:process";
import { type Call, EXIT, ExitError, messageOf } from "../internal/cli.ts";
import { type KvClient, KvError } from "../client/mod.ts";
import { exitCodeFor, onSignal } from "../util/signals.ts";
import { GuardedProcess } from "./guarded_process.ts";
import { DEFAULT_TTL_MS } from "./lease_commands.ts";

/**
 * Without `--wait`, this process waits as long as others hold the lock, but
 * gives up if no member can serve for this long.
 */
const OUTAGE_MS = 60_000;
/**
 * An attempt that lasted this long was queued for the lock, so its duration
 * does not count as an outage.
 */
const SERVED_MS = 20_000;
/** Interval between checks of the lock's remaining time. */
const CHECK_MS = 100;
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

/**
 * Waits for the lock, runs the command, and releases the lock.
 *
 * @returns The exit code of the command. If a signal ended the command or the
 *   waiting, the code is 128 plus the number of the signal.
 * @throws {KvError} If the lock is not available.
 */
export async function runLocked(kv: KvClient, call: Call): Promise<number> {
  const { args: [name = "", ...command], io } = call;
  const ttlMs = call.time("ttl") ?? DEFAULT_TTL_MS;
  const graceMs = Math.min(ttlMs / 5, MAX_GRACE_MS);
  const waiting = new AbortController();
  let running: GuardedProcess | undefined;
  let code: number | undefined;
  for (const signal of SIGNALS) {
    onSignal(signal, () => {
      if (running !== undefined) return running.signal(signal);
      code = exitCodeFor(signal);
      waiting.abort();
    });
  }
  const work = async (
    lost: AbortSignal,
    token: number,
    remainingMs: () => number,
  ) => {
    lost.throwIfAborted();
    // Leave one grace period between SIGTERM and SIGKILL, and another half for
    // processes that are slow to die.
    const deadline = () => performance.now() + remainingMs() - graceMs * 3 / 2;
    const env = { BALSA_LOCK_TOKEN: `${token}` };
    running = new GuardedProcess(command, {
      env,
      deadline: deadline(),
      graceMs,
    });
    code = await supervise(running, deadline);
    if (!running.isLate) return code;
    const reason = lost.aborted
      ? messageOf(lost.reason)
      : "it was not renewed in time, or the clock was changed";
    io.err(`The command was stopped, because the lock ended: ${reason}`);
    return code ||= EXIT.failed;
  };
  const owner = `${hostname()}:${process.pid}:${crypto.randomUUID()}`;
  const options = { name, owner, ttlMs, signal: waiting.signal };
  try {
    return await retryOutages(
      call,
      (waitMs) => kv.withLock({ ...options, waitMs }, work),
    );
  } catch (error) {
    // Either a signal arrived, or the lock was lost and `work` already reported
    // it.
    if (code !== undefined) return code;
    throw error;
  }
}

/** Retries acquiring the lock while the cluster is unavailable. */
async function retryOutages(
  call: Call,
  attempt: (waitMs: number | undefined) => Promise<number>,
): Promise<number> {
  const waitMs = call.time("wait");
  let until = performance.now() + (waitMs ?? OUTAGE_MS);
  for (let isFirst = true;; isFirst = false) {
    const begunAt = performance.now();
    try {
      return await attempt(waitMs && Math.max(0, until - begunAt));
    } catch (error) {
      const now = performance.now();
      const wasServed = now - begunAt > SERVED_MS;
      if (wasServed && waitMs === undefined) until = now + OUTAGE_MS;
      const isOutage = error instanceof KvError && error.code === "timeout";
      if (!isOutage || now >= until) throw error;
      if (isFirst || wasServed) call.io.err(`${error.message}. Trying again`);
    }
  }
}

/**
 * Moves the deadline of a command as the lock is renewed or lost. Returns the
 * exit code of the command.
 *
 * @throws {ExitError} Code 1, if the lock ended before the command started.
 */
async function supervise(
  running: GuardedProcess,
  deadline: () => number,
): Promise<number> {
  let known = deadline();
  const check = () => {
    const next = deadline();
    // The guard's timers do not advance during system sleep.
    if (next <= performance.now()) running.stop();
    // Ignore small shifts of the deadline, which are jitter rather than
    // renewals.
    else if (next > known + CHECK_MS) running.extend(known = next);
  };
  const timer = setInterval(check, CHECK_MS);
  const code = await running.ended.finally(() => clearInterval(timer));
  if (!running.hasStarted) {
    throw new ExitError(
      EXIT.failed,
      "Cannot start the command: the lock has expired or is about to expire",
    );
  }
  // The lock may have ended since the last check.
  if (deadline() <= performance.now()) running.stop();
  return code;
}
