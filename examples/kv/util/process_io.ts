/**
 * Access to the process: its output, its signals and its limits. Tests replace
 * the output.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import { readdirSync, readFileSync, writeSync } from "node:fs";
import process from "node:process";
import { isatty } from "node:tty";
import { pause } from "./pause.ts";
import { EXIT, ExitError } from "./exit.ts";
import { Log } from "./log.ts";
import { exitCodeFor, onSignal } from "./signals.ts";

/**
 * Number of files and sockets for the runtime, the log, snapshots and backups.
 */
const OWN_FILES = 48;
/** Minimum number of sockets for connections between members. */
const LEAST_PEER_FILES = 24;
/** Maximum number of sockets for connections between members. */
const MOST_PEER_FILES = 1_536;
/**
 * Maximum number of connections that wait to be accepted. Deno accepts all
 * waiting connections at once, before the server can close any. So each waiting
 * connection needs a file descriptor.
 */
const MOST_WAITING = 511;
/**
 * The process must be allowed to open at least this many files. With a lower
 * limit, too few clients could connect.
 */
const LEAST_FILES = 96;
/** Maximum number of client connections. More would use too much memory. */
const MOST_CLIENTS = 10_000;

/** The output of the process. */
export interface ProcessIo {
  /** Writes a line to standard output. Lines are never dropped. */
  out(line: string): void;
  /**
   * Writes raw bytes to standard output. Do not combine this with `out`: the
   * bytes may overtake the lines.
   */
  readonly write: WriteBytes;
  /**
   * Writes a line to standard error without blocking. If the reader is too
   * slow, lines are dropped and counted.
   */
  err(line: string): void;
  /**
   * Replaces the last line of the terminal, to show progress. Absent if standard
   * error is not a terminal.
   */
  readonly bar?: ((text: string) => void) | undefined;
  /** True if people read standard output on a terminal. */
  readonly isTerminal?: boolean | undefined;
  /** The log of a server. Writes its lines with `err`. */
  readonly log: Log;
  /** Number of lines that `err` has dropped. */
  readonly droppedLines: number;
  /**
   * Why `out` could not write a line, for example because the disk is full.
   * `undefined` if it wrote all lines, or if the reader has closed the pipe.
   */
  readonly outputError?: unknown;
  /** Resolves once all lines are written, or after `limitMs`. */
  written(limitMs?: number): Promise<void>;
}

/**
 * Writes bytes in the background. Rejects if the reader has closed the pipe.
 */
export type WriteBytes = (bytes: Uint8Array) => Promise<void>;

/** Maximum number of characters that wait for standard error. */
const MAX_WAITING_LENGTH = 64 << 10;
/** Delay before another write to a full pipe. */
const FULL_PIPE_MS = 50;
/** A longer line would wrap on most terminals, and could not be replaced. */
const MAX_BAR_LENGTH = 79;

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
  /** The first error of a write. */
  #failure: unknown;
  /** Dropped lines that are not reported yet. */
  #unreported = 0;

  /**
   * Writes lines with `write`, one call at a time. Drops a line if the waiting
   * lines would then have more than `maxLength` characters in total. If no
   * other line is waiting, accepts a line of any length. `format` returns the
   * line that reports dropped lines.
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

  /** Number of dropped lines. */
  get dropped(): number {
    return this.#dropped;
  }

  /** The first error of a write, unless the reader has closed the pipe. */
  get failure(): unknown {
    return isClosedPipe(this.#failure) ? undefined : this.#failure;
  }

  /** Writes a line, or drops it if too many characters wait. */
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
        await this.#write(Buffer.from(`${lines.join("\n")}\n`));
        this.#reportDropped();
      } catch (error) {
        // The reader may have closed the pipe, as in `kv serve | head`. Keep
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
  return error instanceof Error && "code" in error && error.code === "EPIPE";
}

const writeOutput = writerOf("stdout");
const output = new LineWriter(writeOutput, Infinity);
const errors = new LineWriter(
  writerOf("stderr"),
  MAX_WAITING_LENGTH,
  (message) => log.format("warn", message),
);
const log = new Log((line) => errors.line(line));

/** Output of the real process. */
export const processIo: ProcessIo = {
  out: (line) => output.line(line),
  write: writeOutput,
  err: (line) => errors.line(line),
  bar: isatty(2) ? drawBar : undefined,
  isTerminal: isatty(1),
  log,
  get droppedLines() {
    return errors.dropped;
  },
  get outputError() {
    return output.failure;
  },
  async written(limitMs) {
    const all = Promise.all([output.written(), errors.written()]);
    if (limitMs === undefined) return void await all;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise((resolve) => {
      timer = setTimeout(resolve, limitMs);
    });
    await Promise.race([all, late]);
    clearTimeout(timer);
  },
};

