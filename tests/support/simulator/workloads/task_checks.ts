/**
 * Checks the calls of the task functions against the tasks in the log.
 *
 * @module
 */
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import type { TaskContext } from "../../../../src/contracts/named_calls.ts";
import type { Term } from "../../../../src/core/types.ts";
import { FIRE, REPAIR, SETTLE } from "../../../../src/machines/define/calls.ts";
import { decodeKey } from "../../../../src/machines/define/store/keys.ts";
import {
  decodeTimer,
  type TimerRow,
  TIMERS,
} from "../../../../src/machines/define/timers/timer_table.ts";
import type { Settlement } from "../../../../src/machines/define/timers/timers.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";
import type { BankMark } from "../marks.ts";
import type { LoggedEffect } from "./audit.ts";
import { type Receipt, type TaskName, TASKS } from "./payouts.ts";

/** A task that has been committed. */
export interface Task {
  readonly name: TaskName;
  readonly order: number;
  readonly id: string;
  /** The term in which each attempt has begun. */
  readonly attempts: Map<number, Term>;
  /** The attempts that do not count, so that their number is used again. */
  readonly suspendedAttempts: Set<number>;
  /** The attempts whose function has returned. */
  readonly successes: Set<number>;
  /** The id of the timer that reports it. */
  report?: string;
}

export class TaskChecks {
  readonly #marks: MarkCounter<BankMark>;
  /** By name and order. */
  readonly #tasks = new Map<string, Task>();
  /** By the id of the task's timer, or of its report's. */
  readonly #pending = new Map<string, Task>();
  /** The suffix that all task keys share. It must never change. */
  #keySuffix: string | undefined;

  constructor(marks: MarkCounter<BankMark>) {
    this.#marks = marks;
  }

  /** The tasks that are neither cancelled, nor done and reported. */
  get pending(): Task[] {
    return [...this.#pending.values()];
  }

  record(effect: LoggedEffect): void {
    const removed = new Set<string>();
    const written = new Map<string, TimerRow>();
    for (const write of effect.writes) {
      if (!("key" in write)) continue;
      const { table, key, type } = write;
      if (table === "$quarantine" && type === "put") {
        const [name] = decodeKey(key) as [string];
        if (name in TASKS) this.#marks.hit("taskQuarantined");
      }
      if (table !== TIMERS) continue;
      const [, id] = decodeKey(key) as [number, string];
      if (type === "delete") removed.add(id);
      else written.set(id, decodeTimer(decodeOwnCbor(write.value.slice())));
    }
    for (const [{ input, name }] of effect.calls) {
      const isSuspended = name === SETTLE && effect.writes.length > 0 &&
        effect.writes.every(({ table }) => table === "$attempts");
      if (!isSuspended) continue;
      const { attempt, id } = input as Settlement;
      this.#pending.get(id)?.suspendedAttempts.add(attempt);
    }
    for (const [id, timer] of written) {
      if (!this.#pending.has(id)) this.#added(id, timer);
      else if (timer.name === "sent" && timer.failures > 0) {
        this.#marks.hit("taskReportRetried");
      }
    }
    for (const id of removed) {
      const task = this.#pending.get(id);
      // A timer that moves is removed and written.
      if (task !== undefined && !written.has(id)) this.#ended(id, task, effect);
    }
  }

  /** Called when a member calls a function. */
  started(
    { core, id }: SimMember,
    [name, order]: readonly [TaskName, number],
    { attempt, key }: TaskContext,
  ): Task {
    const task = this.#tasks.get(`${name} ${order}`) ??
      refute({ name, order }, `runs on member ${id}, but is not committed`);
    this.#keySuffix ??= key.slice(task.id.length + 1);
    if (key !== `${task.id}@${this.#keySuffix}`) {
      refute(task, `has the id ${task.id}, but runs with the key ${key}`);
    }
    const term = core?.term ?? 0;
    for (const [other, otherTerm] of task.attempts) {
      // A deposed leader may be late with an attempt that it has committed.
      const isLate = core?.role !== "leader" || term < otherTerm;
      if (other < attempt || other > attempt && isLate) continue;
      if (other === attempt && task.suspendedAttempts.has(attempt)) {
        this.#marks.hit("taskHandedBack");
      } else refute(task, `runs as attempt ${attempt} after attempt ${other}`);
    }
    const lastTerm = task.attempts.get(attempt - 1);
    if (lastTerm === term) this.#marks.hit("taskRetried");
    else if (lastTerm !== undefined) this.#marks.hit("taskTakenOver");
    if (task.successes.size > 0) this.#marks.hit("taskRepeatedAfterSuccess");
    task.attempts.set(attempt, term);
    return task;
  }

  #added(id: string, { name, input }: TimerRow): void {
    if (name === "sent") return this.#reported(id, input as Receipt);
    if (!(name in TASKS)) return;
    const task: Task = {
      name: name as TaskName,
      order: input as number,
      id,
      attempts: new Map(),
      suspendedAttempts: new Set(),
      successes: new Set(),
    };
    if (this.#tasks.has(`${name} ${input}`)) refute(task, "has come back");
    this.#tasks.set(`${name} ${input}`, task);
    this.#pending.set(id, task);
  }

  #reported(id: string, { attempt, order }: Receipt): void {
    const task = this.#tasks.get(`send ${order}`);
    if (!task?.successes.has(attempt)) {
      refute({ name: "send", order }, `has no result of attempt ${attempt}`);
    }
    if (task.report !== undefined || !this.#pending.has(task.id)) {
      refute(task, "gets a report after its end");
    }
    task.report = id;
    this.#pending.set(id, task);
  }

  #ended(id: string, task: Task, { calls, index }: LoggedEffect): void {
    this.#pending.delete(id);
    const isBy = (name: string) => calls.some(([call]) => call.name === name);
    if (id === task.report) {
      if (isBy(FIRE)) return this.#marks.hit("taskReported");
    } else if (isBy(SETTLE)) {
      const lacksReport = task.name === "send" && task.report === undefined;
      if (task.successes.size > 0 && !lacksReport) return;
    } else if (isBy(task.name === "send" ? "recall" : REPAIR)) {
      const hasRun = task.attempts.size > 0;
      return this.#marks.hit(hasRun ? "taskCancelledLate" : "taskCancelled");
    }
    refute(task, `is lost at index ${index}`);
  }
}

export function refute(
  { name, order }: Pick<Task, "name" | "order">,
  what: string,
): never {
  fail("exactlyOnce", `The task ${name} of order ${order} ${what}`);
}
