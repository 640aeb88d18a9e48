/**
 * Parses the output of `deno test`, `node --test` and `bun test`.
 *
 * @module
 */

/** A runtime that runs tests. */
export type Runtime = "bun" | "deno" | "node";

/** The result of a test run on one runtime. */
export interface Verdict {
  readonly runtime: Runtime;
  /** Whether all tests passed and the program exited successfully. */
  readonly passed: boolean;
  /** Number of passed tests, as the runtime counts them. */
  readonly passedCount: number;
  /** Number of failed tests; at least 1 if the runtime itself failed. */
  readonly failedCount: number;
  readonly skippedCount: number;
}

const names: Readonly<Record<Runtime, string>> = {
  bun: "Bun",
  deno: "Deno",
  node: "Node",
};

/**
 * Parses a report without colours. A report counts as a failure if it has no
 * summary or no passed tests, or if the program failed.
 */
export function readVerdict(
  runtime: Runtime,
  text: string,
  success: boolean,
): Verdict {
  const counts = readCounts(runtime, text);
  const passed = success && counts.failedCount === 0 && counts.passedCount > 0;
  const failedCount = passed ? 0 : Math.max(1, counts.failedCount);
  return { runtime, ...counts, passed, failedCount };
}

/** Returns the result in one line. */
export function describeVerdict(verdict: Verdict, seconds: number): string {
  const { runtime, passed, passedCount, failedCount, skippedCount } = verdict;
  return `${passed ? "ok    " : "FAILED"} ${names[runtime].padEnd(4)} ` +
    `${passedCount} passed, ${failedCount} failed, ` +
    `${skippedCount} skipped (${seconds.toFixed(1)} s)`;
}

/**
 * Returns the part of a report that describes the failures. If there is no such
 * part, returns the end of the report.
 */
export function failures(runtime: Runtime, text: string): string {
  switch (runtime) {
    case "deno":
      return from(text, /^ ERRORS /m) ?? tail(text);
    case "node":
      return from(text, /^✖ failing tests:/m) ?? tail(text);
    case "bun":
      return tail(withoutPasses(text));
  }
}

interface Counts {
  readonly passedCount: number;
  readonly failedCount: number;
  readonly skippedCount: number;
}

function readCounts(runtime: Runtime, text: string): Counts {
  switch (runtime) {
    case "deno":
      return readDeno(text);
    case "node":
      return {
        passedCount: last(text, /^ℹ pass (\d+)$/gm),
        failedCount: last(text, /^ℹ fail (\d+)$/gm) +
          last(text, /^ℹ cancelled (\d+)$/gm),
        skippedCount: last(text, /^ℹ skipped (\d+)$/gm),
      };
    case "bun":
      return {
        passedCount: last(text, /^ *(\d+) pass$/gm),
        failedCount: last(text, /^ *(\d+) fail$/gm) +
          last(text, /^ *(\d+) errors?$/gm),
        skippedCount: last(text, /^ *(\d+) skip$/gm),
      };
  }
}

/** Parses `ok | 12 passed (30 steps) | 2 failed (1 step) | 1 ignored`. */
function readDeno(text: string): Counts {
  const lines = text.match(/^(?:ok|FAILED) \| .*$/gm) ?? [];
  const summary = lines.at(-1) ?? "";
  const count = (word: string) =>
    last(summary, new RegExp(String.raw`(\d+) ${word}`, "g")) +
    last(summary, new RegExp(String.raw`${word} \((\d+) steps?\)`, "g"));
  return {
    passedCount: count("passed"),
    failedCount: count("failed"),
    skippedCount: count("ignored"),
  };
}

function last(text: string, pattern: RegExp): number {
  return Number([...text.matchAll(pattern)].at(-1)?.[1] ?? 0);
}

function from(text: string, pattern: RegExp): string | undefined {
  const at = text.search(pattern);
  return at < 0 ? undefined : text.slice(at);
}

function tail(text: string): string {
  return text.trimEnd().split("\n").slice(-80).join("\n");
}

/** Removes passed tests, and names of files without failures. */
function withoutPasses(text: string): string {
  const lines = text.split("\n").filter((line) =>
    !line.startsWith("(pass)") && line.trim() !== ""
  );
  return lines.filter((line, at) => {
    const isFileName = /^\S+_test\.js:$/.test(line);
    return !isFileName || !/^\S+_test\.js:$/.test(lines[at + 1] ?? "");
  }).join("\n");
}
