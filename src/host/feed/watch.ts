/**
 * The caller's side of a change feed: options, cursors and the iteration. Local
 * groups and groups in worker threads share it.
 *
 * @module
 */
import * as z from "zod/mini";
import { type Cursor, formatCursor, parseCursor } from "../../codec/cursor.ts";
import {
  abortSignal,
  type CallShape,
  checkOptions,
} from "../../codec/options.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { ReaderBudget } from "../../contracts/machine_internals.ts";
import type { LogIndex } from "../../core/types.ts";
import { interruptible, unlessAborted } from "../../util/aborts.ts";
import { clip } from "../../util/clip.ts";
import { describeFound } from "../../util/describe_value.ts";
import { noop } from "../../util/tasks.ts";
import type { FeedItem, WatchOptions } from "../options.ts";

/** Where a watch begins. */
export interface FeedPosition extends Cursor {
  /** True if entries replayed at startup are skipped. */
  readonly skipsReplay: boolean;
}

/** The feed of a member in this thread or in another one. */
export interface FeedSource<E> {
  /** Absent if the member runs in another thread, which readers cannot block. */
  readonly budget?: ReaderBudget;
  /**
   * Returns the position of a watch that begins now, by default the current one.
   *
   * @throws {RaftError} If the member has stopped.
   */
  open(after: FeedPosition | undefined): Promise<FeedPosition>;
  /**
   * Yields the events after a position in pages, until the signal aborts.
   *
   * @throws {RaftError} Also `stopped` after a graceful shutdown.
   */
  pages(
    from: FeedPosition,
    signal: AbortSignal,
  ): AsyncIterable<readonly FeedItem<E>[]>;
}

const WATCH_OPTIONS: CallShape<WatchOptions> = {
  after: z.unknown(),
  signal: abortSignal(),
};

/**
 * See `RaftGroup.watch`.
 *
 * @param onStopped Called if the member stops. It may throw, to fail the iteration.
 */
export function watchFeed<E>(
  source: FeedSource<E>,
  options: WatchOptions,
  onStopped: () => void = noop,
): AsyncIterable<FeedItem<E>> {
  options = checkOptions("Cannot watch", options, WATCH_OPTIONS);
  const { after, signal: callerSignal } = options;
  const opened = source.open(
    after === undefined ? undefined : parsePosition(after),
  );
  // Avoid an unhandled rejection if the caller never iterates.
  opened.catch(noop);
  async function* items(signal: AbortSignal): AsyncIterable<FeedItem<E>> {
    let from: FeedPosition | undefined;
    try {
      from = await unlessAborted(opened, signal);
      for await (const page of source.pages(from, signal)) {
        for (const item of page) {
          if (source.budget?.hasTime === false) {
            await source.budget.resume(noop);
          }
          if (signal.aborted) return;
          yield item;
        }
      }
    } catch (error) {
      // A shutdown ends a running watch quietly, so as not to crash the
      // program. A new watch throws, so that a retry loop cannot spin.
      const isShutdown = from !== undefined && isRaftError(error, "stopped");
      if (signal.aborted) return;
      if (!isShutdown) throw error;
      onStopped();
    }
  }
  return { [Symbol.asyncIterator]: () => interruptible(items, callerSignal) };
}

/** Returns the items for a range of the events of the entry at `index`. */
export function toFeedItems<E>(
  historyId: string | null,
  index: LogIndex,
  events: readonly E[],
  start: number,
  end?: number,
): FeedItem<E>[] {
  return events.slice(start, end).map((event, at) => ({
    event,
    // After its last event, a reader no longer needs the entry in the history.
    cursor: start + at === events.length - 1
      ? formatCursor(historyId, index)
      : formatCursor(historyId, index - 1, start + at + 1),
  }));
}

/** @throws {RangeError} If `after` is not a cursor. */
function parsePosition(after: unknown): FeedPosition {
  const cursor = parseCursor(after);
  if (cursor !== undefined) return { ...cursor, skipsReplay: false };
  throw new RangeError(
    `Cannot watch: after is ${
      clip(describeFound(after), 100)
    }, expected the cursor of an event or a query`,
  );
}
