/**
 * Reads the body of a response.
 *
 * @module
 */
import { addOnAbort, removeOnAbort } from "./aborts.ts";
import { noop } from "./tasks.ts";

/** Limits the wait for one chunk. */
export type LimitRead = <T>(read: Promise<T>) => Promise<T>;

/**
 * Yields the chunks of a body, and cancels it if the iteration ends early. Some
 * browsers cannot iterate over a stream.
 *
 * @param signal Cancels the body at once, and fails the iteration. Aborting a request
 * is not enough: a custom `fetch` may ignore that, and Deno sometimes does.
 */
export async function* readChunks(
  body: ReadableStream<Uint8Array>,
  signal: AbortSignal | undefined,
  limit: LimitRead = (read) => read,
): AsyncGenerator<Uint8Array, void, undefined> {
  const reader = body.getReader();
  const cancel = () => reader.cancel().catch(noop);
  if (signal !== undefined) addOnAbort(signal, cancel);
  try {
    while (!signal?.aborted) {
      const { done, value } = await limit(reader.read());
      signal?.throwIfAborted();
      if (done) return;
      yield value;
    }
    throw signal.reason;
  } finally {
    if (signal !== undefined) removeOnAbort(signal, cancel);
    cancel();
  }
}
