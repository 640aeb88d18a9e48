/**
 * Bugs in the storage for key-value engines.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const KV_STORAGE_BUGS: readonly Mutant[] = [
  {
    id: "rows-overwritten-before-the-switch",
    hazard: "–",
    what:
      "the last stored entry is replaced outside the atomic part of a change",
    tests: ["tests/integration/storage/kv/crash_test.ts"],
    patches: [{
      find: `index <= stored.lastIndex`,
      replace: `index < stored.lastIndex`,
    }],
  },
  {
    id: "rows-journal-not-replayed",
    hazard: "–",
    what: "recovery discards a journal that a crash has left half applied",
    tests: ["tests/integration/storage/kv/crash_test.ts"],
    patches: [{
      find: `await applyJournal(target, operations);`,
      replace: `await applyJournal(target, []);`,
    }],
  },
  {
    id: "rows-of-a-read-snapshot-swept",
    hazard: "–",
    what:
      "the first reader to finish lets the sweep remove a snapshot that another still reads",
    tests: ["tests/unit/storage/kv/kv_storage_test.ts"],
    patches: [{
      find: `addCount(this.#pins, id, -1);`,
      replace: `this.#pins.delete(id);`,
    }],
  },
  {
    id: "rows-of-a-suspended-snapshot-lost",
    hazard: "–",
    what: "a suspended writer forgets the chunks that wait for a commit",
    tests: ["tests/unit/storage/kv/kv_storage_test.ts"],
    patches: [{
      find: `await this.#store();
      await this.#target.keep();`,
      replace: `await this.#target.keep();`,
    }],
  },
  {
    id: "rows-shrunk-after-every-compaction",
    hazard: "–",
    what: "SQLite returns space that a steady load needs again",
    tests: ["tests/integration/storage/kv/sqlite_space_test.ts"],
    patches: [{
      find: `SPARE_PAGES + 2 * used`,
      replace: `SPARE_PAGES`,
    }],
  },
  {
    id: "rows-not-synced",
    hazard: "–",
    what: "SQLite acknowledges a commit before it is durable",
    tests: ["tests/integration/storage/kv/sqlite_test.ts"],
    patches: [{
      find: `"PRAGMA synchronous = FULL"`,
      replace: `"PRAGMA synchronous = NORMAL"`,
    }],
  },
];
