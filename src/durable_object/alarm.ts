/**
 * Decides when the platform must wake an object. Hibernation, a crash or a
 * deployment cancels all of an object's timers; only its alarm survives.
 *
 * @module
 */
import type { Clock } from "../util/clock.ts";
import { noop } from "../util/tasks.ts";
import type { AlarmStorage } from "./platform.ts";

type WakeUp = Parameters<Required<Clock>["planWakeUp"]>[0];

/**
 * Alarm interval for an object that must stay awake. The alarms restart it
 * after a crash, and prevent eviction while it gets no requests.
 */
const WATCHDOG_MS = 10_000;
/**
 * Objects wake this long before their work is due, to elect a leader in time.
 */
const HEAD_START_MS = 3_000;

/** The alarm of one object. */
export class Alarm {
  readonly #storage: AlarmStorage;
  readonly #clock: Clock;
  /** The wall-clock time of the stored alarm, or `Infinity`. */
  #at: number;
  /** The member's latest wake-up request. */
  #wakeUp: WakeUp | undefined;
  #staysAwake = false;

  constructor(storage: AlarmStorage, clock: Clock, storedAt: number | null) {
    this.#storage = storage;
    this.#clock = clock;
    this.#at = storedAt ?? Infinity;
  }

  /** Implements `planWakeUp` of the member's clock. */
  plan(wakeUp: WakeUp): boolean {
    this.#wakeUp = wakeUp;
    const { delayMs, isPersistent, isProvisional } = wakeUp;
    const sleepMs = delayMs - HEAD_START_MS;
    const mayHibernate = !this.#staysAwake &&
      (delayMs === Infinity || isPersistent && sleepMs > WATCHDOG_MS);
    const at = this.#clock.wallNow() + (mayHibernate ? sleepMs : WATCHDOG_MS);
    // Each change is a billed write, so keep an alarm that is nearly right.
    const isLate = this.#at > at + HEAD_START_MS / 3;
    const isEarly = this.#at < at - WATCHDOG_MS;
    if (isLate || isEarly && !isProvisional) this.#set(at);
    return mayHibernate;
  }

  /**
   * Called when the alarm fires. Re-arms it as a fallback, because a member
   * without a leader cannot schedule its next wake-up.
   */
  ring(): void {
    this.#set(this.#clock.wallNow() + WATCHDOG_MS);
    this.#wakeUp?.check();
  }

  /** From now on, restarts the object after a crash even if its machine is idle. */
  stayAwake(): void {
    this.#staysAwake = true;
    this.ring();
  }

  /** Clears the alarm of a member that will never run again. */
  cancel(): void {
    this.#set(Infinity);
  }

  #set(at: number): void {
    this.#at = at;
    const write = at === Infinity
      ? this.#storage.deleteAlarm()
      : this.#storage.setAlarm(Math.ceil(at));
    // The platform holds back all output until the write is durable, and resets
    // the object if it fails.
    write.catch(noop);
  }
}
