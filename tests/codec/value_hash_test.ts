import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../mod.ts";
import { decodeCbor, encodeCbor } from "../../src/codec/cbor.ts";
import { copyBytes } from "../../src/util/bytes.ts";
import { digestOf, hashState } from "../../src/codec/value_hash.ts";
import { type Draw, drawFrom } from "../support/random.ts";

/** Objects outside of the state. A restored state contains copies of them. */
const CONSTANTS: readonly unknown[] = [
  { plan: "free", limits: [1, 2] },
  new Map([["plan", "free"]]),
  new Uint8Array([1, 2, 3]),
  new Date(5),
];

function randomText(draw: Draw): string {
  const texts = ["", "a", "10", "9", "constructor", "\ufeff", "\ud83d", "ä"];
  return `${texts[draw(texts.length)]}${"x".repeat(draw(40))}`;
}

/**
 * Returns random plain data. Apart from `CONSTANTS`, lists, maps, sets and
 * objects are nested at most three levels deep.
 */
function randomValue(draw: Draw, depth = 0): unknown {
  const list = () =>
    Array.from({ length: draw(4) }, () => randomValue(draw, depth + 1));
  const pairs = () => list().map((value) => [randomText(draw), value] as const);
  const makers: (() => unknown)[] = [
    () => [null, undefined, true, false, -0, NaN, Infinity][draw(7)],
    () => draw(2 ** 32) - 2 ** 31,
    () => (draw(2 ** 32) - 2 ** 31) * 2 ** (draw(80) - 40),
    () => BigInt(draw(2 ** 32) - 2 ** 31) ** BigInt(draw(4)),
    () => new Date(draw(2 ** 42) - 2 ** 41),
    () => randomText(draw),
    () => new Uint8Array(draw(9)).fill(draw(256)),
    () => CONSTANTS[draw(CONSTANTS.length)],
    list,
    () => new Map(pairs()),
    () => new Map(list().map((key) => [key, draw(3)])),
    () => new Set(list()),
    () => Object.fromEntries(pairs()),
  ];
  return makers[draw(depth < 3 ? makers.length : 8)]?.();
}

/** A machine whose commands are seeds for random changes to its state. */
const newMachine = defineMachine({
  command: z.int(),
  initial: {
    map: new Map<string, unknown>(),
    record: {} as Record<string, unknown>,
    shared: [{ count: 0, bytes: new Uint8Array(1) }],
  },
  apply({ map, record, shared }, seed) {
    const draw = drawFrom(seed);
    const key = randomText(draw).slice(0, 2);
    const one = shared[draw(shared.length)];
    switch (draw(6)) {
      case 0:
        return map.delete(key);
      case 1:
        return delete record[key];
      case 2:
        record[key] = randomValue(draw);
        return null;
      case 3:
        if (one !== undefined && shared.length < 9) shared.push(one);
        return null;
      case 4:
        if (one === undefined) return null;
        one.count++;
        one.bytes[0] = draw(256);
        map.set(key, one.bytes);
        return null;
      default:
        map.set(key, randomValue(draw));
        return null;
    }
  },
  query: (state) => state,
});

describe("hashState()", () => {
  it("returns the same hash for a state whether or not it was restored from a snapshot", async () => {
    const hashes = new Set<number>();
    for (let run = 0; run < 100; run++) {
      const draw = drawFrom(run);
      const original = newMachine();
      let restored = newMachine();
      for (let index = 1; index <= 50; index++) {
        const entry = { index, term: 1, command: draw(2 ** 32) };
        await original.apply([entry]);
        await restored.apply([entry]);
        if (draw(4) === 0) {
          const copy = newMachine();
          const source = draw(2) === 0 ? original : restored;
          await copy.restore(source.snapshot().chunks());
          restored = copy;
        }
        const hash = original.checksum?.() ?? 0;
        assertEquals(restored.checksum?.(), hash, `run ${run}, entry ${index}`);
        hashes.add(hash);
      }
    }
    assert(!hashes.has(0));
    assert(hashes.size > 3_000, `only ${hashes.size} different states`);
  });

  it("returns different hashes for different values, types, positions and names", () => {
    const states: unknown[] = [
      ...[null, undefined, true, false, 0, 1, -1, 0.5, 2 ** 40, 1n, -1n],
      ...["", "1", "null", [], [1], [[1]], [1, 2], [2, 1], [undefined]],
      ...[{}, { a: 1 }, { b: 1 }, { a: 1, b: 2 }, { a: 2, b: 1 }],
      ...[new Map(), new Map([[1, 2]]), new Map([[2, 1]])],
      ...[new Set(), new Set([1, 2]), new Set([2, 1])],
      ...[new Uint8Array(1), new Uint8Array(2), new Date(0), new Date(1)],
      ...Array.from({ length: 1_000 }, (_, at) => ({ total: at })),
    ];
    assertEquals(new Set(states.map(hashState)).size, states.length);
  });

  it("returns 0 for a state that is too large, contains itself or is not plain data", () => {
    const person: { friends: unknown[] } = { friends: [] };
    person.friends.push(person, person);
    const states = [
      Array.from({ length: 100_000 }, () => 1),
      "x".repeat(4_000_000),
      new Uint8Array(4_000_000),
      person,
      { run: () => 1 },
    ];
    assertEquals(states.map(hashState), [0, 0, 0, 0, 0]);
  });
});

describe("digestOf()", () => {
  it("returns the same digest on every runtime and in every version", () => {
    const command = {
      text: "d",
      list: [1, -0.5, "x", null, true],
      bytes: new Uint8Array([1, 2, 3]),
    };
    assertEquals(digestOf({ text: "d" }), 5_155_688_551_482_450);
    assertEquals(digestOf(command), 8_462_089_282_817_549);
    assertEquals(digestOf(new Date(0)), 2_069_009_602_514_085);
    assertEquals(digestOf(NaN), 6_538_235_012_631_312);
    assertEquals(digestOf(-5n), 5_550_443_828_056_334);
  });

  it("returns different digests for different values, types, positions and names", () => {
    const commands: unknown[] = [
      null,
      undefined,
      true,
      false,
      0,
      -0,
      1,
      "",
      "1",
      [],
      [1],
      [[1]],
      [1, 2],
      [2, 1],
      [undefined],
      {},
      { a: 1 },
      { b: 1 },
      { a: 1, b: 2 },
      { a: 2, b: 1 },
      { a: { b: 1 } },
      { a: null },
      new Uint8Array(0),
      new Uint8Array(1),
      new Date(0),
      new Date(1),
      2 ** 53,
      10n ** 30n,
      10n ** 30n + 1n,
      ...Array.from({ length: 10_000 }, (_, at) => ({ add: at + 2 })),
    ];
    assertEquals(new Set(commands.map(digestOf)).size, commands.length);
  });

  it("ignores the order of fields, and fields without a value", () => {
    const digest = digestOf({ a: 1, b: [{ c: 2, d: 3 }] });
    assertEquals(digestOf({ b: [{ d: 3, c: 2 }], a: 1, e: undefined }), digest);
  });

  it("accepts values that are not plain data", () => {
    for (const value of [new Map([[1, 2]]), new Set([1]), /x/, Symbol()]) {
      assertEquals(digestOf([value]), digestOf([value]));
    }
  });

  it("returns the same digest before and after encoding", () => {
    const command = {
      a: [1.5, "x", { b: new Uint8Array([7]) }],
      c: new Date(5),
    };
    const decoded = decodeCbor(copyBytes(encodeCbor(command)));
    assertEquals(digestOf(decoded), digestOf(command));
  });
});
