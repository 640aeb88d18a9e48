/**
 * Tests Bun's flushes on an imitation of macOS (H129): the real Bun loads a
 * stand-in for the system library, whose `fcntl` prints its calls.
 */
import { execFileSync, spawnSync } from "node:child_process";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { bundleOf, executableOf, findBun } from "../../../tools/programs.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const CHILD = "tests/e2e/storage/full_flush_child.ts";
const STAND_IN = String.raw`
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int fcntl(int file, int command) {
  char link[64], path[4096] = {0};
  sprintf(link, "/proc/self/fd/%d", file);
  usleep(2000);
  if (readlink(link, path, sizeof path - 1) < 0) abort();
  if (command != 51 || gettid() == getpid()) abort();
  if (strstr(path, getenv("REFUSED"))) return -1;
  dprintf(1, "flushed %s\n", path);
  return 0;
}
`;

function buildLibrary(): string {
  const folder = temporaryDirectory();
  const library = join(folder, "libSystem.B.dylib");
  const args = ["-shared", "-fPIC", "-xc", "-", "-o", library];
  execFileSync("cc", args, { input: STAND_IN });
  return folder;
}

/** Returns the output of a job. Flushes of paths that contain `refused` fail. */
function run(
  command: string[],
  library: string,
  job: string,
  refused = "none",
) {
  const root = fs.realpathSync(temporaryDirectory());
  const [program = "", ...args] = [...command, root, job];
  const env = { ...process.env, LD_LIBRARY_PATH: library, REFUSED: refused };
  const { status, stderr, stdout } = spawnSync(program, args, { env });
  assertEquals(status, 0, `${stderr}`);
  return `${stdout}`.replaceAll(root, "ROOT");
}

/** The flushes that must have finished before each job goes on. */
const FLUSHES = {
  wal: [
    /identity\.tmp\n/,
    /^write\n(flushed .*\n)*flushed .*1\.wal\n(flushed .*\n)*snapshot$/m,
    /\.part\n(flushed .*\n)*flushed .*snapshots\/1\n(flushed .*\n)*close$/m,
  ],
  sqlite: [/^flushed \/$/m, /^write\n(flushed .*raft\.db-wal\n)+snapshot$/m],
  backup: [/^flushed ROOT\/backup.*\.part\nflushed ROOT\ndone$/m],
};

describe("Bun on macOS", () => {
  const options = requires("linux", "cc");
  const bun = () => [findBun(), bundleOf(CHILD)];
  const commands = {
    "a script": bun,
    "an executable": () => [executableOf(CHILD)],
  };

  for (const [name, command] of Object.entries(commands)) {
    it(`waits for F_FULLFSYNC on another thread in ${name}`, options, () => {
      const library = buildLibrary();
      for (const [job, patterns] of Object.entries(FLUSHES)) {
        const output = run(command(), library, job);
        for (const pattern of [...patterns, /^done$/m]) {
          assertMatch(output, pattern);
        }
      }
    });
  }

  it("acknowledges nothing if that call fails or is missing", options, () => {
    const library = buildLibrary();
    const cases = [
      run(bun(), library, "wal", ".wal"),
      run(bun(), library, "sqlite", "-wal"),
      run(bun(), library, "backup", ".part"),
      ...Object.keys(FLUSHES).map((job) =>
        run(bun(), temporaryDirectory(), job)
      ),
    ];
    for (const output of cases) {
      assertMatch(output, /^failed .*F_FULLFSYNC/m);
      assert(!/^(snapshot|done)$/m.test(output), output);
    }
  });
});
