/**
 * Observes Durable Objects from inside workerd, where all of them share one global
 * scope. Reading the counts wakes no object.
 */

/** What the objects have done since workerd started. */
export const counts = {
  constructors: 0,
  sockets: 0,
  messages: 0,
  timers: 0,
  alarms: 0,
};

const { setTimeout: realSetTimeout } = globalThis;
Reflect.set(
  globalThis,
  "setTimeout",
  (callback: () => void, ms: number) =>
    realSetTimeout(() => {
      counts.timers++;
      callback();
    }, ms),
);

const { send } = WebSocket.prototype;
WebSocket.prototype.send = function (data): void {
  counts.messages++;
  send.call(this, data);
};
