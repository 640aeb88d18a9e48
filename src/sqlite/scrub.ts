/**
 * Finds damage in the blocks that SQL only reads, since SQLite verifies none.
 *
 * @module
 */
import type { Clock } from "../util/clock.ts";
import { sleep } from "../util/timers.ts";
import { PREFETCH_BLOCKS } from "./files.ts";

/**
 * Checks {@linkcode PREFETCH_BLOCKS} blocks (4 MiB) of one file per second, and
 * rests after each pass for as long as the pass took. Never rejects.
 *
 * @param check Skips blocks beyond the end of the file.
 */
export async function scrub(
  machine: { readonly state: { readonly blockCount: number } },
  check: (first: number, count: number) => Promise<void>,
  pace: { readonly clock: Clock; readonly signal: AbortSignal },
): Promise<void> {
  for (let first = 0; !pace.signal.aborted; first += PREFETCH_BLOCKS) {
    await sleep(1_000, pace);
    try {
      if (first >= 2 * machine.state.blockCount) first = 0;
      await check(first, PREFETCH_BLOCKS);
    } catch {
      // The file has reported its damage, or the machine is closed.
    }
  }
}
