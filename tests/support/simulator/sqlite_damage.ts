/**
 * Damages the state file of a simulated member. A query can see damage that is not
 * found yet, so only bytes that SQLite ignores change, and every answer must still
 * be right. The offsets are from https://sqlite.org/fileformat2.html.
 *
 * @module
 */
import { BLOCK_BYTES } from "../../../src/codec/sqlite_blocks.ts";
import { isRaftError } from "../../../src/contracts/errors.ts";
import type { SimRandom } from "../../../src/simulator/base/prng.ts";
import type { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { viewOf } from "../../../src/util/bytes.ts";

const LEAF_PAGES = [0x0a, 0x0d];
/** The first of the reserved bytes in the file header. */
const RESERVED = 72;

/** Returns false if the machine is closed or empty. */
export function damageUnusedByte(
  machine: SqliteMachine,
  random: SimRandom,
): boolean {
  try {
    const { blockCount, file } = machine.state;
    if (blockCount === 0) return false;
    const start = random.below(blockCount) * BLOCK_BYTES;
    const page = viewOf(file.read(start, BLOCK_BYTES));
    // A leaf has a gap between its cell pointers and its cells.
    const gap = 8 + 2 * page.getUint16(3);
    const hasGap = LEAF_PAGES.includes(page.getUint8(0)) &&
      gap < page.getUint16(5);
    const at = hasGap ? start + gap : RESERVED;
    file.write(at, file.read(at, 1).map((byte) => byte + 1));
    return true;
  } catch (error) {
    if (isRaftError(error)) return false;
    throw error;
  }
}
