import { describe, it } from "node:test";
import { assert, assertEquals, assertInstanceOf } from "@std/assert";
import {
  defaultQuota,
  StateMemory,
  StateQuota,
} from "../../../../src/host/engine/state_memory.ts";
import { KvMachine } from "../../../../src/machines/kv/mod.ts";
import { Journal } from "../../../support/host/machines.ts";
import { memberAt, withWorld } from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";
import { Random } from "../../../support/random.ts";

const MIB = 1 << 20;

/** Returns a memory whose groups share 100 MiB. */
function newMemory(): StateMemory {
  return new StateMemory(1, () => ({ process: 800 * MIB, heap: Infinity }));
}

function addState(memory: StateMemory, fixedBytes?: number) {
  let bytes = 0;
  const quota = new StateQuota(memory, () => bytes, fixedBytes);
  const grow = (more: number) => {
    bytes += more;
    quota.update();
  };
  return { grow, quota };
}

const codesOf = (source: Pick<StateMemory, "problems">) =>
  source.problems().map(({ code }) => code);

describe("the default quota", () => {
  it("follows the memory, down to a floor and up to the heap of each thread", () => {
    const quota = (memory: number, threads = 1) =>
      defaultQuota({ process: memory * MIB, heap: 4_000 * MIB }, threads) / MIB;
    assertEquals([quota(128), quota(500), quota(4_300)], [16, 40, 800]);
    assertEquals([quota(64_300), quota(64_300, 8)], [3_200, 1_600]);
  });

  it("stays on, and lists a problem, if the memory is unknown", () => {
    const memory = new StateMemory(1, () => {
      throw new Error("Not permitted");
    });
    assertEquals(addState(memory, 1_000).quota.maxBytes, 1_000);
    assertEquals(codesOf(memory), []);
    assertEquals(addState(memory).quota.maxBytes, Math.floor(144.8 * MIB));
    assertEquals(codesOf(memory), ["memoryUnknown"]);
  });

  for (const count of [1, 3, 1_000]) {
    it(`bounds the sum of ${count} groups, starves none, and warns first`, () => {
      const memory = newMemory();
      const random = new Random(count);
      const states = Array.from({ length: count }, () => addState(memory));
      // The first group takes all that it can get.
      for (const { grow, quota } of states) {
        assert(quota.maxBytes >= Math.floor(100 * MIB / 8 / count));
        while (quota.bytes < quota.maxBytes) {
          grow(1 + random.below(quota.maxBytes - quota.bytes));
        }
        assertEquals(codesOf(memory), ["stateNearQuota"]);
        assertEquals(codesOf(quota), ["storeFull"]);
      }
      assert(memory.usedBytes <= 100 * MIB, `${memory.usedBytes}`);
      for (const { grow, quota } of states) {
        assert(quota.scaled(1.25) > quota.bytes, "each group has a reserve");
        grow(quota.scaled(1.25) - quota.bytes);
      }
      assert(memory.usedBytes <= 125 * MIB, `${memory.usedBytes}`);
    });
  }

  it("leaves out what other groups hold, until they stop", () => {
    const memory = newMemory();
    const [shared, fixed] = [addState(memory), addState(memory, 90 * MIB)];
    fixed.grow(80 * MIB - 1);
    assertEquals(shared.quota.maxBytes, 20 * MIB + 1);
    assertEquals(codesOf(memory), []);
    shared.grow(1);
    assertEquals(codesOf(memory), ["stateNearQuota"]);
    fixed.quota.close();
    assertEquals([shared.quota.maxBytes, codesOf(memory)], [100 * MIB, []]);
  });
});

describe("the quotas of a host", () => {
  const members = [memberAt(1)];

  it("follow the states of its running groups", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      const start = (group: number, maxStateBytes?: number) =>
        world.value(host.startGroup({
          ...{ group, id: 1, members, limits: { maxStateBytes } },
          machine: new KvMachine(),
        }));
      const [shared, fixed] = [await start(1), await start(2, MIB)];
      const whole = Number(shared.status().maxStateBytes);
      const value = new Uint8Array(1_000);
      await world.value(fixed.propose({ type: "put", key: "a", value }));
      const bytes = Number(fixed.status().stateBytes);
      assert(bytes > 1_000);
      assertEquals(shared.status().maxStateBytes, whole - bytes);
      await world.value(fixed.stop());
      assertEquals(shared.status().maxStateBytes, whole);
      await start(2, MIB);
      await world.until(
        "the log is replayed",
        () => shared.status().maxStateBytes === whole - bytes,
      );
    }));

  it("cannot be set for a machine that would ignore them", () =>
    withWorld(1, async (world) => {
      const error = await world.error(
        world.place(1).host.startGroup({
          ...{ group: 1, id: 1, members, limits: { maxStateBytes: MIB } },
          machine: new Journal(),
        }),
      );
      assertInstanceOf(error, TypeError);
      assertMentions(error.message, "maxStateBytes");
      const { maxStateBytes, stateBytes } = (await world.member(1)).status();
      assertEquals([stateBytes, maxStateBytes], [null, null]);
    }));
});
