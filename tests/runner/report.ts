/**
 * Counts results and extracts failures from the output of test runners.
 *
 * @module
 */

/** Numbers of tests. A check that is not a test run counts as one. */
export interface Counts {
  readonly passed: number;
  readonly failed: number;
  readonly skipped: number;
}

/** The counts before anything has run. */
export const NO_COUNTS: Counts = { passed: 0, failed: 0, skipped: 0 };

/** The heading under which Deno or Node repeats its failures. */
const FAILURES_HEADING = /^ ERRORS $|^✖ failing tests:$/;
/** A test that passed on Deno, Bun or Node, or a frame inside the runtime. */
const NOISE =
  / \.\.\. ok \(|^\(pass\) |^ *✔ |^ +at (?:.*\()?(?:async )?(?:ext|node):/;
const MAX_EXCERPT_LINES = 120;

/** Returns the totals of two runs. */
export function addCounts(a: Counts, b: Counts): Counts {
  return {
    passed: a.passed + b.passed,
    failed: a.failed + b.failed,
    skipped: a.skipped + b.skipped,
  };
}

/** Returns the last line of a run, which `.ci/run` parses. */
export function formatCounts({ passed, failed, skipped }: Counts): string {
  return `${passed} passed, ${failed} failed, ${skipped} skipped`;
}

/** Counts the tests in a JUnit report of Deno, Bun or Node. */
export function countTests(xml: string): Counts {
  const cases = xml.split('<testcase name="').slice(1)
    .map((body) => ({ name: body.slice(0, body.indexOf('"')), body }));
  // Deno also lists each suite as a case, and names its tests "suite > test".
  const suites = new Set(
    cases.map(({ name }) => name.split(" &gt; ").slice(0, -1).join(" &gt; ")),
  );
  const counts = { ...NO_COUNTS };
  for (const { body } of cases.filter(({ name }) => !suites.has(name))) {
    if (/<(?:failure|error)\b/.test(body)) counts.failed++;
    else if (body.includes("<skipped")) counts.skipped++;
    else counts.passed++;
  }
  return counts;
}

/** Returns the lines of a log that explain its failure. */
export function extractFailures(log: string): string[] {
  const lines = log.trimEnd().split("\n").filter((line) => !NOISE.test(line));
  const heading = lines.findLastIndex((line) => FAILURES_HEADING.test(line));
  return heading < 0
    ? lines.slice(-MAX_EXCERPT_LINES)
    : lines.slice(heading + 1, heading + 1 + MAX_EXCERPT_LINES);
}

/** Returns the install commands that `requires()` has printed to a log. */
export function extractRemedies(log: string): string[] {
  return [...new Set(log.match(/^Missing [\w ]+: .*/gm))];
}
