/**
 * Compiles three releases from the sources of the example job queue.
 *
 * @module
 */
import {
  cpSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { assert } from "@std/assert";
import { bundle, compile } from "../../../tools/programs.ts";
import { SOURCE } from "../../support/e2e/examples/job_queue/servers.ts";

/** In the replacement, `$&` is the text that was found. */
type Edit = readonly [file: string, find: string, replacement: string];

export const KEPT_BACKUPS = 5;

/**
 * With the default limits, the log, sessions, feed and keys would grow for up to
 * a day, and hide a leak. These fill up in minutes, even on a busy computer.
 */
const FIRST: readonly Edit[] = [
  [
    "main.ts",
    "directory: env.DATA_DIRECTORY,",
    `storage: new WalStorage({ $& segmentBytes: 256 << 10 }),
     snapshots: { entries: 1_000, trailing: 100 },
     sessions: { maxClients: 600, maxRetiredClients: 600 },
     limits: { maxFeedEvents: 3_000 },`,
  ],
  [
    "main.ts",
    "import { rpcApp }",
    'import { WalStorage } from "@balsa/raft/storage/wal"; $&',
  ],
  ["machine.ts", "commands: {", "idempotency: { retentionMs: 300_000 }, $&"],
  [
    "main.ts",
    "to: env.BACKUP_DIRECTORY",
    `$&, everyMs: 10_000, keep: ${KEPT_BACKUPS}`,
  ],
  // Garbage makes the resident memory too noisy to show a small leak.
  [
    "main.ts",
    "const app = new Hono();",
    `$& app.get("/memory", (c) => {
       Bun.gc(true);
       return c.json(process.memoryUsage());
     });
     app.get("/heap", (c) => c.body(Bun.generateHeapSnapshot("v8")));`,
  ],
];

/** An optional property needs no migration, so the first release can stay. */
const GOOD: readonly Edit[] = [
  ...FIRST,
  ["machine.ts", "  attempts: z.int(),", "$& priority: z.int().optional(),"],
  ["machine.ts", "attempts: 0", "$&, priority: 1"],
];

/** The first release's dead letters are missing what this one requires. */
const REFUSED: readonly Edit[] = [
  ...GOOD,
  ["machine.ts", "priority: z.int().optional()", "priority: z.int()"],
];

const RELEASES = { first: FIRST, good: GOOD, refused: REFUSED };

export type Release = keyof typeof RELEASES;

/** Writes an executable with the name of each release to the directory. */
export function compileReleases(directory: string): void {
  for (const [name, edits] of Object.entries(RELEASES)) {
    // The copy is as deep as the example, so its relative imports still work.
    const copy = mkdtempSync("dist/release-");
    cpSync(dirname(SOURCE), copy, { recursive: true });
    for (const [file, find, replacement] of edits) {
      const text = readFileSync(join(copy, file), "utf8");
      assert(text.includes(find), `Cannot find "${find}" in ${file}`);
      writeFileSync(join(copy, file), text.replace(find, replacement));
    }
    bundle("-o", join(copy, "queue.mjs"), join(copy, "main.ts"));
    compile(join(copy, "queue.mjs"), join(directory, name));
    rmSync(copy, { recursive: true });
  }
}
