/**
 * Prepares and completes the graceful shutdown of a member.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { MemberId } from "../../core/types.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import type { Transfers } from "../membership/transfers.ts";
import type { MemberContext } from "../context/context.ts";

/**
 * Milliseconds to wait for a machine's running `apply` or `restore`. Its
 * promise may never settle.
 */
export const MACHINE_LIMIT_MS = 5_000;
/** Milliseconds to wait for a machine's `close`, which may hang as well. */
const CLOSE_LIMIT_MS = 10_000;

/** The subset of `Calls` that a shutdown uses. */
interface StoppingCalls {
  readonly pendingWriteCount: number;
  readonly transfers: Transfers;
}

/**
 * Prepares a member to stop: waits for pending proposals and transfers the
 * leadership.
 */
export class GracefulShutdown {
  readonly #context: MemberContext;
  readonly #calls: StoppingCalls;
  /** Ends the wait for pending proposals. `null` before this wait begins. */
  #endWait: (() => void) | null = null;
  #deadline = 0;

  constructor(context: MemberContext, calls: StoppingCalls) {
    this.#context = context;
    this.#calls = calls;
  }

  /**
   * Waits up to one election timeout for pending proposals and for the attempts at
   * timers and tasks to end, and up to two more for a leadership transfer, trying a
   * second successor if necessary.
   */
  async prepare(): Promise<void> {
    const { clock, electionMs, runner } = this.#context;
    const { transfers } = this.#calls;
    runner.internals.defined?.handBack(new Promise(noop));
    if (this.#hasWrites) {
      this.#deadline = clock.now() + electionMs;
      await new Promise<void>((resolve) => this.#endWait = resolve);
    }
    const deadline = clock.now() + 2 * electionMs;
    let failed: MemberId | undefined;
    for (let attempt = 0; attempt < 2; attempt++) {
      const to = transfers.successor(failed);
      if (this.#context.isStopped || to === undefined) return;
      try {
        return await transfers.request(to, { deadline, signal: undefined });
      } catch {
        failed = to;
      }
    }
    // Stop even if both transfers failed. The other members then elect a new
    // leader, which takes longer.
  }

  /** Ends the wait if no proposal or attempt is pending or the deadline has passed. */
  check(now: number): void {
    if (!this.#hasWrites || now >= this.#deadline) this.#endWait?.();
  }

  get #hasWrites(): boolean {
    const { core, runner: { internals } } = this.#context;
    return this.#calls.pendingWriteCount > 0 ||
      core.role === "leader" && internals.defined?.isWorking() === true;
  }

  /** Ends {@linkcode prepare} early because the member has stopped. */
  end(): void {
    this.#endWait?.();
  }
}

/**
 * Waits until a stopped member has finished with the storage, which must stay
 * open until then. Closes the machine once it is idle, or after
 * `MACHINE_LIMIT_MS`.
 *
 * @throws {RaftError} See {@linkcode closeMachine}.
 */
export async function cleanUp(
  { clock, engine: { pipeline }, runner, tasks }: MemberContext,
): Promise<void> {
  await tasks.idle();
  pipeline.flush();
  await pipeline.barrier();
  if (runner.pending !== undefined) await waitForMachine(runner.pending, clock);
  await closeMachine(runner, clock);
}

/** The part of a machine's runner that closes the machine. */
export interface Closable {
  readonly mustClose: boolean;
  close(): Promise<void>;
}

/**
 * Closes a machine. The caller must still hold the lock of the data directory.
 *
 * @throws {RaftError} `machineFailed` if `close` fails, or does not return within
 * `CLOSE_LIMIT_MS`.
 */
export async function closeMachine(
  runner: Closable,
  clock: Clock,
): Promise<void> {
  if (!runner.mustClose) return;
  const message = `Cannot close the state machine: it has not returned after ${
    CLOSE_LIMIT_MS / 1_000
  } seconds`;
  const timedOut = () => new RaftError("machineFailed", message);
  await within(runner.close(), CLOSE_LIMIT_MS, { clock }, timedOut);
}

/** Waits up to `MACHINE_LIMIT_MS` for a machine to finish its work. */
export async function waitForMachine(
  work: Promise<void>,
  clock: Clock,
): Promise<void> {
  await new Promise<void>((resolve) => {
    const timer = clock.setTimer(resolve, MACHINE_LIMIT_MS);
    work.then(() => clock.clearTimer(timer)).then(resolve);
  });
}
