/**
 * An operator who reads a row on any member, and later writes the same value
 * back. That breaks the workload's invariant if the repair overwrites a newer row
 * or skips a migration. The operator also accepts sound releases that are refused.
 *
 * @module
 */
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import {
  type Reply,
  unwrapReply,
} from "../../../../src/contracts/named_calls.ts";
import {
  LIST_TABLES,
  SCAN_TABLE,
  type StoredPage,
  type TableSize,
} from "../../../../src/machines/define/browse.ts";
import { REPAIR } from "../../../../src/machines/define/calls.ts";
import { computeEtag } from "../../../../src/machines/define/releases/repair.ts";
import { ALL, decodeKey } from "../../../../src/machines/define/store/keys.ts";
import {
  decodeTimer,
  TIMERS,
} from "../../../../src/machines/define/timers/timer_table.ts";
import { SimConnections } from "../../../../src/simulator/workloads/connections.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";

const MAX_THINK_MS = 1_000;

/** What the operator may remove without breaking the invariant. */
export interface Spares {
  /** The table whose rows may be deleted. */
  readonly spareTable: string;
  /** The commands and tasks whose timers may be cancelled. */
  readonly spareTimers: readonly string[];
}

/** Repairs data until the faults end. */
export function startRepairs(
  group: SimGroup,
  { spareTable, spareTimers }: Spares,
): void {
  const { marks, time, world } = group;
  const random = group.random.fork("repairs");
  const connections = new SimConnections(group, random);
  const draw = () => {
    const handlers = random.pick(group.members).machine?.handlers;
    if (handlers === undefined) return undefined;
    const { isFaulty, machine, versions } = handlers;
    // A sound release may be refused after a rollback.
    const [, release] = /accept (\w+)$/.exec(versions?.problem ?? "") ?? [];
    if (release && !isFaulty) return { action: "accept", release };
    const ask = <T>(name: string, input?: unknown) =>
      unwrapReply(machine.query({ name, input })) as T;
    const { name: table } = random.pick(ask<TableSize[]>(LIST_TABLES));
    const { rows } = ask<StoredPage>(SCAN_TABLE, { table, ...ALL, limit: 4 });
    if (rows.length === 0) return undefined;
    const { key: sortKey, row } = random.pick(rows);
    const key = decodeKey(sortKey);
    const value = decodeOwnCbor(row.value);
    if (table === TIMERS) {
      const action = spareTimers.includes(decodeTimer(value).name)
        ? "cancel"
        : "retry";
      return { action, id: [key].flat()[1] };
    }
    const action = table === spareTable ? "delete" : "set";
    return { action, table, key, etag: computeEtag(row), value };
  };
  const send = async (input: unknown) => {
    const member = random.pick(group.members);
    if (world.links.wake(member.id, () => {})) return;
    const reply = await connections.call(
      member,
      "propose",
      (handle, signal) => handle.propose({ name: REPAIR, input }, { signal }),
    );
    if (reply.outcome !== "ok") return;
    const { error, value } = reply.value.result as Reply<{ repair: string }>;
    if (value?.repair === "cancel") marks.hit("timerCancelled");
    else if (error === undefined) marks.hit("dataRepaired");
    else if (error.code === "rowChanged") marks.hit("staleRepairRefused");
  };
  const think = (input?: unknown) =>
    time.later(random.below(MAX_THINK_MS), { type: "client" }, () => {
      if (world.isCalm) return;
      if (input !== undefined) send(input).catch((error) => time.fail(error));
      think(draw());
    });
  think();
}
