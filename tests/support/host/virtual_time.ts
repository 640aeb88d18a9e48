/**
 * Fake timers that advance by themselves, for code that takes no `Clock`. Time
 * passes only while the event loop turns, so a paused or overloaded computer
 * cannot cause an election, expire a lease or time out a request.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { getRealTime } from "../../../src/util/real_time.ts";
import { ManualClock } from "./manual_clock.ts";

/** Options of {@linkcode startVirtualTime}. */
export interface VirtualTimeOptions {
  /**
   * Set this if the test waits for sockets, files or processes. It keeps virtual
   * time from running faster than real time, so that their I/O does not time out.
   */
  readonly realIo?: boolean | undefined;
}

/** Virtual duration of one turn of the event loop. */
const TURN_MS = 1;
/** With `realIo`, the most that the clock advances in one turn. */
const MAX_TURN_MS = 5;

const real = {
  clearTimeout,
  now: performance.now.bind(performance),
  setTimeout: setTimeout.bind(globalThis),
};

/** One entry for each start that has not been stopped. */
const users = new Set<VirtualTimeOptions>();
let uninstall: (() => void) | undefined;
let current: ManualClock | undefined;

/**
 * Replaces the global timers, `performance.now`, `Date.now` and
 * `AbortSignal.timeout`. Overlapping calls share one clock.
 *
 * @returns A function that releases the clock. Once every caller has released
 *   it, the globals are restored and pending timers are discarded.
 */
export function startVirtualTime(
  { realIo }: VirtualTimeOptions = {},
): () => void {
  const user = { realIo };
  users.add(user);
  if (users.size === 1) uninstall = install();
  return () => {
    if (users.delete(user) && users.size === 0) uninstall?.();
  };
}

/** Calls {@linkcode startVirtualTime} for the duration of `test`. */
export async function withVirtualTime(
  test: () => Promise<void>,
  options?: VirtualTimeOptions,
): Promise<void> {
  const stop = startVirtualTime(options);
  try {
    await test();
  } finally {
    stop();
  }
}

/** Lets virtual time pass at once, as a handler that blocks the thread does. */
export function spend(ms: number): void {
  current?.skip(ms);
}

function install(): () => void {
  const clock = current = new ManualClock();
  clock.skip(Math.ceil(real.now()));
  clock.wallOffset = Date.now() - clock.now();
  const set =
    ({ repeats }: { repeats: boolean }) =>
    (callback: (...args: unknown[]) => void, ms = 0, ...args: unknown[]) =>
      new Timeout(clock, { callback: () => callback(...args), ms, repeats });
  const clear = (timer: Timeout | number | undefined) => {
    if (timer instanceof Timeout) timer.close();
    else real.clearTimeout.call(globalThis, timer);
  };
  const cleanups = [
    replace(globalThis, "setTimeout", set({ repeats: false })),
    replace(globalThis, "setInterval", set({ repeats: true })),
    replace(globalThis, "clearTimeout", clear),
    replace(globalThis, "clearInterval", clear),
    replace(performance, "now", () => clock.now()),
    replace(Date, "now", () => Math.floor(clock.wallNow())),
    replace(AbortSignal, "timeout", (ms: number) => {
      const controller = new AbortController();
      const reason = new DOMException("Signal timed out", "TimeoutError");
      clock.setTimer(() => controller.abort(reason), ms);
      return controller.signal;
    }),
    // `connect` and `startTestCluster` ignore fake timers by using their own copy of the globals.
    ...Object.entries({
      Date: { now: Date.now },
      performance: { now: performance.now },
      setTimeout,
      clearTimeout,
    })
      .map(([name, value]) => replace(getRealTime(), name, value)),
    keepAdvancing(clock),
  ];
  return () => cleanups.forEach((cleanUp) => cleanUp());
}

function replace(owner: object, name: string, value: unknown): () => void {
  const original = Reflect.get(owner, name);
  Object.assign(owner, { [name]: value });
  return () => Object.assign(owner, { [name]: original });
}

function keepAdvancing(clock: ManualClock): () => void {
  let isStopped = false;
  const advanceTo = (time: number): void => {
    if (isStopped) return;
    // As in a runtime, the microtasks of a timer run before the next timer.
    if (clock.fireNext(time)) setImmediate(advanceTo, time);
    else if ([...users].some(({ realIo }) => realIo)) {
      const since = real.now();
      real.setTimeout(
        () => advanceTo(time + Math.min(real.now() - since, MAX_TURN_MS)),
        1,
      );
    } else setImmediate(advanceTo, Math.max(time + TURN_MS, clock.now()));
  };
  advanceTo(clock.now());
  return () => isStopped = true;
}

interface Schedule {
  readonly callback: () => void;
  readonly ms: number;
  readonly repeats: boolean;
}

/** Imitates the handle of a timer, whose methods Node's `fetch` also calls. */
class Timeout {
  readonly #clock: ManualClock;
  readonly #schedule: Schedule;
  #id = 0;

  constructor(clock: ManualClock, schedule: Schedule) {
    this.#clock = clock;
    this.#schedule = schedule;
    this.refresh();
  }

  refresh(): void {
    const { callback, ms, repeats } = this.#schedule;
    this.close();
    this.#id = this.#clock.setTimer(() => {
      if (repeats) this.refresh();
      callback();
    }, Math.max(ms, 1));
  }

  close(): void {
    this.#clock.clearTimer(this.#id);
  }

  ref(): this {
    return this;
  }

  unref(): this {
    return this;
  }
}
