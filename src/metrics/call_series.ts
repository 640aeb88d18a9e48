/**
 * The metrics of each command, query and timer. They have no `group` label, so
 * more groups add no time series.
 *
 * @module
 */
import { type CallRecord, recentSlots } from "../contracts/call_stats.ts";
import type { Metric } from "./text.ts";

type Series = [name: string, help: string, read: (one: CallRecord) => number];

const SERIES: readonly Series[] = [
  ["calls_total", "Calls that ran on this host.", ({ total }) => total.calls],
  ["errors_total", "Calls that ran and failed.", ({ total }) => total.errors],
  ["seconds_total", "Time spent in handlers.", ({ total }) => total.ms / 1_000],
  ["rows_total", "Rows that handlers read.", ({ total }) => total.rows],
  [
    "limit_ratio",
    "Largest fraction of a limit that a call used in the last two minutes.",
    (one) => Math.max(...recentSlots(one).map((slot) => slot.limitUsed)),
  ],
];

/** Leaves out the text of statements, because metrics may need no token. */
export function listCallMetrics(all: CallRecord[]): Metric[] {
  const records = all.filter(({ kind }) => kind !== "statement");
  return SERIES.map(([metric, help, read]) => [
    `handler_${metric}`,
    help,
    records.map((one) => [{ kind: one.kind, name: one.name }, read(one)]),
  ]);
}
