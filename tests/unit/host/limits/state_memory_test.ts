import { describe, it } from "node:test";
import {
  assert,
  assertAlmostEquals,
  assertEquals,
  assertInstanceOf,
} from "@std/assert";
import {
  defaultQuota,
  StateMemory,
  StateQuota,
} from "../../../../src/host/limits/state_memory.ts";
import { findKeyLimit } from "../../../../src/machines/define/idempotency.ts";
import type { Release } from "../../../../src/machines/define/releases/release.ts";
import { KvMachine } from "../../../../src/machines/kv/mod.ts";
import { Journal } from "../../../support/host/machines.ts";
import { memberAt, withWorld } from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";
import { Random } from "../../../support/random.ts";

const MIB = 1 << 20;

/** Returns a memory whose groups share 100 MiB. */
function newMemory(): StateMemory {
  return new StateMemory(
    1,
    undefined,
    () => ({ process: 800 * MIB, heap: Infinity }),
  );
}

const meterOf = (stateBytes: () => number) => ({
  stateBytes,
  stateParts: () => [],
  reservedBytes: () => 0,
});

function addState(memory: StateMemory, fixedBytes?: number, group = 1) {
  let bytes = 0;
  const quota = new StateQuota(memory, meterOf(() => bytes), fixedBytes, {
    group,
  });
  const grow = (more: number) => {
    bytes += more;
    quota.update();
  };
  return { grow, quota };
}

const codesOf = (source: Pick<StateMemory, "problems">) =>
  source.problems().map(({ code }) => code);

const messageOf = (source: Pick<StateMemory, "problems">) =>
  source.problems().map(({ message }) => message).join();

