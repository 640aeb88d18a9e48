/** Tests that every admitted change finishes, and that the rest is refused. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { MemoryNetwork } from "@balsa/raft/testing";
import {
  ChangeSlots,
  MAX_CHANGES,
} from "../../../src/catalog/calls/change_slots.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { sleep, until } from "../../support/waiting.ts";

const REFUSED = "overloaded notAppended";

/** Makes all calls at once, and counts their outcomes in the order of their ends. */
async function storm(
  count: number,
  call: (name: string) => Promise<unknown>,
): Promise<[string, number][]> {
  const runs: [string, number][] = [];
  await Promise.all(Array.from({ length: count }, async (_, n) => {
    const result = await call(`${n}`).then(
      () => "ok",
      ({ code, outcome }) => `${code} ${outcome}`,
    );
    const last = runs.at(-1);
    if (last?.[0] === result) last[1]++;
    else runs.push([result, 1]);
  }));
  return runs;
}

function totals(runs: readonly [string, number][]): Record<string, number> {
  const counts: Record<string, number> = { ok: 0, [REFUSED]: 0 };
  for (const [result, count] of runs) {
    counts[result] = (counts[result] ?? 0) + count;
  }
  return counts;
}

describe("a storm of calls to a catalog", () => {
  const wait = { timeoutMs: 10_000 };

  it("is served as far as its timeout allows, and leaves nothing behind", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      const create = (name: string) =>
        catalog.create(name, { timeoutMs: 500, ifMissing: true });
      await catalog.ready;
      const runs = await storm(600, create);
      const count = catalog.list().length;
      assertEquals(totals(runs), { ok: count, [REFUSED]: 600 - count });
      assert(count > 2 * MAX_CHANGES, `${count}`);
      // Existing groups do not count.
      assertEquals(await storm(count, create), [["ok", count]]);
      const remove = (name: string) => catalog.delete(name, wait);
      assertEquals(await storm(count, remove), [["ok", count]]);
      assertEquals([catalog.list().length, host.groups().length], [0, 1]);
    }));

  it("is served in full if it only waits for distant hosts", () =>
    withHosts(3, async (hosts) => {
      const schedule = (deliver: () => void) => void setTimeout(deliver, 150);
      Object.assign(hosts, { network: new MemoryNetwork({ schedule }) });
      const host = { tuning: { tickMs: 100 } };
      const [{ catalog }] = await hosts.startAll(() => ({ host }));
      await catalog.create("first");
      const create = (name: string) => catalog.create(name, wait);
      assertEquals(await storm(96, create), [["ok", 96]]);
    }));

  it("cannot pile up work by giving up", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      await catalog.ready;
      for (let round = 0; round < 10; round++) {
        const signal = AbortSignal.timeout(5);
        await storm(
          50,
          (name) => catalog.create(`${round} ${name}`, { signal }),
        );
        const begun = catalog.list().filter(({ name }) => !catalog.get(name));
        assert(begun.length <= MAX_CHANGES, `${begun.length}`);
      }
      await until(() => catalog.list().every(({ name }) => catalog.get(name)));
      const create = (name: string) =>
        catalog.create(name, { timeoutMs: 2_000 });
      assertEquals(await storm(50, create), [["ok", 50]]);
    }));

  it("is admitted if all calls are for one name", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const create = () => catalog.create("a", { ...wait, ifMissing: true });
      for (const call of [create, () => catalog.delete("a", wait)]) {
        assertEquals(await storm(100, call), [["ok", 100]]);
      }
    }));
});

describe("ChangeSlots", () => {
  function newHost() {
    const clock = systemClock();
    const slots = new ChangeSlots(clock, () => Promise.resolve());
    return async (
      name: string,
      timeoutMs: number,
      change: () => Promise<unknown>,
      signal?: AbortSignal,
    ) => {
      const deadline = clock.now() + timeoutMs;
      await slots.run(name, { action: "Cannot", deadline, signal }, change);
      assert(clock.now() <= deadline);
    };
  }

  for (const hostCount of [1, 3, 5, 7]) {
    for (const perSecond of [25, 40, 100]) {
      it(`finishes what it begins if ${hostCount} hosts share ${perSecond} changes a second`, () =>
        withVirtualTime(async () => {
          // All changes progress together, so too many would all be late.
          let last: Promise<unknown> = Promise.resolve();
          const change = async () => {
            for (let step = 0; step < 5; step++) {
              await (last = last.then(() => sleep(200 / perSecond)));
            }
          };
          const runs = await Promise.all(
            Array.from({ length: hostCount }, () => {
              const run = newHost();
              return storm(200, (name) => run(name, 10_000, change));
            }),
          );
          const { ok = 0, [REFUSED]: _, ...others } = totals(runs.flat());
          assertEquals(others, {});
          assert(ok >= Math.min(200 * hostCount, 5 * perSecond), `${ok}`);
        }));
    }
  }

  it("refuses no short call because of many slow restores", () =>
    withVirtualTime(async () => {
      const run = newHost();
      const restores = [..."abcdefghijkl"]
        .map((name, at) => run(name, 60_000, () => sleep(1_500 + 500 * at)));
      for (let n = 0; n < 8; n++) {
        await Promise.all([
          run("x", 1_000, () => sleep(50)),
          run("y", 1_000, () => sleep(50)),
          sleep(900),
        ]);
      }
      await Promise.all(restores);
    }));

  it("refuses nothing of a stream that only waits for the network", () =>
    withVirtualTime(async () => {
      const run = newHost();
      const runs = await storm(12, async (caller) => {
        await sleep(100 * Number(caller));
        for (let n = 0; n < 30; n++) {
          await run(`${caller} ${n}`, 3_000, () => sleep(1_700));
        }
      });
      assertEquals(runs, [["ok", 12]]);
    }));

  it("refuses no short call because of a few slow changes", () =>
    withVirtualTime(async () => {
      const run = newHost();
      const restores = storm(4, async (name) => {
        for (let n = 0; n < 3; n++) {
          await run(name, 60_000, () => sleep(6_000 + 500 * Number(name)));
        }
      });
      for (let n = 0; n < 20; n++) {
        await sleep(1_000);
        await run("short", 5_000, () => sleep(50));
      }
      assertEquals(await restores, [["ok", 4]]);
    }));

  it("refuses nothing of a steady stream", () =>
    withVirtualTime(async () => {
      const run = newHost();
      const runs = await storm(64, async (caller) => {
        for (let n = 0; n < 10; n++) {
          await run(`${caller} ${n}`, 10_000, () => sleep(2_000));
        }
      });
      assertEquals(runs, [["ok", 64]]);
    }));

  it("begins no change too late or after an abort, and outlasts stuck ones", () =>
    withVirtualTime(async () => {
      const run = newHost();
      const stuck = storm(
        32,
        (name) => run(`stuck ${name}`, 60_000, () => sleep(50_000)),
      );
      const begun: string[] = [];
      const call = (name: string, timeoutMs: number, signal?: AbortSignal) =>
        run(name, timeoutMs, () => Promise.resolve(begun.push(name)), signal);
      const giveUp = new AbortController();
      const aborted = call("aborted", 20_000, giveUp.signal).catch(String);
      giveUp.abort("enough");
      assertEquals(await aborted, "enough");
      assertEquals(await storm(1, () => call("late", 10_000)), [[REFUSED, 1]]);
      await call("patient", 20_000);
      assertEquals(begun, ["patient"]);
      await stuck;
    }));
});
