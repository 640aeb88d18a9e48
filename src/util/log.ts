/**
 * The diagnostic log, as opposed to the Raft log.
 *
 * @module
 */
import { clip, clipStart } from "./clip.ts";
import { isObject } from "./is_object.ts";
import {
  createStreamWriter,
  hasStandardError,
  LineWriter,
  MAX_WAITING_LENGTH,
} from "./line_writer.ts";
import { noop } from "./tasks.ts";
import { Throttle } from "./throttle.ts";
import { isInstance } from "./realm.ts";

/**
 * Values that describe a log line, such as `event`, `group` and `member`. The
 * text of the line is complete without them.
 */
export type LogFields = Readonly<Record<string, string | number>>;

/**
 * A logger, such as `console`, or a pino, winston or LogTape logger.
 *
 * Each method receives only the message, because loggers disagree about further
 * arguments. The {@linkcode LogFields} are bound through `child` or `with`, if
 * the logger has either. Errors thrown by the logger are ignored.
 */
export interface Logger {
  /** A member has failed. */
  error(message: string): unknown;
  /** A problem that an operator should investigate if it persists. */
  warn(message: string): unknown;
  /** A change that belongs to normal operation, such as a new leader. */
  info?(message: string): unknown;
}

type Level = keyof Logger;

/** Receives the formatted lines of a {@linkcode Log}. */
export type LogSink = (
  level: Level,
  message: string,
  fields: LogFields,
) => unknown;

/** What a line contains besides its message. */
interface Details {
  readonly fields?: LogFields;
  /** Follows the message: a string as it is, or an error as its stack. */
  readonly cause?: unknown;
}

/** Longer lines are truncated, because peers control parts of some messages. */
const MAX_LINE_LENGTH = 4_000;
/** Maximum number of lines of an error and its causes. */
const MAX_STACK_LINES = 60;

/** These events are never throttled, and reach standard error at any level. */
const ALWAYS_LOGGED: readonly string[] = ["deletion", "newLog", "shutdown"];

/**
 * Makes untrusted text safe to print as one line of a terminal or a log. It
 * replaces control characters (C0, DEL and C1), bidirectional controls and line
 * separators by their JSON escapes, such as `\n` and `\u009b`. A line of JSON
 * keeps its value, and escaping twice changes nothing.
 *
 * @example
 * ```ts
 * import { escapeControls } from "@balsa/raft";
 * import assert from "node:assert/strict";
 *
 * assert.equal(escapeControls("\x9b2J\n"), "\\u009b2J\\n");
 * ```
 */
