import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertLess,
  assertStrictEquals,
} from "@std/assert";
import { toSortKey } from "../../../../src/machines/kv/key_order.ts";
import { RecordTree } from "../../../../src/machines/tree/record_tree.ts";
import type {
  KeyData,
  StoredValue,
} from "../../../../src/machines/tree/records.ts";
import { below, seededRandom } from "../../../support/random.ts";
import { scaled } from "../../../support/effort.ts";
import { checkTree } from "../../../support/machines/tree/check_tree.ts";

type Item = KeyData & { readonly value: Uint8Array };

const itemOf = (stored: StoredValue): Item => {
  const { created, lease, revision, value, version } = stored;
  return { created, lease, revision, value: value.slice(), version };
};

const itemsOf = (entries: Iterable<[string, StoredValue]>): [string, Item][] =>
  Array.from(entries, ([key, stored]) => [key, itemOf(stored)]);

/** Writes an item. Returns the item that it replaced. */
function put(tree: RecordTree, key: string, item: Item): Item | undefined {
  const { after, before } = tree.put(key, item.value, () => item);
  assertEquals(itemOf(after), item);
  return before && itemOf(before);
}

function plain(revision: number, value = new Uint8Array()): Item {
  return { revision, created: revision, version: 1, lease: 0, value };
}

/** A simple model of the tree. */
class NaiveMap {
  readonly #items = new Map<string, Item>();

  get size(): number {
    return this.#items.size;
  }

  put(key: string, item: Item): Item | undefined {
    const before = this.#items.get(key);
    this.#items.set(key, item);
    return before;
  }

  delete(key: string): Item | undefined {
    const before = this.#items.get(key);
    this.#items.delete(key);
    return before;
  }

