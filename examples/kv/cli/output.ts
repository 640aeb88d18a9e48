/**
 * Output of the client commands for people: tables, sizes, times and progress.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { EXIT, ExitError, messageOf } from "../util/exit.ts";
import { escapeControls, isClosedPipe } from "@balsa/raft/internal";
import { pause } from "../util/pause.ts";
import type { ProcessIo } from "../util/process_io.ts";

/** Delay before progress is shown. Shorter work shows no progress. */
const FIRST_DRAW_MS = 300;
const REDRAW_MS = 200;
const BAR_WIDTH = 24;

/**
 * Writes bytes to standard output, and waits until they are written.
 *
 * @returns False if the reader has closed the pipe, as `head` does.
 * @throws {ExitError} Code 1, if the write fails for another reason.
 */
export async function writeOutput(
  bytes: Uint8Array,
  { write }: Pick<ProcessIo, "write">,
): Promise<boolean> {
  try {
    await write(bytes);
    return true;
  } catch (error) {
    if (isClosedPipe(error)) return false;
    throw lostOutput(error);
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

/** Formats rows as aligned columns. The first row contains the titles. */
export function tableOf(rows: readonly (readonly string[])[]): string {
  const widths = (rows[0] ?? []).map((_, column) =>
    rows.reduce((most, row) => Math.max(most, row[column]?.length ?? 0), 0)
  );
  return rows.map((row) =>
    row.map((cell, column) => cell.padEnd(widths[column] ?? 0)).join("  ")
      .trimEnd()
  ).join("\n");
}

/** Escapes backslashes and control characters, so that the text is one line. */
export function escapeText(text: string): string {
  return escapeControls(text.replaceAll("\\", "\\\\"));
}

/**
 * Returns a value, which is given in base64, as one line of text. If it is not
 * UTF-8, all bytes except printable ASCII are escaped, for example as `\xff`.
 */
export function escapeValue(base64: string): string {
  const bytes = Buffer.from(base64, "base64");
  const text = bytes.toString();
  if (Buffer.from(text).equals(bytes)) return escapeText(text);
  return bytes.toString("latin1").replaceAll("\\", "\\\\").replace(
    /[^ -~]/g,
    (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );
}

/** Formats a number of bytes. */
export function formatBytes(bytes: number): string {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  const unit = bytes < 1024
    ? 0
    : Math.min(units.length - 1, Math.floor(Math.log2(bytes) / 10));
  return `${(bytes / 1024 ** unit).toFixed(unit === 0 ? 0 : 1)} ${units[unit]}`;
}

/** Formats a duration. */
export function formatMs(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)} ms`;
  return ms < 120_000
    ? `${Math.round(ms / 100) / 10} s`
    : `${Math.round(ms / 60_000)} min`;
}

/** Returns a bar that shows how much of the work is done. */
export function progressBar(done: number, total: number): string {
  const share = total > 0 ? Math.min(1, done / total) : 1;
  const filled = "#".repeat(Math.round(share * BAR_WIDTH));
  return `[${filled.padEnd(BAR_WIDTH, ".")}] ${Math.floor(share * 100)} %`;
}

/**
 * Waits for `work`. Meanwhile, shows on a terminal what `describe` returns, and
 * the time since the start. Writes nothing if standard error is not a terminal.
 */
export async function showProgress<T>(
  { bar }: Pick<ProcessIo, "bar">,
  describe: () => string | Promise<string>,
  work: Promise<T>,
): Promise<T> {
  if (bar === undefined) return await work;
  const end = new AbortController();
  const { signal } = end;
  const startedAt = performance.now();
  const draw = async () => {
    await pause(FIRST_DRAW_MS, signal);
    while (!signal.aborted) {
      const text = await describe();
      const seconds = Math.round((performance.now() - startedAt) / 1_000);
      if (!signal.aborted) bar(`${text} (${seconds} s)`);
      await pause(REDRAW_MS, signal);
    }
  };
  // Without a description, for example because a member does not respond, the
  // work continues without progress.
  draw().catch(() => {});
  try {
    return await work;
  } finally {
    end.abort();
    bar("");
  }
}
