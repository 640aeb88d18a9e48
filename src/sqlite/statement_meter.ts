/**
 * Counts statements by their text, without any of their values.
 *
 * @module
 */
import { withoutValues } from "../codec/sql_text.ts";
import type { CallStats } from "../contracts/call_stats.ts";
import { abbreviate } from "../util/log.ts";

export const ROW_STATEMENT =
  /^(?:select|with|values|insert|replace|update|delete)\b/i;
const MAX_NAME_LENGTH = 500;

/** Other statements, such as a PRAGMA, can have values that look like names. */
export function nameStatement(sql: string): string {
  if (!ROW_STATEMENT.test(sql)) return `${/^\w*/.exec(sql)} …`;
  return abbreviate(withoutValues(sql), MAX_NAME_LENGTH);
}

export class StatementMeter {
  /**
   * The running statement's name, followed by a zero. A thread shares it with its
   * owner, because a statement that never ends cannot report itself.
   */
  readonly running: Uint16Array;
  readonly stats: CallStats | undefined;
  readonly #limitMs: number;
  #name: string | undefined;
  #startedAt = 0;

  constructor(stats?: CallStats, limitMs?: number, running?: Uint16Array) {
    this.stats = stats;
    this.#limitMs = limitMs ?? Infinity;
    this.running = running ??
      new Uint16Array(new SharedArrayBuffer(2 * MAX_NAME_LENGTH + 2));
  }

  /** A statement has no name until it compiles: its values could be anywhere. */
  start(): void {
    this.#name = "(invalid statement)";
    this.#startedAt = performance.now();
  }

  setName(name: string): void {
    if (this.#name === undefined) return;
    this.#name = name;
    const { running } = this;
    for (let at = 0; at < name.length; at++) running[at] = name.charCodeAt(at);
    running[name.length] = 0;
  }

  /** @param rows `undefined` if the statement has failed. */
  end(rows?: number): void {
    if (this.#name === undefined) return;
    const now = performance.now();
    const [ms, errors] = [now - this.#startedAt, rows === undefined ? 1 : 0];
    const limitUsed = ms / this.#limitMs;
    const counts = { calls: 1, errors, ms, rows: rows ?? 0, limitUsed };
    this.stats?.add("statement", this.#name, counts, now);
    this.#name = undefined;
    this.running[0] = 0;
  }

  /** Counts the statement that a thread is running as failed, if there is one. */
  abandon(): void {
    const name = this.running.subarray(0, this.running.indexOf(0));
    if (name.length === 0) return;
    this.#name = String.fromCharCode(...name);
    this.end();
  }
}
