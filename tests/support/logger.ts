/** A logger for tests that examine log lines. */
import type { Logger } from "../../src/util/log.ts";

export class RecordingLogger implements Logger {
  /** Each line begins with its level. */
  readonly lines: string[] = [];

  /** The warnings and errors. */
  get problems(): string[] {
    return this.lines.filter((line) => !line.startsWith("info "));
  }

  error(message: string): void {
    this.lines.push(`error ${message}`);
  }

  warn(message: string): void {
    this.lines.push(`warn ${message}`);
  }

  info(message: string): void {
    this.lines.push(`info ${message}`);
  }
}
