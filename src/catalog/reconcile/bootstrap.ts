/**
 * Chooses the initial members of a new group, and decides when it has started.
 *
 * A group needs all its initial members for its first election, so the
 * catalog's leader picks the reachable voters, and picks again if one of them
 * fails or cannot start the group. The other hosts join the group later.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { MemberId } from "../../core/types.ts";
import { witnessesIn } from "../../host/initial_members.ts";
import type { InitialMember } from "../../host/options.ts";
import type { KvCommand } from "../../machines/kv/types.ts";
import { attempt } from "../list/changes.ts";
import type { CatalogEntry } from "../list/entries.ts";
import { hasVote } from "./group_members.ts";

/** Milliseconds of silence after which a member counts as down. */
export const SILENT_MS = 2_000;

/** The status of this host's member of the catalog's group. */
export interface CatalogStatus extends GroupStatus {
  /** The members that were unresponsive when this leader quiesced. */
  readonly absent: readonly MemberId[];
}

/**
 * Returns the command that begins another attempt to create a group, if one is due.
 *
 * @param entry Must be `requested` or `bootstrapping`.
 * @param failed The initial members that cannot start the group.
 */
export function nextAttempt(
  entry: CatalogEntry,
  catalog: CatalogStatus,
  failed: readonly MemberId[] = [],
): KvCommand | undefined {
  if (catalog.role !== "leader") return undefined;
  const voters = catalog.members.filter(hasVote);
  // Healthy members are silent while the catalog is quiesced, but the leader
  // keeps them in `replicate`. An absent member can stay in that state too.
  const isReachable = ({ id, lastContactMs, state }: MemberStatus) =>
    id === catalog.id ||
    state === "replicate" && !catalog.absent.includes(id) ||
    (lastContactMs ?? Infinity) < SILENT_MS;
  const reachable = voters.filter(isReachable)
    .map(({ id, address, role }) => ({
      id,
      address,
      ...role === "witness" && { role },
    }));
  const canSucceed = entry.stage === "bootstrapping" &&
    entry.members.every(({ id, address }) =>
      reachable.some((one) => one.id === id && one.address === address)
    );
  // Require a majority, so that a new group is as durable as the catalog. The
  // witnesses alone must not be a quorum of the new group.
  const attemptWith = (chosen: InitialMember[]) =>
    chosen.length > voters.length / 2 &&
      witnessesIn(chosen).length <= chosen.length / 2
      ? attempt(entry, chosen)
      : undefined;
  if (!canSucceed) return attemptWith(reachable);
  if (failed.length === 0) return undefined;
  // Each attempt uses up a group number, so do not retry with the same members
  // that have just failed.
  const hasOthers = reachable.length > entry.members.length;
  return attemptWith(entry.members.filter(({ id }) => !failed.includes(id))) ??
    (hasOthers ? attemptWith(reachable) : undefined);
}

/**
 * Returns true for the one member of a new group that campaigns without waiting
 * for an election timeout. The member is chosen by the cluster id, which is a
 * hash, so the leaders are spread over the hosts.
 */
export function campaignsFirst({ conf, id, term }: GroupStatus): boolean {
  const eligible = conf.voters.filter((one) => !conf.witnesses.includes(one));
  return term === 0 && eligible[conf.clusterId % eligible.length] === id;
}

/**
 * Returns true if this leader knows that all initial members have data. From
 * then on, a host without data can join the group like any new member.
 */
export function hasBootstrapped(
  { members, role, stopped }: GroupStatus,
): boolean {
  return role === "leader" && stopped === null &&
    members.every(({ matchIndex }) => (matchIndex ?? 0) > 0);
}
