/**
 * Listens to abort signals.
 *
 * @module
 */
import { noop } from "./tasks.ts";

/** The functions to call when a signal aborts. */
interface Watch {
  readonly functions: Set<() => void>;
  /** The only listener on the signal. It calls all of `functions`. */
  readonly listener: () => void;
}

/**
 * Each signal gets a single listener. Runtimes compare a new listener with all
 * existing ones, so one listener per call would take quadratic time.
 */
const watches = new WeakMap<AbortSignal, Watch>();

/**
 * Calls `onAbort` when the signal aborts. {@linkcode removeOnAbort} cancels
 * this.
 */
export function addOnAbort(signal: AbortSignal, onAbort: () => void): void {
  let watch = watches.get(signal);
  if (watch === undefined) {
    const functions = new Set<() => void>();
    const listener = () => functions.forEach((call) => call());
    watch = { functions, listener };
    signal.addEventListener("abort", listener);
    watches.set(signal, watch);
  }
  watch.functions.add(onAbort);
}

/** Removes a function. If it was the last one, also removes the listener. */
export function removeOnAbort(signal: AbortSignal, onAbort: () => void): void {
  const watch = watches.get(signal);
  if (watch === undefined) return;
  const { functions, listener } = watch;
  functions.delete(onAbort);
  if (functions.size > 0) return;
  signal.removeEventListener("abort", listener);
  watches.delete(signal);
}

/** See {@linkcode joinSignals}. */
export interface JoinedSignal {
  readonly signal: AbortSignal;
  /** Aborts the joined signal, but not the given ones. */
  readonly abort: (reason?: unknown) => void;
  /**
   * Removes the listeners. Call this once the signal is no longer needed, unless it
   * has aborted.
   */
  readonly release: () => void;
}

/**
 * Returns a signal that aborts as soon as any of the given signals does.
 *
 * Use this instead of `AbortSignal.any` for callers' signals, which may live as
 * long as the process: they would retain each result of `any` that still has a
 * listener. Also, some browsers that run the client have no `any`.
 */
export function joinSignals(
  ...signals: readonly (AbortSignal | undefined)[]
): JoinedSignal {
  const joined = new AbortController();
  const sources = signals.filter((signal) => signal !== undefined);
  const release = () =>
    sources.forEach((source) => removeOnAbort(source, forward));
  const abort = (reason?: unknown) => {
    release();
    joined.abort(reason);
  };
  const forward = () => abort(sources.find(({ aborted }) => aborted)?.reason);
  for (const source of sources) addOnAbort(source, forward);
  if (sources.some(({ aborted }) => aborted)) forward();
  return { signal: joined.signal, abort, release };
}

/** Settles like `work`, or rejects as soon as the signal is aborted. */
export function unlessAborted<T>(
  work: Promise<T>,
  signal: AbortSignal,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) {
      abort();
      work.then(noop, noop);
      return;
    }
    addOnAbort(signal, abort);
    const off = () => removeOnAbort(signal, abort);
    work.then(resolve, reject).then(off, off);
  });
}

/**
 * Creates a generator whose `return()` interrupts a pending `next()` instead of
 * waiting for an item that may never come.
 *
 * @param generate Creates the items. Must end or throw when its signal aborts.
 * @param outer Also aborts the signal of `generate`.
 */
export function interruptible<T>(
  generate: (signal: AbortSignal) => AsyncIterable<T>,
  outer: AbortSignal | undefined,
): AsyncGenerator<T, void, undefined> {
  const ending = new AbortController();
  async function* run(): AsyncGenerator<T, void, undefined> {
    const { release, signal } = joinSignals(ending.signal, outer);
    try {
      yield* generate(signal);
    } catch (error) {
      if (!ending.signal.aborted) throw error;
    } finally {
      release();
    }
  }
  const items = run();
  const end = items.return.bind(items);
  items.return = (value) => {
    ending.abort();
    return end(value);
  };
  return items;
}

/** Each iteration of the result is {@linkcode interruptible}. */
export function reiterable<T>(
  generate: (signal: AbortSignal) => AsyncIterable<T>,
  outer: AbortSignal | undefined,
): AsyncIterable<T> {
  return { [Symbol.asyncIterator]: () => interruptible(generate, outer) };
}

export function untilAborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) =>
    signal.aborted ? resolve() : addOnAbort(signal, resolve)
  );
}
