/**
 * Formats the results of a campaign.
 *
 * @module
 */
import type { Verdict } from "./campaign.ts";
import type { Check } from "./plan.ts";

/** Returns the line that is printed as soon as a mutant has been tested. */
export function describeVerdict(verdict: Verdict): string {
  const { id, message, outcome, seconds } = verdict;
  if (outcome !== "killed") {
    return `${outcome.toUpperCase()} ${id} (${seconds} s): ${message}`;
  }
  const cause = `${describeCheck(verdict.check)}: ${message.slice(0, 120)}`;
  return `killed ${id} (${verdict.tier}, ${seconds} s) by ${cause}`;
}

/** Returns the last line of the report. */
export function describeSum(verdicts: readonly Verdict[]): string {
  const killed = verdicts.filter((verdict) => verdict.outcome === "killed");
  const inCi = killed.filter(({ tier }) => tier === "ci");
  const survived = verdicts.filter(({ outcome }) => outcome === "survived");
  const invalid = verdicts.filter(({ outcome }) => outcome === "invalid");
  return `${killed.length} killed (${inCi.length} by the CI tier), ${survived.length} survived, ${invalid.length} invalid`;
}

function describeCheck(check: Check): string {
  switch (check.suite) {
    case "tests":
      return check.path;
    case "simulator":
      return `seed ${check.from} (${check.runs})`;
  }
}
