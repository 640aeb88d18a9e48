/**
 * A client for server-sent events, for tests of watches.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";

/** A server-sent event. Its data is parsed as JSON. */
export interface ServerEvent {
  readonly type: string;
  readonly id?: number;
  readonly data: unknown;
}

/** Reads the events of one response. */
export class EventReader {
  readonly #reader: ReadableStreamDefaultReader<Uint8Array>;
  readonly #decoder = new TextDecoder();
  /** Received text that is not parsed yet. */
  #rest = "";
  /** Id of the last received event. Browsers send it when they reconnect. */
  lastId = "";

  /** Takes over the body of a successful response. */
  constructor({ body, headers, status }: Response) {
    assertEquals(status, 200);
    assertEquals(headers.get("content-type"), "text/event-stream");
    assert(body !== null);
    this.#reader = body.getReader();
  }

  /** Returns the next event, or `undefined` at the end of the stream. */
  async next(): Promise<ServerEvent | undefined> {
    for (;;) {
      const block = await this.#block();
      if (block === undefined) return undefined;
      const event = this.#parse(block);
      if (event !== undefined) return event;
    }
  }

  /** Disconnects. */
  async cancel(): Promise<void> {
    await this.#reader.cancel();
  }

  /** Returns the lines before the next empty line. */
  async #block(): Promise<string | undefined> {
    for (;;) {
      const end = this.#rest.indexOf("\n\n");
      if (end >= 0) {
        const block = this.#rest.slice(0, end);
        this.#rest = this.#rest.slice(end + 2);
        return block;
      }
      const { done, value } = await this.#reader.read();
      if (done) {
        assertEquals(this.#rest, "", "the stream ends within an event");
        return undefined;
      }
      this.#rest += this.#decoder.decode(value, { stream: true });
    }
  }

  #parse(block: string): ServerEvent | undefined {
    let type = "message";
    let data: string | undefined;
    let id: number | undefined;
    for (const line of block.split("\n")) {
      const colon = line.indexOf(":");
      const value = line.slice(colon + 1).replace(/^ /, "");
      switch (line.slice(0, colon)) {
        case "": // A comment.
          break;
        case "event":
          type = value;
          break;
        case "data":
          data = value;
          break;
        case "id":
          this.lastId = value;
          id = Number(value);
          break;
        default:
          throw new Error(`Cannot read the line ${JSON.stringify(line)}`);
      }
    }
    if (data === undefined) return undefined;
    const parsed: unknown = JSON.parse(data);
    return id === undefined
      ? { type, data: parsed }
      : { type, id, data: parsed };
  }
}
