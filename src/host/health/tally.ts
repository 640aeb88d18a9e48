/**
 * Decides which state is right if the checksums of the voters differ.
 *
 * A snapshot inherits its sender's errors, so states count as separate votes
 * only if they were computed independently since they were last confirmed.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import { nameMembers } from "../../util/wording.ts";
import type { ChecksumEntry } from "../../rsm/control_entries.ts";

/** What a voter has reported about its state. */
export type VoterReport = Pick<
  ChecksumEntry,
  "checksum" | "copiedFrom" | "member"
>;

/** The result of a comparison. */
export type Tally =
  /** Undecided until more voters report. */
  | { readonly type: "open" }
  /** All voters have reported, but no checksum has a majority. */
  | { readonly type: "tied" }
  | {
    readonly type: "decided";
    readonly checksum: number;
    /** Number of independent votes for `checksum`. */
    readonly votes: number;
  };

/**
 * A checksum wins with a majority of the independent votes, counting every
 * missing report against it. If no state was copied, this is a majority of the
 * voters.
 *
 * @param reports At most one report for each voter.
 */
export function tally(
  reports: readonly VoterReport[],
  voterCount: number,
): Tally {
  const missing = voterCount - reports.length;
  const groups = [...groupByChecksum(reports)]
    .map(([checksum, group]) => ({
      checksum,
      votes: countIndependentVotes(group),
    }));
  const total = groups.reduce((sum, { votes }) => sum + votes, missing);
  const winner = groups.find(({ votes }) => 2 * votes > total);
  if (winner !== undefined) return { type: "decided", ...winner };
  return missing === 0 && groups.length > 0
    ? { type: "tied" }
    : { type: "open" };
}

function groupByChecksum(
  reports: readonly VoterReport[],
): Map<number, VoterReport[]> {
  return Map.groupBy(reports, ({ checksum }) => checksum);
}

/** Counts the states that were computed by disjoint sets of members. */
function countIndependentVotes(reports: readonly VoterReport[]): number {
  const heard = new Set<MemberId>();
  let count = 0;
  const originalsFirst = reports.toSorted((left, right) =>
    left.copiedFrom.length - right.copiedFrom.length
  );
  for (const { copiedFrom, member } of originalsFirst) {
    const computedBy = [member, ...copiedFrom];
    if (computedBy.some((id) => heard.has(id))) continue;
    for (const id of computedBy) heard.add(id);
    count++;
  }
  return count;
}

/** Says who has which state, for example `members 1 and 3 against member 2`. */
export function describeSplit(reports: readonly VoterReport[]): string {
  const sorted = reports.toSorted((left, right) => left.member - right.member);
  const name = ({ copiedFrom, member }: VoterReport) =>
    copiedFrom.length === 0
      ? `${member}`
      : `${member} (copied from ${copiedFrom.join(", ")})`;
  return [...groupByChecksum(sorted).values()]
    .map((group) => nameMembers(group.map(name)))
    .join(" against ");
}
