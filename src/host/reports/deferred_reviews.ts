/**
 * Batches the problem reviews of a host with many awake members. Such a host's
 * groups quiesce after every write, and a review each time would make writes a
 * tenth more expensive.
 *
 * @module
 */
import type { ProblemList } from "../../contracts/problem_list.ts";
import type { Clock } from "../../util/clock.ts";

/** The delay affects only logging: asking for the problems reviews them at once. */
const DELAY_MS = 5_000;
/** Maximum number of reviews in a row. More would delay heartbeats. */
const MAX_SLICE = 128;

export class DeferredReviews {
  readonly #clock: Clock;
  readonly #waiting = new Set<ProblemList>();
  #timer: number | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  add(problems: ProblemList): void {
    this.#waiting.add(problems);
    this.#timer ??= this.#startTimer();
  }

  clear(): void {
    if (this.#timer !== undefined) this.#clock.clearTimer(this.#timer);
    this.#timer = undefined;
    this.#waiting.clear();
  }

  #startTimer(): number {
    return this.#clock.setTimer(
      () => this.#review([...this.#waiting]),
      DELAY_MS,
    );
  }

  #review(due: ProblemList[]): void {
    for (const problems of due.splice(0, MAX_SLICE)) {
      this.#waiting.delete(problems);
      problems.review();
    }
    if (due.length > 0) {
      this.#timer = this.#clock.setTimer(() => this.#review(due), 1);
    } else if (this.#waiting.size > 0) this.#timer = this.#startTimer();
    else this.#timer = undefined;
  }
}
