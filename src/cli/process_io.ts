/**
 * Process output that never blocks on a stalled reader.
 *
 * @module
 */
import { writeSync } from "node:fs";
import type { Readable } from "node:stream";
import { isatty } from "node:tty";
import { clip } from "../util/clip.ts";
import {
  createStreamWriter,
  LineWriter,
  MAX_WAITING_LENGTH,
  type WriteText,
} from "../util/line_writer.ts";
import { within } from "../util/timers.ts";

/**
 * The unescaped input and output of a program, which tests can replace.
 * Commands use it only through a `Terminal`.
 */
export interface CommandIo {
  /** Replaces standard input. */
  readonly input?: Readable & { readonly isTTY?: boolean };
  /** Writes a line to standard output. Lines are never dropped. */
  readonly out: (line: string) => void;
  /** Writes raw text to standard output, after the earlier lines of `out`. */
  readonly write: WriteText;
  /**
   * Writes a line to standard error without blocking. If the reader is too
   * slow, lines are dropped and counted.
   */
  readonly err: (line: string) => void;
  /**
   * Replaces the last line of the terminal, to show progress. Absent if standard
   * error is not a terminal.
   */
  readonly bar?: ((text: string) => void) | undefined;
  /** True if standard output is a terminal. */
  readonly isTerminal?: boolean | undefined;
  /**
   * Why `out` could not write a line, for example because the disk is full.
   * `undefined` if it wrote all lines, or if the reader has closed the pipe.
   */
  readonly outputError?: unknown;
  /** Resolves once all lines are written, or after `limitMs`. */
  written(limitMs?: number): Promise<void>;
}

/** A longer line would wrap on most terminals, and could not be replaced. */
const MAX_BAR_LENGTH = 79;

/**
 * Returns the output of the real process.
 *
 * @param format Returns the line that reports dropped lines.
 */
export function openProcessIo(
  format?: (message: string) => string,
): CommandIo & { readonly droppedLines: number } {
  const writeOutput = createStreamWriter("stdout");
  const output = new LineWriter(writeOutput, Infinity);
  const errors = new LineWriter(
    createStreamWriter("stderr"),
    MAX_WAITING_LENGTH,
    format,
  );
  return {
    out: (line) => output.line(line),
    write: writeOutput,
    err: (line) => errors.line(line),
    bar: isatty(2) ? drawBar : undefined,
    isTerminal: isatty(1),
    get droppedLines() {
      return errors.dropped;
    },
    get outputError() {
      return output.failure;
    },
    async written(limitMs = Infinity) {
      const all = Promise.all([output.written(), errors.written()]);
      // Ignore the timeout, which is the only possible error.
      await within(all, limitMs).catch(() => {});
    },
  };
}

function drawBar(text: string): void {
  try {
    writeSync(2, `\r\x1b[K${clip(text, MAX_BAR_LENGTH)}`);
  } catch {
    // The terminal is busy. The next redraw replaces this text anyway.
  }
}
