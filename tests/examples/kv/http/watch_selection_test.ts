import { assertEquals, assertNotEquals, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { Problem } from "../../../../src/admin/problem.ts";
import { Watches } from "../../../../contrib/etcd/http/watch.ts";
import {
  type SelectedKeys,
  Selection,
} from "../../../../contrib/etcd/http/watch_selection.ts";

const TEXTS = ["", "a", "aa", "aab", "ab", "b", "ba"];

describe("Selection", () => {
  it("selects exactly the changes that one of its watches needs", () => {
    const candidates: SelectedKeys[] = [
      ...TEXTS.map((prefix, at) => ({ prefix, from: (2 * at + 2) % 3 })),
      { key: "ab", from: 1 },
      { key: "ab", from: 0 },
    ];
    for (let subset = 0; subset < 2 ** candidates.length; subset++) {
      const watches = candidates.filter((_, at) => subset & 1 << at);
      const { selects } = new Selection(watches);
      for (const changed of [...TEXTS, "aac", "ac", "c"]) {
        for (const revision of [1, 2, 3]) {
          const isNeeded = watches.some(({ from, key, prefix = "" }) =>
            revision > from &&
            (key === undefined ? changed.startsWith(prefix) : changed === key)
          );
          assertEquals(selects(changed, revision), isNeeded);
        }
      }
    }
  });

  it("shares cached events between streams only once all their watches have started", () => {
    const [one, other] = [3, 5].map((from) =>
      new Selection([{ key: "a", from: 0 }, { key: "b", from }])
    );
    assertNotEquals(one?.nameAfter(2), other?.nameAfter(2));
    assertNotEquals(one?.nameAfter(4), other?.nameAfter(4));
    assertEquals(one?.nameAfter(5), other?.nameAfter(5));
  });

  it("counts as several clients if its request is large", async () => {
    const watches = new Watches({ maxWatches: 3 });
    const machine = new KvMachine();
    const many = { selection: new Selection([]), bytes: 40_000 };
    const { body } = watches.open(machine, { many }, 0);
    assertThrows(() => watches.open(machine, {}, 0), Problem, "limit");
    await body?.cancel();
    watches.open(machine, {}, 0);
    watches.close();
  });
});
