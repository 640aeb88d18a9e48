/**
 * Bugs in the change feed.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const FEED = "src/host/feed/feed.ts";
const RUNNER = "src/rsm/machine_runner.ts";
const tests = ["tests/host/feed/feed_test.ts"];

/** All mutants of this file. */
export const FEED_BUGS: readonly Mutant[] = [
  {
    id: "feed-hides-a-snapshot",
    hazard: "§5.1",
    what: "a reader continues after a snapshot has skipped events",
    tests,
    patches: [{
      file: RUNNER,
      find: `this.feed?.skipped(restored.eventIndex);`,
      replace: ``,
    }],
  },
  {
    id: "feed-repeats-a-retry",
    hazard: "§6.3",
    what: "the retry of a session's command has events again",
    tests,
    patches: [{
      file: RUNNER,
      find: `if (step.type !== "apply") return step;`,
      replace: `if (step.type === "retry") {
        batch.withEvents.push({ ...entry, eventCount: 1 });
      }
      if (step.type !== "apply") return step;`,
    }],
  },
  {
    id: "feed-resumes-at-the-entry",
    hazard: "§6.3",
    what: "a cursor within an entry repeats the entry's earlier events",
    tests,
    patches: [{
      file: FEED,
      find: `index === from.index + 1 ? from.eventCount : 0;`,
      replace: `0;`,
    }],
  },
  {
    id: "feed-resumes-by-index",
    hazard: "§6.3",
    what: "a cursor within an entry skips the entry's later events",
    tests,
    patches: [{
      file: "src/host/feed/watch.ts",
      find: `formatCursor(index - 1, at + 1)`,
      replace: `formatCursor(index)`,
    }],
  },
  {
    id: "query-cursor-is-ahead",
    hazard: "§6.3",
    what: "a watch after a query's cursor misses the next entry",
    tests,
    patches: [{
      file: RUNNER,
      find: `formatCursor(this.stateIndex)`,
      replace: `formatCursor(this.stateIndex + 1)`,
    }],
  },
];
