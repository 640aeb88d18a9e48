/**
 * Bugs in flow control, in the limits on uncommitted entries, and in the memory
 * and loading of entries.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const WINDOW = "src/core/flow.ts";

/** All mutants of this file. */
export const FLOW: readonly Mutant[] = [
  {
    id: "window-never-freed",
    hazard: "H32",
    what: "an acknowledgement does not free the window of appends in flight",
    checkers: { kind: "liveness" },
    patches: [{
      find: `progress.inflights.freeThrough(index);`,
      replace: ``,
    }],
  },
  {
    id: "window-bytes-leak",
    hazard: "H32, H35",
    what: "acknowledged appends still count towards the bytes in flight",
    patches: [{
      find: `this.#bytes -= this.#sizes[this.#start] ?? 0;`,
      replace: ``,
    }],
  },
  {
    id: "window-bytes-unbounded",
    hazard: "H36",
    what: "a leader limits the number of appends in flight but not their bytes",
    patches: [{
      find:
        `return this.#count === this.#maxCount || this.#bytes >= this.#maxBytes;`,
      replace: `return this.#count === this.#maxCount;`,
    }],
  },
  {
    id: "window-bytes-uncounted",
    hazard: "H36",
    what: "new appends do not count towards the bytes in flight",
    patches: [{
      file: WINDOW,
      find: `this.#bytes += bytes;`,
      replace: ``,
    }],
  },
  {
    id: "full-window-ignored",
    hazard: "H36",
    what: "a leader sends more appends although the window is full",
    patches: [
      {
        find: `this.flowPaused = this.inflights.full;`,
        replace: `this.flowPaused = false;`,
      },
      {
        find: `progress.state === "replicate" && progress.inflights.full;`,
        replace: `progress.nextIndex < 0;`,
      },
    ],
  },
  {
    id: "probe-repeats-large-entries",
    hazard: "H36",
    what: "each heartbeat adds a copy of a large entry to a slow link",
    tests: ["tests/unit/core/flow_test.ts"],
    patches: [{
      find: `slice.bytes > MAX_PROBE_BYTES`,
      replace: `false`,
    }],
  },
  {
    id: "full-window-not-reopened",
    hazard: "H32",
    what: "a heartbeat respond does not resume appends to a paused follower",
    patches: [{
      find: `progress.recentActive = true;
  progress.flowPaused = false;`,
      replace: `progress.recentActive = true;`,
    }],
  },
  {
    id: "heartbeat-answer-resends-nothing",
    hazard: "H32, H34",
    what: "a heartbeat respond does not make the leader send missing entries",
    patches: [{
      find:
        `progress.matchIndex < raft.log.lastIndex || progress.state === "probe"`,
      replace: `progress.matchIndex > raft.log.lastIndex`,
    }],
  },
  {
    id: "probe-not-paused",
    hazard: "H36",
    what: "a leader sends more probes before the first one is responded",
    tests: ["tests/unit/core/append_test.ts"],
    patches: [{
      find: `if (count > 0) this.flowPaused = true;`,
      replace: ``,
    }],
  },
  {
    id: "append-bytes-unbounded",
    hazard: "H36",
    what: "one append contains all missing entries, whatever their size",
    patches: [{
      find: `log.entriesFrom(progress.nextIndex, progress.batch.bytes);`,
      replace: `log.entriesFrom(progress.nextIndex, Infinity);`,
    }],
  },
  {
    id: "uncommitted-bytes-never-released",
    hazard: "H35",
    what:
      "committed entries still count towards the limit of uncommitted bytes",
    patches: [{
      find: `this.uncommittedBytes -= payloadBytes(this.log.tail.at(i));`,
      replace: `payloadBytes(this.log.tail.at(i));`,
    }],
  },
  {
    id: "uncommitted-bytes-unbounded",
    hazard: "H36",
    what: "a leader ignores the limit of uncommitted bytes",
    tests: ["tests/unit/core/replication_test.ts"],
    patches: [{
      find: `raft.uncommittedBytes + bytes > config.maxUncommittedBytes`,
      replace: `raft.uncommittedBytes < 0`,
    }],
  },
  {
    id: "first-large-proposal-refused",
    hazard: "–",
    what: "a leader refuses a large proposal although nothing is uncommitted",
    tests: ["tests/unit/core/replication_test.ts"],
    patches: [{
      find: `bytes > 0 && raft.uncommittedBytes > 0 &&`,
      replace: `bytes > 0 &&`,
    }],
  },
  {
    id: "page-limit-skips-entries",
    hazard: "H37",
    what: "a member never applies committed entries beyond the first page",
    tests: ["tests/unit/core/ready_test.ts"],
    patches: [{
      find: `this.applyingIndex += page.entries.length;`,
      replace: `this.applyingIndex = Math.max(
      this.#applicable,
      this.applyingIndex + page.entries.length,
    );`,
    }],
  },
  {
    id: "apply-before-durable",
    hazard: "H46",
    what: "a member applies entries before they are on its own disk",
    patches: [{
      find: `? Math.min(this.commitIndex, this.stableIndex)`,
      replace: `? this.commitIndex`,
    }],
  },
  {
    id: "load-of-wrong-range",
    hazard: "–",
    what: "a leader sends loaded entries that are not the follower's next ones",
    patches: [{
      find: `const isWanted = progress.nextIndex === load.from &&`,
      replace: `const isWanted = progress.nextIndex >= load.from &&`,
    }],
  },
  {
    id: "load-of-compacted-range",
    hazard: "H29",
    what: "a leader sends loaded entries that were compacted in the meantime",
    tests: ["tests/unit/core/replication_test.ts"],
    patches: [{
      find: `load.from >= raft.log.firstIndex && !progress.inflights.full;`,
      replace: `!progress.inflights.full;`,
    }],
  },
  {
    id: "unflushed-entries-evicted",
    hazard: "–",
    what: "a member drops entries from memory before they are on disk",
    patches: [{
      find: `Math.min(this.commitIndex, this.stableIndex),
      maxBytes,`,
      replace: `this.lastIndex,
      maxBytes,`,
    }],
  },
  {
    id: "truncated-slice-sent-again",
    hazard: "H53",
    what: "the log returns cached entries that were already truncated",
    patches: [{
      find: `truncate(from: LogIndex): void {
    this.#lastSlice = EMPTY_SLICE;`,
      replace: `truncate(from: LogIndex): void {`,
    }],
  },
];
