/**
 * Macrotasks on all runtimes.
 *
 * @module
 */

/**
 * Returns a function that runs callbacks in a later macrotask. Prefers
 * `setImmediate`, because its callbacks run directly after the runtime has
 * polled the sockets. A turn can then process everything that has arrived.
 * `setImmediate` is not a web standard, so it may be missing.
 */
export function scheduler(): (callback: () => void) => void {
  const immediate: unknown = Reflect.get(globalThis, "setImmediate");
  if (typeof immediate === "function") {
    return (callback) => {
      immediate(callback);
    };
  }
  return channelScheduler();
}

/** Schedules with a message channel, for browsers and workers. */
function channelScheduler(): (callback: () => void) => void {
  const { port1, port2 } = new MessageChannel();
  const waiting: (() => void)[] = [];
  port1.onmessage = () => waiting.shift()?.();
  return (callback) => {
    waiting.push(callback);
    port2.postMessage(null);
  };
}
