import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  type GroupOf,
  HandlerError,
  type TaskContext,
} from "../../../../../mod.ts";
import { encodeCbor } from "../../../../../src/codec/cbor.ts";
import { internalsOf } from "../../../../../src/contracts/machine_internals.ts";
import { REPAIR, SETTLE } from "../../../../../src/machines/define/calls.ts";
import { shutDownOnSignal } from "../../../../../src/member/shutdown.ts";
import { startTestCluster } from "../../../../../src/testing/test_cluster.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";
import { Random } from "../../../../support/random.ts";
import { until } from "../../../../support/waiting.ts";

let isReportBroken = false;

const newMailer = defineMachine({
  state: { rings: 0 },
  event: z.string(),
  tasks: {
    send: {
      input: z.string(),
      report: "sent",
      concurrency: 2,
      timeoutMs: 5_000,
    },
    ping: {},
  },
  commands: {
    start: {
      input: z.array(z.string()),
      run: (_, names, ctx) => names.map((name) => ctx.after(0, "send", name)),
    },
    startOthers: {
      run: (
        _state,
        _input,
        ctx,
      ) => [ctx.after(0, "ping"), ctx.after(0, "ring")],
    },
    startAndThrow: {
      run(_state, _input, ctx) {
        ctx.after(0, "send", "never");
        // @ts-expect-error The input has the wrong type
        ctx.after(0, "send", 7);
      },
    },
    cancel: { input: z.string(), run: (_, id, ctx) => ctx.cancel(id) },
    ring: { run: (state) => state.rings++ },
    sent: {
      input: z.string(),
      run(_, name, ctx) {
        if (isReportBroken) throw new HandlerError("broken");
        ctx.emit(name);
      },
    },
  },
  queries: { rings: (state) => state.rings },
});

/** Returns another release of the mailer. */
function withTasks(tasks: object, input = z.string()): () => unknown {
  const commands = { sent: { input, run() {} } };
  return defineMachine({ state: { rings: 0 }, commands, tasks } as never);
}

type Send = (name: string, task: TaskContext) => unknown;

const hang = () => new Promise<never>(() => {});

/** A leader without a host, and with a worker. */
class Worker extends Leader {
  /** The name and the attempt of each call. */
  readonly calls: string[] = [];
  readonly contexts: TaskContext[] = [];
  readonly #clock: { now: number };
  readonly #send: Send;
  #leadership = new AbortController();

  constructor(clock: { now: number }, send: Send) {
    super(newMailer);
    this.#clock = clock;
    this.#send = send;
    this.#attach();
  }

  start(...names: string[]): string[] {
    return this.call("start", names) as string[];
  }

