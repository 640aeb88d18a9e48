/**
 * Sums the recent calls of all hosts. Commands run on the leader, and queries on
 * any member, so no host knows them all.
 *
 * @module
 */
import * as z from "zod";
import {
  addCalls,
  findCallStats,
  NEAR_LIMIT,
  noCalls,
  recentSlots,
} from "../../contracts/call_stats.ts";
import { type CallsBody, callsSchema } from "../schemas.ts";
import type { HostView } from "./host_view.ts";
import { askAll, shareOperation } from "./share_operation.ts";

type Calls = CallsBody["calls"];

/** Generous, because a slow member is the one whose calls matter most. */
const RESPONSE_MS = 5_000;

/** Returns a function that lists either each SQL statement, or only their sum. */
export function callSurvey(
  view: HostView,
): (showsStatements: boolean) => Promise<CallsBody> {
  const ask = shareOperation(view, "calls", {
    input: z.null(),
    output: callsSchema.shape.calls,
    run: listOwn,
  });
  const survey = async (): Promise<CallsBody> => {
    const { missing, responses } = await askAll(view.get(), ask, RESPONSE_MS);
    return { calls: sumByName(responses.flat()), missing };
  };
  // Concurrent callers share one survey, so that they cannot flood the peers.
  let asking: Promise<CallsBody> | undefined;
  return async (showsStatements) => {
    asking ??= survey().finally(() => asking = undefined);
    const { calls, missing } = await asking;
    const hidden = showsStatements ? "sql" : "statement";
    return { calls: calls.filter(({ kind }) => kind !== hidden), missing };
  };
}

function listOwn(member: object): Calls {
  return (findCallStats(member)?.list() ?? []).map((record) => {
    const recent = recentSlots(record);
    const slots = recent.map(({ calls, ms }) => [calls, ms]);
    const { kind, name, total: { limitUsed } } = record;
    // A nightly job must still be marked in the morning.
    const counts = { ...recent.reduce(addCalls, noCalls()), limitUsed };
    return { kind, name, ...counts, slots };
  }).filter(({ calls, limitUsed }) => calls > 0 || limitUsed > NEAR_LIMIT);
}

function sumByName(calls: Calls): Calls {
  const sums = new Map<string, Calls[number]>();
  for (const call of calls) {
    const sum = sums.getOrInsert(`${call.kind} ${call.name}`, call);
    if (sum === call) continue;
    addCalls(sum, call);
    sum.slots = sum.slots.map((slot, at) =>
      slot.map((value, part) => value + (call.slots[at]?.[part] ?? 0))
    );
  }
  return [...sums.values()].sort((a, b) => b.ms - a.ms);
}
