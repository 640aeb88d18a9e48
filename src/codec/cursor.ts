/**
 * The text form of a position in the change feed. Users treat it as opaque.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";

/** A place between two events. */
export interface Cursor {
  /** The history to which `index` refers, or `null` if it had no id yet. */
  readonly historyId: string | null;
  /** All events up to this log index are before the cursor. */
  readonly index: LogIndex;
  /** Number of events of entry `index + 1` that are before it too. */
  readonly eventCount: number;
}

/** The letter keeps a log index or a command's id from passing as a cursor. */
const CURSOR =
  /^c(?<history>[\da-f]{16})?-(?<index>0|[1-9]\d{0,15})-(?<count>0|[1-9]\d{0,9})$/;

export function formatCursor(
  historyId: string | null,
  index: LogIndex,
  eventCount = 0,
): string {
  return `c${historyId ?? ""}-${index}-${eventCount}`;
}

/** Returns `undefined` if the value is not a cursor. */
export function parseCursor(value: unknown): Cursor | undefined {
  if (typeof value !== "string") return undefined;
  const parts = CURSOR.exec(value)?.groups;
  const index = Number(parts?.index);
  if (!Number.isSafeInteger(index)) return undefined;
  return {
    historyId: parts?.history ?? null,
    index,
    eventCount: Number(parts?.count),
  };
}
