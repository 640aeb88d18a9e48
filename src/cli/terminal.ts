/**
 * The only way for a command to print. Much of what it prints comes from stored
 * data or from a server, so every line is escaped here, whatever its origin.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import { isClosedPipe } from "../util/line_writer.ts";
import { escapeControls } from "../util/log.ts";
import { EXIT, ExitError } from "./exit.ts";
import type { CommandIo } from "./process_io.ts";

/**
 * One line, or several. A line break within a line is escaped too, so that text
 * cannot forge further lines.
 */
export type Lines = string | readonly string[];

/** Wraps a {@linkcode CommandIo}, and hides its unescaped output. */
export class Terminal {
  readonly input: CommandIo["input"];
  readonly isTerminal: CommandIo["isTerminal"];
  readonly bar: CommandIo["bar"];
  readonly #io: CommandIo;

  constructor(io: CommandIo) {
    const { bar } = io;
    this.#io = io;
    this.input = io.input;
    this.isTerminal = io.isTerminal;
    this.bar = bar && ((text) => bar(escapeControls(text)));
  }

  out(lines: Lines): void {
    for (const line of [lines].flat()) this.#io.out(escapeControls(line));
  }

  err(line: string): void {
    this.#io.err(escapeControls(line));
  }

  /**
   * Like `out`, but with backpressure, for output of any length.
   *
   * @returns False if the reader has closed the pipe, as `head` does.
   * @throws {ExitError} Code 1, if the write fails for another reason.
   */
  async stream(lines: readonly string[]): Promise<boolean> {
    const text = lines.map((line) => `${escapeControls(line)}\n`).join("");
    try {
      await this.#io.write(text);
      return true;
    } catch (error) {
      if (isClosedPipe(error)) return false;
      throw lostOutput(error);
    }
  }

  written(): Promise<void> {
    return this.#io.written();
  }
}

/** Creates the error for output that cannot be written. */
export function lostOutput(error: unknown): ExitError {
  return new ExitError(
    EXIT.failed,
    `Cannot write to standard output: ${messageOf(error)}`,
    error,
  );
}
