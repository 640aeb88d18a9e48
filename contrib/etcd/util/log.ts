/**
 * The log of a server, as plain text or as JSON.
 *
 * @module
 */
import { escapeControls, type LogFields, type Logger } from "@balsa/raft";

/** In descending order of severity. */
export const LOG_LEVELS = ["error", "warn", "info"] as const;

export type LogLevel = typeof LOG_LEVELS[number];

/** Settings of a {@linkcode Log}. */
export interface LogSettings {
  readonly format: "text" | "json";
  /** The minimum severity to log. */
  readonly level: LogLevel;
}

export class Log implements Logger {
  settings: LogSettings = { format: "text", level: "info" };
  /** Fields of all JSON lines. */
  fields: LogFields = {};
  readonly #write: (line: string) => void;

  /** @param write Writes a line. It must not block. */
  constructor(write: (line: string) => void) {
    this.#write = write;
  }

  /** Logs a failure that keeps the server from working. */
  error(message: string, fields?: LogFields): void {
    this.#line("error", message, fields);
  }

  /** Logs a problem that an operator should investigate if it persists. */
  warn(message: string, fields?: LogFields): void {
    this.#line("warn", message, fields);
  }

  /** Logs an event of normal operation. */
  info(message: string, fields?: LogFields): void {
    this.#line("info", message, fields);
  }

  /** Returns a logger that adds these fields to its JSON lines. */
  child(fields: LogFields): Logger {
    return {
      error: (message) => this.error(message, fields),
      warn: (message) => this.warn(message, fields),
      info: (message) => this.info(message, fields),
    };
  }

  /**
   * Formats a message without a trailing newline. In plain text, continuation
   * lines are indented to prevent log injection.
   */
  format(level: LogLevel, message: string, fields: LogFields = {}): string {
    if (this.settings.format === "text") {
      return message.split("\n").map(escapeControls).join("\n  ");
    }
    const time = new Date().toISOString();
    const line = { time, level, ...this.fields, ...fields, message };
    return escapeControls(JSON.stringify(line));
  }

  #line(level: LogLevel, message: string, fields?: LogFields): void {
    const least = LOG_LEVELS.indexOf(this.settings.level);
    if (LOG_LEVELS.indexOf(level) > least) return;
    this.#write(this.format(level, message, fields));
  }
}
