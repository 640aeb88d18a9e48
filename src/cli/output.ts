/**
 * Human-readable output: tables, sizes, durations and progress.
 *
 * @module
 */
import { formatBytes } from "../util/format_bytes.ts";
import { escapeControls } from "../util/log.ts";
import { sleep } from "../util/timers.ts";
import type { Terminal } from "./terminal.ts";

/** Delay before progress is shown. Shorter work shows no progress. */
const FIRST_DRAW_MS = 300;
const REDRAW_MS = 200;
const BAR_WIDTH = 24;

/** Formats rows as lines with aligned columns. The first row has the titles. */
export function formatTable(table: readonly (readonly string[])[]): string[] {
  // Measure the cells as they will be printed.
  const rows = table.map((row) => row.map(escapeControls));
  const widths = (rows[0] ?? []).map((_, column) =>
    rows.reduce((most, row) => Math.max(most, row[column]?.length ?? 0), 0)
  );
  return rows.map((row) =>
    row.map((cell, column) => cell.padEnd(widths[column] ?? 0)).join("  ")
      .trimEnd()
  );
}

/**
 * Puts a server's JSON on one line, without parsing and rounding its numbers. In
 * valid JSON, these characters can only be whitespace between tokens.
 */
export function toJsonLine(json: string): string {
  return json.replace(/[\t\n\r]/g, "");
}

export function formatMs(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)} ms`;
  return ms < 120_000
    ? `${Math.round(ms / 100) / 10} s`
    : `${Math.round(ms / 60_000)} min`;
}

export function progressBar(done: number, total: number): string {
  const share = total > 0 ? Math.min(1, done / total) : 1;
  const filled = "#".repeat(Math.round(share * BAR_WIDTH));
  return `[${filled.padEnd(BAR_WIDTH, ".")}] ${Math.floor(share * 100)} %`;
}

/**
 * Shows the result of `describe` and the elapsed time until `work` settles.
 * Writes nothing unless standard error is a terminal.
 */
export async function showProgress<T>(
  { bar }: Pick<Terminal, "bar">,
  describe: () => string | Promise<string>,
  work: Promise<T>,
): Promise<T> {
  if (bar === undefined) return await work;
  const end = new AbortController();
  const { signal } = end;
  const startedAt = performance.now();
  const draw = async () => {
    await sleep(FIRST_DRAW_MS, { signal });
    while (!signal.aborted) {
      const text = await describe();
      const seconds = Math.round((performance.now() - startedAt) / 1_000);
      if (!signal.aborted) bar(`${text} (${seconds} s)`);
      await sleep(REDRAW_MS, { signal });
    }
  };
  // Progress is best effort: `describe` fails if a member does not respond.
  draw().catch(() => {});
  try {
    return await work;
  } finally {
    end.abort();
    bar("");
  }
}

/**
 * Runs `work`, which reports how many bytes it has handled, and shows them on a
 * terminal. Unlike {@linkcode showProgress}, this needs no timers, which cannot
 * fire during synchronous reads. `total` is the expected number of bytes.
 */
export async function withBar<T>(
  { bar }: Pick<Terminal, "bar">,
  { total, what }: {
    readonly what: string;
    readonly total?: number | undefined;
  },
  work: (progress: (bytes: number) => void) => Promise<T>,
): Promise<T> {
  const startedAt = performance.now();
  let drawnAt = -Infinity;
  try {
    return await work((done) => {
      const now = performance.now();
      if (bar === undefined || now - drawnAt < REDRAW_MS) return;
      drawnAt = now;
      const seconds = Math.max(0.001, (now - startedAt) / 1_000);
      const amount = total === undefined
        ? formatBytes(done)
        : progressBar(done, total);
      bar(`${what} ${amount} ${formatBytes(done / seconds)}/s`);
    });
  } finally {
    bar?.("");
  }
}
