import { describe } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MemoryStorage } from "../../../src/testing/mod.ts";
import { SystemClock } from "../../../src/util/clock.ts";
import { present } from "../../support/present.ts";
import {
  failure,
  HOSTS,
  test,
  URLS,
  type World,
} from "../../support/rpc/world.ts";
import { sleep, until } from "../../support/waiting.ts";
import { isWrite } from "../../support/rpc/requests.ts";

const ADD = { name: "add", input: 1 };
const FIRST = URLS.slice(0, 1);

/** Leaves the first member with a total of 5, and without a quorum. */
async function restartAlone({ member, network, restart }: World) {
  await member.commands.add(5);
  await member.snapshot();
  network.partition(HOSTS.slice(0, 1), HOSTS.slice(1));
  await restart();
  await sleep(5_000);
}

describe("A member that has not been ready yet", () => {
  test("refuses calls and streams at once", async (world) => {
    await restartAlone(world);
    const startedAt = Date.now();
    const total = { name: "total" };
    for (
      const [body, headers, outcome] of [
        [ADD, {}, "notAppended"],
        [ADD, { "idempotency-key": "a" }, "unknown"],
        [total, {}, undefined],
        [{ type: "live", calls: [total] }, {}, undefined],
      ] as const
    ) {
      const { error, status } = await world.post(body, headers);
      assertEquals(
        [status, error.code, error.outcome],
        [503, "noLeader", outcome],
      );
      assert(/starting.*release/.test(error.message), error.message);
    }
    assertEquals((await world.fetch(`${URLS[0]}/v1`)).status, 503);
    assertEquals((await world.post(ADD, { user: "" })).status, 403);
    assert(Date.now() - startedAt < 100);
  });

  test("serves stale reads", async (world) => {
    await restartAlone(world);
    const { queries } = world.client({}, FIRST);
    assertEquals(await queries.total(undefined, { consistency: "stale" }), 5);
  });

  test("makes a client move on at once", async (world) => {
    await restartAlone(world);
    const startedAt = Date.now();
    assertEquals(await world.client().commands.add(1), 6);
    assertEquals(world.asked[0], 0);
    assert(Date.now() - startedAt < 500);
  });

  test("serves a client's retries once it is ready", async (world) => {
    await restartAlone(world);
    const { commands, live } = world.client({}, FIRST);
    const results = live.total()[Symbol.asyncIterator]();
    const calls = Promise.all([commands.add(0), results.next()]);
    await sleep(2_000);
    world.network.heal();
    assertEquals(await calls, [5, { done: false, value: 5 }]);
    await results.return?.();
  });

  test("does not hide that an earlier attempt may have run", async (world) => {
    const { commands } = world.client({
      async fetch(url, init) {
        const response = await world.fetch(url, init);
        if (!response.ok || !isWrite(init)) return response;
        await restartAlone(world);
        throw new Error("The connection was reset");
      },
    }, FIRST);
    assertEquals(await failure(commands.add(1)), "noLeader unknown");
    assertEquals(await present(world.members[1]).queries.total(), 6);
  });

  test("holds the call that wakes it from hibernation", async (world) => {
    const clock = Object.assign(new SystemClock(globalThis), {
      planWakeUp() {},
    });
    world.network.partition(HOSTS.slice(0, 1), HOSTS.slice(1));
    await world.restart({ clock });
    const response = world.post(ADD);
    await sleep(1_000);
    world.network.heal();
    assertEquals(await response, { status: 200, value: 1 });
  });

  test("holds calls if it is the only voter", async (world) => {
    await world.member.changeMembership({ demote: [2, 3] });
    await world.member.snapshot();
    await world.member.commands.add(5);
    await world.restart();
    assertEquals(world.members[0]?.status().ready, false);
    assertEquals(await world.post(ADD), { status: 200, value: 6 });
  });

  test("starts a watch after its old events if it is the only voter", async (world) => {
    await world.member.changeMembership({ demote: [2, 3] });
    await world.member.snapshot();
    for (let count = 0; count < 50; count++) await world.member.commands.add(1);
    const { appliedIndex } = world.member.status();
    await world.restart();
    const { body } = await world.fetch(`${URLS[0]}/v1`);
    assertEquals(world.members[0]?.status().ready, true);
    const reader = present(body).getReader();
    const start = new TextDecoder().decode((await reader.read()).value);
    await reader.cancel();
    assert(Number(/^id: \w+-(\d+)/m.exec(start)?.[1]) >= appliedIndex, start);
  });

  test("refuses a call that it has held for too long", async (world) => {
    const storage = new MemoryStorage();
    const alone = { members: HOSTS.slice(0, 1), storage };
    for (const other of world.members.slice(1)) await other.stop();
    await world.restart(alone);
    await world.members[0]?.commands.add(5);
    await world.members[0]?.stop();
    const write = storage.write.bind(storage);
    storage.write = (...args) => sleep(3_000).then(() => write(...args));
    await world.restart(alone);
    const { error } = await world.post({ ...ADD, timeoutMs: 500 });
    assertEquals([error.code, error.outcome], ["noLeader", "notAppended"]);
    storage.write = write;
    assertEquals(await world.post(ADD), { status: 200, value: 6 });
  });

  for (const role of ["voter", "learner"]) {
    test(`becomes ready as a ${role} of a quiesced group`, async (world) => {
      const other = present(world.members[1]);
      if (role === "learner") await other.changeMembership({ demote: [1] });
      await until(() => world.members.every((it) => it.status().quiesced));
      await world.restart();
      assertEquals(await world.client({}, FIRST).commands.add(1), 1);
    }, { tuning: { quiesceTicks: 40 } });
  }
});

describe("A member that has been ready", () => {
  test("holds a call while it has no leader", async (world) => {
    world.network.partition(HOSTS.slice(0, 1), HOSTS.slice(1));
    await sleep(5_000);
    const response = world.post(ADD);
    await sleep(1_000);
    world.network.heal();
    assertEquals(await response, { status: 200, value: 1 });
  });
});
