/**
 * Checks that every call of the public API settles by its deadline.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import type { SimProcess } from "../platform/process.ts";

/**
 * Additional time for each call, because a host notices a deadline only at its
 * next tick.
 */
const SLACK_MS = 1_000;
/** Factor for the timeout of each call, because clocks may be slow. */
const SLACK_FACTOR = 1.25;

export interface Callee {
  readonly id: MemberId;
  readonly process: SimProcess;
  /** Time since the process last started or resumed; 0 unless it runs. */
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
