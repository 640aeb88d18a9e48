import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertNotEquals,
  assertRejects,
  assertThrows,
} from "@std/assert";
import * as z from "zod";
import { defineMachine, RaftError } from "../../../mod.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { until } from "../../support/waiting.ts";

const MINUTE = 60_000;

const newAlarm = defineMachine({
  state: { rings: [] as number[] },
  commands: {
    set: {
      input: z.object({ inMs: z.int(), repeats: z.boolean().default(false) }),
      run: (_, alarm, ctx) => void ctx.after(alarm.inMs, "ring", alarm),
    },
    ring: {
      input: z.object({ inMs: z.int(), repeats: z.boolean() }),
      run(state, alarm, ctx) {
        state.rings.push(Date.now());
        if (alarm.repeats) ctx.after(alarm.inMs, "ring", alarm);
      },
    },
    date: { run: () => new Date() },
  },
  queries: {
    rings: (state) => state.rings,
    clocks: () => [Date.now(), new Date(7).getTime(), performance.now()],
  },
});

const newSender = defineMachine({
  state: {},
  tasks: { send: {} },
  commands: { add: { run: (_, __, ctx) => ctx.after(0, "send") } },
});

describe("startTestCluster", () => {
  it("freezes the handlers' clock between calls of advance()", async () => {
    const now = new Date("2030-01-01T00:00:00Z");
    const real = [Date, Date.now, performance.now];
    await using cluster = await startTestCluster(newAlarm, { now });
    assertEquals(await cluster.member(1).commands.date(), now);
    await Promise.all([cluster.advance(2), cluster.advance(3)]);
    assertEquals(cluster.now, now.getTime() + 5);
    assertEquals(await cluster.member(2).queries.clocks(), [cluster.now, 7, 5]);
    assertEquals([Date, Date.now, performance.now], real);
  });

  it("starts and fails over while the global timers are fake", async () => {
    const names = ["setTimeout", "clearTimeout", "setImmediate"];
    const real = names.map((name) => [name, Reflect.get(globalThis, name)]);
    for (const name of names) Reflect.set(globalThis, name, () => {});
    try {
      await using cluster = await startTestCluster(newAlarm, { now: 0 });
      const leader = await cluster.leader();
      await leader.commands.set({ inMs: MINUTE });
      await cluster.crash(leader.id);
      await cluster.advance(MINUTE);
      assertEquals(await (await cluster.leader()).queries.rings(), [MINUTE]);
      await cluster.stop();
    } finally {
      Object.assign(globalThis, Object.fromEntries(real));
    }
  });

  it("fires timers in order and at their due time, on all members", async () => {
    await using cluster = await startTestCluster(newAlarm, { now: 0 });
    await cluster.member(1).commands.set({ inMs: MINUTE, repeats: true });
    await cluster.member(2).commands.set({ inMs: 1.5 * MINUTE });
    await cluster.advance(MINUTE - 1);
    assertEquals(await cluster.member(3).queries.rings(), []);
    await cluster.advance(59 * MINUTE + 1);
    const rings = Array.from({ length: 60 }, (_, at) => (at + 1) * MINUTE)
      .toSpliced(1, 0, 1.5 * MINUTE);
    for (const { id } of cluster.members) {
      assertEquals(cluster.machine(id).inspect((state) => state.rings), rings);
    }
  });

  it("uses real time for the deadline of a handler's call", async () => {
    let work = () => {};
    const newCaller = defineMachine({
      state: {},
      commands: { work: { run: () => work() } },
      queries: { nothing: () => null },
    });
    await using cluster = await startTestCluster(newCaller, { size: 1 });
    const { commands, queries } = cluster.member(1);
    const call = new Promise((resolve) =>
      work = () =>
        resolve(queries.nothing(undefined, { minIndex: 99, timeoutMs: 1 }))
    );
    await cluster.advance(1_000 * MINUTE);
    await Promise.all([
      assertRejects(() => call, RaftError, "deadline"),
      commands.work(),
    ]);
  });

  it("skips a century between two timers", async () => {
    const century = 36_525 * 24 * 60 * MINUTE;
    await using cluster = await startTestCluster(newAlarm, { now: 0, size: 1 });
    await cluster.member(1).commands.set({ inMs: century });
    await cluster.advance(2 * century);
    assertEquals(await cluster.member(1).queries.rings(), [century]);
  });

  for (const fault of ["stop", "crash"] as const) {
    it(`keeps timers and data across a ${fault} of the leader`, async () => {
      await using cluster = await startTestCluster(newAlarm, { now: 0 });
      const first = await cluster.leader();
      await first.commands.set({ inMs: MINUTE });
      await cluster[fault](first.id);
      await cluster.advance(2 * MINUTE);
      assertNotEquals((await cluster.leader()).id, first.id);
      const { queries } = await cluster.restart(first.id);
      const rings = await queries.rings(undefined, { consistency: "stale" });
      assertEquals(rings, [MINUTE]);
    });
  }

  it("ignores a leader that is cut off", async () => {
    await using cluster = await startTestCluster(newAlarm, { now: 0 });
    const { commands, id } = await cluster.leader();
    await commands.set({ inMs: MINUTE });
    const others = [1, 2, 3].filter((other) => other !== id);
    const addresses = others.map((other) => cluster.address(other));
    cluster.network.partition([cluster.address(id)], addresses);
    assert(others.includes((await cluster.leader()).id));
    await cluster.advance(MINUTE);
    const rings = () => cluster.machine(id).inspect((state) => state.rings);
    assertEquals(rings(), []);
    cluster.network.heal();
    await cluster.advance(0);
    assertEquals(rings(), [MINUTE]);
  });

  it("fires a timer late if the cluster was down when it was due", async () => {
    await using cluster = await startTestCluster(newAlarm, { now: 0 });
    await cluster.member(1).commands.set({ inMs: MINUTE });
    await cluster.stop();
    await cluster.advance(5 * MINUTE);
    for (const id of [1, 2]) await cluster.restart(id);
    await cluster.advance(0);
    assertEquals(await cluster.member(1).queries.rings(), [5 * MINUTE]);
  });

  it("fires a timer after a quiesced group has lost its leader", async () => {
    const tuning = { quiesceTicks: 25 };
    await using cluster = await startTestCluster(newAlarm, { now: 0, tuning });
    await cluster.member(1).commands.set({ inMs: MINUTE });
    await until(() => cluster.members.every((it) => it.status().quiesced));
    await cluster.crash((await cluster.leader()).id);
    await cluster.advance(2 * MINUTE);
    assertEquals(await (await cluster.leader()).queries.rings(), [MINUTE]);
  });

  it("lets a quiesced member notice that it is cut off", async () => {
    await using cluster = await startTestCluster(newAlarm, {
      tuning: { quiesceTicks: 25 },
    });
    await until(() => cluster.members.every((it) => it.status().quiesced));
    cluster.network.partition(
      [cluster.address(1)],
      [cluster.address(2), cluster.address(3)],
    );
    await until(() => cluster.member(1).status().leader === null);
  });

  it("starts from a backup, with its timers and a new history", async () => {
    await using old = await startTestCluster(newAlarm, { now: 0, size: 1 });
    await old.member(1).commands.set({ inMs: MINUTE });
    const backup = (await old.member(1).backup()).chunks();
    const { historyId } = old.member(1).status();
    await using cluster = await startTestCluster(newAlarm, {
      backup,
      now: 5 * MINUTE,
    });
    await old.stop();
    await cluster.advance(0);
    assertEquals(await cluster.member(3).queries.rings(), [5 * MINUTE]);
    assertNotEquals(cluster.member(3).status().historyId, historyId);
  });

  it("does not count a stop of all members as a crash of a task", async () => {
    await using cluster = await startTestCluster(newSender, { size: 1 });
    const nextAttempt = () =>
      new Promise((resolve) =>
        cluster.member(1).work({
          send: (_, { attempt }) => new Promise(() => resolve(attempt)),
        })
      );
    await cluster.member(1).commands.add();
    assertEquals(await nextAttempt(), 1);
    await cluster.stop();
    await cluster.restart(1);
    assertEquals(await nextAttempt(), 1);
  });

  for (const size of [1, 3]) {
    it(`waits for a worker that has just started, in a group of ${size}`, async () => {
      await using cluster = await startTestCluster(newSender, { now: 0, size });
      const leader = await cluster.leader();
      const times: number[] = [];
      await leader.commands.add();
      void leader.work({
        send() {
          if (times.push(cluster.now) === 1) throw new Error("Not yet");
        },
      });
      await cluster.advance(60 * MINUTE);
      assertEquals(times, [0, 1_000]);
    });

    it(`waits for calls and leader jobs that have just started, in a group of ${size}`, async () => {
      await using cluster = await startTestCluster(newAlarm, { now: 0, size });
      const leader = await cluster.leader();
      const { commands, queries } = cluster.member(leader.id % size + 1);
      const set = () => commands.set({ inMs: 1 });
      await Promise.all([set(), cluster.advance(100)]);
      await Promise.all([queries.rings().then(set), cluster.advance(100)]);
      void leader.whileLeading(set);
      await cluster.advance(100);
      assertEquals(await queries.rings(), [1, 101, 201]);
    });
  }

  it("advances past a call that never ends", async () => {
    const limits = { timeoutMs: 1_000 };
    await using cluster = await startTestCluster(newAlarm, { limits, size: 1 });
    const { commands, queries } = cluster.member(1);
    const timeoutMs = 60 * MINUTE;
    await commands.set({ inMs: 1, repeats: true }, { timeoutMs });
    queries.rings(undefined, { minIndex: 1e6, timeoutMs }).catch(() => {});
    await cluster.advance(100);
    assertEquals(cluster.machine(1).inspect(({ rings }) => rings.length), 100);
  });

  it("restarts a member with another release, and keeps that release", async () => {
    const newCounter = defineMachine({
      state: { rings: [] as number[] },
      commands: {},
      queries: { count: (state) => state.rings.length },
    });
    await using cluster = await startTestCluster(newAlarm, { size: 1 });
    await cluster.member(1).commands.ring({ inMs: 0, repeats: false });
    const upgraded = await cluster.restart(1, newCounter);
    assertEquals(await upgraded.queries.count(), 1);
    assertEquals(Object.keys((await cluster.restart(1)).queries), ["count"]);
  });

  it("passes the fake time to dueCommands()", async () => {
    await using cluster = await startTestCluster(() => new KvMachine(), {
      size: 1,
    });
    const member = cluster.member(1);
    const lease = 7;
    await member.propose({ type: "grant", ttlMs: MINUTE, lease });
    await member.propose({
      type: "put",
      key: "a",
      value: Uint8Array.of(1),
      lease,
    });
    await cluster.advance(MINUTE - 1);
    assertEquals(cluster.machine(1).size, 1);
    // A lease ends a little later than its client expects.
    await cluster.advance(1_000);
    assertEquals(cluster.machine(1).size, 0);
  });

  it("fires a timer that a follower has applied before the leader", async () => {
    const gate = Promise.withResolvers<void>();
    class Bell {
      command = z.string();
      isSlow = false;
      last = "";
      apply(entries: readonly { command: string }[]) {
        const apply = () => entries.map(({ command }) => this.last = command);
        return this.isSlow ? gate.promise.then(apply) : apply();
      }
      dueCommands = () => ({ commands: this.last === "set" ? ["ring"] : [] });
      query = () => this.last;
      snapshot = () => new Uint8Array();
      restore() {}
    }
    await using cluster = await startTestCluster(() => new Bell());
    await cluster.advance(0);
    const { id } = await cluster.leader();
    cluster.machine(id).isSlow = true;
    await cluster.member(id % 3 + 1).propose("set");

    const advanced = cluster.advance(0);
    setTimeout(gate.resolve);
    await advanced;

    assertEquals(cluster.machine(id).last, "ring");
  });

  it("gives up on a timer that is always due", async () => {
    const newLoop = defineMachine({
      state: {},
      commands: { loop: { run: (_, __, ctx) => ctx.after(0, "loop") } },
    });
    await using cluster = await startTestCluster(newLoop, {
      size: 1,
      limits: { timeoutMs: 1_000 },
    });
    await cluster.member(1).commands.loop(undefined, { timeoutMs: MINUTE });
    await assertRejects(() => cluster.advance(1), RaftError, "fire the timers");
  });

  it("rejects invalid arguments", async () => {
    await assertRejects(
      () => startTestCluster(newAlarm, { size: 0 }),
      RangeError,
      "size",
    );
    await assertRejects(
      // @ts-expect-error: a machine in place of the function
      () => startTestCluster(newAlarm()),
      TypeError,
      "newMachine",
    );
    await using cluster = await startTestCluster(newAlarm, { size: 1 });
    assertThrows(() => cluster.member(0), RangeError, "expected 1 to 1");
    await assertRejects(() => cluster.advance(-1), RangeError, "ms");
  });
});
