import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { SharedLimit } from "../../../../src/host/limits/shared_limits.ts";
import { noop } from "../../../../src/util/tasks.ts";
import { Random } from "../../../support/random.ts";

const LIMIT = 80_000;

function addCache(limit: SharedLimit, { isNeeded = false, ownLimit = 0 } = {}) {
  let bytes = 0;
  const share = limit.add({
    ownLimit,
    measure: () => bytes,
    shrink(amount, isForced) {
      if (isForced || !isNeeded) bytes = amount;
    },
  });
  const grow = (more: number) => {
    bytes += more;
    share.update();
    limit.reclaim();
  };
  return { grow, share };
}

describe("a shared limit", () => {
  it("bounds any number of caches, and takes nothing from a small one", () => {
    for (const count of [1, 7, 300]) {
      const [limit, random] = [new SharedLimit(LIMIT, noop), new Random(count)];
      const add = () => addCache(limit, { isNeeded: random.chance(0.5) });
      const [small, caches] = [
        addCache(limit),
        Array.from({ length: count }, add),
      ];
      small.grow(150);
      for (let step = 0; step < 2_000; step++) {
        if (random.chance(0.01)) caches.splice(0, 1, add())[0]?.share.close();
        caches[random.below(count)]?.grow(random.below(5_000));
        const sum = caches.reduce((sum, { share }) => sum + share.amount, 150);
        assertEquals(limit.total, sum);
        assert(sum <= LIMIT * 9 / 8, `${sum}`);
      }
    }
  });

  it("spares what callers need while other caches can give way", () => {
    const limit = new SharedLimit(LIMIT, noop);
    const [needed, other] = [
      addCache(limit, { isNeeded: true }),
      addCache(limit),
    ];
    needed.grow(45_000);
    other.grow(45_000);
    assertEquals([needed.share.amount, other.share.amount], [45_000, 30_000]);
  });

  it("leaves a lone group alone, and follows a raised option", () => {
    const limit = new SharedLimit(LIMIT, noop);
    addCache(limit).grow(2 * LIMIT);
    addCache(limit, { ownLimit: 4 * LIMIT }).grow(2 * LIMIT);
    assertEquals(limit.total, 4 * LIMIT);
  });
});
