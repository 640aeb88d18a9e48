/**
 * The text form of a position in the change feed. Users treat it as opaque.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";

/** A place between two events. */
export interface Cursor {
  /** All events up to this log index are before the cursor. */
  readonly index: LogIndex;
  /** Number of events of entry `index + 1` that are before it too. */
  readonly eventCount: number;
}

/** The letter keeps a log index or a command's id from passing as a cursor. */
const CURSOR = /^c(?<index>0|[1-9]\d{0,15})-(?<count>0|[1-9]\d{0,9})$/;

export function formatCursor(index: LogIndex, eventCount = 0): string {
  return `c${index}-${eventCount}`;
}

/** Returns `undefined` if the value is not a cursor. */
export function parseCursor(value: unknown): Cursor | undefined {
  if (typeof value !== "string") return undefined;
  const parts = CURSOR.exec(value)?.groups;
  const index = Number(parts?.index);
  if (!Number.isSafeInteger(index)) return undefined;
  return { index, eventCount: Number(parts?.count) };
}
