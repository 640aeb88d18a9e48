/**
 * Calls `member.work` on every member, with functions that succeed, fail, hang or
 * crash their process. After the faults, they all succeed.
 *
 * @module
 */
import type { TaskContext } from "../../../../src/contracts/named_calls.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { GroupHandle } from "../../../../src/simulator/checks/member_view.ts";
import { until } from "../../../../src/simulator/liveness/until.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import {
  type SimGroup,
  STATE_CHECK_MS,
} from "../../../../src/simulator/world/group.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";
import { describeData } from "../../../../src/testing/describe_data.ts";
import { noop } from "../../../../src/util/tasks.ts";
import type { BankMark } from "../marks.ts";
import { type Receipt, type TaskName, TASKS } from "./payouts.ts";
import { refute, type Task, type TaskChecks } from "./task_checks.ts";

const FAILURE_RATE = 0.2;
const HANG_RATE = 0.05;
/** The longest time outlasts the timeouts, so that a result can come too late. */
const MAX_WORK_MS = [1, 50, 50, 400, 2_000];
/** Probability that a task crashes every process that runs it. */
const HARM_RATE = 0.15;
const MAX_RESTART_MS = 500;
/** Longer than any backoff, and than the wall clocks can differ. */
const CLOCK_STEP_MS = 30 * 86_400_000;

export class TaskWorkers {
  readonly #group: SimGroup;
  readonly #checks: TaskChecks;
  readonly #marks: MarkCounter<BankMark>;
  readonly #random: SimRandom;
  readonly #harmful = new Set<Task>();
  /** More would leave the group no time for anything else. */
  readonly #maxHarmful: number;

  constructor(
    group: SimGroup,
    checks: TaskChecks,
    marks: MarkCounter<BankMark>,
  ) {
    const { faults, seed } = group.options;
    this.#group = group;
    this.#checks = checks;
    this.#marks = marks;
    this.#random = new SimRandom(seed).fork(`tasks ${group.group}`);
    this.#maxHarmful = faults.kinds.includes("crash")
      ? this.#random.pick([0, 1, 1, 4])
      : 0;
    group.listen({ started: (member, handle) => this.#work(member, handle) });
  }

  /** Waits until every task is done and reported. */
  async finish(world: Simulation): Promise<void> {
    const [checks, group] = [this.#checks, this.#group];
    const { electionMs, options: { clock, core }, time } = world;
    // A task must also run if its group has quiesced during the backoff.
    const quiesceMs = (core.quiesceTicks ?? 0) * clock.tickMs;
    const idleAt = time.now + STATE_CHECK_MS + 2 * quiesceMs;
    while (quiesceMs > 0 && checks.pending.length > 0 && time.now < idleAt) {
      if (group.leader()?.core?.quiesced) break;
      await time.runUntil(time.now + electionMs);
    }
    await until(world, () => {
      if (checks.pending.length === 0) return true;
      if (group.leader()?.core?.quiesced) this.#marks.hit("taskWokeGroup");
      // The wall clocks stand still, and so the hosts set no timers for backoffs.
      for (const host of world.hosts) host.clock.step(CLOCK_STEP_MS);
      for (
        const { handle } of world.groups.flatMap((it) => it.leader() ?? [])
      ) {
        if (handle) LocalGroup.memberOf(handle)?.checkTimeouts();
      }
      return false;
    }, {
      backlog: () => checks.pending.length,
      describe: () =>
        `some tasks have not ended: ${
          describeData(checks.pending.map(({ id, name }) => `${name} ${id}`))
        }`,
    });
  }

  #work(member: SimMember, handle: GroupHandle): void {
    // A witness has no machine.
    if (member.machine === undefined) return;
    const { time } = this.#group;
    const { process } = member.host;
    const functionFor = (name: TaskName) => {
      const running = new Set<AbortSignal>();
      return async (order: number, context: TaskContext): Promise<Receipt> => {
        // A killed process may keep running briefly.
        if (process.isOver) await new Promise(noop);
        const { attempt, signal } = context;
        let task: Task;
        try {
          task = this.#checks.started(member, [name, order], context);
          this.#checkConcurrency(task, running.add(signal));
        } catch (error) {
          time.fail(error);
          throw error;
        }
        await process.outside(this.#perform(member, task, signal))
          .finally(() => running.delete(signal));
        task.successes.add(attempt);
        if (signal.aborted) this.#marks.hit("taskReturnedAfterAbort");
        return { order, attempt };
      };
    };
    const functions = {
      send: functionFor("send"),
      notify: functionFor("notify"),
    };
    handle.work(functions as never).catch((error) => time.fail(error));
  }

  /** A function that ignores its aborted signal no longer counts. */
  #checkConcurrency(task: Task, running: Set<AbortSignal>): void {
    for (const signal of running) if (signal.aborted) running.delete(signal);
    const { concurrency } = TASKS[task.name];
    if (running.size > concurrency) {
      refute(task, `is one of ${running.size} that run on its member`);
    }
    if (running.size > 1) this.#marks.hit("taskConcurrencyReached");
  }

  #perform(member: SimMember, task: Task, signal: AbortSignal): Promise<void> {
    const [{ time, world }, random] = [this.#group, this.#random];
    const event = { type: "task", host: member.id };
    return new Promise((resolve, reject) => {
      if (world.isCalm) return time.later(1, event, resolve);
      if (this.#isHarmful(task)) return this.#crash(member);
      signal.addEventListener("abort", () => {
        const isTimeout = signal.reason?.name === "TimeoutError";
        this.#marks.hit(isTimeout ? "taskTimedOut" : "taskAborted");
      });
      if (random.chance(HANG_RATE)) return;
      const end = random.chance(FAILURE_RATE)
        ? () => reject(new Error("The other bank is down"))
        : resolve;
      time.later(random.below(random.pick(MAX_WORK_MS)), event, end);
    });
  }

  #isHarmful(task: Task): boolean {
    const harmful = this.#harmful;
    const mayJoin = task.attempts.size === 1 && harmful.size < this.#maxHarmful;
    if (mayJoin && this.#random.chance(HARM_RATE)) harmful.add(task);
    return harmful.has(task);
  }

  #crash({ host: { process }, id }: SimMember): void {
    const { time, world } = this.#group;
    const [host, event] = [world.ensureHost(id), { type: "task", host: id }];
    time.later(0, event, () => {
      if (process.isOver || world.isCalm) return;
      this.#marks.hit("taskCrashedLeader");
      world.crash(host);
      time.later(this.#random.below(MAX_RESTART_MS), event, () => {
        if (!world.isCalm) host.start();
      });
    });
  }
}