function drawBar(text: string): void {
  try {
    writeSync(2, `\r\x1b[K${text.slice(0, MAX_BAR_LENGTH)}`);
  } catch {
    // The terminal accepts no output at the moment. The next text will replace
    // this text anyway.
  }
}

/**
 * Writes to a standard stream without blocking. On Deno, `process.stderr`
 * blocks the whole process while a pipe is full, so this uses Deno's own
 * stream.
 */
function writerOf(name: "stdout" | "stderr"): WriteBytes {
  if ("Deno" in globalThis) {
    return async (bytes) => {
      for (let at = 0; at < bytes.length;) {
        at += await writeSome(name, bytes.subarray(at));
      }
    };
  }
  const stream = process[name];
  // Each write reports its own error. But without a listener, the "error" event
  // would end the process.
  stream.on("error", () => {});
  return (bytes) =>
    new Promise((resolve, reject) => {
      stream.write(bytes, (error) => {
        if (error) reject(error);
        else resolve();
      });
    });
}

async function writeSome(
  name: "stdout" | "stderr",
  bytes: Uint8Array,
): Promise<number> {
  try {
    return await Deno[name].write(bytes);
  } catch (error) {
    // The pipe is full, and another process that shares it has made it
    // non-blocking.
    if (!(error instanceof Deno.errors.WouldBlock)) throw error;
    await pause(FULL_PIPE_MS);
    return 0;
  }
}

/** Returns the maximum number of open files and sockets of this process. */
export function openFileLimit(): number {
  let text: string | undefined;
  try {
    const limits = readFileSync("/proc/self/limits", "utf8");
    text = /^Max open files +(\S+)/m.exec(limits)?.[1];
  } catch {
    // Only Linux has this file. On other systems, ask a shell, which inherits
    // the limit.
    text = spawnSync("sh", ["-c", "ulimit -n"], { encoding: "utf8" }).stdout;
  }
  const limit = Number.parseInt(text ?? "", 10);
  return Number.isNaN(limit) ? Infinity : limit;
}

/**
 * Returns the number of open files and sockets of this process, or NaN if the
 * system does not report the number.
 */
export function openFileCount(): number {
  try {
    // Reading the directory needs one more file.
    return readdirSync("/proc/self/fd").length - 1;
  } catch {
    return NaN;
  }
}

/**
 * Resolves with the reason to stop: a signal, or the end of standard input if
 * `withStdin` is set. A second signal ends the process immediately. The exit
 * code is then 128 plus the signal number, as in a shell.
 */
export function stopRequested(options: {
  readonly withStdin: boolean;
}): Promise<string> {
  return new Promise((resolve) => {
    let isStopping = false;
    for (const signal of ["SIGINT", "SIGTERM"] as const) {
      onSignal(signal, () => {
        if (isStopping) process.exit(exitCodeFor(signal));
        isStopping = true;
        resolve(signal);
      });
    }
    if (!options.withStdin) return;
    process.stdin.on("end", () => resolve("end of standard input"));
    process.stdin.on("error", () => resolve("end of standard input"));
    process.stdin.on("close", () => resolve("end of standard input"));
    process.stdin.resume();
  });
}

/** Maximum number of connections of each kind. */
export interface FileShares {
  readonly clients: number;
  /** Clients of etcd. */
  readonly etcd: number;
  /** Limit for client connections that the server has not accepted yet. */
  readonly waiting: number;
  readonly peers: number;
}

/**
 * Returns how many connections of each kind fit into the limit of open files.
 * Reserves `OWN_FILES` files for other purposes.
 *
 * @throws {ExitError} If the limit is too low.
 */
export function shareFiles(withEtcd: boolean): FileShares {
  const limit = openFileLimit();
  if (limit < LEAST_FILES) {
    throw new ExitError(
      EXIT.failed,
      `Cannot start: the process may open only ${limit} files, expected at least ${LEAST_FILES} (see ulimit -n)`,
    );
  }
  const eighth = Math.floor(limit / 8);
  const peers = Math.min(Math.max(eighth, LEAST_PEER_FILES), MOST_PEER_FILES);
  const waiting = Math.min(eighth, MOST_WAITING);
  const all = Math.min(limit - OWN_FILES - peers - waiting, MOST_CLIENTS);
  const etcd = withEtcd ? Math.floor(all / 4) : 0;
  return { clients: all - etcd, etcd, waiting, peers };
}
