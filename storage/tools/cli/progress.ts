/**
 * Shows a progress bar on a terminal.
 *
 * @module
 */
import type { ProgressListener } from "../copy_group.ts";
import { formatBytes, type ToolIo } from "./io.ts";

/** Milliseconds between two updates of the bar. */
const REDRAW_MS = 100;
const BAR_WIDTH = 30;

/** A progress bar. */
export interface Bar {
  readonly progress: ProgressListener;
  /** Removes the bar from the terminal. */
  end(): void;
}

/**
 * Starts a progress bar with the label `what`. `total` is the expected number
 * of bytes. Omit it if the number is unknown.
 */
export function startBar(io: ToolIo, what: string, total?: number): Bar {
  const { bar } = io;
  if (bar === undefined) return { progress: () => {}, end: () => {} };
  const startedAt = performance.now();
  let drawnAt = -Infinity;
  return {
    progress: (done) => {
      const now = performance.now();
      if (now - drawnAt < REDRAW_MS) return;
      drawnAt = now;
      const seconds = Math.max(0.001, (now - startedAt) / 1_000);
      const rate = `${formatBytes(done / seconds)}/s`;
      bar(`${what} ${describe(done, total)} ${rate}`);
    },
    end: () => bar(""),
  };
}

function describe(done: number, total: number | undefined): string {
  if (total === undefined || total <= 0) return formatBytes(done);
  const share = Math.min(1, done / total);
  const filled = Math.round(share * BAR_WIDTH);
  const bar = "#".repeat(filled).padEnd(BAR_WIDTH, ".");
  return `[${bar}] ${Math.floor(share * 100)} %`;
}
