import { execFileSync } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  findChanges,
  recordNewFiles,
  SUMS,
} from "../../support/golden/checksums.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

it("No golden file was changed or removed", () => {
  assertEquals(findChanges(), []);
});

describe("The check of golden files", () => {
  const CHANGED = ["releases/a was changed or removed"];

  function createSet() {
    const root = temporaryDirectory();
    const write = (path: string, text: string) =>
      writeFileSync(join(root, path), text);
    const git = (...args: string[]) =>
      execFileSync("git", [
        "-c",
        "user.name=a",
        "-c",
        "user.email=a@a",
        ...args,
      ], {
        cwd: root,
        stdio: "pipe",
      });
    const relist = () => {
      write(SUMS, "");
      recordNewFiles(root);
    };
    mkdirSync(join(root, "releases"));
    write("releases/a", "1");
    relist();
    const commit = () => {
      git("init");
      git("add", ".");
      git("commit", "--no-gpg-sign", "-m", "a");
    };
    return { commit, relist, root, write };
  }

  it("finds a changed, a removed and an unlisted file without git", () => {
    const { root, write } = createSet();
    assertEquals(findChanges(root), []);
    write("releases/a", "2");
    recordNewFiles(root);
    assertEquals(findChanges(root), CHANGED);
    rmSync(join(root, "releases/a"));
    write("releases/b", "1");
    assertEquals(findChanges(root), [
      ...CHANGED,
      `releases/b is not in ${SUMS}`,
    ]);
  });

  it("finds a file that changed together with the list, until it is put back", () => {
    const { commit, relist, root, write } = createSet();
    commit();
    write("releases/b", "1");
    recordNewFiles(root);
    commit();
    assertEquals(findChanges(root), []);
    write("releases/a", "2");
    relist();
    commit();
    assertEquals(findChanges(root), CHANGED);
    write("releases/a", "1");
    relist();
    commit();
    assertEquals(findChanges(root), []);
  });
});
