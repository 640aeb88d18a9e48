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

/** The name of the test that the runner appends to every batch. */
export const SENTINEL = "reaches the end of the batch";

/** The heading under which Deno or Node repeats its failures. */
const FAILURES_HEADING = /^ ERRORS $|^✖ failing tests:$/;
/** A passed test, a killed mutant, or a frame inside the runtime. */
const NOISE =
  / \.\.\. ok \(|^\(pass\) |^ *✔ |^killed |^ +at (?:.*\()?(?:async )?(?:ext|node):/;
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

/** Counts the tests in a JUnit report of Deno, Bun or Node, without the sentinel. */
export function countTests(xml: string): Counts {
  const cases = parseCases(xml).filter(({ name }) => name !== SENTINEL)
    // If a filter matches nothing, Node reports the batch itself as a passed test.
    .filter(({ name, result }) =>
      result !== "passed" || !name.endsWith("_test.mts")
    );
  // Deno also lists each suite as a case, and names its tests "suite > test".
  const suites = new Set(
    cases.flatMap(({ name }) =>
      [...name.matchAll(/ &gt; /g)].map(({ index }) => name.slice(0, index))
    ),
  );
  const counts = { ...NO_COUNTS };
  for (const { name, result } of cases) if (!suites.has(name)) counts[result]++;
  return counts;
}

/** Returns true if the JUnit report shows that the sentinel has passed. */
export function hasSentinel(xml: string): boolean {
  return parseCases(xml)
    .some(({ name, result }) => name === SENTINEL && result === "passed");
}

function parseCases(xml: string): { name: string; result: keyof Counts }[] {
  return xml.split('<testcase name="').slice(1).map((body) => {
    const name = body.slice(0, body.indexOf('"'));
    if (/<(?:failure|error)\b/.test(body)) return { name, result: "failed" };
    return { name, result: body.includes("<skipped") ? "skipped" : "passed" };
  });
}

/** Returns the lines of a log that explain its failure. */
export function extractFailures(log: string): string[] {
  const lines = log.trimEnd().split("\n").filter((line) => !NOISE.test(line));
  const heading = lines.findLastIndex((line) => FAILURES_HEADING.test(line));
  // For an error outside any test, Node prints the cause above the heading.
  return heading < 0 || log.includes("'test failed'")
    ? lines.slice(-MAX_EXCERPT_LINES)
    : lines.slice(heading + 1, heading + 1 + MAX_EXCERPT_LINES);
}

/** Returns the install commands that `requires()` has printed to a log. */
export function extractRemedies(log: string): string[] {
  return [...new Set(log.match(/^Missing [\w ]+: .*/gm))];
}
