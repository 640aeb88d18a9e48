/**
 * Admission control for creations and deletions. Requesting a change is much
 * cheaper than carrying it out, so under overload, changes would pile up in the
 * background until no call finishes in time.
 *
 * @module
 */
import { actionError } from "../../contracts/errors.ts";
import { GroupSlots } from "../../host/limits/group_slots.ts";
import type { Clock } from "../../util/clock.ts";
import { noop, withResolvers } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";

/** Maximum number of changes that one host runs at a time. */
export const MAX_CHANGES = 32;
/** The fraction of its timeout that a call may wait for a slot. */
const MAX_WAIT_RATIO = 0.9;
/** A call that has waited needs this multiple of the latest change's duration. */
const MARGIN = 1.25;
/** A change that takes longer gives up its slot, so that it cannot block others. */
const STUCK_MS = 10_000;

/** The part of a call that decides whether it may wait. */
export interface QueuedCall {
  /** Prefix of the call's error messages. */
  readonly action: string;
  readonly deadline: number;
  readonly signal: AbortSignal | undefined;
}

/** Waits until the hosts have carried out all changes of a name. */
type UntilSettled = (name: string, deadline: number) => Promise<unknown>;

/** Runs a limited number of changes at a time, in the order of their calls. */
export class ChangeSlots {
  readonly #clock: Clock;
  readonly #untilSettled: UntilSettled;
  readonly #slots: GroupSlots;
  /** The names whose changes have taken a slot. */
  readonly #running = new Set<string>();
  #latestMs = 0;

  constructor(clock: Clock, untilSettled: UntilSettled) {
    this.#clock = clock;
    this.#untilSettled = untilSettled;
    this.#slots = new GroupSlots(clock, MAX_CHANGES);
  }

  /** @throws {RaftError} `overloaded`, without calling `change`. */
  async run<T>(
    name: string,
    call: QueuedCall,
    change: () => Promise<T>,
  ): Promise<T> {
    // A call for a name that is already being changed adds no work.
    if (this.#running.has(name)) return await change();
    const { promise: woken, resolve: wake } = withResolvers();
    // If a slot is free, begin without an `await`. Otherwise, a later call for the
    // same name would overtake this call.
    if (!this.#slots.mayBegin(wake)) await this.#wait(call, woken, wake);
    const begunAt = this.#clock.now();
    this.#slots.begin(wake, STUCK_MS);
    this.#running.add(name);
    const done = change();
    // The hosts continue a change whose caller has given up, so it keeps its slot.
    const continued = () => this.#untilSettled(name, begunAt + STUCK_MS);
    void done.catch(continued).catch(noop).then(() => {
      const ms = this.#clock.now() - begunAt;
      if (ms < STUCK_MS) this.#latestMs = ms;
      this.#running.delete(name);
      this.#slots.end(wake);
    });
    return await done;
  }

  async #wait(
    { action, deadline, signal }: QueuedCall,
    woken: Promise<void>,
    wake: () => void,
  ): Promise<void> {
    const clock = this.#clock;
    const reason =
      "too many other groups are being created or deleted. Retry later, or allow a longer timeout";
    const overloaded = () =>
      actionError("overloaded", action, reason, { outcome: "notAppended" });
    const waitMs = Math.max(0, deadline - clock.now()) * MAX_WAIT_RATIO;
    try {
      await within(woken, waitMs, { clock, signal }, overloaded);
      if (deadline - clock.now() < MARGIN * this.#latestMs) throw overloaded();
    } catch (error) {
      this.#slots.end(wake);
      throw error;
    }
  }
}
