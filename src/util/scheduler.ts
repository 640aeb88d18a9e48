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
  // workerd delivers port messages as microtasks, and garbage-collects a port that
  // is only listening. Unlike browsers, it does not delay nested timers.
  if (
    Reflect.get(globalThis, "navigator")?.userAgent === "Cloudflare-Workers"
  ) {
    return (callback) => void setTimeout(callback, 0);
  }
  const immediate: unknown = Reflect.get(globalThis, "setImmediate");
  if (typeof immediate === "function") {
    return (callback) => {
      immediate(callback);
    };
  }
  return channelScheduler();
}

/** Schedules with a message channel, for browsers. */
function channelScheduler(): (callback: () => void) => void {
  const { port1, port2 } = new MessageChannel();
  const waiting: (() => void)[] = [];
  port1.onmessage = () => waiting.shift()?.();
  return (callback) => {
    waiting.push(callback);
    port2.postMessage(null);
  };
}
