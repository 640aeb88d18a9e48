/**
 * Converts HTTP/2 calls to standard `Request`s.
 *
 * @module
 */
import type { CallHandler } from "./http2/connection.ts";
import type { Headers } from "./http2/hpack.ts";

/**
 * Returns a standard request, or `undefined` if the headers are not valid. Only
 * requests with the method `POST` get their body.
 */
export function toRequest(
  headers: Headers,
): { readonly request: Request | undefined; readonly handler: CallHandler } {
  const method = headers.get(":method") ?? "GET";
  const { body, handler } = createBody();
  const fields = [...headers].filter(([name]) => !name.startsWith(":"));
  const init = { method, headers: Object.fromEntries(fields) };
  const withBody = { ...init, body, duplex: "half" };
  let request: Request | undefined;
  try {
    const url = `http://localhost${headers.get(":path")}`;
    request = new Request(url, method === "POST" ? withBody : init);
  } catch {
    // The caller responds with 400.
  }
  if (method !== "POST" || request === undefined) void body.cancel();
  return { request, handler };
}

/** Converts the body of a call to a stream. */
function createBody(): {
  readonly body: ReadableStream<Uint8Array>;
  readonly handler: CallHandler;
} {
  let isOver = false;
  /** Resolves when the stream wants more. */
  let reading: Promise<void> | undefined;
  let resume = () => {};
  let source: ReadableStreamDefaultController<Uint8Array> | undefined;
  const body = new ReadableStream<Uint8Array>({
    start(controller) {
      source = controller;
    },
    pull: () => resume(),
    // The response may still follow, so accept and ignore the rest.
    cancel() {
      isOver = true;
      resume();
    },
  });
  const handler: CallHandler = {
    async data(bytes) {
      if (isOver) return;
      reading ??= new Promise((resolve) => {
        resume = () => {
          reading = undefined;
          resolve();
        };
      });
      const read = reading;
      source?.enqueue(bytes);
      await read;
    },
    end() {
      if (!isOver) source?.close();
      isOver = true;
    },
    close() {
      if (!isOver) source?.error(new Error("The request was cancelled"));
      isOver = true;
    },
  };
  return { body, handler };
}
