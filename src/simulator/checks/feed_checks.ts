/**
 * Checks that the change feed has exactly the events of the applied commands.
 *
 * @module
 */
import { formatCursor, parseCursor } from "../../codec/cursor.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import type { FeedItem } from "../../host/options.ts";
import { describeData } from "../../testing/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import { fail } from "../base/violation.ts";

/**
 * The events that a group's machines have emitted. A reader's position counts
 * the events that it has received or skipped in a gap.
 */
export class FeedChecks {
  readonly #events: { index: LogIndex; event: unknown; cursor?: string }[] = [];
  #lastIndex: LogIndex = 0;
  /** The cursor of the latest query, and the position that it must stand for. */
  lastQuery: { readonly cursor: string; readonly position: number } | undefined;
  historyId: string | null = null;

  /** Called with the history in which a member applies a command. */
  identifies(id: MemberId, historyId: string | null): void {
    this.historyId ??= historyId;
    if (historyId !== null && historyId === this.historyId) return;
    fail(
      "changeFeed",
      `Member ${id} applies a command in history ${historyId}, expected ${
        this.historyId ?? "an id"
      }`,
    );
  }

  /** Called before a machine applies a command. */
  applies(index: LogIndex, eventsOf: () => readonly unknown[]): void {
    if (index <= this.#lastIndex) return;
    this.#lastIndex = index;
    // Clone the events, because the machine may mutate the command.
    for (const event of structuredClone(eventsOf())) {
      this.#events.push({ index, event });
    }
  }

  /** Called when a query sees the state as of `index`. */
  queried(index: LogIndex, cursor: string): void {
    // A machine with its own disk can answer before the replay has reached the id.
    if (index > 0 && parseCursor(cursor)?.historyId === null) return;
    this.lastQuery = { cursor, position: this.#positionAfter(index) };
  }

  /** Called when a reader at `position` has received an item from a member. */
  received(
    id: MemberId,
    position: number,
    { cursor, event }: FeedItem<unknown>,
  ): void {
    const next = this.#events[position];
    // The cursor tells equal events apart, and is the same on every member.
    if (next !== undefined) next.cursor ??= cursor;
    if (next?.cursor === cursor && isSame(next.event, event)) return;
    fail(
      "changeFeed",
      `The feed of member ${id} yields ${
        describeData({ event, cursor })
      }, but the next event is ${describeData(next)}`,
    );
  }

  /**
   * Called when a member reports a gap up to `index` to the reader at
   * `position`. Returns the position after the gap.
   */
  gap(id: MemberId, position: number, index: LogIndex): number {
    const after = this.#positionAfter(index);
    if (after > position) return after;
    fail(
      "changeFeed",
      `The feed of member ${id} reports a gap up to index ${index}, but its reader has missed no event`,
    );
  }

  /** Called for a reader at `position` that waits for a member's next event. */
  waits(id: MemberId, position: number, appliedIndex: LogIndex): void {
    if (position >= this.#positionAfter(appliedIndex)) return;
    fail(
      "changeFeed",
      `Member ${id} has applied index ${appliedIndex}, but its feed withholds ${
        describeData(this.#events[position])
      }`,
    );
  }

  /** Returns the cursor before the last entry up to `index` that has events. */
  cursorBefore(index: LogIndex): string | undefined {
    const last = this.#events[this.#positionAfter(index) - 1];
    return last && formatCursor(this.historyId, last.index - 1);
  }

  #positionAfter(index: LogIndex): number {
    return this.#events.findLastIndex((one) => one.index <= index) + 1;
  }
}
