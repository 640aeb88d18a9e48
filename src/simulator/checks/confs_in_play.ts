/**
 * Computes which configurations may be in effect now or later, and whether they
 * can elect a leader. Fault injection needs both to keep a group recoverable.
 *
 * @module
 */
import type { EntryId, GroupId, MemberId } from "../../core/types.ts";
import type { InflightChange, SimNetwork } from "../platform/network.ts";
import {
  type ConfRoles,
  membersOf,
  rolesAfter,
  votesIn,
} from "./conf_model.ts";
import type { CommittedLog, LogMirror } from "./logs.ts";
import type { MemberView } from "./member_view.ts";

/**
 * Configurations that may be in effect now or later:
 *
 * - the newest committed one;
 * - the one before it, while some member may not know the newest one;
 * - those that would result from uncommitted changes in logs or in packets in flight. A later leader may still commit these (§3.6.2).
 */
export function confsInPlay(
  committed: CommittedLog,
  members: readonly MemberView[],
  inflightChanges: readonly InflightChange[],
): ConfRoles[] {
  const { index, conf } = committed.lastConf;
  const confs = [conf];
  const knows = (view: MemberView | undefined) =>
    view !== undefined && view.disk.hardState.commit >= index;
  const ids = membersOf(conf);
  const isKnown = ids.every((id) => knows(members.find((m) => m.id === id)));
  if (index > 0 && !isKnown) confs.push(committed.confAt(index - 1).conf);
  for (const { disk: { written } } of members) {
    for (let i = committed.lastIndex + 1; i <= written.lastIndex; i++) {
      const entry = written.entryAt(i);
      if (entry?.type !== "confChange") continue;
      confs.push(rolesAfter(conf, entry.change));
    }
  }
  for (const { index, change } of inflightChanges) {
    if (index > committed.lastIndex) confs.push(rolesAfter(conf, change));
  }
  return confs;
}

/**
 * Whether the members in `has` can elect a leader among themselves. That takes
 * a data voter with the most up-to-date log, because a witness refuses to vote
 * for a candidate that is behind it, but cannot supply the missing payloads
 * (thesis §11.7.2). Entries in flight to a witness count as received.
 */
export function canElectLeader(
  conf: ConfRoles,
  { group, members, network }: {
    readonly group: GroupId;
    readonly members: readonly MemberView[];
    readonly network: SimNetwork;
  },
  has: (id: MemberId) => boolean,
): boolean {
  if (conf.witnesses.length === 0) return true;
  const voters = members.filter(({ id }) => has(id) && votesIn(conf, id));
  const isWitness = ({ id }: MemberView) => conf.witnesses.includes(id);
  const ends = voters.flatMap((voter) =>
    isWitness(voter)
      ? [...listLogEnds(voter), ...network.inflightEntries(group, voter.id)]
      : [lastEntryId(voter.disk.durable)]
  );
  return voters.some((one) =>
    !isWitness(one) &&
    ends.every((end) => !isNewer(end, lastEntryId(one.disk.durable)))
  );
}

/**
 * Returns the last entries of a member's log: the last durable one, the last
 * written one, and the last one in the core.
 */
function listLogEnds(
  { core, disk: { durable, written } }: MemberView,
): EntryId[] {
  const ends = [lastEntryId(durable), lastEntryId(written)];
  if (core === undefined) return ends;
  const { lastIndex: index, lastTerm: term } = core.status();
  return [...ends, { term, index }];
}

function lastEntryId({ lastTerm, lastIndex }: LogMirror): EntryId {
  return { term: lastTerm, index: lastIndex };
}

function isNewer(end: EntryId, than: EntryId): boolean {
  return end.term > than.term ||
    end.term === than.term && end.index > than.index;
}

/**
 * Returns true if the process has written its whole log. Checkers cannot see a
 * configuration change that is not written yet.
 */
export function isWritten(
  { core, disk: { written } }: Pick<MemberView, "core" | "disk">,
): boolean {
  if (core === undefined) return true;
  const { lastIndex, lastTerm } = core.status();
  return lastIndex <= written.lastIndex &&
    written.termAt(lastIndex) === lastTerm;
}
