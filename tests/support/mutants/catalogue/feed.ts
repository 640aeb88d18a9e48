/**
 * Bugs in the change feed.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const tests = ["tests/unit/host/feed/feed_test.ts"];

/** All mutants of this file. */
export const FEED_BUGS: readonly Mutant[] = [
  {
    id: "feed-hides-a-snapshot",
    hazard: "–",
    what: "a reader continues after a snapshot has skipped events",
    tests,
    patches: [{
      find: `this.feed?.skipped(restored.eventIndex);`,
      replace: ``,
    }],
  },
  {
    id: "feed-repeats-a-retry",
    hazard: "H102",
    what: "the retry of a session's command has events again",
    tests,
    patches: [{
      find: `if (step.type !== "apply") return step;`,
      replace: `if (step.type === "retry") {
        batch.withEvents.push({ ...entry, eventCount: 1 });
      }
      if (step.type !== "apply") return step;`,
    }],
  },
  {
    id: "feed-resumes-at-the-entry",
    hazard: "–",
    what: "a cursor within an entry repeats the entry's earlier events",
    tests,
    patches: [{
      find: `index === from.index + 1 ? from.eventCount : 0;`,
      replace: `0;`,
    }],
  },
  {
    id: "feed-resumes-by-index",
    hazard: "–",
    what: "a cursor within an entry skips the entry's later events",
    tests,
    patches: [{
      find: `formatCursor(historyId, index - 1, start + at + 1)`,
      replace: `formatCursor(historyId, index)`,
    }],
  },
  {
    id: "feed-wakes-all-at-once",
    hazard: "H110",
    what: "all readers of a feed continue in the same turn",
    tests: ["tests/unit/host/feed/many_readers_test.ts"],
    patches: [{
      find: `this.#resumed.count += weight;`,
      replace: ``,
    }],
  },
  {
    id: "feed-drops-delayed-readers",
    hazard: "–",
    what: "a reader loses the events that arrive while it waits for its turn",
    tests: ["tests/integration/rpc/feeds_test.ts"],
    patches: [{
      find: `!this.isDelaying ||`,
      replace: `true ||`,
    }],
  },
  {
    id: "feed-pings-within-an-event",
    hazard: "–",
    what: "a ping damages an event that is sent in several chunks",
    tests: ["tests/integration/rpc/feeds_test.ts"],
    patches: [{
      find: `isInPage = true;`,
      replace: ``,
    }],
  },
  {
    id: "query-cursor-is-ahead",
    hazard: "–",
    what: "a watch after a query's cursor misses the next entry",
    tests,
    patches: [{
      find: `formatCursor(this.#planner.historyId, this.stateIndex)`,
      replace: `formatCursor(this.#planner.historyId, this.stateIndex + 1)`,
    }],
  },
  {
    id: "feed-accepts-foreign-cursor",
    hazard: "–",
    what: "a watch resumes from a cursor of another history",
    tests,
    patches: [{
      find: `if (!this.#sharesHistory(from)) return false;`,
      replace: ``,
    }],
  },
  {
    id: "feed-misses-new-history",
    hazard: "–",
    what: "a watch from before a restore waits until the next event",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `this.#hasNews ||= this.#context.historyId === null;`,
      replace: `this.#hasNews ||= this.#context.runner.historyId === null;`,
    }],
  },
  {
    id: "history-changes-with-leader",
    hazard: "–",
    what: "each leader replaces the history id",
    tests,
    patches: [{
      find: `this.historyId ??= entry`,
      replace: `this.historyId = entry`,
    }],
  },
  {
    id: "snapshot-loses-history",
    hazard: "–",
    what: "a member that starts from a snapshot takes another history id",
    tests,
    patches: [{
      find: `this.historyId = restored.historyId;`,
      replace: ``,
    }],
  },
  {
    id: "restore-keeps-history",
    hazard: "–",
    what: "a restored group keeps the history id of its backup",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `this.historyId = null;`,
      replace: ``,
    }],
  },
  {
    id: "retention-ignores-history",
    hazard: "–",
    what: "a schedule deletes the backups of another history",
    tests: ["tests/integration/admin/scheduled_backups_test.ts"],
    patches: [{
      find: `backup.historyId === historyId`,
      replace: `true`,
    }],
  },
  {
    id: "retention-ignores-schedule",
    hazard: "–",
    what: "a schedule deletes the backups of another schedule",
    tests: ["tests/integration/admin/scheduled_backups_test.ts"],
    patches: [{
      find: `backup.schedule === schedule`,
      replace: `true`,
    }],
  },
];
