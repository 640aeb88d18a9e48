/**
 * Starts and deletes groups in the background. These steps run the
 * application's code, which may hang, so every wait for a step has a time
 * limit.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import type { TimerClock } from "../../util/clock.ts";
import { inParallel, noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";

/** Number of steps of one plan that run at a time. */
const MAX_PARALLEL = 16;
/** A step that takes longer no longer counts towards `MAX_PARALLEL`. */
const SLOT_MS = 1_000;

/** The start or the deletion of this host's member of a group. */
export interface GroupStep {
  readonly action: "start" | "delete";
  readonly group: GroupId;
  /** `undefined` if the group was deleted while this host was down. */
  readonly name: string | undefined;
  /** The step is overdue once it has run for this many milliseconds. */
  readonly limitMs: number;
  /** Must not reject. */
  readonly run: () => Promise<void>;
  state?: "overdue" | "done";
}

/** Runs at most one step per group at a time. */
export class GroupSteps {
  /**
   * Includes the finished steps until {@linkcode dropFinished}, so that a group
   * does not appear settled between two steps.
   */
  readonly all = new Map<GroupId, GroupStep>();
  readonly #timing: { clock: TimerClock; signal: AbortSignal };
  readonly #onChange: (step: GroupStep) => void;

  /**
   * @param signal Cancels the steps that have not begun.
   * @param onChange Called when a step has become overdue or has finished.
   */
  constructor(
    clock: TimerClock,
    signal: AbortSignal,
    onChange: (step: GroupStep) => void,
  ) {
    this.#timing = { clock, signal };
    this.#onChange = onChange;
  }

  /** The names of the groups that have a step which is not overdue. */
  get busyNames(): Set<string | undefined> {
    const busy = [...this.all.values()].filter((step) =>
      step.state !== "overdue"
    );
    return new Set(busy.map(({ name }) => name));
  }

  dropFinished(): void {
    for (const { group, state } of this.all.values()) {
      if (state === "done") this.all.delete(group);
    }
  }

  /** Runs the steps, except for those whose group has one already. */
  begin(plan: readonly GroupStep[]): void {
    const steps = plan.filter(({ group }) => !this.all.has(group));
    for (const step of steps) this.all.set(step.group, step);
    void inParallel(steps, MAX_PARALLEL, (step) => this.#run(step));
  }

  async #run(step: GroupStep): Promise<void> {
    const { signal } = this.#timing;
    if (signal.aborted) return;
    const enter = (state: "overdue" | "done") => {
      step.state = state;
      if (!signal.aborted) this.#onChange(step);
    };
    const done = step.run().then(() => enter("done"));
    within(done, step.limitMs, this.#timing).catch(() => enter("overdue"));
    await within(done, SLOT_MS, this.#timing).catch(noop);
  }
}
