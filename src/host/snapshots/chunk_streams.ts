/**
 * Streams the data of snapshots and backups in slices, so that turns can run in
 * between (H74), and reports the progress.
 *
 * @module
 */
import { unlessAborted } from "../../util/aborts.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import type { SnapshotProgress } from "../context/announcer.ts";
import type { MemberContext } from "../context/context.ts";

/** Bytes to process before other work gets its turn. */
export const SLICE_BYTES: number = 128 << 10;
/** Fixed cost per chunk, because even a small one takes time. */
const CHUNK_OVERHEAD_BYTES = 1 << 10;

/**
 * Background work pauses once it has run for this long. A pause after every slice
 * would take several times as long as the work.
 */
const RUN_MS = 2;
const PAUSE_MS = 1;

/** How fast to read chunks. */
export interface PaceOptions {
  readonly clock: Clock;
  /**
   * When this signal aborts, reading stops immediately, even during a pause.
   */
  readonly signal: AbortSignal;
  /**
   * Also sleeps every few milliseconds. A proposal takes several event loop iterations on
   * several members, and each would otherwise be delayed by a slice.
   *
   * @default {false}
   */
  readonly inBackground?: boolean | undefined;
}

/**
 * Yields the given chunks, but only one slice of them per macrotask.
 *
 * @throws The signal's reason.
 */
export async function* paced(
  chunks: AsyncIterable<Uint8Array>,
  options: PaceOptions,
): AsyncGenerator<Uint8Array, void, undefined> {
  const { clock, inBackground, signal } = options;
  const source = chunks[Symbol.asyncIterator]();
  let isOver = false;
  let bytes = 0;
  let resumedAt = clock.now();
  try {
    for (;;) {
      const next = await unlessAborted(source.next(), signal);
      if (next.done === true) {
        isOver = true;
        return;
      }
      yield next.value;
      bytes += next.value.length + CHUNK_OVERHEAD_BYTES;
      if (bytes < SLICE_BYTES) continue;
      bytes = 0;
      if (inBackground && clock.now() - resumedAt >= RUN_MS) {
        await sleep(PAUSE_MS, { clock, signal });
        resumedAt = clock.now();
      } else await new Promise<void>((wake) => clock.schedule(wake));
      signal.throwIfAborted();
    }
  } finally {
    // Do not wait for the source: it may hang.
    if (!isOver) source.return?.().then(noop, noop);
  }
}

/** Minimum time between two events of one snapshot, in milliseconds. */
const REPORT_MS = 1_000;

/**
 * Yields the given chunks and reports the progress. A chunk counts when the
 * reader asks for the next one. The last event follows the last chunk, and its
 * `total` equals its `bytes`. If the chunks end with an error, there is no last
 * event.
 *
 * @param start The event that describes the snapshot before the first chunk.
 */
export async function* measured(
  chunks: AsyncIterable<Uint8Array>,
  start: Omit<SnapshotProgress, "type">,
  { announcer, clock }: Pick<MemberContext, "announcer" | "clock">,
): AsyncGenerator<Uint8Array, void, undefined> {
  const type = "snapshotProgress";
  let { bytes } = start;
  let reportedAt = clock.now();
  for await (const chunk of chunks) {
    const now = clock.now();
    if (now - reportedAt >= REPORT_MS) {
      reportedAt = now;
      announcer.snapshotProgressed({ type, ...start, bytes });
    }
    yield chunk;
    bytes += chunk.length;
  }
  announcer.snapshotProgressed({ type, ...start, bytes, total: bytes });
}
