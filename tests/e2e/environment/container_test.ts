/** Tests each runtime in imitated containers, each in its own mount namespace. */
import { execFileSync, spawnSync } from "node:child_process";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundleOf, findBun } from "../../../tools/programs.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const CHILD = "tests/e2e/environment/container_child.ts";
const RUNTIMES = {
  Deno: () => [process.execPath, "run", "-A", "--no-config"],
  Bun: () => [findBun()],
  Node: () => ["node"],
};

/** Docker mounts only the container's own cgroup, but names its whole path. */
const CGROUP_V1 = `mount -t tmpfs none /sys/fs/cgroup
  mkdir /sys/fs/cgroup/memory
  cd /sys/fs/cgroup/memory
  echo ${512 << 20} > memory.limit_in_bytes
  echo 9223372036854771712 > memory.soft_limit_in_bytes
  echo 4:memory:/docker/abc > own
  mount --bind own /proc/$$/cgroup`;

/** Of all the folders that SQLite tries, none is writable. */
const NO_TEMP_FOLDER = `mount --bind "$DATA" "$DATA"
  for folder in /tmp /var/tmp /usr/tmp; do
    [ -d $folder ] || continue
    mount --rbind $folder $folder
    mount -o remount,bind,ro $folder
  done
  unset TMPDIR SQLITE_TMPDIR
  cd /tmp`;

/** Reports a `bsize` of 1 MiB, but counts blocks as before. */
const VIRTIOFS = String.raw`
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/statvfs.h>
#include <sys/vfs.h>

#define WRAP(name) int name(const char *path, struct name *stats) { \
  int (*real)(const char *, struct name *) = dlsym(RTLD_NEXT, #name); \
  int result = real(path, stats); \
  stats->f_bsize = 1 << 20; \
  return result; \
}
WRAP(statfs) WRAP(statfs64) WRAP(statvfs) WRAP(statvfs64)
`;

const options = requires("mounts", "cc");

for (const [name, command] of Object.entries(RUNTIMES)) {
  const run = (setUp: string, job: string): number => {
    const data = temporaryDirectory();
    const { status, stderr, stdout } = spawnSync("unshare", [
      ...["--mount", "sh", "-ec", `${setUp}\nexec "$@"`, "sh"],
      ...[...command(), bundleOf(CHILD), job, data],
    ], { env: { ...process.env, DATA: data } });
    assertEquals(status, 0, `${stderr}`);
    return Number(`${stdout}`);
  };

  describe(`${name} in a container`, () => {
    it("derives its quota from a limit on cgroup v1", options, () => {
      assertEquals(run(CGROUP_V1, "quota"), 42);
      assertEquals(run(CGROUP_V1, "catalogQuota"), 42);
    });

    it(
      "purges and runs large statements without a temporary folder",
      options,
      () => {
        assertEquals(run(NO_TEMP_FOLDER, "storage"), 24 << 20);
        assertEquals(run(NO_TEMP_FOLDER, "database"), 3000);
      },
    );

    it("measures the space of virtiofs", options, () => {
      const folder = temporaryDirectory();
      const library = join(folder, "virtiofs.so");
      const args = ["-shared", "-fPIC", "-xc", "-", "-o", library];
      execFileSync("cc", args, { input: VIRTIOFS });
      const { blocks, bsize } = fs.statfsSync(folder);
      const setUp = `export LD_PRELOAD='${library}'`;
      assertEquals(run(setUp, "space"), blocks * bsize);
    });
  });
}
