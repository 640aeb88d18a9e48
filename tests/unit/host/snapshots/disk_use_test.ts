/**
 * Tests the rule for a member's disk use: two snapshots, and a log as large as
 * the snapshot or `snapshots.bytes`. Also tests that it saves no more than that.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import { caughtUp } from "../../../support/host/behind.ts";
import { Journal } from "../../../support/host/machines.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { isolate } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  lines,
  TICK_MS,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { drawFrom } from "../../../support/random.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import { walOn } from "../../../support/storage/wal/fixtures.ts";

/** A write-ahead log with small segments. */
class WalDisk extends MemoryDisk {
  readonly #files = new FakeFileSystem();
  readonly #segmentBytes: number;
  peakBytes = 0;

  constructor(segmentBytes: number) {
    super();
    this.#segmentBytes = segmentBytes;
  }

  override storage(): Storage {
    // As in a large log, a start reads only a small part of the entries.
    const tuning = { tailBytes: 2_000 };
    return walOn(this.#files, { segmentBytes: this.#segmentBytes, tuning });
  }

  /** Ignores the zeros at the end of a segment, which is often a sparse file. */
  sample(): void {
    const sizes = this.#files.paths().map((path) => {
      const content = this.#files.get(path);
      return path.endsWith(".wal")
        ? content.findLastIndex((byte) => byte > 0)
        : content.length;
    });
    this.peakBytes = Math.max(this.peakBytes, sizes.reduce((a, b) => a + b));
  }
}

/** A machine whose state keeps its size, like a table under updates. */
class FixedState extends Journal {
  readonly #bytes: number;
  readonly #onWritten: () => void;

  constructor(bytes: number, onWritten: () => void) {
    super();
    this.#bytes = bytes;
    this.#onWritten = onWritten;
  }

  override snapshot(): SnapshotSource {
    const [bytes, onWritten] = [this.#bytes, this.#onWritten];
    return {
      async *chunks() {
        yield new Uint8Array(bytes);
        onWritten();
      },
    };
  }

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    for await (const _ of chunks);
  }
}

interface Sizes {
  readonly state: number;
  /** The option `snapshots.bytes`. */
  readonly bytes: number;
  /** How often the log is filled. */
  readonly rounds: number;
}

/** Writes commands of random sizes, with restarts in between. */
async function checkRule(world: World, seed: number, sizes: Sizes) {
  const draw = drawFrom(seed);
  const { bytes, rounds, state } = sizes;
  const limit = Math.max(state, bytes);
  const unit = limit / 20;
  const disk = new WalDisk(2 * unit);
  const host = await world.startHost(addressOf(1), disk, []);
  world.places.push({ address: addressOf(1), disk, events: [], host });
  let snapshotCount = 0;
  const machine = () =>
    new FixedState(state, () => {
      snapshotCount++;
      disk.sample();
    });
  const options = { snapshots: { bytes } };
  let member = await world.member(1, machine(), options);
  await world.leader([member]);
  await world.value(member.snapshot());
  /** Size of the commands so far, and at the last restart. */
  let [written, restartedAt] = [0, -Infinity];
  while (written < rounds * limit) {
    const length = unit / 2 + draw(unit / 2);
    await write(world, member, lines("a", 1, length));
    written += length;
    await world.advance(TICK_MS);
    if (draw(10) === 0) disk.sample();
    if (written > limit && written > restartedAt + 2 * limit) {
      const { logBytes } = member.status();
      assert(logBytes > limit - 2 * unit, `seed ${seed} keeps ${logBytes}`);
    }
    if (draw(50) > 0) continue;
    // The next start takes these for typical entries.
    await write(world, member, lines("b", 10));
    member = await world.restart(1, machine(), options);
    await world.leader([member]);
    restartedAt = written;
  }
  const slack = limit / 16 + (restartedAt > 0 ? bytes / 4 : 0) + 3 * unit;
  const excess = disk.peakBytes - 2 * state - limit;
  assert(excess <= slack, `seed ${seed} uses ${excess} bytes too many`);
  const isPaced = Math.abs(snapshotCount - 1 - rounds) <= 1;
  assert(isPaced, `seed ${seed} takes ${snapshotCount} snapshots`);
}

describe("A member's disk use", () => {
  it("is two snapshots and `snapshots.bytes`, with one snapshot per full log", async () => {
    for (let seed = 1; seed <= 3; seed++) {
      const bytes = 200_000;
      const state = bytes / 2 + drawFrom(seed)(bytes / 2);
      const sizes = { state, bytes, rounds: 3 };
      await withWorld(0, (world) => checkRule(world, seed, sizes));
    }
  });

  it("is three times a large state, with one snapshot per full log", () =>
    withWorld(
      0,
      (world) =>
        checkRule(world, 5, { state: 4_300_000, bytes: 100_000, rounds: 3 }),
    ));

  for (const isDown of [true, false]) {
    const name = isDown
      ? "does not grow for a follower that fails during a transfer"
      : "grows for a follower whose transfer is only slow (H66)";
    it(name, () =>
      withWorld(3, async (world) => {
        const options = { snapshots: { bytes: 100_000 } };
        const machines = [1, 2, 3].map(() => new FixedState(300_000, () => {}));
        const { follower, leader } = await world.ledGroup({
          ...options,
          machines,
        });
        const fill = async () => {
          for (const line of lines("a", 4, 100_000)) {
            await write(world, leader, [line]);
            await world.advance(500);
          }
        };
        isolate(world, follower);
        await fill();
        const { bulk } = world.network;
        bulk.breaks = () => true;
        world.network.heal();
        await world.until("a transfer began", () => bulk.transfers.length > 0);
        const begun = leader.status().snapshotIndex;
        if (isDown) isolate(world, follower);
        await fill();
        assertEquals(leader.status().firstIndex > begun + 1, isDown);
        assertEquals(world.disk(leader.id).readerCount, isDown ? 0 : 1);
        bulk.breaks = () => false;
        world.network.heal();
        await caughtUp(world, leader, follower);
      }));
  }
});
