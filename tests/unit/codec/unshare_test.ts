import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { runInNewContext } from "node:vm";
import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import { unshare } from "../../../src/codec/unshare.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scaled } from "../../support/effort.ts";

function generate(random: () => number, depth: number): unknown {
  const next = () => generate(random, depth - 1);
  const kinds = [
    () => random(),
    () => new Date(1),
    () => Uint8Array.of(1),
    () => Buffer.from("a"),
    () => Float64Array.of(1),
    () => new ArrayBuffer(1),
    () => [next(), next()],
    () => Object.assign([next()], { groups: next() }),
    () => Object.freeze({ a: next(), [Symbol.for("b")]: next() }),
    () => ({ ["__proto__"]: next(), b: next() }),
    () => Object.assign(Object.create(null), { a: next() }),
    () => new Map([[next(), next()]]),
    () => new Set([next()]),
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

describe("unshare", () => {
  it("returns equal data that has no object in common", () => {
    for (let seed = 1; seed <= scaled(200); seed++) {
      const value = generate(seededRandom(seed), 4);
      const copy = unshare(value);
      assertEquals(copy, value);
      const originals = new Set(listObjects(value));
      assert(!listObjects(copy).some((it) => originals.has(it)), `${seed}`);
    }
  });

  it("copies the data of another realm", () => {
    const value = runInNewContext("[{}, new Map(), new Int8Array(1), []]");
    (unshare(value) as unknown[]).forEach((it, at) => assert(it !== value[at]));
  });

  it("passes on functions and the instances of other classes", () => {
    const values = [
      new URL("http://a"),
      new (class extends Map {})(),
      new (class extends Array {})(),
      new (class extends Uint8Array {})(),
      () => {},
    ];
    (unshare(values) as unknown[])
      .forEach((it, at) => assertStrictEquals(it, values[at]));
  });

  it("keeps cycles, accessors and frozen objects", () => {
    const tree = {
      children: [] as object[],
      tags: Object.freeze(["a"]),
      get count() {
        return this.children.length;
      },
    };
    tree.children.push(tree);
    const copy = unshare(tree) as typeof tree;
    assertStrictEquals(copy.children[0], copy);
    copy.children.push({});
    assertEquals([copy.count, tree.count], [2, 1]);
    assert(Object.isFrozen(copy.tags));
  });

  it("copies data of any depth", () => {
    let list: unknown[] = [];
    for (let depth = 0; depth < 20_000; depth++) list = [list];
    assert((unshare(list) as unknown[])[0] !== list[0]);
  });
});
