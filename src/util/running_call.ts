/**
 * Publishes which application code a thread is running, for the watchdog in
 * `member/watchdog.ts`.
 *
 * @module
 */

/** One thread's running call, in memory that the watchdog's thread shares. */
export interface CallSlot {
  /** One element: 0 between calls. A call starts at 1, and the watchdog adds to it. */
  readonly busyMs: Int32Array;
  /** UTF-16, terminated by a zero unless it fills the array. */
  readonly name: Uint16Array;
}

interface CallSlots {
  /** Set if this thread is watched. */
  own?: CallSlot | undefined;
  readonly workers: Set<CallSlot>;
  /** True once the process has code that {@linkcode runWatched} will run. */
  isWatchable?: boolean;
  onWatchable?: () => void;
}

const MAX_NAME_LENGTH = 256;
/** Global, so that reloading the modules does not start another watchdog. */
const SLOTS = Symbol.for("@balsa/raft/call-slots");

export function getCallSlots(): CallSlots {
  return (globalThis as { [SLOTS]?: CallSlots })[SLOTS] ??= {
    workers: new Set(),
  };
}

export function createCallSlot(): CallSlot {
  return {
    busyMs: new Int32Array(new SharedArrayBuffer(4)),
    name: new Uint16Array(new SharedArrayBuffer(2 * MAX_NAME_LENGTH)),
  };
}

/** Call this early: a thread cannot start a watchdog while it is stuck. */
export function expectWatchedCalls(): void {
  const slots = getCallSlots();
  if (slots.isWatchable) return;
  slots.isWatchable = true;
  slots.onWatchable?.();
}

/** Replaces any earlier listener that is still waiting. */
export function onceWatchable(listener: () => void): void {
  const slots = getCallSlots();
  if (slots.isWatchable) listener();
  else slots.onWatchable = listener;
}

/** Runs application code. Nested calls count as part of the outermost one. */
export function runWatched<T>(name: string, work: () => T): T {
  const slot = getCallSlots().own;
  if (slot === undefined || Atomics.load(slot.busyMs, 0) > 0) return work();
  for (let at = 0; at < name.length; at++) slot.name[at] = name.charCodeAt(at);
  slot.name[name.length] = 0;
  Atomics.store(slot.busyMs, 0, 1);
  try {
    return work();
  } finally {
    Atomics.store(slot.busyMs, 0, 0);
  }
}
