/**
 * Carries a response in parts from a member to its client.
 *
 * Runtimes differ in how many microtasks a stream takes, so each read and each
 * delivery has an event of its own, and the relay polls for the next part.
 *
 * @module
 */
import type { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import type { SimProcess } from "../../../../src/simulator/platform/process.ts";
import { noop } from "../../../../src/util/tasks.ts";

const POLL_MS = 10;

interface RelayOptions {
  /** The process that responds. */
  readonly process: SimProcess;
  readonly time: VirtualTime;
  /** Returns how long the next part travels, or `undefined` to break the connection. */
  readonly drawDelay: () => number | undefined;
  readonly onDelivery?: (bytes: Uint8Array) => void;
}

/** Like a proxy, it reads to the end even if the client has left. */
export function relayParts(
  response: Response,
  { drawDelay, onDelivery, process, time }: RelayOptions,
): Response {
  const reader = (response.body as ReadableStream<Uint8Array>).getReader();
  let stream: ReadableStreamDefaultController<Uint8Array> | undefined;
  let lastAt = 0;
  const later = (ms: number, run: () => void) =>
    time.later(ms, { type: "http" }, run);
  const deliver = (delayMs: number, run: () => void) => {
    lastAt = Math.max(lastAt, time.now + delayMs);
    later(lastAt - time.now, () => stream && run());
  };
  const relayNext = () => {
    let next: ReadableStreamReadResult<Uint8Array> | undefined;
    process.enter(() =>
      void reader.read().then((it) => next = it, (error) => time.fail(error))
    );
    later(0, function poll() {
      if (!next && !process.isOver) return later(POLL_MS, poll);
      const [delayMs, bytes] = [drawDelay(), next?.value];
      if (bytes === undefined || delayMs === undefined) {
        process.enter(() => void reader.cancel().catch(noop));
        return deliver(delayMs ?? 0, () => stream?.close());
      }
      deliver(delayMs, () => {
        onDelivery?.(bytes);
        stream?.enqueue(bytes);
      });
      later(0, relayNext);
    });
  };
  later(0, relayNext);
  const body = new ReadableStream<Uint8Array>({
    start: (it) => void (stream = it),
    cancel: () => stream = undefined,
  });
  return new Response(body, { headers: response.headers });
}
