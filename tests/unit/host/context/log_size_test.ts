import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { type Entry, entryBytes } from "../../../../src/core/types.ts";
import { LogSize } from "../../../../src/host/context/log_size.ts";
import { behind, caughtUp } from "../../../support/host/behind.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

const BLOCK_BYTES = 64 << 10;

function sizeOf(entries: readonly Entry[]): number {
  return entries.reduce((sum, entry) => sum + entryBytes(entry), 0);
}

/** Returns the total size of the entries that the storage has. */
async function storedBytes(
  world: World,
  member: TestGroup,
): Promise<number> {
  await world.settle();
  const { firstIndex: from, lastIndex: through } = member.status();
  if (through < from) return 0;
  const range = { group: 1, from, through, maxBytes: Infinity };
  return sizeOf(await world.disk(member.id).storage().read(range));
}

describe("status().logBytes", () => {
  it("is the size of the stored entries, and 0 after everything is compacted", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      for (const length of [10, 5_000, 200]) {
        await write(world, member, lines("a", 30, length));
        const { logBytes } = member.status();
        assert(logBytes > 30 * length);
        assertEquals(logBytes, await storedBytes(world, member));
      }
      await world.value(member.snapshot());
      await world.settle();
      assertEquals(member.status().logBytes, 0);
      await write(world, member, ["b"]);
      assertEquals(
        member.status().logBytes,
        await storedBytes(world, member),
      );
    }));

  it("does not count the entries that a received snapshot replaced", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      assert(follower.status().logBytes > 0);
      world.network.heal();
      await caughtUp(world, leader, follower);
      const { logBytes } = follower.status();
      assertEquals(logBytes, await storedBytes(world, follower));
      assertEquals(logBytes, leader.status().logBytes);
    }));

  it("is known again after a restart, together with snapshotBytes", () =>
    withWorld(1, async (world) => {
      const options = { snapshots: { trailing: 5 } };
      const member = await world.member(1, new Journal(), options);
      await world.leader([member]);
      await write(world, member, lines("a", 20, 1_000));
      await world.value(member.snapshot());
      await write(world, member, lines("b", 10, 1_000));
      const { snapshotBytes } = member.status();
      assert(snapshotBytes > 20_000);
      await world.crash(1);
      const again = await world.restart(1, new Journal(), options);
      assertEquals(again.status().snapshotBytes, snapshotBytes);
      assert(again.status().logBytes > 15_000);
      assertEquals(again.status().logBytes, await storedBytes(world, again));
    }));

  it("is estimated from a sample if the group starts again on the same host", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup();
      await write(world, member, lines("a", 500, 1_000));
      const before = member.status().logBytes;
      await world.value(member.stop());
      const again = await world.member(1);
      const { logBytes } = again.status();
      assert(Math.abs(logBytes - before) < before / 20, `${logBytes}`);
    }));
});

describe("LogSize", () => {
  /** A seeded pseudorandom generator. */
  function dice(seed: number): (limit: number) => number {
    let state = seed;
    return (limit) => {
      state = (state * 48_271) % 0x7fff_ffff;
      return state % limit;
    };
  }

  const data = new Uint8Array(200_000);

  function entry(index: number, bytes: number): Entry {
    return { type: "command", term: 1, index, data: data.subarray(0, bytes) };
  }

  it("stays close to the real size while entries are added, replaced and removed", () => {
    for (let seed = 1; seed <= 20; seed++) {
      const roll = dice(seed);
      const size = new LogSize({ firstIndex: 1, lastIndex: 0, known: [] });
      let log: Entry[] = [];
      let first = 1;
      for (let step = 0; step < 300; step++) {
        const next = first + log.length;
        const largest = [100, 10_000, 200_000][roll(3)] ?? 0;
        const added = Array.from(
          { length: roll(30) },
          (_, at) => entry(next + at, roll(largest)),
        );
        log.push(...added);
        size.written(added);
        if (roll(10) === 0) {
          const through = first + roll(log.length + 1) - 1;
          log = log.slice(through - first + 1);
          first = through + 1;
          size.compacted(through);
        }
        const difference = Math.abs(size.bytes - sizeOf(log));
        assert(difference <= BLOCK_BYTES, `seed ${seed}, step ${step}`);
      }
    }
  });

  it("forgets replaced entries", () => {
    const size = new LogSize({ firstIndex: 1, lastIndex: 0, known: [] });
    size.written([1, 2, 3, 4].map((index) => entry(index, 100_000)));
    size.written([entry(3, 10)]);
    assertEquals(
      size.bytes,
      sizeOf([entry(1, 100_000), entry(2, 100_000), entry(3, 10)]),
    );
  });

  it("finds the newest entries with a given total size", () => {
    const size = new LogSize({ firstIndex: 1, lastIndex: 0, known: [] });
    size.written([1, 2, 3, 4, 5].map((index) => entry(index, 100_000)));
    assertEquals(size.indexBefore(4, 250_000), 2);
    assertEquals(size.indexBefore(5, 250_000), 3);
    assertEquals(size.indexBefore(5, 50_000), 5);
    assertEquals(size.indexBefore(5, 1_000_000), 0);
    size.compacted(2);
    assertEquals(size.indexBefore(5, 250_000), 3);
    assertEquals(size.indexBefore(5, 350_000), 0);
  });

  it("assumes the average size for entries that it does not know", () => {
    const known = [entry(5, 68), entry(6, 268)];
    const size = new LogSize({ firstIndex: 1, lastIndex: 10, known });
    assertEquals(size.bytes, 10 * 200);
    size.compacted(4);
    assertEquals(size.bytes, 6 * 200);
    size.compacted(10);
    assertEquals(size.bytes, 0);
  });
});
