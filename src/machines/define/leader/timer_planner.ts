/**
 * Chooses the requests for the timers that are due.
 *
 * A timer that blocks or crashes its leader leaves no trace in the log, and would
 * do the same to every successor. So a leader suspects the timers that were due
 * when it was elected, and commits an attempt before it runs one. A timer with an
 * unfinished attempt then runs alone, so that only a faulty one collects enough
 * attempts to be quarantined. A leader that leaves on purpose first fires the timers
 * that it has attempted, and attempts no others.
 *
 * @module
 */
import type { NamedCall } from "../../../contracts/named_calls.ts";
import type { Term } from "../../../core/types.ts";
import { ATTEMPT, FIRE, REWIND } from "../calls.ts";
import type { Store } from "../store/store.ts";
import { isRewindDue } from "../timers/rewind.ts";
import {
  isStartedIn,
  readAttempts,
  scheduledTimers,
  TIMERS,
} from "../timers/timer_table.ts";

/** Maximum number of timers proposed at once. */
const MAX_DUE_TIMERS = 256;
/**
 * The limit for suspects is lower, because after another failover they would
 * run one at a time.
 */
const MAX_SUSPECTS = 64;

export class TimerPlanner {
  #term: Term = 0;
  /** When this member learned of the term's leader, on the wall clock. */
  #electedAt = -Infinity;
  /** The timers whose attempt is requested or committed, until they have fired. */
  #open: Set<string> | undefined;

  /** See `DefinedHooks.isWorking`. */
  get isWorking(): boolean {
    return this.#open !== undefined;
  }

  enterTerm(term: Term, now: number): void {
    if (term <= this.#term) return;
    this.#term = term;
    this.#electedAt = now;
  }

  /** `wakeAt` is `Infinity` if only an applied command can change the plan. */
  plan(
    store: Store,
    now: number,
    isLeaving: boolean,
  ): { requests: NamedCall[]; wakeAt: number } {
    const requests: NamedCall[] = [];
    if (isRewindDue(store, now)) requests.push({ name: REWIND });
    const wasOpen = this.#open;
    this.#open = undefined;
    // Every member plans after every write, and most groups have no timers.
    if (store.tree(TIMERS) === undefined) return { requests, wakeAt: Infinity };
    for (const { dueAt, id } of scheduledTimers(store)) {
      if (dueAt > now) return { requests, wakeAt: dueAt };
      const { count, term } = readAttempts(store, id);
      const isSuspect = count > 0 ||
        dueAt <= this.#electedAt && !isStartedIn(id, this.#term);
      const name = isSuspect && term !== this.#term ? ATTEMPT : FIRE;
      const runsAlone = count > (name === FIRE ? 1 : 0);
      const wouldOvertake = name === FIRE && requests.at(-1)?.name === ATTEMPT;
      const limit = runsAlone ? 1 : isSuspect ? MAX_SUSPECTS : MAX_DUE_TIMERS;
      if (wouldOvertake || requests.length >= limit) break;
      // A request cannot be withdrawn, so repeat it until the timer has fired.
      if (name === ATTEMPT && isLeaving && !wasOpen?.has(id)) break;
      if (isSuspect) (this.#open ??= new Set()).add(id);
      requests.push({ name, input: id });
      if (runsAlone) break;
    }
    return { requests, wakeAt: Infinity };
  }
}
