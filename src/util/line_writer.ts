/**
 * Writes to the standard streams without blocking the event loop. Otherwise a
 * slow log consumer could make a member miss its heartbeats.
 *
 * @module
 */
import { noop } from "./tasks.ts";
import { sleep } from "./timers.ts";
import { isInstance } from "./realm.ts";
import { isWorkerd } from "./runtime.ts";

/**
 * Writes text in the background, after that of earlier calls. Rejects if the
 * reader has closed the pipe.
 */
export type WriteText = (text: string) => Promise<void>;

/** Maximum number of characters buffered for standard error. */
export const MAX_WAITING_LENGTH: number = 64 << 10;
/** Delay before another write to a full pipe. */
const FULL_PIPE_MS = 50;

/**
 * Writes lines in order and in the background. A reader that stops reading does
 * not block the process.
 */
export class LineWriter {
  readonly #write: WriteText;
  readonly #maxLength: number;
  readonly #format: (message: string) => string;
  /** Length of the lines that are not written yet. */
  #waitingLength = 0;
  #written: Promise<unknown> = Promise.resolve();
  #dropped = 0;
  /** The first write error. */
  #failure: unknown;
  /** Dropped lines that are not reported yet. */
  #unreported = 0;

  /**
   * Lines that would grow the backlog beyond `maxLength` characters are
   * dropped, unless the backlog is empty. `format` builds the line that reports
   * the drops.
   */
  constructor(
    write: WriteText,
    maxLength: number,
    format: (message: string) => string = (message) => message,
  ) {
    this.#write = write;
    this.#maxLength = maxLength;
    this.#format = format;
  }

  get dropped(): number {
    return this.#dropped;
  }

  /** The first write error, not counting a closed pipe. */
  get failure(): unknown {
    return isClosedPipe(this.#failure) ? undefined : this.#failure;
  }

  /** Writes a line, or drops it if the backlog is full. */
  line(text: string): void {
    const length = this.#waitingLength + text.length;
    if (this.#waitingLength > 0 && length > this.#maxLength) this.#drop();
    else this.#written = this.#send(`${text}\n`, this.#written);
  }

  /** Resolves once all lines are written or dropped. */
  async written(): Promise<void> {
    do await this.#written; while (this.#waitingLength > 0);
  }

  async #send(text: string, earlier: Promise<unknown>): Promise<void> {
    this.#waitingLength += text.length;
    try {
      // Do not wait for earlier lines, because the process may be about to crash.
      await this.#write(text).finally(() => this.#waitingLength -= text.length);
      if (this.#waitingLength === 0) this.#reportDropped();
    } catch (error) {
      // The reader may have closed the pipe, as in `program | head`.
      this.#failure ??= error;
      this.#drop();
    }
    await earlier;
  }

  #drop(): void {
    this.#dropped++;
    this.#unreported++;
  }

  #reportDropped(): void {
    if (this.#unreported === 0) return;
    this.line(this.#format(
      `dropped ${this.#unreported} log lines: standard error was not read in time`,
    ));
    this.#unreported = 0;
  }
}

/** Returns true if a write failed because nobody reads the pipe any more. */
export function isClosedPipe(error: unknown): boolean {
  return isInstance(error, Error) && "code" in error && error.code === "EPIPE";
}

/** A standard stream of Deno. */
interface DenoStream {
  write(bytes: Uint8Array): Promise<number>;
}

/** A standard stream of Node or Bun. */
interface NodeStream {
  on(event: "error", listener: () => void): void;
  write(text: string, as: "utf8", done: (error?: Error | null) => void): void;
}

/** Returns false in browsers and on most edge runtimes. */
export function hasStandardError(): boolean {
  // `nodejs_compat` imitates the stream, but logs its lines without their level.
  if (isWorkerd()) return false;
  const runtime = Reflect.get(globalThis, "Deno") ??
    Reflect.get(globalThis, "process");
  return typeof runtime?.stderr?.write === "function";
}

/**
 * Writes to a standard stream without blocking. On Deno, `process.stderr`
 * blocks the whole process while a pipe is full, so this uses Deno's own
 * stream.
 */
export function createStreamWriter(name: "stdout" | "stderr"): WriteText {
  const own: DenoStream | undefined = Reflect.get(globalThis, "Deno")?.[name];
  if (own !== undefined) {
    let last: Promise<void> = Promise.resolve();
    return (text) => last = last.catch(noop).then(() => writeAll(own, text));
  }
  const stream: NodeStream = Reflect.get(globalThis, "process")[name];
  // Each write reports its own error, but without a listener, the "error" event
  // would end the process.
  stream.on("error", noop);
  // PM2 replaces `write` with a function that takes only this form of the call.
  return (text) =>
    new Promise((resolve, reject) => {
      stream.write(text, "utf8", (error) => error ? reject(error) : resolve());
    });
}

async function writeAll(stream: DenoStream, text: string): Promise<void> {
  for (let rest = new TextEncoder().encode(text); rest.length > 0;) {
    try {
      rest = rest.subarray(await stream.write(rest));
    } catch (error) {
      // The pipe is full, and another process that shares it has made it
      // non-blocking.
      if (!isInstance(error, Error) || error.name !== "WouldBlock") throw error;
      await sleep(FULL_PIPE_MS);
    }
  }
}
