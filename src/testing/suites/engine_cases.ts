/**
 * The rules of `OrderedKv`. The storage cases alone would miss an engine that
 * ignores guards, for example, and would report other defects as damaged rows.
 *
 * @module
 */
import type {
  OrderedKv,
  RowRange,
  RowSet,
} from "../../../storage/kv/ordered_kv.ts";
import { isRaftError } from "../../contracts/errors.ts";
import { isSameBytes } from "../../util/bytes.ts";
import { type EngineFixture, listRows } from "./engine_fixture.ts";
import {
  check,
  checkRejects,
  checkSame,
  rejection,
} from "./storage_samples.ts";

const bytes = (...values: number[]) => Uint8Array.from(values);
const ALL = { start: bytes(0), end: bytes(255, 255) };
/** These bound the test of an engine that has practically no limits. */
const MAX_BYTES = 16 << 20;
const MAX_OPERATIONS = 2_000;

export const ENGINE_CASES: Readonly<
  Record<string, (fixture: EngineFixture) => Promise<void>>
> = {
  async "list sorts keys as unsigned bytes, and respects bounds, limit and direction"(
    fixture,
  ) {
    const kv = await fixture.open();
    const keys = [[0], [0, 0], [2], [2, 255], [10], [127], [128], [255]];
    await kv.commit(
      keys.map((key) => ({ ...set(0, 1), key: bytes(...key) })).reverse(),
    );
    const checkKeys = async (range: Partial<RowRange>, wanted: number[][]) => {
      const rows = await listRows(kv, { ...ALL, ...range });
      const options = Object.keys(range).join(", ") || "all keys";
      checkSame(rows.map(([key]) => [...key]), wanted, `list with ${options}`);
    };
    const bounds = { start: bytes(2), end: bytes(127) };
    await checkKeys({}, keys);
    await checkKeys(bounds, keys.slice(2, 5));
    await checkKeys({ limit: 5 }, keys.slice(0, 5));
    await checkKeys({ ...bounds, reverse: true }, keys.slice(2, 5).reverse());
    await checkKeys({ limit: 5, reverse: true }, keys.slice(-5).reverse());
  },

  async "operations and concurrent commits take effect in order"(fixture) {
    const kv = await fixture.open();
    const remove = (
      key: number,
    ) => ({ type: "delete", key: bytes(key) } as const);
    await kv.commit([set(1, 1), remove(1), remove(2), set(2, 1), set(2, 2)]);
    await checkRows(kv, [[2, 2]], "after several operations on one key");
    checkSame(await kv.get(bytes(1)), undefined, "get of a deleted row");
    await Promise.all([
      kv.commit([set(1, 3), set(2, 3)]),
      kv.commit([set(2, 4)]),
    ]);
    await checkRows(kv, [[1, 3], [2, 4]], "after concurrent commits");
  },

  async "a commit whose guard does not hold rejects with locked and changes nothing"(
    fixture,
  ) {
    const kv = await fixture.open();
    const key = bytes(1);
    const checkRefused = (value: Uint8Array | undefined, message: string) =>
      checkRejects(
        () => kv.commit([set(2, 1)], { key, value }),
        "locked",
        message,
      );
    await checkRefused(bytes(1), "a guard on a missing row");
    await kv.commit([set(1, 1)], { key, value: undefined });
    await checkRefused(undefined, "a guard that expects no row");
    await checkRefused(bytes(2), "a guard with another value");
    await Promise.all([
      kv.commit([set(1, 2)], { key, value: bytes(1) }),
      checkRefused(bytes(1), "a guard that a pending commit invalidates"),
    ]);
    await checkRows(kv, [[1, 2]], "after the rejected commits");
  },

  async "a second engine is locked out, or shares the rows and guards of the first"(
    fixture,
  ) {
    const first = await fixture.open();
    const guard = { key: bytes(1), value: bytes(1) };
    await first.commit([set(1, 1)]);
    await first.commit([set(2, 1)], guard);
    await first.get(guard.key);
    const second = await fixture.open().catch((error) => {
      check(
        isRaftError(error, "locked"),
        `a second opening rejected with ${error}, expected locked`,
      );
    });
    if (second === undefined) {
      await first.commit([set(1, 2)], guard);
    } else {
      check(!first.isExclusive, "isExclusive is set, but nothing is locked");
      await second.commit([set(1, 2)], guard);
    }
    check(isSameBytes(await first.get(guard.key), bytes(2)), "get is stale");
    await checkRejects(
      () => first.commit([set(2, 2)], guard),
      "locked",
      "a stale guard",
    );
    await checkRows(first, [[1, 2], [2, 1]], "after a second opening");
  },

  async "a crash keeps resolved commits, and all or nothing of a pending one"(
    fixture,
  ) {
    const keys = [1, 2, 3, 4, 5, 6, 7, 8];
    let kv = await fixture.open();
    for (const reads of [0, 1, 2, 4, 8]) {
      await kv.commit(keys.map((key) => set(key, reads)));
      let isResolved = false;
      kv.commit(keys.map((key) => set(key, 99))).then(
        () => isResolved = true,
        () => {},
      );
      // The reads let the commit advance at the engine's own pace.
      for (let i = 0; i < reads; i++) await kv.get(bytes(1));
      const mustSurvive = isResolved;
      await fixture.crash();
      kv = await fixture.open();
      const isKept = mustSurvive || (await kv.get(bytes(1)))?.[0] === 99;
      await checkRows(
        kv,
        keys.map((key) => [key, isKept ? 99 : reads]),
        "after a crash",
      );
    }
  },

  async "the engine neither keeps its arguments nor reuses its results"(
    fixture,
  ) {
    const kv = await fixture.open();
    const buffer = bytes(0, 1, 2, 0);
    const [key, value] = [buffer.subarray(1, 2), buffer.subarray(2, 3)];
    await kv.commit([{ type: "set", key, value }]);
    buffer.fill(9);
    await checkRows(kv, [[1, 2]], "after the caller reused its buffer");
    const result = await kv.get(bytes(1));
    await kv.commit([set(1, 3)]);
    await kv.get(bytes(1));
    check(
      isSameBytes(result, bytes(2)),
      "an earlier result of get has changed",
    );
  },

  async "rows and commits can be as large as the limits say"(fixture) {
    const kv = await fixture.open();
    const { batchBytes, batchOps, keyBytes, valueBytes } = kv.limits;
    const fill = (length: number) =>
      new Uint8Array(Math.min(length, MAX_BYTES)).fill(200);
    const count = Math.min(batchOps, MAX_OPERATIONS);
    const rowBytes = Math.floor(Math.min(batchBytes, MAX_BYTES) / count);
    const value = fill(Math.max(1, Math.min(valueBytes, rowBytes - 2)));
    const rows = Array.from(
      { length: Math.min(count, batchBytes / 3) },
      (_, at): RowSet => (
        { type: "set", key: bytes(at >> 8, at), value }
      ),
    );
    const key = fill(Math.min(keyBytes, valueBytes));
    const largest: RowSet = { type: "set", key, value: fill(valueBytes) };
    await kv.commit(rows);
    await kv.commit([largest]);
    const found = await listRows(kv, ALL);
    checkSame(found.length, rows.length + 1, "the number of listed rows");
    for (const [at, { key, value }] of [...rows, largest].entries()) {
      check(
        isSameBytes(found[at]?.[0], key) && isSameBytes(found[at]?.[1], value),
        `a row with a key of ${key.length} bytes and a value of ${value.length} bytes has changed`,
      );
    }
  },

  async "a closed engine rejects every call except close"(fixture) {
    const kv = await fixture.open();
    await kv.close();
    await kv.close();
    await rejection(() => kv.get(bytes(1)), "get after close");
    await rejection(() => listRows(kv, ALL), "list after close");
    await rejection(() => kv.commit([set(1, 1)]), "commit after close");
  },
};

function set(key: number, value: number): RowSet {
  return { type: "set", key: bytes(key), value: bytes(value) };
}

async function checkRows(
  kv: OrderedKv,
  wanted: number[][],
  when: string,
): Promise<void> {
  const rows = await listRows(kv, ALL);
  checkSame(
    rows.map(([key, value]) => [...key, ...value]),
    wanted,
    `the rows ${when}`,
  );
}
