/**
 * Finds damage in the blocks that only queries read, since SQLite verifies none.
 *
 * @module
 */
import type { Clock } from "../util/clock.ts";
import { sleep } from "../util/timers.ts";
import { PREFETCH_BLOCKS, type StateFile } from "./files.ts";

/**
 * Verifies {@linkcode PREFETCH_BLOCKS} blocks (4 MiB) per second, and rests after
 * each pass for as long as the pass took. Never rejects.
 */
export async function scrub(
  machine: { readonly state: StateFile },
  pace: { readonly clock: Clock; readonly signal: AbortSignal },
): Promise<void> {
  for (let first = 0; !pace.signal.aborted; first += PREFETCH_BLOCKS) {
    await sleep(1_000, pace);
    try {
      const { state, state: { blockCount } } = machine;
      state.guard(state.file.confirm);
      // The steps beyond the end of the file are the rest.
      if (first >= 2 * blockCount) first = 0;
      if (first >= blockCount) continue;
      await state.prefetch(first);
      // A restore may have replaced the file in the meantime.
      machine.state.read(first, Math.min(PREFETCH_BLOCKS, blockCount - first));
    } catch {
      // The file has reported its damage, or the machine is closed.
    }
  }
}