  /** Advances the clock, and does all that is due then. */
  async advance(ms = 0): Promise<void> {
    this.#clock.now += ms;
    for (let idle = 0; idle < 30; idle++) {
      const due = this.machine.dueCommands(this.#clock.now, this.term);
      for (const command of due?.commands ?? []) this.execute(command);
      if (this.apply().length > 0) idle = 0;
      await Promise.resolve();
    }
  }

  async crash(release: () => unknown = newMailer): Promise<void> {
    this.#leadership.abort();
    await this.restart(release);
    this.term++;
    this.#attach();
  }

  #attach(): void {
    const send = (name: unknown, task: TaskContext) => {
      this.calls.push(`${name}${task.attempt}`);
      this.contexts.push(task);
      return this.#send(name as string, task);
    };
    const ping = () => this.calls.push("ping");
    this.#leadership = new AbortController();
    void internalsOf(this.machine).tasks?.work({
      group: 7,
      maxEntryBytes: 8_000,
      functions: { send, ping },
      admit: (start) => Promise.resolve(start()),
      whileLeading: (
        lead,
      ) => (lead(this.#leadership.signal, this.term), hang()),
    });
  }
}

function withWorker(send: Send, test: (worker: Worker) => Promise<void>) {
  return withWallClock((clock) => test(new Worker(clock, send)));
}

describe("A task", () => {
  it("runs only if its command commits, and is reported once", () =>
    withWorker((name) => name, async (worker) => {
      assertCode(
        assertThrows(() => worker.call("startAndThrow")),
        "TypeError",
        "send",
      );
      worker.execute({ name: "start", input: ["unapplied"] });
      worker.failOver();
      await worker.crash();
      const [id] = worker.start("a");
      await worker.advance();
      worker.call(SETTLE, { id, attempt: 1, result: encodeCbor("again") });
      await worker.advance(60_000);
      assertEquals([worker.calls, worker.events], [["a1"], ["a"]]);
      assertEquals(worker.contexts[0]?.key, `${id}@7`);
    }));

  it("is retried with backoff and the same key, and keeps secrets out of its error", () =>
    withWorker((name, { attempt }) => {
      if (attempt === 3) return name;
      throw new Error(
        "Cannot reach (https://user:secret@example.com/secret?secret)",
      );
    }, async (worker) => {
      worker.start("a");
      for (
        const [ms, count] of [[0, 1], [999, 1], [1, 2], [1_999, 2]] as const
      ) {
        await worker.advance(ms);
        assertEquals(worker.calls.length, count);
      }
      assertMentions(
        worker.problems.join(),
        "a task send",
        "(https://example.com)",
      );
      await worker.advance(1);
      assertEquals([worker.events, worker.problems], [["a"], []]);
      assertEquals(new Set(worker.contexts.map(({ key }) => key)).size, 1);
    }));

  it("gives up its slot at its timeout, and never holds up another kind of timer", () =>
    withWorker((name) => name === "ok" ? name : hang(), async (worker) => {
      worker.start("a", "b", "ok");
      worker.call("startOthers");
      await worker.advance();
      await worker.advance(4_999);
      assertEquals(
        [worker.calls, worker.ask("rings")],
        [["a1", "b1", "ping"], 1],
      );
      await worker.advance(1);
      assertEquals(worker.events, ["ok"]);
      assertEquals(worker.contexts[0]?.signal.reason.name, "TimeoutError");
    }));

  it("is aborted and not reported if it is cancelled while it runs", async () => {
    for (const name of ["cancel", REPAIR]) {
      await withWorker(
        (name, { signal }) =>
          new Promise((end) => signal.onabort = () => end(name)),
        async (worker) => {
          const [id] = worker.start("a");
          await worker.advance();
          worker.call(name, name === REPAIR ? { action: "cancel", id } : id);
          await worker.advance();
          assert(worker.contexts[0]?.signal.aborted);
          await worker.advance(60_000);
          assertEquals([worker.calls, worker.events], [["a1"], []]);
        },
      );
    }
  });

  it("is quarantined after three crashes, and the others complete", () =>
    withWorker(
      (name, { attempt }) => name === "bad" || attempt < 3 ? hang() : name,
      async (worker) => {
        const [id] = worker.start("bad", "a");
        for (let crashes = 0; crashes < 3; crashes++) {
          await worker.advance();
          await worker.crash();
        }
        await worker.advance();
        // In the third term, the suspects ran one at a time.
        assertEquals(worker.calls, ["bad1", "a1", "bad2", "a2", "bad3", "a3"]);
        assertEquals(worker.events, ["a"]);
        assertMentions(
          worker.problems.join(),
          "timerQuarantined",
          "the task send",
        );
        await worker.advance(60_000);
        await worker.crash();
        await worker.advance();
        await worker.advance(359_999);
        assertEquals(worker.calls.slice(6), ["bad4"]);
        worker.call(REPAIR, { action: "retry", id });
        await worker.advance();
        assertEquals(worker.calls.slice(6), ["bad4", "bad5"]);
      },
    ));

  it("waits only a second for another that hangs, after two failovers in a row", () =>
    withWorker(
      (name, { attempt }) => name === "slow" || attempt < 3 ? hang() : name,
      async (worker) => {
        worker.start("slow", "a");
        for (let count = 0; count < 2; count++) {
          await worker.advance();
          await worker.crash();
        }
        await worker.advance();
        await worker.advance(999);
        assertEquals(worker.events, []);
        await worker.advance(1);
        assertEquals(worker.events, ["a"]);
      },
    ));

  it("keeps counting its attempts after other tasks have paused it", () =>
    withWorker(hang, async (worker) => {
      const ids = worker.start("a", "b", "c", "d");
      // The last one has begun when the third faulty task pauses them all.
      for (let crashes = 0; crashes < 12; crashes++) {
        await worker.advance();
        await worker.crash();
      }
      for (const id of ids.slice(0, -1)) worker.call("cancel", id);
      await worker.advance(60_000);
      const calls = worker.calls.filter((call) => call.startsWith("d"));
      assertEquals(calls, ["d1", "d2", "d3"]);
    }));

  it("is not repeated if its report fails or refuses the result", async () => {
    for (const result of ["a", 7]) {
      await withWorker(() => result, async (worker) => {
        isReportBroken = true;
        worker.start("a");
        await worker.advance();
        isReportBroken = false;
        assertMentions(worker.problems.join(), "timerFailed", "sent");
        await worker.advance(60_000);
        assertEquals(worker.calls, ["a1"]);
        assertEquals(worker.events, result === "a" ? ["a"] : []);
      });
    }
  });

  it("is quarantined until its result can be stored", async () => {
    for (
      let result of [
        new URL("https://a"),
        "x".repeat(70_000),
        "x".repeat(3_000),
      ]
    ) {
      await withWorker(() => result, async (worker) => {
        worker.maxBytes = 8_000;
        worker.start("a");
        await worker.advance();
        await worker.advance(59_999);
        assertEquals(worker.calls, ["a1"]);
        assertMentions(worker.problems.join(), "timerQuarantined", "result");
        result = "less";
        await worker.advance(60_000);
        assertEquals(worker.events, ["less"]);
        assertEquals(
          worker.problems.join().includes("timerQuarantined"),
          false,
        );
      });
    }
  });

  it("does not wait for others whose results cannot be stored", () =>
    withWorker(
      (name) => name === "ok" ? name : "x".repeat(70_000),
      async (worker) => {
        worker.start(..."abcdef", "ok");
        await worker.advance();
        assertEquals(worker.events, ["ok"]);
      },
    ));

  it("does not pause its name because one crash has quarantined many", () =>
    withWorker((name) => name === "ok" ? name : hang(), async (worker) => {
      const release = withTasks({
        send: { input: z.string(), report: "sent" },
      });
      worker.start(..."abcd");
      for (let crashes = 0; crashes <= 3; crashes++) {
        await worker.crash(release);
        for (let second = 0; second < 5; second++) await worker.advance(1_000);
      }
      assertMentions(worker.problems.join(), "timerQuarantined", "4 in all");
      await worker.crash();
      worker.start("ok");
      await worker.advance();
      assertEquals(worker.events, ["ok"]);
    }));

  it("counts no attempt under a release that omits it or its report, or rejects its input", async () => {
    const withoutReport = defineMachine({
      state: { rings: 0 },
      commands: {},
      tasks: { send: { input: z.string() } },
    });
    const others = [{}, { ping: {} }, { send: { input: z.int() } }];
    for (
      const release of [
        withoutReport,
        ...others.map((it) => withTasks(it)),
      ]
    ) {
      await withWorker((name) => name, async (worker) => {
        worker.start("a");
        for (let second = 0; second < 60; second++) {
          if (second % 10 === 0) await worker.crash(release);
          await worker.advance(1_000);
        }
        assertMentions(worker.problems.join(), "timerFailed", "send");
        await worker.crash();
        await worker.advance(60_000);
        assertEquals([worker.calls, worker.events], [["a1"], ["a"]]);
      });
    }
  });

  it("refuses a release over its report only if the result was valid before", async () => {
    for (const result of [7, "a"]) {
      await withWorker(() => result, async (worker) => {
        isReportBroken = true;
        worker.start("a");
        await worker.advance();
        isReportBroken = false;
        await worker.restart(withTasks({}, z.string().min(2)));
        assertEquals(worker.check() === undefined, result === 7);
      });
    }
  });

  it("waits with a result that the store has no room for, and counts no crash", () =>
    withWorker(() => "x".repeat(1_900), async (worker) => {
      const setQuota = (bytes: number) =>
        hooksOf(worker.machine).limitState((it) => it * bytes, () => bytes);
      isReportBroken = true;
      worker.start(...new Array(30).fill("a"));
      for (let crashes = 0; crashes < 5; crashes++) {
        await worker.crash();
        setQuota(20_000);
        await worker.advance(300_000);
        assert(hooksOf(worker.machine).stateBytes() < 28_000);
      }
      assertMentions(worker.problems.join(), "taskLate", "the state is full");
      isReportBroken = false;
      await worker.advance(60_000);
      assertEquals(worker.events.length, 30);
      // Each crash has lost the two results that were waiting.
      assertEquals(worker.calls, new Array(30 + 4 * 2).fill("a1"));
    }));

  it("leaves room for the reports that its results turn into", () =>
    withWorker(() => "x".repeat(1_900), async (worker) => {
      worker.start(...new Array(100).fill("a"));
      await worker.crash(defineMachine({
        state: { rings: 0 },
        tasks: { send: { input: z.string(), report: "sent" } },
        commands: {
          sent: {
            input: z.string(),
            run: (_, text, ctx) => void ctx.after(1_000, "ring", `${text}!`),
          },
          ring: { input: z.string(), run: (state) => state.rings++ },
        },
        queries: { rings: (state) => state.rings },
      }));
      hooksOf(worker.machine).limitState((it) => it * 50_000, () => 50_000);
      for (let second = 0; second < 20; second++) await worker.advance(1_000);
      assertEquals(worker.ask("rings"), 100);
    }));

  it("is listed as a problem if it waits for long, or the member has no worker", () =>
    withWallClock(async (clock) => {
      const idle = new Leader(newMailer);
      const busy = new Worker(clock, hang);
      busy.start("a", "b", "c");
      await busy.advance();
      assertEquals([idle.problems, busy.problems], [[], []]);
      clock.now += 300_000;
      assertMentions(idle.problems.join(), "noTaskWorker", "member.work()");
      assertMentions(busy.problems.join(), "taskLate", "send");
    }));

  it("refuses a release without it", () =>
    withWorker(hang, async (worker) => {
      worker.start("a");
      await worker.restart(
        defineMachine({ state: { rings: 0 }, commands: {} }),
      );
      assertMentions(
        present(worker.check()),
        "send",
        "this release does not define",
      );
    }));

  it("must have a name of its own, and report to a command", () => {
    const commands = { a: { run() {} } };
    assertThrows(
      () => defineMachine({ state: {}, commands, tasks: { a: {} } }),
      RangeError,
      "both a command and a task",
    );
    assertThrows(
      () =>
        // @ts-expect-error The command does not exist
        defineMachine({ state: {}, commands, tasks: { b: { report: "c" } } }),
      RangeError,
      "tasks.b.report",
    );
  });
});

describe("member.work", () => {
  it("moves a running task to the next leader", () =>
    withTrio(newMailer, async ({ follower, leader, trio, world }) => {
      const runs: [member: number, TaskContext][] = [];
      const workers = trio.members.map((member) =>
        member.work({
          ping() {},
          send: (name, task) =>
            runs.push([member.id, task]) === 1 ? hang() : name,
        })
      );
      const events = follower.watch()[Symbol.asyncIterator]().next();
      await world.value(follower.commands.start(["a"]));
      await world.until("the task runs", () => runs.length === 1);
      await world.value(leader.transferLeadership(follower.id));
      assertEquals((await world.value(events)).value.event, "a");
      assertEquals(
        runs.map(([id, { attempt, signal }]) => [id, attempt, signal.aborted]),
        [[leader.id, 1, true], [follower.id, 1, false]],
      );
      await world.value(
        Promise.all([...trio.members.map((it) => it.stop()), ...workers]),
      );
    }));

  it("counts no attempt for a stop or a transfer, at whatever moment it comes", () =>
    withTrio(newMailer, async ({ trio, world }) => {
      const random = new Random(1);
      const attempts: number[] = [];
      const work = (member: GroupOf<typeof newMailer>) =>
        void member.work({
          ping() {},
          send: (_, { attempt }) => (attempts.push(attempt), hang()),
        });
      const findLeader = () =>
        trio.members.find((it) => it.status().role === "leader");
      trio.members.forEach(work);
      for (let round = 0; round < 30; round++) {
        const leader = present(findLeader());
        const ids = await world.value(leader.commands.start(["a", "b"]));
        let steps = random.below(6);
        await world.until("some steps have passed", () => steps-- <= 0);
        const other = present(trio.members.find((it) => it !== leader));
        const asked = [leader, other][random.below(3)];
        if (asked) await world.value(asked.transferLeadership(other.id));
        else {
          await world.value(leader.stop());
          work(await trio.start(leader.id, newMailer));
        }
        await world.until("there is a leader", () => !!findLeader());
        const { commands } = present(findLeader());
        for (let at = 0; at < 3; at++) await world.value(commands.ring());
        for (const id of ids) await world.value(commands.cancel(id));
      }
      assert(attempts.length > 60, "some tasks ran on both leaders");
      assertEquals(new Set(attempts), new Set([1]));
    }));

  it("lets tasks finish within graceMs, and hands back the rest", async () => {
    await using cluster = await startTestCluster(newMailer, { size: 1 });
    const calls: string[] = [];
    for (const graceMs of [0, 0, 0, 60_000, 60_000]) {
      const member = await cluster.leader();
      const [count, stop] = [calls.length, new AbortController()];
      if (count === 0) await member.commands.start([..."abcd"]);
      const options = { drainMs: 0, exit: false, graceMs, signal: stop.signal };
      const closed = new AbortController();
      void member.work({
        ping() {},
        async send(name, { attempt }) {
          if (calls.push(name + attempt) === count + 2) stop.abort();
          if (graceMs === 0) await hang();
          await until(() => closed.signal.aborted);
          await member.commands.ring();
          return name;
        },
      });
      await shutDownOnSignal(member, {
        ...options,
        close: () => closed.abort(),
      });
      await cluster.restart(1);
    }
    assertEquals(calls.join(""), "a1b1".repeat(4) + "c1d1");
  });

  it("lets the event loop turn between tasks that compute", async () => {
    await using cluster = await startTestCluster(newMailer, { size: 1 });
    const member = await cluster.leader();
    const steps: string[] = [];
    for (let at = 0; at < 4; at++) await member.commands.startOthers();
    void member.work({
      send: (name) => name,
      async ping() {
        await Promise.resolve();
        steps.push("task");
        setTimeout(() => steps.push("timer"));
        for (const end = performance.now() + 30; performance.now() < end;);
      },
    });
    await until(() => steps.length === 8);
    assertEquals(steps.join(""), "tasktimer".repeat(4));
  });

  it("refuses wrong functions at once, and follows the clock of a test cluster", async () => {
    await using cluster = await startTestCluster(newMailer, {
      size: 1,
      now: 0,
    });
    const member = await cluster.leader();
    // @ts-expect-error A function is missing
    await assertRejects(() => member.work({ ping() {} }), TypeError, "send");
    const times: number[] = [];
    const send = async (name: string, { attempt }: TaskContext) => {
      times.push(await Promise.resolve(cluster.now));
      if (attempt < 4) throw new Error("Not yet");
      return name;
    };
    void member.work({ ping() {}, send });
    await assertRejects(
      // @ts-expect-error The result is not the input of the report
      () => member.work({ ping() {}, send: () => 7 }),
      TypeError,
      "already",
    );
    await member.commands.start(["a"]);
    await cluster.advance(60_000);
    assertEquals(times, [0, 1_000, 3_000, 7_000]);
  });
});
