/**
 * The log of a server, as plain text or as JSON.
 *
 * @module
 */

/** The levels of log lines, from the most to the least important one. */
export const LOG_LEVELS = ["error", "warn", "info"] as const;

/** How important a log line is. */
export type LogLevel = typeof LOG_LEVELS[number];

/** Settings of a {@linkcode Log}. */
export interface LogSettings {
  readonly format: "text" | "json";
  /** Less important lines are left out. */
  readonly level: LogLevel;
}

/** Values of a JSON line. The text of the message contains them, too. */
export type LogFields = Readonly<Record<string, string | number>>;

/** Replaces control characters by escapes, for example a line break by `\n`. */
export function escapeControls(text: string): string {
  return text.replace(/\p{Cc}/gu, (character) => {
    const escaped = JSON.stringify(character).slice(1, -1);
    if (escaped !== character) return escaped;
    // `JSON.stringify` does not escape control characters from 0x7f on, but
    // terminals interpret them.
    return `\\u00${character.charCodeAt(0).toString(16)}`;
  });
}

/** Writes log lines. */
export class Log {
  settings: LogSettings = { format: "text", level: "info" };
  /** Fields of all JSON lines. */
  fields: LogFields = {};
  readonly #write: (line: string) => void;

  /** @param write Writes a line. It must not block. */
  constructor(write: (line: string) => void) {
    this.#write = write;
  }

  /** The server cannot do its work. */
  error(message: string, fields?: LogFields): void {
    this.#line("error", message, fields);
  }

  /** A problem that an operator should investigate if it persists. */
  warn(message: string, fields?: LogFields): void {
    this.#line("warn", message, fields);
  }

  /** A change that belongs to normal operation. */
  info(message: string, fields?: LogFields): void {
    this.#line("info", message, fields);
  }

  /**
   * Returns the line for a message, without a line break at its end. In plain
   * text, all lines of a message after the first are indented. Otherwise, text
   * from another host could imitate a log line.
   */
  format(level: LogLevel, message: string, fields: LogFields = {}): string {
    if (this.settings.format === "text") {
      return message.split("\n").map(escapeControls).join("\n  ");
    }
    const time = new Date().toISOString();
    return JSON.stringify({ time, level, ...this.fields, ...fields, message });
  }

  #line(level: LogLevel, message: string, fields?: LogFields): void {
    const least = LOG_LEVELS.indexOf(this.settings.level);
    if (LOG_LEVELS.indexOf(level) > least) return;
    this.#write(this.format(level, message, fields));
  }
}
