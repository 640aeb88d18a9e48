/**
 * The clock as the parts of a host use it. None of them could continue without
 * its timer or its turn, so a refusal stops the host instead of being thrown.
 *
 * @module
 */
import { messageOf, RaftError } from "../../contracts/errors.ts";
import { detachClock, runDetached } from "../../util/async_context.ts";
import { type Clock, SystemClock } from "../../util/clock.ts";
import { isWorkerd } from "../../util/runtime.ts";
import { SharedTimer } from "../../util/shared_timer.ts";

/** Stands for a timer that the clock has refused. */
const NO_TIMER = -1;

/** @param onFailure Called once, in a microtask, if the clock throws. */
export function hostClock(
  given: Clock,
  onFailure: (error: RaftError) => void,
): Clock {
  const clock = detachClock(given);
  let hasFailed = false;
  const fail = (cause: unknown) => {
    if (hasFailed) return;
    hasFailed = true;
    const message = `The host's clock cannot set a timer: ${messageOf(cause)}`;
    const error = new RaftError("invariantBroken", message, { cause });
    queueMicrotask(() => runDetached(() => onFailure(error)));
  };
  const guarded: Clock = {
    ...clock,
    schedule(callback) {
      try {
        clock.schedule(callback);
      } catch (error) {
        fail(error);
        // The shutdown waits for work that has only paused.
        queueMicrotask(callback);
      }
    },
    setTimer(callback, delayMs) {
      try {
        return clock.setTimer(callback, delayMs);
      } catch (error) {
        fail(error);
        return NO_TIMER;
      }
    },
  };
  if (!isWorkerd() || !(given instanceof SystemClock)) return guarded;
  const shared = new SharedTimer(guarded);
  return {
    ...guarded,
    setTimer: (callback, delayMs) => shared.setTimer(callback, delayMs),
    clearTimer: (timer) => shared.clearTimer(timer),
  };
}
