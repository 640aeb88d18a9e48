/**
 * The bank's tasks. A payout has a row until it is reported or recalled, and some
 * payouts also send a notice, which has no report.
 *
 * @module
 */
import * as z from "zod/mini";
import { HandlerError } from "../../../../src/contracts/named_calls.ts";
import type { Table } from "../../../../src/machines/define/state/table.ts";
import type { CommandContext } from "../../../../src/machines/define/types.ts";

/** A longer backlog would only delay the recovery. */
const MAX_PAYOUTS = 6;

/** The input of a task is the `ctx.id` of the command that has scheduled it. */
export const TASKS = {
  send: { input: z.number(), report: "sent", concurrency: 2, timeoutMs: 1_500 },
  notify: { input: z.number(), concurrency: 1, timeoutMs: 700 },
} as const;

export type TaskName = keyof typeof TASKS;

export const RECEIPT = z.object({ order: z.number(), attempt: z.int() });
export type Receipt = z.infer<typeof RECEIPT>;

interface PayoutState {
  /** The id of each payout's task. */
  readonly payouts: Table<number, string>;
  problem: string;
}

type Context = CommandContext<Record<string, z.ZodMiniUnknown>>;

export function payOut(state: PayoutState, ms: number, ctx: Context): void {
  if (state.payouts.size >= MAX_PAYOUTS) throw new HandlerError("busy");
  state.payouts.set(ctx.id, ctx.after(ms, "send", ctx.id));
  if (Math.random() < 0.3) ctx.after(0, "notify", ctx.id);
  // Neither task may run.
  if (Math.random() < 0.1) throw new Error("The line is down");
}

/** Returns false if it is too late, because only the report is left. */
export function recall(state: PayoutState, _: unknown, ctx: Context): boolean {
  const [order, task] = state.payouts.last() ?? [];
  if (order === undefined || task === undefined) return false;
  return ctx.cancel(task) && state.payouts.delete(order);
}

export function sent(state: PayoutState, { order }: Receipt): void {
  if (!state.payouts.delete(order)) {
    state.problem ||= `Payout ${order} is reported, but has ended before`;
  } else if (Math.random() < 0.2) throw new Error("The line is down");
}
