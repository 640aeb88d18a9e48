/**
 * Bugs in the defences against files that are removed, moved or replaced.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const LOST_FILE_BUGS: readonly Mutant[] = [
  {
    id: "lost-sqlite-file-unnoticed",
    hazard: "H143",
    what: "SQLite acknowledges commits to files that a restart would not read",
    tests: ["tests/integration/storage/kv/sqlite_files_test.ts"],
    patches: [{
      file: "storage/kv/sqlite.ts",
      find: `this.#files.check();`,
      replace: ``,
    }],
  },
  {
    id: "lost-deno-kv-file-unnoticed",
    hazard: "H143",
    what: "Deno KV acknowledges commits to files that a restart would not read",
    tests: ["tests/integration/storage/kv/sqlite_files_test.ts"],
    patches: [{
      file: "storage/kv/deno.ts",
      find: `this.#files.check();`,
      replace: ``,
    }],
  },
  {
    id: "private-journal-index",
    hazard: "H143",
    what: "another program's checkpoint silently drops the later commits",
    tests: ["tests/e2e/storage/interference_test.ts"],
    patches: [{
      file: "storage/kv/sqlite.ts",
      find: `const SET_UP = [`,
      replace: `const SET_UP = ["PRAGMA locking_mode = EXCLUSIVE",`,
    }],
  },
  {
    id: "lost-journal-unnoticed",
    hazard: "H143",
    what: "the engines check the database, but not its journal",
    tests: ["tests/e2e/storage/interference_test.ts"],
    patches: [{
      find: `.filter(existsSync)`,
      replace: `.slice(2)`,
    }],
  },
  {
    id: "orphaned-journal-deleted",
    hazard: "H144",
    what: "a new database is created beside the journal of one that was moved",
    tests: ["tests/integration/storage/kv/sqlite_files_test.ts"],
    patches: [{
      find: `requireNoOrphanedJournal(resolveLinks(file));`,
      replace: ``,
    }],
  },
  {
    id: "journal-marked-once",
    hazard: "H144",
    what: "an automatic checkpoint ends the protection of the journal",
    tests: ["tests/integration/storage/kv/sqlite_journal_test.ts"],
    patches: [{
      find: `this.#readSalt() !== this.#markedSalt`,
      replace: `this.#markedSalt === undefined`,
    }],
  },
  {
    id: "outdated-journal-merged",
    hazard: "H144",
    what: "an old journal hides the mark, and is merged into a newer database",
    tests: ["tests/integration/storage/kv/sqlite_journal_test.ts"],
    patches: [{
      find: `Math.max(header, Number(visible))`,
      replace: `Math.max(0 * header, Number(visible))`,
    }],
  },
  {
    id: "deno-kv-in-memory",
    hazard: "H143",
    what: "Deno KV is not asked whether it has opened the guarded file",
    tests: ["tests/integration/storage/kv/sqlite_target_test.ts"],
    patches: [{
      find: `if (!existsSync(\`\${file}-wal\`)) throw notOpened(path);`,
      replace: ``,
    }],
  },
  {
    id: "driver-opens-another-file",
    hazard: "H143",
    what: "a driver's connection to another database is accepted",
    tests: ["tests/integration/storage/kv/sqlite_target_test.ts"],
    patches: [{
      find: `folder.requireSameFile(path, database);`,
      replace: ``,
    }],
  },
  {
    id: "commit-stays-in-drive-cache",
    hazard: "H129",
    what: "Deno KV on macOS acknowledges a commit without a full flush",
    tests: ["tests/integration/storage/kv/sqlite_journal_test.ts"],
    patches: [{
      find: `this.#needsFullFlush ? syncFile`,
      replace: `!this.#journalPath ? syncFile`,
    }],
  },
  {
    id: "bun-skips-full-flush",
    hazard: "H129",
    what: "Bun on macOS leaves its writes in the drive's cache",
    tests: ["tests/e2e/storage/full_flush_test.ts"],
    patches: [{
      find: `!IS_BUN || !isMacOs()`,
      replace: `IS_BUN || !isMacOs()`,
    }],
  },
  {
    id: "machine-files-outlive-restore",
    hazard: "H57",
    what: "a machine keeps a command that the restored backup does not have",
    tests: ["tests/unit/rsm/runner_snapshots_test.ts"],
    patches: [{
      find: `(conf.restoredThrough ?? -1)`,
      replace: `(conf.restoredThrough ?? 0) - 2`,
    }],
  },
  {
    id: "purge-empties-the-last-journal",
    hazard: "H143",
    what:
      "a purge empties the journal although a copy has replaced the database",
    tests: ["tests/integration/storage/kv/sqlite_files_test.ts"],
    patches: [{
      find: `this.#confirmFiles();
        return emptyJournal`,
      replace: `return emptyJournal`,
    }],
  },
  {
    id: "lost-segment-unnoticed",
    hazard: "H143",
    what: "the log acknowledges writes although it has lost a file",
    tests: ["tests/e2e/storage/interference_test.ts"],
    patches: [{
      find: `this.#checkFiles?.();
    builder.clear();`,
      replace: `builder.clear();`,
    }],
  },
  {
    id: "lost-spare-segment-used",
    hazard: "H143",
    what: "the log continues in a spare segment that was removed",
    tests: ["tests/e2e/storage/interference_test.ts"],
    patches: [{
      find: ` || !this.#isInPlace(spare)`,
      replace: ``,
    }],
  },
  {
    id: "replaced-snapshot-published",
    hazard: "H143",
    what: "an incomplete copy of a temporary file becomes the snapshot",
    tests: ["tests/e2e/storage/interference_test.ts"],
    patches: [{
      file: "storage/wal/snapshots/temporary_file.ts",
      find: `this.#confirm?.();`,
      replace: ``,
    }],
  },
  {
    id: "replaced-scratch-copy-unnoticed",
    hazard: "H143",
    what: "a SQL write succeeds although its changes went into another file",
    tests: ["tests/integration/sqlite/rounds_test.ts"],
    patches: [{
      file: "src/sqlite/scratch.ts",
      find: `file.confirm();`,
      replace: ``,
    }],
  },
  {
    id: "replaced-scratch-wal-unnoticed",
    hazard: "H143",
    what: "a SQL write succeeds although its changes went into another WAL",
    tests: ["tests/integration/sqlite/connection/traps_test.ts"],
    patches: [{
      find: `this.#checkWal?.();`,
      replace: ``,
    }],
  },
  {
    id: "coarse-timestamp-trusted",
    hazard: "H143",
    what:
      "a change goes unnoticed because it leaves its folder's timestamp as it was",
    tests: ["tests/integration/storage/node/file_guard_test.ts"],
    patches: [{
      find: `checkedAtMs >= settledAtMs && `,
      replace: ``,
    }],
  },
];
