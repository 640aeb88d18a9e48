import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { putRecord } from "../../../../src/machines/define/store/records.ts";
import {
  RecordTree,
  TreeCursor,
} from "../../../../src/machines/tree/record_tree.ts";
import { listOf, property } from "../../../support/core/properties/property.ts";
import { drawFrom } from "../../../support/random.ts";

/** A page has room for about 16 of these. */
const VALUE = new Uint8Array(480);

describe("A search in a tree", () => {
  it("orders keys as < does, whatever their lengths and the widths of their units", async () => {
    const unit = fc.constantFrom(..."\0a\x7f\x80\xff\u0100\uffff");
    const ends = listOf(fc.string({ unit, maxLength: 6 }), 40);
    const shared = fc.constantFrom(0, 1, 2, 3, 125, 128, 131);
    await property(
      fc.property(shared, ends, (length, ends) => {
        const keys = ends.map((end) => "k".repeat(length) + end);
        const stored = [...new Set(keys.filter((_, at) => at % 2 === 0))];
        const tree = new RecordTree();
        for (const key of stored) putRecord(tree, key, 1, VALUE);
        for (const key of keys) {
          assertEquals(tree.rank(key), stored.filter((it) => it < key).length);
          assertEquals(tree.get(key) !== undefined, stored.includes(key));
        }
      }),
      300,
    );
  });
});

describe("A cursor", () => {
  it("continues after its last key, across pages, writes and forks", async () => {
    const keyOf = (number: number) => String(1_000 + number);
    await property(
      fc.property(fc.nat(), fc.boolean(), (seed, reverse) => {
        const draw = drawFrom(seed);
        let tree = new RecordTree();
        for (let at = 0; at < 160; at += 2) {
          putRecord(tree, keyOf(at), 1, VALUE);
        }
        let other = tree.fork();
        let [low, high] = [draw(40), 130 + draw(40)];
        const cursor = new TreeCursor(
          { from: keyOf(low), to: keyOf(high) },
          reverse,
        );
        for (;;) {
          const left = Array.from(tree.from(keyOf(low)), ([key]) => key)
            .filter((key) => key < keyOf(high));
          const key = tree.advance(cursor);
          assertEquals(key, left.at(reverse ? -1 : 0));
          if (key === undefined) return;
          const number = Number(key) - 1_000;
          if (reverse) high = number;
          else low = number + 1;
          const [choice, near] = [draw(12), Math.max(0, number - 4 + draw(9))];
          if (choice === 0) putRecord(tree, keyOf(near), 1, VALUE);
          else if (choice === 1) tree.delete(keyOf(near));
          else if (choice === 2) tree.deleteRange(keyOf(near), keyOf(near + 5));
          else if (choice === 3) other = tree.fork();
          else if (choice === 4) [tree, other] = [other, tree];
        }
      }),
      60,
    );
  });
});
