/** Tests how files with tokens and certificates are reloaded. */
import {
  assert,
  assertEquals,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { rmSync, statSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { ReloadedFiles } from "../../../src/cli/reloaded_files.ts";
import { balsa } from "../../support/cli/run.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const directory = temporaryDirectory();

function write(name: string, text: string): string {
  const path = join(directory, name);
  writeFileSync(path, text);
  return path;
}

it("A slip in the path of a credential is named without the path", async () => {
  const slips = { "hidden\r": "carriage return", '"hidden"': "its quotes" };
  for (const [path, cause] of Object.entries(slips)) {
    const open = () =>
      new ReloadedFiles({ paths: [path], parse: String, log() {} });
    const messages = [assertThrows(open, Error).message];
    for (const flag of ["--token-file", "--ca", "--cert", "--cert-key"]) {
      messages.push((await balsa("ready", flag, path)).err);
    }
    for (const message of messages) {
      assertStringIncludes(message, cause);
      assert(!message.includes("hidden"), message);
    }
  }
});

it("A misplaced credential is refused without being repeated", async () => {
  const slips = { "hidden": "too many arguments", "--token=hidden": "--token" };
  for (const [word, cause] of Object.entries(slips)) {
    const { err } = await balsa("ready", word);
    assertStringIncludes(err, cause);
    assert(!err.includes("hidden"), err);
  }
});

describe("ReloadedFiles", () => {
  it("reloads changed files after a second, and keeps the old value if they are invalid", () => {
    const path = write("reloaded", "one");
    let now = 0;
    const lines: string[] = [];
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => {
        if (text.includes("broken")) throw new Error(`it is ${text}`);
        return { text };
      },
      log: (line) => void lines.push(line),
      now: () => now,
    });
    const first = file.value;
    const read = (ms: number) => {
      now += ms;
      return file.value.text;
    };
    assertEquals(read(1_000), "one");
    assertEquals(file.value, first);
    write("reloaded", "second");
    assertEquals([read(999), read(1)], ["one", "second"]);
    write("reloaded", "broken file");
    assertEquals([read(1_000), read(1_000)], ["second", "second"]);
    rmSync(path);
    assertEquals([read(1_000), read(1_000)], ["second", "second"]);
    write("reloaded", "fourth");
    assertEquals(read(1_000), "fourth");
    assertEquals(lines.length, 4);
    assertStringIncludes(lines[0] ?? "", "uses the new content");
    assertStringIncludes(lines[1] ?? "", "it is broken file");
    assertStringIncludes(lines[2] ?? "", "ENOENT");
    assertStringIncludes(lines[3] ?? "", "uses the new content");
  });

  it("detects new content even if the file's size and mtime are unchanged", () => {
    const path = write("same-size", "one");
    const { atime, mtime } = statSync(path);
    let now = 0;
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => text,
      log: () => {},
      now: () => now,
    });
    write("same-size", "two");
    utimesSync(path, atime, mtime);
    now = 1_000;
    assertEquals(file.value, "two");
  });

  it("tries again after an error that was not caused by the content", () => {
    const path = write("busy", "one");
    const errors = ["EMFILE: too many open files"];
    let now = 0;
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => {
        const error = text === "one" ? undefined : errors.pop();
        if (error !== undefined) throw new Error(error);
        return text;
      },
      log: () => {},
      now: () => now,
    });
    write("busy", "second");
    const values = [1_000, 2_000].map((ms) => {
      now = ms;
      return file.value;
    });
    assertEquals(values, ["one", "second"]);
  });
});