  from(key: string): [string, Item][] {
    return Array.from(this.#items)
      .filter(([each]) => each >= key)
      .sort(([left], [right]) => (left < right ? -1 : 1));
  }
}

/** A distribution of keys. */
interface KeyPlan {
  readonly name: string;
  draw(random: () => number, step: number): string;
}

const plans: readonly KeyPlan[] = [
  { name: "few keys", draw: (random) => `${below(random, 50)}` },
  { name: "many keys", draw: (random) => `${below(random, 100_000)}` },
  {
    name: "ascending keys",
    draw: (_, step) => `${step}`.padStart(8, "0"),
  },
  {
    name: "descending keys",
    draw: (_, step) => `${1e7 - step}`.padStart(8, "0"),
  },
  {
    name: "ascending keys of several clients",
    draw: (_, step) => `${step % 7}/${`${step}`.padStart(8, "0")}`,
  },
  {
    name: "a dense cluster",
    draw: (random, step) => `m${"x".repeat(step % 7)}${below(random, 400)}`,
  },
  {
    name: "keys of all languages",
    draw: (random) =>
      toSortKey(
        String.fromCodePoint(
          ...Array.from(
            { length: below(random, 4) },
            () =>
              [0, 65, 255, 256, 0xd7ff, 0xe000, 0xffff, 0x1f600][
                below(random, 8)
              ] ?? 0,
          ),
        ),
      ),
  },
  {
    name: "hostile keys (H133)",
    draw: (random) =>
      ["__proto__", "constructor", "", "\u0000", "toString", "valueOf"][
        below(random, 6)
      ] ?? "",
  },
];

/** Draws an item. Most values are short, and some are longer than a page. */
function drawItem(random: () => number, revision: number): Item {
  const bytes = below(random, [10, 100, 1_000, 20_000][below(random, 4)] ?? 0);
  const value = new Uint8Array(bytes).fill(revision);
  return below(random, 2) === 0 ? plain(revision, value) : {
    revision,
    created: below(random, revision),
    version: 1 + below(random, 2 ** 40),
    lease: below(random, 3),
    value,
  };
}

function compareWithNaive(plan: KeyPlan, seed: number): void {
  const random = seededRandom(seed);
  const tree = new RecordTree();
  const naive = new NaiveMap();
  // The tree grows, shrinks to almost nothing, and grows again.
  for (let step = 1; step < 3_000; step++) {
    const drawn = plan.draw(random, step);
    const deleting = below(random, 100) < (step % 1_500 > 800 ? 80 : 20);
    const where = `${plan.name}, seed ${seed}, step ${step}`;
    if (deleting) {
      const key = naive.from(drawn)[0]?.[0] ?? drawn;
      const before = tree.delete(key);
      assertEquals(before && itemOf(before), naive.delete(key), where);
    } else {
      const item = drawItem(random, step);
      assertEquals(put(tree, drawn, item), naive.put(drawn, item), where);
    }
    assertEquals(tree.size, naive.size, where);
    if (step % 100 === 0) {
      checkTree(tree);
      const from = plan.draw(random, step);
      const expected = naive.from(from);
      assertEquals(itemsOf(tree.from(from)), expected, where);
      assertEquals(tree.rank(from), naive.size - expected.length, where);
      for (const [key, item] of expected.slice(0, 20)) {
        const stored = tree.get(key);
        assertEquals(stored && itemOf(stored), item, where);
      }
    }
  }
  checkTree(tree);
  assertEquals(itemsOf(tree.from("")), naive.from(""));
}

describe("RecordTree", () => {
  for (const plan of plans) {
    it(`agrees with a sorted list for ${plan.name}`, () => {
      for (let seed = 1; seed <= scaled(3); seed++) {
        compareWithNaive(plan, seed);
      }
    });
  }

  it("returns undefined for missing keys", () => {
    const tree = new RecordTree();
    assertEquals(tree.get("a"), undefined);
    assertEquals(tree.delete("a"), undefined);
    assertEquals(Array.from(tree.from("")), []);
    put(tree, "b", plain(1));
    for (const key of ["a", "c", "", "bb"]) {
      assertEquals(tree.get(key), undefined);
      assertEquals(tree.delete(key), undefined);
    }
    assertEquals(tree.size, 1);
  });

  it("can be emptied and filled again", () => {
    const tree = new RecordTree();
    for (let round = 0; round < 3; round++) {
      for (let at = 0; at < 1_000; at++) {
        put(tree, `${at}`, plain(at, new Uint8Array(100)));
      }
      for (let at = 0; at < 1_000; at++) {
        tree.delete(`${(at * 7) % 1_000}`);
        checkTree(tree);
      }
      assertEquals(tree.size, 0);
      assertEquals(Array.from(tree.from("")), []);
    }
  });

  it("stays in order with more pages than a branch can have", () => {
    const tree = new RecordTree();
    const random = seededRandom(3);
    for (let at = 0; at < 5_000; at++) {
      put(tree, `${below(random, 1e6)}`, plain(at, new Uint8Array(2_000)));
    }
    checkTree(tree);
    const keys = Array.from(tree.from(""), ([key]) => key);
    assertEquals(keys, keys.toSorted());
    assertEquals(tree.rank(keys[4_000] ?? ""), 4_000);
    for (const key of keys) tree.delete(key);
    checkTree(tree);
    assertEquals(tree.size, 0);
  });

  it("packs pages densely when several clients write ascending keys", () => {
    const tree = new RecordTree();
    const value = new Uint8Array(250);
    for (let at = 0; at < 10_000; at++) {
      const key = `${at % 10}/${`${at}`.padStart(8, "0")}`;
      put(tree, key, plain(at, value));
    }
    const pages = new Set(
      Array.from(tree.from(""), ([, stored]) => stored.value.buffer),
    );
    const bytes = Array.from(pages, ({ byteLength }) => byteLength);
    const sum = bytes.reduce((left, right) => left + right, 0);
    assertLess(sum, 1.2 * 10_000 * value.length);
  });

  it("wastes little space when ascending keys arrive slightly out of order", () => {
    const random = seededRandom(1);
    const tree = new RecordTree();
    const item = plain(1, new Uint8Array(250));
    const inFlight: string[] = [];
    for (let at = 0; at < 40_000; at++) {
      if (inFlight.push(`${at}`.padStart(8, "0")) < 64) continue;
      const [key = ""] = inFlight.splice(below(random, inFlight.length), 1);
      tree.put(key, item.value, () => item);
    }
    checkTree(tree);
    const pages = new Set(
      Array.from(tree.from(""), ([, stored]) => stored.value.buffer),
    );
    const bytes = [...pages].reduce((sum, page) => sum + page.byteLength, 0);
    assertLess(bytes, 1.2 * tree.size * item.value.length);
  });

  it("includes the key and the end of a long value in its hash", () => {
    const hashOf = (key: string, last: number) => {
      const item = plain(1, new Uint8Array(1_000).fill(last, -1));
      return new RecordTree().put(key, item.value, () => item).after.hash;
    };
    const hashes = [hashOf("a", 0), hashOf("a", 1), hashOf("b", 0)];
    assertEquals(new Set(hashes).size, 3);
  });

  it("frees the memory of replaced and removed values", () => {
    const bytesOf = (tree: RecordTree, key: string) =>
      tree.get(key)?.value.buffer.byteLength ?? 0;
    const tree = new RecordTree();
    put(tree, "a", plain(1, new Uint8Array(1 << 20)));
    put(tree, "a", plain(2, new Uint8Array(10)));
    assertLess(bytesOf(tree, "a"), 1_000);
    for (let at = 0; at < 100; at++) {
      put(tree, `b${at}`, plain(at, new Uint8Array(60)));
    }
    assert(bytesOf(tree, "b99") > 6_000);
    for (let at = 0; at < 99; at++) tree.delete(`b${at}`);
    assertLess(bytesOf(tree, "b99"), 1_000);
  });

  it("keeps the free space of a page when a fork writes to it first", () => {
    const tree = new RecordTree();
    put(tree, "a", plain(1, new Uint8Array(10)));
    const buffer = tree.get("a")?.value.buffer;
    const fork = tree.fork();
    put(fork, "b", plain(2, Uint8Array.of(2)));
    put(tree, "c", plain(3, Uint8Array.of(3)));
    assert(tree.get("c")?.value.buffer === buffer);
    assertEquals(fork.get("b")?.value, Uint8Array.of(2));
  });

  it("does not copy long values when other keys change", () => {
    const tree = new RecordTree();
    put(tree, "b", plain(1, new Uint8Array(1_000)));
    const { value } = tree.get("b") ?? {};
    for (let at = 0; at < 1_000; at++) {
      put(tree, "a", plain(at, new Uint8Array(100)));
      tree.delete("a");
    }
    assertStrictEquals(tree.get("b")?.value, value);
  });
});

describe("RecordTree.capture()", () => {
  it("returns entries that stay the same when the tree changes (H68)", () => {
    const random = seededRandom(7);
    const tree = new RecordTree();
    const taken: {
      readonly capture: ReturnType<RecordTree["capture"]>;
      readonly items: readonly [string, Item][];
    }[] = [];
    for (let step = 1; step < 6_000; step++) {
      const key = `${below(random, 2_000)}`;
      if (below(random, 3) === 0) tree.delete(key);
      else put(tree, key, drawItem(random, step));
      if (step % 300 === 0) {
        const items = itemsOf(tree.from(""));
        taken.push({ capture: tree.capture(), items });
      }
    }
    checkTree(tree);
    for (const { capture, items } of taken) {
      assertEquals(itemsOf(capture.entries()), items);
      const from = items.filter(([key]) => key >= "15");
      assertEquals(itemsOf(capture.entries("15")), from);
      assertEquals(capture.size, items.length);
    }
  });

  it("returns entries that can be read while the tree changes", () => {
    const tree = new RecordTree();
    for (let at = 0; at < 1_000; at++) {
      put(tree, `${at}`.padStart(4, "0"), plain(at));
    }
    const found: number[] = [];
    for (const [key, { revision }] of tree.capture().entries()) {
      found.push(revision);
      tree.delete(key);
      put(tree, `x${key}`, plain(1));
    }
    assertEquals(found, Array.from({ length: 1_000 }, (_, at) => at));
  });
});
