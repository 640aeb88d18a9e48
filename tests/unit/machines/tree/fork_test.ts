import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import {
  type KeyEntry,
  RecordTree,
  type TreeCapture,
  TreeCursor,
} from "../../../../src/machines/tree/record_tree.ts";
import { listOf, property } from "../../../support/core/properties/property.ts";
import { present } from "../../../support/present.ts";
import { checkTree } from "../../../support/machines/tree/check_tree.ts";

/** The revision and the hash of each key's record, by the number of the key. */
type Model = Map<number, readonly [revision: number, hash: number]>;

interface Pair {
  readonly tree: RecordTree;
  readonly model: Model;
}

/** A page has room for only three keys with this padding. */
const LONG = "\u0100".repeat(1_200);

/** Trees that descend from one tree, each with its model. */
class Family {
  readonly #pairs: Pair[];
  readonly #captures: (readonly [TreeCapture, Model])[] = [];
  readonly #padding: string;
  #revision = 0;

  constructor(padding: string, keyCount: number) {
    const pair = { tree: new RecordTree(), model: new Map() };
    this.#padding = padding;
    this.#pairs = [pair];
    for (let key = 0; key < keyCount; key += 2) this.#put(pair, key, 4);
  }

  take({ type, which, from, length }: Step): void {
    const pair = present(this.#pairs[which % this.#pairs.length]);
    const { model, tree } = pair;
    const to = from + length;
    if (type === "fork") {
      this.#pairs.push({ tree: tree.fork(), model: new Map(model) });
    } else if (type === "capture") {
      this.#captures.push([tree.capture(), new Map(model)]);
    } else if (type === "put") this.#put(pair, from, length % 700);
    else if (type === "fill") {
      for (let at = 0; at < length % 40; at++) this.#put(pair, from + at, 300);
    } else if (type === "delete") {
      const before = tree.delete(this.#key(from));
      assertEquals(before?.revision, model.get(from)?.[0]);
      model.delete(from);
    } else {
      tree.deleteRange(this.#key(from), this.#key(to));
      for (const key of keysIn(model, from, to)) model.delete(key);
    }
    this.#probe(pair, from, to);
    this.#probe(pair, from >>> 1, to + 9);
  }

  check(): void {
    for (const { model, tree } of this.#pairs) {
      checkTree(tree);
      assertSame(tree.from(""), model);
    }
    for (const [capture, model] of this.#captures) {
      assertSame(capture.entries(), model);
    }
  }

  #probe({ model, tree }: Pair, from: number, to: number): void {
    const numberOf = (key?: string) => key && parseInt(key);
    const below = new TreeCursor({ from: "", to: this.#key(to) }, true);
    const hashes = keysIn(model, from, to).map((key) =>
      present(model.get(key))[1]
    );
    assertEquals({
      size: tree.size,
      rank: tree.rank(this.#key(to)),
      first: numberOf(tree.first(this.#key(from))?.[0]),
      last: numberOf(tree.advance(below)),
      hash: tree.hashRange(this.#key(from), this.#key(to)),
    }, {
      size: model.size,
      rank: keysIn(model, 0, to).length,
      first: keysIn(model, from, Infinity)[0],
      last: keysIn(model, 0, to).at(-1),
      hash: hashes.reduce((sum, hash) => (sum + hash) | 0, 0),
    });
  }

  #put({ model, tree }: Pair, key: number, length: number): void {
    const revision = ++this.#revision;
    const { after } = tree.put(
      this.#key(key),
      new Uint8Array(length).fill(revision),
      () => ({ revision, created: revision, version: 1, lease: 0 }),
    );
    model.set(key, [revision, after.hash]);
  }

  #key(key: number): string {
    return `${key}`.padStart(5, "0") + this.#padding;
  }
}

function keysIn(model: Model, from: number, to: number): number[] {
  return [...model.keys()].filter((key) => key >= from && key < to)
    .sort((one, other) => one - other);
}

function assertSame(entries: Iterable<KeyEntry>, model: Model): void {
  const found = Array.from(entries, ([key, { revision, value }]) => {
    const isIntact = value.every((byte) => byte === revision % 256);
    return `${parseInt(key)}: ${isIntact && revision}`;
  });
  const expected = keysIn(model, 0, Infinity)
    .map((key) => `${key}: ${present(model.get(key))[0]}`);
  assertEquals(found.join(), expected.join());
}

interface Step {
  readonly type: "fork" | "capture" | "put" | "fill" | "delete" | "deleteRange";
  readonly which: number;
  readonly from: number;
  readonly length: number;
}

async function agreesWithModel(
  padding: string,
  keyCount: number,
  { runs, steps }: { runs: number; steps: number },
): Promise<void> {
  const step = fc.record<Step>({
    type: fc.constantFrom(
      ...["fork", "capture", "put", "fill", "delete", "deleteRange"] as const,
    ),
    which: fc.nat(),
    from: fc.noBias(fc.nat(keyCount)),
    length: fc.oneof(fc.nat(20), fc.noBias(fc.nat(keyCount))),
  });
  await property(
    fc.property(listOf(step, steps), (drawn) => {
      const family = new Family(padding, keyCount);
      for (const one of drawn) family.take(one);
      family.check();
    }),
    runs,
  );
}

describe("forks and captures of a RecordTree", () => {
  it("do not see each other's writes to a shared page", () =>
    agreesWithModel("", 12, { runs: 300, steps: 40 }));

  it("agree with a model in a tree with many pages", () =>
    agreesWithModel("x".repeat(200), 400, { runs: 60, steps: 60 }));

  it("agree with a model in a tree with two levels of branches", () =>
    agreesWithModel(LONG, 3_000, { runs: 10, steps: 40 }));
});