export function escapeControls(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (character) => {
    const escaped = JSON.stringify(character).slice(1, -1);
    if (escaped !== character) return escaped;
    // `JSON.stringify` escapes nothing from 0x7f on.
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

/**
 * Removes the middle of a long text, because its end has the cause or the
 * advice.
 */
export function abbreviate(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  return `${clip(text, maxLength / 2 - 1)}…${clipStart(text, maxLength / 2)}`;
}

/**
 * Rate-limits and escapes log lines on their way to a sink. Each event has its
 * own limit, so a flood of one cannot hide the others.
 */
export class Log {
  /** Names the host or the member in messages, for example "member 1". */
  readonly subject: string;
  readonly #sink: LogSink | undefined;
  #fields: LogFields = {};
  #throttles = new Map<string, Throttle>();

  /** @param sink Without it, the log discards all lines. */
  constructor(sink: LogSink | undefined, subject: string) {
    this.#sink = sink;
    this.subject = subject;
  }

  get isOn(): boolean {
    return this.#sink !== undefined;
  }

  /**
   * Returns a member's log, which shares its rate limits with the whole host.
   *
   * @param selector How the lines refer to the group.
   */
  ofMember(group: number, member: number, selector = `${group}`): Log {
    const suffix = group === 1 ? "" : ` of group ${selector}`;
    const log = new Log(this.#sink, `member ${member}${suffix}`);
    log.#fields = { group, member };
    log.#throttles = this.#throttles;
    return log;
  }

  /**
   * Writes a line after the current synchronous work, so that a logger never runs
   * in the middle of a turn.
   *
   * @param event A fixed name, logged as the field `event`.
   */
  write(
    level: Level,
    event: string,
    message: string,
    { cause, fields }: Details = {},
  ): void {
    const sink = this.#sink;
    if (sink === undefined) return;
    const emit = (text: string, own?: LogFields) => {
      Promise.resolve().then(() => sink(level, text, { event, ...own }))
        .catch(noop);
    };
    const key = `${level} ${event}`;
    const throttle = this.#throttles.get(key) ?? new Throttle(emit);
    this.#throttles.set(key, throttle);
    // Indenting prevents the text of an error from forging a log line.
    const text = [message, ...stackLines(cause)]
      .map((line) => escapeControls(clip(line, MAX_LINE_LENGTH)))
      .join("\n  ");
    const all = { ...this.#fields, ...fields };
    if (ALWAYS_LOGGED.includes(event)) emit(text, all);
    else throttle.line(text, all);
  }
}

function stackLines(cause: unknown): string[] {
  const lines = typeof cause === "string" ? [cause] : [];
  let error = cause;
  try {
    while (isInstance(error, Error) && lines.length < MAX_STACK_LINES) {
      const text = `${error.stack ?? error.message}`;
      lines.push(...text.split("\n", MAX_STACK_LINES));
      error = error.cause;
    }
  } catch {
    // A machine can throw anything, even an error whose getters throw.
  }
  return lines.slice(0, MAX_STACK_LINES);
}

/** Returns the sink for a host's `log` option. */
export function toLogSink(
  logger: Logger | false | undefined,
): LogSink | undefined {
  if (logger === undefined) return toStandardError;
  if (logger === false) return undefined;
  return (level, message, fields) => {
    const methods: Record<string, unknown> = isObject(logger) ? logger : {};
    const { child, getChild, with: withFields } = methods;
    const bind = child ?? withFields;
    const bound: Logger = typeof bind === "function"
      ? bind.call(logger, fields)
      : logger;
    // LogTape treats text in single braces as a placeholder.
    const isLogTape = getChild !== undefined && withFields !== undefined;
    return bound[level]?.(
      isLogTape ? message.replace(/[{}]/g, "$&$&") : message,
    );
  };
}

/** Created for the first line. All hosts of a thread share it. */
let standardError: LineWriter | undefined;

function toStandardError(
  level: Level,
  message: string,
  { event }: LogFields,
): void {
  if (level === "info" && !ALWAYS_LOGGED.includes(`${event}`)) return;
  if (!hasStandardError()) {
    // deno-lint-ignore balsa/no-console-in-library -- the runtime has nothing else
    return console[level](`balsa: ${message}`);
  }
  standardError ??= new LineWriter(
    createStreamWriter("stderr"),
    MAX_WAITING_LENGTH,
    (notice) => formatLine("warn", notice),
  );
  standardError.line(formatLine(level, message));
}

function formatLine(level: Level, message: string): string {
  return `${new Date().toISOString()} balsa ${level}: ${message}`;
}

/** Resolves when the default log has written or dropped all its lines. */
export async function logWritten(): Promise<void> {
  // The last line may still be on its way to the sink.
  await Promise.resolve();
  await standardError?.written();
}

/** For lines that belong to no host. Bundles that write none can drop it. */
export const DEFAULT_LOG: Log = /* @__PURE__ */ new Log(
  toStandardError,
  "the member",
);

/** The key of {@linkcode LogOwner}, which keeps the log out of the public API. */
export const LOG: unique symbol = Symbol.for("@balsa/raft/log");

/** A host or a member. */
export interface LogOwner {
  readonly [LOG]: Log;
}

/** Returns the default log for an application's stand-in for a host or member. */
export function logOf(hostOrMember: object): Log {
  return (hostOrMember as Partial<LogOwner>)[LOG] ?? DEFAULT_LOG;
}
