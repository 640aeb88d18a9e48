/**
 * Tests that a storage acknowledges only what a restart can read, whatever
 * happens to its files (H143, H144).
 */
import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { scaled } from "../../support/effort.ts";
import { drawFrom } from "../../support/random.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import {
  asidePath,
  DEPLOYMENT,
  entryAt,
  type Kind,
  type Outcome,
  type Scenario,
  type Step,
  storageIn,
} from "./interference_child.ts";

const DATABASE = ["raft.db", "raft.db-wal", "raft.db-shm"];
const FILES: Record<Kind, readonly string[]> = {
  "wal": ["active", "sealed", "spare", "identity", "index", "snapshot", "part"],
  "sqlite": DATABASE,
  "deno-kv": [...DATABASE, "raft.db.lock"],
};
const READS = ["read", "copy"] as const;
const CHANGES = ["replace", "revert", "rename", "link", "remove"] as const;

function step(file: string, action: Step["action"], isInside = true): Step {
  return { file, action, isInside };
}

/**
 * Returns each interference with each file, some after a random read. Below full
 * effort, each of the three runtimes gets its `share` of them.
 */
function generate(kind: Kind, share: number): Step[][] {
  const draw = drawFrom(1);
  const files = FILES[kind];
  const randomRead = () =>
    step(files[draw(files.length)] ?? "", READS[draw(2)] ?? "read", !draw(2));
  const all = [
    ...files.flatMap((file) =>
      [...READS, ...CHANGES].map((action) => step(file, action))
    ),
    step("directory", "rename"),
    step("directory", "remove"),
    // SQLite refuses to start with such a link, although no data is lost.
  ].filter(({ action, file }) => action !== "link" || file !== "raft.db-shm")
    .filter((_, at) => kind === "deno-kv" || (at + share) % 3 < scaled(3))
    .flatMap((one) =>
      Array.from({ length: scaled(5) }, () => [
        ...draw(2) ? [randomRead()] : [],
        { ...one, isInside: !draw(2) },
      ])
    );
  if (kind === "wal") return all;
  const open = step("raft.db", "open", false);
  // Recent versions of SQLite also respect the lock on this file.
  const shared = [step("raft.db-shm", "read")];
  const checkpoint = step("raft.db", "checkpoint", false);
  return [
    ...all,
    [open],
    [checkpoint],
    [step("raft.db", "copy"), checkpoint],
    [step("raft.db", "copy"), ...shared, checkpoint],
    [step("raft.db", "read"), ...shared, open],
    [step("raft.db", "copy"), ...shared, open],
    [step("raft.db", "copy", false), open],
    [step("raft.db-wal", "read"), open],
    [step("raft.db", "neighbor"), open],
  ];
}

/** True if the steps leave everything that a restart needs as it was. */
function isHarmless(steps: readonly Step[]): boolean {
  const [first] = steps;
  const { action, file } = steps.at(-1) ?? step("", "read");
  if (action === "open") {
    const releasesLocks = first?.isInside && first.file === "raft.db" &&
      first.action !== "neighbor";
    return !releasesLocks;
  }
  if (["read", "copy", "checkpoint"].includes(action)) return true;
  if (
    ["spare", "index", "part", "raft.db.lock"].includes(file)
  ) {
    return true;
  }
  if (action === "rename" || action === "remove") return false;
  if (action === "link" && file !== "raft.db" && file !== "raft.db-wal") {
    return true;
  }
  return ["sealed", "identity", "snapshot"].includes(file);
}

/** Returns how many entries a restart can read, or the code of its refusal. */
async function restart(kind: Kind, directory: string) {
  const storage = storageIn(kind, directory);
  try {
    const { groups: [group] } = await storage.open(DEPLOYMENT);
    if (group === undefined) return 0;
    if (group.damage) throw group.damage;
    const { firstIndex: from, lastIndex: through } = group;
    const range = { group: 1, from, through, maxBytes: 1 << 20 };
    const entries = await storage.read(range);
    assertEquals(entries, entries.map((_, at) => entryAt(from + at)));
    return from + entries.length - 1;
  } catch (error) {
    if (!isRaftError(error)) throw error;
    return error.code;
  } finally {
    await storage.close();
  }
}

async function check(scenario: Scenario, outcome: Outcome): Promise<void> {
  const { directory, kind, steps } = scenario;
  const { acknowledged, before, error, path } = outcome;
  const { action, file } = steps.at(-1) ?? step("", "read");
  let found = await restart(kind, directory);
  const isComplete = () => typeof found === "number" && found >= acknowledged;
  if (isHarmless(steps)) {
    assertEquals(error, undefined);
    return assert(isComplete(), `a restart finds ${found}`);
  }
  assertEquals(acknowledged, before, "it has acknowledged more");
  // The lock may be the first to notice that its directory is gone.
  if (file !== "directory" || error?.code !== "locked") {
    assertEquals(error?.code, "storageFailed");
    assert(error?.message.includes(directory), "the error names no file");
  }
  const aside = asidePath(scenario, path);
  if (file === "directory") {
    if (action === "remove") return;
    found = await restart(kind, aside);
  } else if (!isComplete() && (action === "rename" || action === "link")) {
    if (action === "rename") assertEquals(found, "corrupt");
    fs.renameSync(aside, path);
    found = await restart(kind, directory);
  } else if (action === "remove" && !file.startsWith("raft.db-")) {
    return assertEquals(found, "corrupt");
  } else if (action === "revert" && file === "active") {
    // The last write existed only in the file that was replaced.
    return assertEquals(found, acknowledged - 1);
  }
  assert(isComplete(), `a restart finds ${found}`);
}

const RUNTIMES = {
  Deno: () => [process.execPath, "run", "-A", "--unstable-kv", "--no-config"],
  Bun: () => [findBun()],
  Node: () => ["node"],
};

describe("a storage whose files are interfered with", () => {
  for (
    const [share, [runtime, program]] of Object.entries(RUNTIMES).entries()
  ) {
    for (const kind of ["wal", "sqlite", "deno-kv"] as const) {
      if (kind === "deno-kv" && runtime !== "Deno") continue;
      it(`acknowledges only what a restart can read: ${kind} on ${runtime}`, async () => {
        const root = temporaryDirectory();
        const scenarios = generate(kind, share).map((steps, at): Scenario => {
          const directory = join(root, `${at}`);
          const isQuiet = at % 3 === 0 && steps.length === 1;
          return { kind, directory, steps, isQuiet };
        });
        const file = join(root, "scenarios.json");
        fs.writeFileSync(file, JSON.stringify(scenarios));
        const child = bundleOf("tests/e2e/storage/interference_child.ts");
        const command = [...program(), child];
        const [executable = "", ...args] = [...command, "run", file];
        const { signal, stderr } = spawnSync(executable, args, {
          env: { ...process.env, BALSA_CHILD_COMMAND: JSON.stringify(command) },
        });
        assertEquals(signal, "SIGKILL", `${stderr}`);
        const outcomes: Outcome[] = JSON.parse(fs.readFileSync(file, "utf8"));
        const failures: string[] = [];
        for (const [at, scenario] of scenarios.entries()) {
          const outcome = outcomes[at] as Outcome;
          await check(scenario, outcome).catch(({ message }) => {
            const facts = JSON.stringify([scenario.steps, outcome]);
            failures.push(`${facts}: ${message}`);
          });
        }
        assert(failures.length === 0, failures.join("\n"));
      });
    }
  }
});
