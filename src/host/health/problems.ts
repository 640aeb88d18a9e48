/**
 * Derives the problems of a member from its components.
 *
 * @module
 */
import type { Problem } from "../../contracts/problems.ts";
import { isWitness } from "../../core/tracker.ts";
import type { MemberContext } from "../context/context.ts";
import {
  phrase,
  phraseRefusal,
  privately,
  worded,
  type Words,
} from "../../util/phrase.ts";
import type { StatusSources } from "./status.ts";

export const LOST_PLAN =
  "the group is fenced because it may have moved to another cluster, but the catalog has no record of that move. See docs/runbooks/tenants.md#after-a-recovery";

/** The problems of a machine that do not derive from its state. */
const CALL_PROBLEMS = ["handlerBug", "callNearLimit", "callOverLimit"];

export function findProblems(
  { announcer, core, engine, group, id, machineWatch, quota, runner }:
    MemberContext,
  { checks, snapshots }: Pick<StatusSources, "checks" | "snapshots">,
  hasCaughtUp: boolean,
): Problem[] {
  const problems: Problem[] = [];
  const add = (code: Problem["code"], words: Words | null) => {
    if (words !== null) problems.push({ code, ...worded`${words}` });
  };
  if (machineWatch.isStalled) add("machineStalled", machineWatch.describe());
  add("stateUnconfirmed", checks.problem);
  const { own = 0, problem, stored = 0 } = runner.versions ?? {};
  // In every rolling upgrade, the last old member is outdated just before it stops.
  if (own < stored && !engine.isDraining) {
    add("releaseOutdated", describeOutdated(id, own, stored));
  }
  if (problem !== undefined) {
    add(
      "releaseRefused",
      phrase`the release of member ${id} cannot use the state: roll it back or correct it (${
        phraseRefusal(runner.versions)
      })`,
    );
  }
  if (core.status().stalled) {
    add(
      "diskStalled",
      `the disk of member ${id} has not completed a write or a read: check whether it is overloaded or broken`,
    );
  }
  if (announcer.snapshotProblem !== null) {
    add(
      "snapshotFailed",
      phrase`cannot take a snapshot, so the log grows until you fix the cause: ${
        privately(announcer.snapshotProblem)
      }`,
    );
  }
  problems.push(...quota?.problems() ?? [], ...snapshots.problems());
  // A witness never uses its machine, so it needs no worker for tasks either.
  if (isWitness(core.conf, id)) return problems;
  // The application cannot reach a draft, or a group that has lost its name, so
  // it could not fix any of the remaining problems.
  if (engine.directory.isHidden(group)) return problems;
  if (runner.fence === "move") {
    add("groupMoving", engine.directory.describeMove(group) ?? LOST_PLAN);
    // The timers and tasks of a fenced group never run, which is not a problem.
    return problems;
  }
  // A replay of the log passes through states whose problems ended long ago.
  const isCurrent = ({ code }: Problem) =>
    hasCaughtUp || CALL_PROBLEMS.includes(code);
  return [...problems, ...runner.problems().filter(isCurrent)];
}

export function describeOutdated(
  id: number,
  own: number,
  stored: number,
): string {
  return `member ${id} runs version ${own} of the machine, but the state has version ${stored}: it refuses reads and writes until you upgrade it`;
}
