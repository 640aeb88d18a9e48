/**
 * Checks that every call of the public API settles by its deadline.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import type { SimProcess } from "../platform/process.ts";

/** Grace period for each call, because hosts check deadlines only on ticks. */
const SLACK_MS = 1_000;
/** Stretches each call's timeout to allow for slow clocks. */
const SLACK_FACTOR = 1.25;

export interface Callee {
  readonly id: MemberId;
  readonly process: SimProcess;
  /** Time since the process last started or resumed; 0 if it is not running. */
  readonly ranMs: number;
}

export interface TimedCall {
  readonly kind: string;
  readonly timeoutMs: number;
  readonly settled: Promise<unknown>;
  /**
   * How long the call could have run undisturbed by faults. Default: `ranMs`.
   */
  readonly workedMs?: () => number;
}

/**
 * Fails the run if a call does not settle by its deadline. A process pause
 * restarts the timeout, and calls to a dead process are exempt.
 */
export function expectSettled(
  time: VirtualTime,
  host: Callee,
  { kind, settled, timeoutMs, workedMs = () => host.ranMs }: TimedCall,
): void {
  const { process } = host;
  const limitMs = Math.ceil(SLACK_FACTOR * timeoutMs) + SLACK_MS;
  let isSettled = false;
  const settle = () => {
    isSettled = true;
  };
  settled.then(settle, settle);
  const checkAfter = (delayMs: number) => {
    time.later(delayMs, { type: "deadline" }, () => {
      if (isSettled || process.isOver) return;
      const worked = workedMs();
      if (worked < limitMs) return checkAfter(limitMs - worked);
      time.fail(
        new Error(
          `Host ${host.id} has not settled a ${kind} after ${limitMs} ms; its timeout was ${timeoutMs} ms`,
        ),
      );
    });
  };
  checkAfter(limitMs);
}
