import { describe } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import {
  MAX_RUNNING,
  RERUN_MS,
} from "../../../../src/host/defined/live_queries.ts";
import { Consumer } from "../../../support/rpc/inbox.ts";
import { test } from "../../../support/rpc/live_world.ts";
import { sleep } from "../../../support/waiting.ts";

const QUIESCING = { tuning: { quiesceTicks: 20 } };

describe("member.live", () => {
  test("reruns only after a write to its range, and yields only changes", async ({ follower, leader, runs }) => {
    await leader.commands.put([["a"], 0, "x"]);
    const { results } = new Consumer(follower.live.inbox("a"));
    for (const [tenant, text] of ["bx", "ax", "by", "ay"]) {
      await sleep(500);
      results[0]?.splice(0, 1, "changed by the consumer");
      await leader.commands.put([[`${tenant}`], 0, `${text}`]);
    }
    await sleep(500);
    assertEquals(results, [["changed by the consumer"], ["y"]]);
    assertEquals(runs.length, 3);
  });

  test("begins with every acknowledged write, even on a member that lags", async ({ follower, isolate, leader, network }) => {
    isolate(follower.id);
    await leader.commands.put([["a"], 0, "x"]);
    const { results } = new Consumer(follower.live.inbox("a"));
    await sleep(500);
    network.heal();
    await sleep(3_000);
    assertEquals(results, [["x"]]);
  });

  test("sees a write that arrives in a snapshot", async ({ follower, isolate, leader, network }) => {
    const { results } = new Consumer(follower.live.inbox("a"));
    await sleep(500);
    isolate(follower.id);
    await leader.commands.put([["a"], 0, "x"]);
    await leader.purge();
    network.heal();
    await sleep(3_000);
    assert(follower.status().snapshotIndex > 0);
    assertEquals(results, [[], ["x"]]);
  });

  test("runs as its caller, and ends with the handler's error", async ({ leader }) => {
    const ada = new Consumer(leader.live.inbox("a", { caller: "ada" }));
    const bob = new Consumer(leader.live.inbox("a", { caller: "bob" }));
    await leader.commands.ban("ada");
    await sleep(500);
    assertEquals([ada.end, bob.end], ["banned", undefined]);
    assertThrows(() => leader.live.inbox("a", { caller: undefined as never }));
  });

  test("limits its rate, and does not run for a busy or departed consumer", async ({ leader, runs }) => {
    const ending = new AbortController();
    const { signal } = ending;
    const busy = leader.live.inbox("a", { signal })[Symbol.asyncIterator]();
    await busy.next();
    const eager = new Consumer(leader.live.inbox("b", { signal }));
    for (let n = 0; n < 100; n++) {
      await leader.commands.put([["a", "b"], 0, `${n}`]);
      await sleep(RERUN_MS / 10);
    }
    await sleep(500);
    assertEquals(runs.filter((it) => it === "a").length, 1);
    assert(runs.length < 25, `${runs.length} runs`);
    assertEquals((await busy.next()).value, ["99"]);
    ending.abort();
    runs.length = 0;
    await leader.commands.put([["a", "b"], 0, "x"]);
    await sleep(500);
    assertEquals(
      [runs, eager.end, (await busy.next()).done],
      [[], "done", true],
    );
  });

  test("outlasts an election, and ends quietly with its member", async ({ follower, isolate, leader }) => {
    const consumer = new Consumer(follower.live.inbox("a"));
    await sleep(500);
    isolate(leader.id);
    await sleep(12_000);
    await follower.commands.put([["a"], 0, "x"]);
    await sleep(500);
    await follower.stop();
    const late = new Consumer(follower.live.inbox("a"));
    await sleep(500);
    assertEquals(consumer.results, [[], ["x"]]);
    assertEquals([consumer.end, late.end], ["done", "stopped"]);
  });

  for (const options of [{}, { tuning: { checkQuorum: false } }]) {
    for (const role of ["leader", "follower"] as const) {
      test(
        `throws on a partitioned ${role} with ${JSON.stringify(options)}`,
        async (world) => {
          const consumer = new Consumer(world[role].live.inbox("a"));
          await sleep(500);
          world.isolate(world[role].id);
          // Four election timeouts to notice, and 10 s to look for a leader.
          await sleep(14_000);
          assertEquals(consumer.results, [[]]);
          assert(["noLeader", "timeout"].includes(`${consumer.end}`));
        },
        options,
      );
    }
  }

  test(
    "lets its group quiesce, and still sees the next write",
    async ({ follower, leader, members }) => {
      const { results } = new Consumer(follower.live.inbox("a"));
      for (const text of ["x", "y"]) {
        await sleep(5_000);
        assert(members.every((it) => it.status().quiesced));
        await leader.commands.put([["a"], 0, text]);
      }
      await sleep(500);
      assertEquals(results, [[], ["x"], ["y"]]);
    },
    QUIESCING,
  );

  test(
    "throws if a quiesced group loses its quorum",
    async ({ follower, members }) => {
      const consumer = new Consumer(follower.live.inbox("a"));
      await sleep(5_000);
      for (const it of members) if (it !== follower) await it.stop();
      await sleep(12_000);
      assertEquals([consumer.results, consumer.end], [[[]], "noLeader"]);
    },
    QUIESCING,
  );

  test("lets another read overtake a crowd that wakes together", async ({ leader, runs }) => {
    const crowd = Array.from(
      { length: 300 },
      () => new Consumer(leader.live.inbox("a")),
    );
    await sleep(500);
    runs.length = 0;
    await leader.commands.put([["a"], 0, "x"]);
    await leader.queries.inbox("other");
    await sleep(500);
    assert(
      runs.indexOf("other") <= 4 * MAX_RUNNING,
      `${runs.indexOf("other")}`,
    );
    assert(crowd.every(({ results }) => results.length === 2));
  });

  test("lets callers take turns", async ({ leader, runs }) => {
    for (let n = 0; n < 100; n++) {
      new Consumer(leader.live.inbox("a", { caller: "eve" }));
    }
    new Consumer(leader.live.inbox("b", { caller: "ada" }));
    await sleep(500);
    runs.length = 0;
    await leader.commands.put([["a", "b"], 0, "x"]);
    await sleep(500);
    assertEquals([runs.indexOf("b"), runs.length], [MAX_RUNNING + 1, 101]);
  });
});
