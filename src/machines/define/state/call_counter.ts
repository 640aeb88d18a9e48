/**
 * Counts the calls of a defined machine for its host.
 *
 * @module
 */
import {
  type CallStats,
  type HandlerKind,
  noCalls,
} from "../../../contracts/call_stats.ts";
import type { Reply } from "../../../contracts/named_calls.ts";
import type { WorkBudget } from "./work_budget.ts";

export class CallCounter {
  /** Set once a member runs the machine. */
  stats: CallStats | undefined;
  /** Set when the current call reaches its handler. */
  budget: WorkBudget | undefined;

  /** Ends the current call, whose name must be one of the release. Without a reply, it has failed. */
  count(kind: HandlerKind, name: string, reply?: Reply): void {
    const { budget, stats } = this;
    const hasFailed = reply === undefined || reply.error !== undefined;
    this.budget = undefined;
    if (budget && stats) budget.count(stats, kind, hasFailed);
    else stats?.add(kind, name, { ...noCalls(), calls: 1, errors: +hasFailed });
  }
}
