/** Tests that the log, explain(), the dashboard and the metrics agree. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  fail,
} from "@std/assert";
import { defineMachine, HandlerBugError, HandlerError } from "@balsa/raft";
import { adminApp, scheduleBackups } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { withLoggedWorld } from "../../support/host/world.ts";
import { Trio } from "../../support/machines/define/support.ts";
import { call, TOKEN, untilShown } from "../../support/admin/cluster.ts";
import { withWorkerGroup } from "../workers/worker_group.ts";
import { until } from "../../support/waiting.ts";

const DATA = { bytes: new Uint8Array([1, 2]), left: 0n };

const newMachine = defineMachine({
  state: { isRepaired: false },
  commands: {
    start: { run: (_state, _input, ctx) => ctx.after(0, "ring") },
    ring: {
      run(state) {
        if (!state.isRepaired) {
          throw new HandlerError("broken", "No bell", DATA);
        }
      },
    },
    repair: { run: (state) => state.isRepaired = true },
  },
  queries: {
    crash(): void {
      throw new Error("Oops");
    },
  },
});

describe("the list of problems", () => {
  it("shows a failing timer everywhere, until it succeeds", async (t) => {
    const cluster = await startTestCluster(newMachine, { size: 1 });
    t.after(() => cluster.stop());
    const member = await cluster.leader();
    const app = adminApp(member, { token: TOKEN });
    const get = async (path: string) => (await call(app, `GET ${path}`)).text;
    await member.commands.start();
    await untilShown(app, /1 problem needs attention.*command ring.*No bell/);
    assertMatch(await get("/explain"), /command ring/);
    assertMatch(await get("/metrics"), /problems\{code="timerFailed"\} 1/);
    await member.commands.repair();
    await cluster.advance(60_000);
    await untilShown(app, /Nothing to do/);
    assertEquals(member.problems(), []);
    assert(!(await get("/metrics")).includes("timerFailed"));
  });

  it("logs a bug once with its stack, but not a deliberate error", () =>
    withLoggedWorld(3, async (world, logger) => {
      const trio = new Trio<typeof newMachine>(world, {});
      for (const id of [1, 2, 3]) await trio.start(id, newMachine);
      const { commands, queries } = (await trio.roles()).follower;
      const ring = () => world.value(commands.ring());
      assertEquals((await assertRejects(ring, HandlerError)).data, DATA);
      for (const _ of [1, 2]) {
        await assertRejects(
          () => world.value(queries.crash()),
          HandlerBugError,
        );
      }
      assertEquals(logger.problems.length, 1);
      assertMatch(logger.problems.join(), /crash failed: Oops.*problems_test/s);
    }));

  it("omits the problems of states that a restarted member only replays", () =>
    withLoggedWorld(3, async (world, logger) => {
      const newNote = defineMachine({
        state: { text: "" },
        commands: {
          fill: { run: (state) => void (state.text = "x".repeat(9_000)) },
          clear: { run: (state) => void (state.text = "") },
        },
      });
      const trio = new Trio<typeof newNote>(world, {});
      for (const id of [1, 2, 3]) await trio.start(id, newNote);
      const { follower, leader } = await trio.roles();
      await world.value(leader.commands.fill());
      await world.advance(2_000);
      await world.value(follower.snapshot());
      await world.restartHost(follower.id);
      await world.value(leader.commands.clear());
      await world.advance(2_000);
      assertMatch(logger.problems.join(), /resolved: largeField/);
      logger.lines.length = 0;
      await trio.start(follower.id, newNote);
      await world.advance(2_000);
      assertEquals(logger.lines.filter((line) => /state.text/.test(line)), []);
    }));

  it("combines the problems of a worker and of the main thread", () =>
    withWorkerGroup(newMachine(), {}, async ({ group }) => {
      const error = await assertRejects(
        () => group.commands.ring(),
        HandlerError,
      );
      assertEquals(error.data, DATA);
      await assertRejects(() => group.queries.crash(), HandlerBugError);
      const to = () => Promise.reject(new Error("No bucket"));
      void scheduleBackups(group, { to, everyMs: 1_000 });
      await until(() => group.problems().length === 2);
      assertMatch(group.explain().reasons.join(), /Oops.*No bucket/);
    }));

  it("follows the problems of the storage, and a failure to find them", () =>
    withLoggedWorld(1, async (world) => {
      const listed = () => [{
        code: "directoryWritable" as const,
        message: "777",
      }];
      let find = listed;
      const disk = world.disk(1);
      const create = disk.storage.bind(disk);
      disk.storage = () => {
        const storage = create();
        return {
          ...storage,
          open: async (identity) => ({
            ...await storage.open(identity),
            problems: () => find(),
          }),
        };
      };
      await world.restartHost(1);
      const { leader } = await world.ledGroup({ tuning: { quiesceTicks: 20 } });
      const codes = [];
      for (find of [listed, () => fail("No such directory"), () => []]) {
        await world.advance(6_000);
        codes.push(leader.problems().map(({ code }) => code));
      }
      assertEquals(codes, [["directoryWritable"], ["diskUnmonitored"], []]);
    }));

  it("follows the free disk space while the group is quiesced", () =>
    withLoggedWorld(1, async (world, logger) => {
      const space = { freeBytes: 0, totalBytes: 1e12 };
      const disk = world.disk(1);
      const open = disk.storage.bind(disk);
      disk.storage = () => ({ ...open(), space: () => space });
      await world.restartHost(1);
      const { leader } = await world.ledGroup({ tuning: { quiesceTicks: 20 } });
      for (
        const [freeBytes, count] of [
          [2e10, 0],
          [1e9, 1],
          [1e8, 1],
          [2e10, 0],
        ] as const
      ) {
        space.freeBytes = freeBytes;
        await world.advance(6_000);
        assertEquals(leader.problems().length, count);
      }
      assertEquals(logger.problems.length, 2);
      assertMatch(
        logger.problems.join(),
        /only 953 of.*resolved: diskNearlyFull/,
      );
    }));
});