describe("the default quota", () => {
  it("follows the memory, down to a floor and up to the heap of each thread", () => {
    const quota = (memory: number, threads = 1) =>
      defaultQuota({ process: memory * MIB, heap: 4_000 * MIB }, threads) / MIB;
    assertEquals([quota(128), quota(500), quota(4_300)], [16, 40, 800]);
    assertEquals([quota(64_300), quota(64_300, 8)], [3_200, 1_600]);
  });

  it("stays on, and lists a problem, if the memory is unknown", () => {
    const memory = new StateMemory(1, undefined, () => {
      throw new Error("Not permitted");
    });
    const lone = new StateQuota(memory, meterOf(() => 0), 1_000, {
      group: 1,
      isExempt: true,
    });
    assertEquals(lone.maxBytes, 1_000);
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

  it("bounds the sum of groups that are created on a full host", () => {
    const memory = newMemory();
    for (let count = 0; count < 200; count++) {
      const { grow, quota } = addState(memory);
      grow(quota.maxBytes);
    }
    assertEquals(memory.usedBytes, 125 * MIB);
  });

  it("is used up before a group is full, whose problem says by what", () => {
    const memory = newMemory();
    const [a, b] = [addState(memory), addState(memory, undefined, 7)];
    b.grow(70 * MIB);
    a.grow(30 * MIB - 1);
    assertEquals([codesOf(a.quota), codesOf(b.quota)], [[], []]);
    a.grow(1);
    assertMentions(messageOf(a.quota), "30.0 MiB", "other groups use 70.0 MiB");
    assertMentions(messageOf(memory), "group 7: 70.0 MiB, group 1: 30.0 MiB");
    b.grow(-68 * MIB);
    assertEquals([codesOf(a.quota), a.quota.maxBytes], [[], 93.75 * MIB]);
    a.grow(64 * MIB);
    assertMentions(messageOf(a.quota), "use 2.0 MiB", "4.3 MiB");
    assertMentions(messageOf(memory), "4.3 MiB more", "fail at 95.8 MiB");
  });

  it("does not hide a group's own quota if both are used up", () => {
    const memory = newMemory();
    const { grow, quota } = addState(memory, 30 * MIB);
    addState(memory).grow(80 * MIB);
    assertEquals(quota.owner, "host");
    grow(30 * MIB);
    assertEquals(quota.owner, "group");
    assertMentions(messageOf(quota), "quota is 30.0 MiB", "allows it 20.0 MiB");
  });

  it("counts the larger of each other group's size and minimum, as groups come and go", () => {
    const [memory, random] = [newMemory(), new Random(1)];
    const states = [addState(memory)];
    for (let round = 0; round < 300; round++) {
      if (random.chance(0.1)) states.push(addState(memory));
      if (random.chance(0.1)) states.splice(1, 1)[0]?.quota.close();
      const state = states[random.below(states.length)];
      state?.grow(random.below(6 * MIB) - state.quota.bytes);
      for (const scale of [1, 1.25]) {
        const minimum = Math.floor(scale * 100 * MIB / 8 / states.length);
        const taken = states.filter((it) => it !== state)
          .reduce((sum, it) => sum + Math.max(minimum, it.quota.bytes), 0);
        assertEquals(state?.quota.scaled(scale), scale * 100 * MIB - taken);
      }
    }
  });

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

describe("the default limit for idempotency keys", () => {
  const keyLimit = (quota: StateQuota) =>
    findKeyLimit({ idempotency: {} } as Release, {
      quota: (scale) => quota.scaled(scale),
      evenShare: quota.evenShare,
      stateBytes: quota.bytes,
    });

  it("is a quarter of a single group's quota, whatever its size", () => {
    const random = new Random(1);
    for (let round = 0; round < 300; round++) {
      const [host, own] = [1 + random.below(MIB), 1 + random.below(MIB)];
      const ownBytes = random.chance(0.5) ? own : undefined;
      const { grow, quota } = addState(new StateMemory(1, host), ownBytes);
      grow(random.below(2 * quota.maxBytes));
      assertAlmostEquals(keyLimit(quota), quota.maxBytes / 4, 0.75);
    }
  });

  it("leaves room for a small group beside one that fills the host", () => {
    const random = new Random(2);
    for (const count of [2, 3, 10, 100, 1_000, 5_000]) {
      const memory = newMemory();
      const [large, small] = [addState(memory), addState(memory)];
      for (let n = 2; n < count; n++) addState(memory);
      // On a crowded host, the keys exceed an even part of the margin.
      const keyBytes = MIB / 2 + random.below(MIB / 2);
      small.grow(random.below(MIB) + keyBytes);
      const fill = (room: () => number, onGrow = (_bytes: number) => {}) => {
        while (room() > 0) {
          const bytes = 1 + random.below(Math.min(room(), MIB));
          large.grow(bytes);
          onGrow(bytes);
          const limit = keyLimit(small.quota);
          assert(limit >= 2 * keyBytes, `${limit} bytes in ${count} groups`);
        }
      };
      fill(() => large.quota.maxBytes - large.quota.bytes);
      assertEquals(codesOf(large.quota), ["storeFull"]);
      let used = 0;
      fill(() => keyLimit(large.quota) - used, (bytes) => used += bytes);
      assert(used > 0 && memory.usedBytes <= 125 * MIB, `${memory.usedBytes}`);
    }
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
      const [shared, fixed] = [await start(1), await start(2, 1_000)];
      const whole = Number(shared.status().maxStateBytes) + 1_000;
      const value = new Uint8Array(1_000);
      await world.value(fixed.propose({ type: "put", key: "a", value }));
      const bytes = Number(fixed.status().stateBytes);
      assert(bytes > 1_000);
      assertEquals(shared.status().maxStateBytes, whole - bytes);
      await world.value(fixed.stop());
      assertEquals(shared.status().maxStateBytes, whole);
      await start(2, 1_000);
      await world.until(
        "the log is replayed",
        () => shared.status().maxStateBytes === whole - bytes,
      );
    }));

  it("are divided among its workers", () => {
    assertEquals(
      addState(new StateMemory(4, 8 * MIB), 3 * MIB).quota.maxBytes,
      2 * MIB,
    );
  });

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
