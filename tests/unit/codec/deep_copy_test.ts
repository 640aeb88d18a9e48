import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { runInNewContext } from "node:vm";
import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import {
  copySchemaOutput,
  deepCopy,
  withBorrowedCopy,
} from "../../../src/codec/deep_copy.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scaled } from "../../support/effort.ts";

function generate(
  random: () => number,
  depth: number,
  isPlain: boolean,
): unknown {
  const next = () => generate(random, depth - 1, isPlain);
  const kinds = [
    () => random(),
    () => new Date(1),
    () => Uint8Array.of(1),
    () => Buffer.from("a"),
    () => Float64Array.of(1),
    () => new ArrayBuffer(1),
    () => [next(), next()],
    () => Object.freeze({ a: next() }),
    () => ({ ["__proto__"]: next(), b: next() }),
    () => Object.assign(Object.create(null), { a: next() }),
    () => new Map([[next(), next()]]),
    () => new Set([next()]),
    ...isPlain ? [] : [
      () => Object.assign([next()], { groups: next() }),
      () => ({ [Symbol.for("b")]: next() }),
    ],
  ];
  return kinds[Math.floor(random() * (depth > 0 ? kinds.length : 6))]?.();
}

function listObjects(value: unknown): unknown[] {
  if (typeof value !== "object" || value === null) return [];
  if (ArrayBuffer.isView(value)) return [value.buffer];
  const items = value instanceof Map || value instanceof Set
    ? [...value]
    : Reflect.ownKeys(value).map((key) => Reflect.get(value, key));
  return [value, ...items.flatMap(listObjects)];
}

for (const copyOf of [deepCopy<unknown>, copySchemaOutput]) {
  describe(`${copyOf.name}()`, () => {
    it("returns equal data that has no object in common", () => {
      for (let seed = 1; seed <= scaled(200); seed++) {
        const value = generate(seededRandom(seed), 4, copyOf === deepCopy);
        const copy = copyOf(value);
        assertEquals(copy, value);
        const originals = new Set(listObjects(value));
        assert(!listObjects(copy).some((it) => originals.has(it)), `${seed}`);
      }
    });

    it("copies the data of another realm", () => {
      const value = runInNewContext("[{}, new Map(), new Int8Array(1), []]");
      (copyOf(value) as unknown[]).forEach((it, at) =>
        assert(it !== value[at])
      );
    });

    it("passes on functions and the instances of other classes", () => {
      const values = [
        new URL("http://a"),
        new (class extends Map {})(),
        new (class extends Array {})(),
        new (class extends Uint8Array {})(),
        () => {},
      ];
      (copyOf(values) as unknown[])
        .forEach((it, at) => assertStrictEquals(it, values[at]));
    });

    it("preserves cycles, repeated references and the class Buffer", () => {
      const bytes = Buffer.from("a");
      const list: unknown[] = [bytes, bytes];
      list.push({ list });
      const copy = copyOf(list) as [Buffer, Buffer, { list: unknown }];
      assert(Buffer.isBuffer(copy[0]) && copy[0] !== bytes);
      assertStrictEquals(copy[1], copy[0]);
      assertStrictEquals(copy[2].list, copy);
    });

    it("copies data of any depth", () => {
      let list: unknown[] = [];
      for (let depth = 0; depth < 20_000; depth++) list = [list];
      assert((copyOf(list) as unknown[])[0] !== list[0]);
    });
  });
}

describe("A copy of accessors and frozen objects", () => {
  const createTree = () => ({
    children: [] as object[],
    tags: Object.freeze(["a"]),
    get count() {
      return this.children.length;
    },
  });

  it("keeps them in a schema's output", () => {
    const tree = createTree();
    const copy = copySchemaOutput(tree) as typeof tree;
    copy.children.push({});
    assertEquals([copy.count, tree.count], [1, 0]);
    assert(Object.isFrozen(copy.tags));
  });

  it("is writable data otherwise, as if it had been sent", () => {
    const copy = deepCopy(createTree());
    copy.children.push({});
    assertEquals(copy.count, 0);
    assert(!Object.isFrozen(copy.tags));
  });
});

function sample(byte: number) {
  const bytes = (length: number) => new Uint8Array(length).fill(byte++);
  return {
    list: [bytes(0), bytes(100), bytes(100), bytes(5_000).subarray(1)],
    map: new Map([[[1], new Set([new Date(5)])]]),
    scalars: [null, undefined, 1n, "a"],
  };
}
type Sample = ReturnType<typeof sample>;

describe("withBorrowedCopy()", () => {
  it("protects every part of the original from changes", () => {
    const original = sample(1);
    withBorrowedCopy(original, (copy) => {
      assertEquals(copy, original);
      const { list, map } = copy as Sample;
      for (const bytes of list.reverse()) bytes.fill(0);
      for (const [key, dates] of map) {
        key.pop();
        for (const date of dates) date.setTime(0);
      }
    });
    assertEquals(original, sample(1));
  });

  it("gives each byte array its own buffer, even in a nested call", () => {
    for (const byte of [1, 11]) {
      withBorrowedCopy(sample(byte), (outer) => {
        withBorrowedCopy(
          sample(21),
          (inner) => assertEquals(inner, sample(21)),
        );
        assertEquals(
          (outer as Sample).list.map(({ buffer }) => new Uint8Array(buffer)),
          sample(byte).list,
        );
      });
    }
  });
});
