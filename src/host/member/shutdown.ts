/**
 * Prepares and completes the stop of a member. Creates the stop reasons and the
 * errors for later calls.
 *
 * @module
 */
import type { Removal } from "../../core/state/removal.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../../contracts/errors.ts";
import type { StopReason } from "../../contracts/status.ts";
import type { Transfers } from "../calls/transfers.ts";
import type { Clock } from "../../util/clock.ts";
import type { Tasks } from "../../util/tasks.ts";
import type { WritePipeline } from "../engine/io.ts";

/**
 * Milliseconds to wait for the running `apply` or `restore` of a machine. Its
 * promise may never settle.
 */
export const MACHINE_LIMIT_MS = 5_000;
/** Milliseconds to wait for `close` of a machine, which may hang as well. */
const CLOSE_LIMIT_MS = 10_000;

/** Dependencies of {@linkcode OrderlyStop}. */
export interface OrderlyStopOptions {
  readonly clock: Clock;
  readonly transfers: Transfers;
  readonly proposals: { readonly pendingCount: number };
  /** Shortest election timeout in milliseconds. */
  readonly electionMs: number;
}

/**
 * Prepares the stop of a member: waits for pending proposals and transfers the
 * leadership.
 */
export class OrderlyStop {
  readonly #options: OrderlyStopOptions;
  /** Ends the wait for pending proposals. `null` before this wait begins. */
  #endWait: (() => void) | null = null;
  #deadline = 0;
  #isOver = false;

  constructor(options: OrderlyStopOptions) {
    this.#options = options;
  }

  /**
   * Waits for pending proposals for at most one election timeout. Then
   * transfers the leadership within two election timeouts. If the first
   * successor does not take over, tries another one.
   */
  async prepare(): Promise<void> {
    const { clock, electionMs, proposals, transfers } = this.#options;
    if (!this.#isOver && proposals.pendingCount > 0) {
      this.#deadline = clock.now() + electionMs;
      await new Promise<void>((resolve) => this.#endWait = resolve);
    }
    const deadline = clock.now() + 2 * electionMs;
    let failed: MemberId | undefined;
    for (let attempt = 0; attempt < 2; attempt++) {
      const to = transfers.successor(failed);
      if (this.#isOver || to === undefined) return;
      try {
        return await transfers.request(to, { deadline, signal: undefined });
      } catch {
        failed = to;
      }
    }
    // Stop even if both transfers failed. The other members then elect a new
    // leader, which takes longer.
  }

  /** Ends the wait if no proposal is pending or the deadline has passed. */
  check(now: number): void {
    const { pendingCount } = this.#options.proposals;
    if (pendingCount === 0 || now >= this.#deadline) this.#endWait?.();
  }

  /** Ends {@linkcode prepare} early because the member has stopped. */
  end(): void {
    this.#isOver = true;
    this.#endWait?.();
  }
}

/**
 * Waits until a stopped member no longer uses the storage. The storage must not
 * be closed earlier. Then waits for the member's machine, at most
 * `MACHINE_LIMIT_MS`, and closes it.
 *
 * @throws {RaftError} See {@linkcode closeMachine}.
 */
export async function windUp({ clock, pipeline, runner, tasks }: {
  readonly clock: Clock;
  readonly pipeline: WritePipeline;
  readonly runner: Closable & { readonly pending: Promise<void> | undefined };
  readonly tasks: Tasks;
}): Promise<void> {
  await tasks.idle();
  pipeline.flush();
  await pipeline.barrier();
  if (runner.pending !== undefined) await limited(runner.pending, clock);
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
  await new Promise<void>((resolve, reject) => {
    const timer = clock.setTimer(() => {
      const message =
        `Cannot close the state machine: it has not returned after ${
          CLOSE_LIMIT_MS / 1_000
        } seconds`;
      reject(new RaftError("machineFailed", message));
    }, CLOSE_LIMIT_MS);
    runner.close().finally(() => clock.clearTimer(timer)).then(resolve, reject);
  });
}

/** Waits for work of a machine, at most `MACHINE_LIMIT_MS`. */
export async function limited(
  work: Promise<void>,
  clock: Clock,
): Promise<void> {
  await new Promise<void>((resolve) => {
    const timer = clock.setTimer(resolve, MACHINE_LIMIT_MS);
    work.then(() => clock.clearTimer(timer)).then(resolve);
  });
}

/** Returns the stop reason for an error that the member cannot recover from. */
export function stopReasonOf(error: unknown): StopReason {
  const message = messageOf(error);
  return isRaftError(error)
    ? { code: error.code, message, cause: error.cause, index: error.index }
    : { code: "invariantBroken", message, cause: error };
}

/** Returns the error for calls to a member that is stopping or has stopped. */
export function stopError(
  { group, id }: { readonly group: GroupId; readonly id: MemberId },
  reason: StopReason | null,
  outcome: ProposalOutcome | undefined,
): RaftError {
  const who = `member ${id} of group ${group}`;
  if (reason === null) {
    return new RaftError(
      "stopped",
      `Cannot serve the call: ${who} is stopping`,
      { outcome },
    );
  }
  const { cause, code, index, message } = reason;
  return new RaftError(
    code,
    `Cannot serve the call: ${who} has stopped: ${message}`,
    { outcome, cause, index },
  );
}

/**
 * Returns the stop reason for a member that is alone in its group, although
 * another group with the same id lists this member. The member must not follow
 * the leader of the other group: the two logs may match by chance, and the
 * groups would be mixed (H87). The member must not continue alone either,
 * because its data may be an old copy.
 */
export function foreignGroupReason(
  group: GroupId,
  leader: MemberId,
  { address }: { readonly address: string },
): StopReason {
  return {
    code: "identityMismatch",
    message:
      `Member ${leader} at "${address}" leads a group with the number ${group} that contains this member, but the data here belongs to a separate group. To join the group of member ${leader}, start this member with \`join\` and an empty storage. If the data is an old copy, replace this member`,
  };
}

/** Returns the stop reason for a member that the group no longer accepts. */
export function removalReason(
  group: GroupId,
  { reason, version }: Removal,
): StopReason {
  return {
    code: reason,
    message: reason === "removed"
      ? `It was removed from group ${group} by version ${version} of the configuration. To use this machine again, start a new member with an empty directory`
      : `Group ${group} knows this member by another data directory: this one lacks votes or entries that the member has acknowledged. Remove the member and add it under a new id, or bring the old directory back. If no quorum is left, create a new cluster from the directory with the newest data`,
  };
}
