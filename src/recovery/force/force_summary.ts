/**
 * Explains a forced new cluster to its operator. Groups with the same outcome
 * share their lines, so that the groups that need attention stand out among
 * hundreds.
 *
 * @module
 */
import { describeGroups } from "../../util/describe_groups.ts";
import { formatCommand } from "../../util/quote_words.ts";
import type { ForcedGroupPlan, ForcePlan } from "./force_plan.ts";

export const REVIVAL_WARNING =
  "warning: a group that has moved to another cluster since this data was written serves here again, and both copies accept writes. Delete such groups before clients connect. See docs/runbooks/tenants.md";

export function* describeForce(plan: ForcePlan): Generator<string> {
  const { asGroup, directory, groups } = plan;
  yield `${directory}: deployment "${plan.formerDeployment}" ends, "${plan.deployment}" starts`;
  for (const name of plan.successors) {
    yield `warning: "${name}" was already forced from this data. Stop it for good, and note that its writes are not in the new cluster`;
  }
  const describeChange = ({ address, formerId, from, id }: ForcedGroupPlan) =>
    `member ${formerId}${
      from === directory ? "" : ` in ${from}, which has the best copy,`
    } becomes member ${id} at ${address}, the only member`;
  for (const [change, affected] of Map.groupBy(groups, describeChange)) {
    yield `${describeGroups(affected)}: ${change}`;
  }
  if (asGroup !== null) yield `  it becomes group ${asGroup}`;
  yield* describeLogs(groups);
  yield "  acknowledged writes that are missing from this data are lost";
  const removed = [...new Set(groups.flatMap(({ removed }) => removed))];
  yield `  members ${
    removed.sort((a, b) => a - b).join(",")
  } are refused permanently; new members can join`;
  yield* describeExceptions(plan);
}

function* describeLogs(groups: readonly ForcedGroupPlan[]): Generator<string> {
  const [only] = groups;
  const uncommitted = groups.filter(({ commit, lastIndex }) =>
    lastIndex > commit
  );
  if (only !== undefined && groups.length === 1) {
    const { commit, lastIndex, lastTerm } = only;
    yield `  its log up to entry ${lastIndex} of term ${lastTerm} becomes committed`;
    if (uncommitted.length === 0) return;
    const first = commit + 1;
    yield `  entries ${first} to ${lastIndex} of it may never have been acknowledged`;
    return;
  }
  yield `  the logs of all ${groups.length} groups become committed`;
  if (uncommitted.length === 0) return;
  const which = describeGroups(uncommitted);
  yield `  the last entries of ${which} may never have been acknowledged`;
}

function* describeExceptions(
  { asGroup, groups, leftOut, unclaimed }: ForcePlan,
): Generator<string> {
  if (asGroup !== null) {
    if (leftOut.length === 0) return;
    yield `left out, and kept only in the old data: ${describeGroups(leftOut)}`;
    return;
  }
  const warnings = [[
    leftOut,
    `no data has survived. If the cluster lists such a group without a leader, delete it with ${
      leftOut.map(({ name = "NAME" }) =>
        formatCommand("groups delete", [name], { force: true })
      ).join(", ")
    }`,
  ], [
    groups.filter(({ isDiverged }) => isDiverged),
    "the state has diverged, so the member starts only with the option recovery.recheck",
  ]] as const;
  for (const { group, name } of unclaimed) {
    yield `warning: group ${group}, an unlisted copy of ${
      JSON.stringify(name)
    }, is kept but not served. After the start, \`balsa groups\` shows it`;
  }
  for (const [affected, text] of warnings) {
    if (affected.length === 0) continue;
    yield `warning: ${describeGroups(affected, Infinity)}: ${text}`;
  }
  if (groups.some(({ name }) => name !== undefined)) yield REVIVAL_WARNING;
  const served = groups.filter(({ group }) =>
    !unclaimed.some((one) => one.group === group)
  );
  if (!served.some(({ hasQuorum }) => hasQuorum)) return;
  const lost = describeGroups(served.filter(({ hasQuorum }) => !hasQuorum));
  yield `warning: the quorum is lost only in ${lost}. The other groups could start without this command`;
}
