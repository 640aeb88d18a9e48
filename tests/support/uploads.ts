/** The two ways in which HTTP/1.1 delimits the body of a request. */
import { Buffer } from "node:buffer";
import { parseAddress } from "../../transports/link/channel.ts";
import { RawClient } from "./raw_client.ts";

export const FRAMINGS = ["Content-Length", "chunked encoding"] as const;
export type Framing = typeof FRAMINGS[number];

/** Returns the options with which `fetch` sends a body. */
export function framed(
  framing: Framing,
  body: string | Uint8Array<ArrayBuffer>,
): RequestInit {
  if (framing === "Content-Length") return { body };
  const bytes = new Uint8Array(Buffer.from(body));
  const middle = Math.floor(bytes.length / 2);
  const stream = new ReadableStream({
    start(controller) {
      if (middle > 0) controller.enqueue(bytes.subarray(0, middle));
      if (bytes.length > 0) controller.enqueue(bytes.subarray(middle));
      controller.close();
    },
  });
  return { body: stream, duplex: "half" } as RequestInit;
}

/**
 * Sends a request without the last byte or chunk of its body, and ends the
 * connection. Resolves when the server has closed it too.
 *
 * @param head The request line, such as `PUT /key`, and any headers.
 */
export async function sendCutShort(
  address: string,
  framing: Framing,
  [line, ...headers]: readonly string[],
  body: string | Uint8Array,
): Promise<void> {
  const size = Buffer.byteLength(body);
  const head = [`${line} HTTP/1.1`, "host: localhost", ...headers, ""];
  const parts = framing === "Content-Length"
    ? [`content-length: ${size + 1}\r\n\r\n`, body]
    : [
      `transfer-encoding: chunked\r\n\r\n${size.toString(16)}\r\n`,
      body,
      "\r\n",
    ];
  const client = new RawClient({ address: parseAddress(address) });
  await client.send(head.join("\r\n"), ...parts).finish().closed;
}
