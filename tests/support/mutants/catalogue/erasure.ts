/**
 * Bugs that leave deleted data behind after a purge.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const WAL_TESTS = ["tests/unit/storage/wal/purge_test.ts"];
const HOST_TESTS = ["tests/unit/host/snapshots/purge_test.ts"];
const MEMBER_TESTS = ["tests/integration/host/member/purge_test.ts"];
const SQLITE_TESTS = ["tests/integration/sqlite/purge_test.ts"];

/** All mutants of this file. */
export const ERASURE_BUGS: readonly Mutant[] = [
  {
    id: "purge-keeps-results",
    hazard: "–",
    what: "stored results survive a purge",
    tests: HOST_TESTS,
    patches: [{
      find: `results.clear()`,
      replace: `results.drop([])`,
    }],
  },
  {
    id: "own-sequences-expire",
    hazard: "–",
    what: "the result of a command with its caller's sequence expires",
    tests: HOST_TESTS,
    patches: [{
      find: ` && !key.endsWith(CALLER_SUFFIX)`,
      replace: ``,
    }],
  },
  {
    id: "purge-keeps-transfer",
    hazard: "–",
    what: "a transfer of an old snapshot goes on after a purge",
    tests: ["tests/unit/host/snapshots/resuming_test.ts"],
    patches: [{
      find: `this.#sender?.cancelBefore(index);`,
      replace: ``,
    }],
  },
  {
    id: "purge-keeps-active-segment",
    hazard: "–",
    what: "a purge does not seal the active segment",
    tests: WAL_TESTS,
    patches: [{
      find: `await writer.rotate();`,
      replace: `await writer.flush();`,
    }],
  },
  {
    id: "purge-grows-segments",
    hazard: "–",
    what: "each purge enlarges the next segment",
    tests: WAL_TESTS,
    patches: [{
      find: `{ ...this.#active, capacity }`,
      replace: `(capacity, this.#active)`,
    }],
  },
  {
    id: "purge-fails-during-rotation",
    hazard: "–",
    what: "a purge gives up while the writer switches to the next segment",
    tests: WAL_TESTS,
    patches: [{
      find: `this.#hasSealed = true;`,
      replace: ``,
    }],
  },
  {
    id: "purge-joins-earlier-rewrite",
    hazard: "–",
    what: "a purge relies on a rewrite that began before its compaction",
    tests: ["tests/unit/host/engine/storage_purges_test.ts"],
    patches: [{
      find: `this.#begun + 1;`,
      replace: `this.#succeeded + 1;`,
    }],
  },
  {
    id: "purge-keeps-earlier-preparation",
    hazard: "–",
    what: "after a failed first step, the last one confirms an earlier purge",
    tests: ["tests/integration/host/member/purge_test.ts"],
    patches: [{
      find: `this.#erase = undefined;
    this.#preparedAt = now;`,
      replace: `this.#preparedAt = now;`,
    }],
  },
  {
    id: "purge-skips-vacuum",
    hazard: "–",
    what: "the SQLite storage keeps its free pages",
    tests: ["tests/integration/cli/purge_test.ts"],
    patches: [{
      find: `await this.#target.kv.purge?.();`,
      replace: ``,
    }],
  },
  {
    id: "purge-misses-new-member",
    hazard: "–",
    what: "a member that joins during a purge is not visited",
    tests: ["tests/integration/admin/purge_test.ts"],
    patches: [{
      find: `return memberIds(member);`,
      replace: `return [];`,
    }],
  },
  {
    id: "purge-keeps-scratch-wal",
    hazard: "–",
    what: "the WAL of the scratch copy keeps old pages",
    tests: SQLITE_TESTS,
    patches: [{
      find:
        `if (this.#isolated !== undefined) await thread.call("disconnect");`,
      replace: ``,
    }],
  },
  {
    id: "purge-keeps-reader-copy",
    hazard: "–",
    what: "the reader's copy keeps the deleted rows",
    tests: SQLITE_TESTS,
    patches: [{
      find: `await context.machine.reader.use(noop);`,
      replace: ``,
    }],
  },
  {
    id: "purge-keeps-receipts",
    hazard: "–",
    what: "snapshots keep the results of forwarded statements",
    tests: SQLITE_TESTS,
    patches: [{
      find: `receipt.version <= this.#purgedVersion`,
      replace: `receipt.version < 0`,
    }],
  },
  {
    id: "purge-keeps-history",
    hazard: "–",
    what: "the history of a key-value store keeps deleted keys",
    tests: ["tests/integration/cli/purge_test.ts"],
    patches: [{
      find: `this.#store.compact(revision);`,
      replace: `void revision;`,
    }],
  },
  {
    id: "purge-ignores-migration",
    hazard: "–",
    what: "rows keep what an unfinished migration drops",
    tests: MEMBER_TESTS,
    patches: [{
      find: `if (stored === 0) return;`,
      replace: `if (stored >= 0) return;`,
    }],
  },
  {
    id: "purge-keeps-events",
    hazard: "–",
    what: "the feed serves events from before a purge",
    tests: MEMBER_TESTS,
    patches: [{
      find: `feed.drop(index);`,
      replace: ``,
    }],
  },
  {
    id: "purge-keeps-unread-changes",
    hazard: "–",
    what: "a stalled watch preserves the history of a key-value store",
    tests: MEMBER_TESTS,
    patches: [{
      find: `erasure?.dropHistory();`,
      replace: ``,
    }],
  },
  {
    id: "purge-overtakes-readers",
    hazard: "–",
    what: "a purge ends a watch that is briefly busy",
    tests: MEMBER_TESTS,
    patches: [{
      find: `READER_GRACE_MS = 1_000`,
      replace: `READER_GRACE_MS = 0`,
    }],
  },
];
