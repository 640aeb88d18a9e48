/**
 * Decides which state is right if the checksums of the voters differ.
 *
 * A snapshot copies the mistakes of its sender. So the votes are not counted by
 * member, but by _opinion_: states that were computed independently of each
 * other since a comparison last confirmed them.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { ChecksumEntry } from "../../rsm/control_entries.ts";

/** What a voter has reported about its state. */
export type Report = Pick<ChecksumEntry, "checksum" | "copiedFrom" | "member">;

/** The result of a comparison. */
export type Tally =
  /** The missing reports may still decide. */
  | { readonly type: "open" }
  /** All voters have reported, but no checksum has a majority. */
  | { readonly type: "tied" }
  | {
    readonly type: "decided";
    readonly checksum: number;
    /** Number of independent opinions for `checksum`. */
    readonly opinions: number;
  };

/**
 * A checksum wins if it has more opinions than all others together, even if
 * every voter that has not reported yet contradicts it. Without copies, this is
 * a majority of the voters.
 *
 * @param reports At most one report for each voter.
 */
export function tally(reports: readonly Report[], voterCount: number): Tally {
  const missing = voterCount - reports.length;
  const camps = [...campsOf(reports)]
    .map(([checksum, camp]) => ({ checksum, opinions: countOpinions(camp) }));
  const total = camps.reduce((sum, { opinions }) => sum + opinions, missing);
  const winner = camps.find(({ opinions }) => 2 * opinions > total);
  if (winner !== undefined) return { type: "decided", ...winner };
  return missing === 0 && camps.length > 0
    ? { type: "tied" }
    : { type: "open" };
}

/** Groups the reports by their checksums. */
function campsOf(reports: readonly Report[]): Map<number, Report[]> {
  const camps = new Map<number, Report[]>();
  for (const report of reports) {
    camps.set(report.checksum, [...camps.get(report.checksum) ?? [], report]);
  }
  return camps;
}

/** Counts reports about states of which no two have a member in common. */
function countOpinions(reports: readonly Report[]): number {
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

/** Says who has which state, for example `member 1 and 3 against member 2`. */
export function describeCamps(reports: readonly Report[]): string {
  const sorted = reports.toSorted((left, right) => left.member - right.member);
  const name = ({ copiedFrom, member }: Report) =>
    copiedFrom.length === 0
      ? `${member}`
      : `${member} (copied from ${copiedFrom.join(", ")})`;
  return [...campsOf(sorted).values()]
    .map((camp) => `member ${camp.map(name).join(" and ")}`)
    .join(" against ");
}
