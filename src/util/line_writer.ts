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
 * Writes bytes in the background. Rejects if the reader has closed the pipe.
 */
export type WriteBytes = (bytes: Uint8Array) => Promise<void>;

/** Maximum number of characters buffered for standard error. */
export const MAX_WAITING_LENGTH: number = 64 << 10;
/** Delay before another write to a full pipe. */
const FULL_PIPE_MS = 50;

/**
 * Writes lines in order and in the background. A reader that stops reading does
 * not block the process.
 */
export class LineWriter {
  readonly #write: WriteBytes;
  readonly #maxLength: number;
  readonly #format: (message: string) => string;
  #waiting: string[] = [];
  /** Sum of the lengths of `#waiting`. */
  #waitingLength = 0;
  /**
   * Settles when all lines are written. `undefined` while nothing is being
   * written.
   */
  #writing: Promise<void> | undefined;
  #dropped = 0;
  /** The first write error. */
  #failure: unknown;
  /** Dropped lines that are not reported yet. */
  #unreported = 0;

  /**
   * Calls `write` serially. Lines that would grow the backlog beyond
   * `maxLength` characters are dropped, unless the backlog is empty. `format`
   * builds the line that reports the drops.
   */
  constructor(
    write: WriteBytes,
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
    if (this.#waiting.length > 0 && length > this.#maxLength) this.#drop(1);
    else this.#add(text);
    this.#writing ??= this.#writeAll();
  }

  /** Resolves once all lines are written or dropped. */
  async written(): Promise<void> {
    await this.#writing;
  }

  async #writeAll(): Promise<void> {
    while (this.#waiting.length > 0) {
      const lines = this.#waiting;
      this.#waiting = [];
      this.#waitingLength = 0;
      try {
        await this.#write(new TextEncoder().encode(`${lines.join("\n")}\n`));
        this.#reportDropped();
      } catch (error) {
        // The reader may have closed the pipe, as in `program | head`. Keep
        // running.
        this.#failure ??= error;
        this.#drop(lines.length);
      }
    }
    this.#writing = undefined;
  }

  #add(text: string): void {
    this.#waiting.push(text);
    this.#waitingLength += text.length;
  }

  #drop(count: number): void {
    this.#dropped += count;
    this.#unreported += count;
  }

  #reportDropped(): void {
    if (this.#unreported === 0) return;
    this.#add(this.#format(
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
  write(bytes: Uint8Array, done: (error?: Error | null) => void): void;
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
export function createStreamWriter(name: "stdout" | "stderr"): WriteBytes {
  const own: DenoStream | undefined = Reflect.get(globalThis, "Deno")?.[name];
  if (own !== undefined) {
    return async (bytes) => {
      for (let at = 0; at < bytes.length;) {
        at += await writeSome(own, bytes.subarray(at));
      }
    };
  }
  const stream: NodeStream = Reflect.get(globalThis, "process")[name];
  // Each write reports its own error, but without a listener, the "error" event
  // would end the process.
  stream.on("error", noop);
  return (bytes) =>
    new Promise((resolve, reject) => {
      stream.write(bytes, (error) => {
        if (error) reject(error);
        else resolve();
      });
    });
}

async function writeSome(
  stream: DenoStream,
  bytes: Uint8Array,
): Promise<number> {
  try {
    return await stream.write(bytes);
  } catch (error) {
    // The pipe is full, and another process that shares it has made it
    // non-blocking.
    if (!(isInstance(error, Error) && error.name === "WouldBlock")) throw error;
    await sleep(FULL_PIPE_MS);
    return 0;
  }
}
