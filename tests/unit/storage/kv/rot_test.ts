/**
 * Tests damaged rows in the engine. Opening and reading must return the
 * complete data or a `corrupt` error that names the row.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import {
  append,
  commands,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { type KvRow, KvStorage } from "../../../../storage/kv/mod.ts";
import {
  chunkKey,
  MARKER_KEY,
  numberedKey,
  PART,
  stateKey,
} from "../../../../storage/kv/keys.ts";
import { RowCodec } from "../../../../storage/kv/rows.ts";
import { crc32 } from "../../../../src/codec/checksum.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";
import { recordedBatches } from "../../../support/storage/wal/fixtures.ts";
import {
  SMALL_LIMITS,
  STORAGE_ID,
  storageOn,
} from "../../../support/storage/kv/kv_fixtures.ts";
import { openAndDescribe } from "../../../support/crash/steps.ts";
import { STRIDE } from "../../../support/effort.ts";

/** Creates data with every kind of row. */
async function sample(): Promise<MemoryKv> {
  const data = new MemoryKv({ limits: SMALL_LIMITS });
  const storage = storageOn(data);
  await storage.open({ deployment: DEPLOYMENT });
  for (const batch of recordedBatches(800)) await storage.write(batch);
  const writer = await storage.snapshotWriter(7, metaAt(8, 4));
  await writer.write(new Uint8Array(600).fill(5));
  await writer.commit();
  await storage.compact(7, 3);
  await storage.close();
  return data;
}

/**
 * Opens damaged data. Returns "complete", "corrupt" or a description of the
 * problem.
 */
async function classify(data: MemoryKv, wanted: unknown): Promise<string> {
  try {
    const found = await openAndDescribe(storageOn(data));
    return isSame(found, wanted) ? "complete" : "wrong data";
  } catch (error) {
    if (!isRaftError(error, "corrupt")) return `${error}`;
    const isNamed = /^memory#[0-9a-f]+$/.test(error.file ?? "");
    return isNamed && error.offset !== undefined ? "corrupt" : "unnamed";
  } finally {
    data.crash();
  }
}

function flipped(bytes: Uint8Array, at: number, bit: number): Uint8Array {
  const copy = new Uint8Array(bytes);
  copy[at] = (copy[at] ?? 0) ^ (1 << bit);
  return copy;
}

/** Damages each row in the given ways and counts the results. */
async function assertDetected(
  damages: (
    row: KvRow,
    at: number,
  ) => Iterable<[Uint8Array, Uint8Array | undefined]>,
): Promise<Map<string, number>> {
  const data = await sample();
  const wanted = await openAndDescribe(storageOn(data));
  const outcomes = new Map<string, number>();
  for (const [at, row] of data.rows().entries()) {
    for (const [key, value] of damages(row, at)) {
      const copy = data.copy();
      if (key !== row[0]) copy.put(row[0], undefined);
      copy.put(key, value);
      const found = await classify(copy, wanted);
      outcomes.set(found, (outcomes.get(found) ?? 0) + 1);
    }
  }
  return outcomes;
}

function checkVerdicts(outcomes: Map<string, number>, least: number): void {
  // Every row of the sample is needed, so any damage must be reported.
  const { corrupt = 0, ...others } = Object.fromEntries(outcomes);
  assertEquals(others, {});
  assert(corrupt >= least, `only ${corrupt} damaged rows were detected`);
}

