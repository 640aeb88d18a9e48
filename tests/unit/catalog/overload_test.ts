/** Tests that every admitted change finishes, and that the rest is refused. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { ChangeQueue } from "../../../src/catalog/calls/change_queue.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { sleep } from "../../support/waiting.ts";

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

describe("a storm of calls to a catalog", () => {
  const wait = { timeoutMs: 10_000 };

  it("is refused at once where it exceeds the timeout, and leaves nothing behind", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      const create = (name: string) =>
        catalog.create(name, { ...wait, ifMissing: true });
      await catalog.ready;
      assertEquals(await storm(600, create), [[REFUSED, 536], ["ok", 64]]);
      // Existing groups do not count.
      assertEquals(await storm(70, create), [["ok", 70]]);
      assertEquals(await storm(70, (name) => catalog.delete(name, wait)), [
        [REFUSED, 6],
        ["ok", 64],
      ]);
      assertEquals([catalog.list().length, host.groups().length], [6, 7]);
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

describe("ChangeQueue", () => {
  function newHost(hostCount: number) {
    const clock = systemClock();
    const queue = new ChangeQueue(clock, () => hostCount);
    return async (
      name: string,
      timeoutMs: number,
      change: () => Promise<unknown>,
      signal?: AbortSignal,
    ) => {
      const deadline = clock.now() + timeoutMs;
      await queue.run(name, { action: "Cannot", deadline, signal }, change);
      assert(clock.now() <= deadline);
    };
  }

  for (const hostCount of [1, 3, 5, 7]) {
    for (const timeoutMs of [5_000, 10_000, 17_000]) {
      it(`admits what ${hostCount} hosts finish in ${timeoutMs} ms at 25 changes a second`, () =>
        withVirtualTime(async () => {
          let last: Promise<unknown> = Promise.resolve();
          const change = () => last = last.then(() => sleep(40));
          const ends = await Promise.all(
            Array.from({ length: hostCount }, async () => {
              const run = newHost(hostCount);
              const runs = await storm(
                150,
                (name) => run(name, timeoutMs, change),
              );
              assertEquals(runs[0]?.[0], REFUSED);
              return runs.slice(1);
            }),
          );
          const counts: Record<string, number> = { ok: 0, [REFUSED]: 0 };
          for (const [result, count] of ends.flat()) {
            counts[result] = (counts[result] ?? 0) + count;
          }
          const { ok = 0, [REFUSED]: refused = 0, ...others } = counts;
          assertEquals(others, {});
          // The safety margin may cost the last few calls in the queue.
          assert(refused <= ok / 8, `${refused}`);
        }));
    }
  }

  for (const hostCount of [1, 3, 5]) {
    for (const perSecond of [8, 15, 100]) {
      it(`finishes what it begins if ${hostCount} hosts share ${perSecond} changes a second`, () =>
        withVirtualTime(async () => {
          // All changes progress together, so too many would all be late.
          let last: Promise<unknown> = Promise.resolve();
          const change = async () => {
            for (let step = 0; step < 5; step++) {
              await (last = last.then(() => sleep(200 / perSecond)));
            }
          };
          let finished = 0;
          await Promise.all(Array.from({ length: hostCount }, async () => {
            const run = newHost(hostCount);
            const runs = await storm(200, (name) => run(name, 5_000, change));
            for (const [result, count] of runs) {
              if (result === "ok") finished += count;
              else assertEquals(result, REFUSED);
            }
          }));
          // Caution must not waste most of the capacity.
          assert(finished >= Math.min(32, 2 * perSecond), `${finished}`);
        }));
    }
  }

  it("refuses no short call because of many slow restores", () =>
    withVirtualTime(async () => {
      const clock = systemClock();
      const queue = new ChangeQueue(clock, () => 3);
      const run = (name: string, ms: number, isRestore: boolean) => {
        const deadline = clock.now() + (isRestore ? 60_000 : 1_000);
        const call = { action: name, deadline, signal: undefined };
        return queue.run(name, call, () => sleep(ms), { isRestore });
      };
      const restores = [..."abcdefghijkl"]
        .map((name, at) => run(name, 1_500 + 500 * at, true));
      for (let n = 0; n < 8; n++) {
        await Promise.all([
          run("x", 50, false),
          run("y", 50, false),
          sleep(900),
        ]);
      }
      await Promise.all(restores);
    }));

  it("forgets one slow change, although restores keep running", () =>
    withVirtualTime(async () => {
      const clock = systemClock();
      const queue = new ChangeQueue(clock, () => 3);
      const run = (name: string, ms: number, isRestore = false) => {
        const deadline = clock.now() + 2 * ms;
        const call = { action: name, deadline, signal: undefined };
        return queue.run(name, call, () => sleep(ms), { isRestore });
      };
      const restores = [..."abcdefghij"].map((name) => run(name, 9_000, true));
      await run("slow", 2_500);
      await run("short", 100);
      await Promise.all(restores);
    }));

  it("stops refusing a steady stream that only waits for the network", () =>
    withVirtualTime(async () => {
      const run = newHost(3);
      const runs = await storm(12, async (caller) => {
        await sleep(100 * Number(caller));
        for (let n = 0; n < 30; n++) {
          await run(`${caller} ${n}`, 3_000, () => sleep(1_700))
            .catch((error) => assert(n < 15, error));
        }
      });
      assertEquals(runs, [["ok", 12]]);
    }));

  it("refuses no short call because of a few slow changes", () =>
    withVirtualTime(async () => {
      const run = newHost(3);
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
      const run = newHost(3);
      const runs = await storm(64, async (caller) => {
        for (let n = 0; n < 10; n++) {
          await run(`${caller} ${n}`, 10_000, () => sleep(2_000));
        }
      });
      assertEquals(runs, [["ok", 64]]);
    }));

  it("begins no change too late or after an abort, and outlasts stuck ones", () =>
    withVirtualTime(async () => {
      const run = newHost(3);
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