describe("KvStorage with one damaged row (H60, H61)", () => {
  it("detects a flipped bit in any byte of any value", async () => {
    const outcomes = await assertDetected(function* ([key, value], row) {
      for (let at = row % STRIDE; at < value.length; at += STRIDE) {
        yield [key, flipped(value, at, (row + at) % 8)];
      }
    });
    checkVerdicts(outcomes, 3000 / STRIDE);
  });

  it("detects a flipped bit in any byte of any key", async () => {
    const outcomes = await assertDetected(function* ([key, value], row) {
      for (let at = row % STRIDE; at < key.length; at += STRIDE) {
        yield [flipped(key, at, (row + at) % 8), value];
      }
    });
    checkVerdicts(outcomes, 600 / STRIDE);
  });

  it("detects missing rows and values of the wrong length", async () => {
    const outcomes = await assertDetected(function* ([key, value]) {
      yield [key, undefined];
      for (const length of [0, 3, 4, value.length - 1]) {
        yield [key, value.slice(0, length)];
      }
      yield [key, new Uint8Array([...value, 0])];
    });
    checkVerdicts(outcomes, 200);
  });

  it("detects a value that belongs to another row", async () => {
    const rows = (await sample()).rows();
    const outcomes = await assertDetected(function* ([key], at) {
      for (const step of [1, 7, 20]) {
        yield [key, rows[(at + step) % rows.length]?.[1]];
      }
    });
    checkVerdicts(outcomes, 100);
  });
});

describe("KvStorage with inconsistent data", () => {
  it("never returns wrong data if one row is stale", async () => {
    const data = await sample();
    const before = data.rows();
    const storage = storageOn(data);
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([append(7, commands(9, 11, 14))]);
    await storage.close();
    const wanted = await openAndDescribe(storageOn(data));
    const detected: string[] = [];
    for (const [key, value] of before) {
      const copy = data.copy();
      copy.put(key, value);
      const found = await classify(copy, wanted);
      assert(found === "complete" || found === "corrupt", found);
      if (found === "corrupt") detected.push(key.join());
    }
    // The last write changed these three rows. The storage must detect an old
    // value in any of them.
    assert(detected.includes(numberedKey(7, PART.entries, 11, 0).join()));
    assert(detected.includes(stateKey(7).join()));
    assert(detected.includes(chunkKey(7, PART.runs, 0).join()));
  });

  it("detects a snapshot with a chunk of another snapshot", async () => {
    const data = await sample();
    const chunks = data.rows().filter(([key]) => key[9] === PART.snapshots);
    assertEquals(chunks.length, 3);
    const storageId = Uint8Array.from(
      STORAGE_ID.match(/../g) ?? [],
      (digits) => parseInt(digits, 16),
    );
    const codec = new RowCodec("memory", crc32(storageId));
    for (const [key, value] of chunks) {
      const copy = data.copy();
      const other = new Uint8Array(value.length - 4).fill(6);
      copy.put(key, codec.set(key, other).value);
      assertEquals(await classify(copy, undefined), "corrupt");
    }
  });

  it("detects a damaged journal", async () => {
    const data = new MemoryKv({ limits: SMALL_LIMITS });
    let isDead = false;
    const storage = new KvStorage({
      open: async () => {
        const kv = await data.open();
        return {
          ...{ name: kv.name, limits: kv.limits, close: () => kv.close() },
          get: (key) => kv.get(key),
          list: (range) => kv.list(range),
          commit: async (operations, guard) => {
            if (isDead) throw new Error("The process died");
            await kv.commit(operations, guard);
            isDead = operations.some(({ type, key }) =>
              type === "set" && key.join() === MARKER_KEY.join()
            );
          },
        };
      },
    });
    await storage.open({ deployment: DEPLOYMENT });
    const groups = Array.from({ length: 20 }, (_, at) => createGroup(at + 1));
    await assertRejects(() => storage.write(groups), RaftError, "died");
    await storage.close();
    const wanted = await openAndDescribe(storageOn(data.copy()));
    let detected = 0;
    for (const [key, value] of data.rows()) {
      if (key[0] !== 3 && key.join() !== MARKER_KEY.join()) continue;
      for (let at = 0; at < value.length; at += 5) {
        const copy = data.copy();
        copy.put(key, flipped(value, at, at % 8));
        assertEquals(await classify(copy, wanted), "corrupt");
        detected++;
      }
    }
    assert(detected > 100, "the storage wrote no journal");
  });
});
