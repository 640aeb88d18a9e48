/** Checks what the workflows trust, and what a release ships. */
import { spawnSync } from "node:child_process";
import {
  globSync,
  mkdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname, join, resolve } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertThrows } from "@std/assert";
import manifest from "../../../package.json" with { type: "json" };
import { describeLicenses } from "../../../tools/notices.ts";
import { BUN_VERSION, readDenoVersion } from "../../../tools/programs.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const read = (path: string) => readFileSync(path, "utf8");

/** Returns a new folder with these files. */
function folderWith(files: Record<string, string>): string {
  const folder = temporaryDirectory();
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, path)), { recursive: true });
    writeFileSync(join(folder, path), text);
  }
  return folder;
}

describe("The workflows", () => {
  it("pin every outside action by commit, and name its version", () => {
    const uses = globSync(".github/**/*.{yml,yaml}")
      .flatMap((file) => read(file).match(/\buses["']?\s*:.*/g) ?? []);
    assert(uses.length > 0);
    for (const line of uses) {
      assertMatch(line, /^uses: (\.\/\S+|[\w./-]+@[\da-f]{40} # v[\d.]+)$/);
    }
  });

  const publishers = read(".github/workflows/release.yml")
    .split(/^(?= {2}[\w-]+:$)/m)
    .filter((job) => job.includes("download-artifact"));

  it("check each download against the digests of the jobs that built it", () => {
    assert(publishers.length > 0);
    for (const job of publishers) {
      const steps = job.split(/^ {6}- /m);
      for (const [at, step] of steps.entries()) {
        if (!step.includes("download-artifact")) continue;
        assertMatch(`${steps[at + 1]}`, /DIGESTS:.*needs\.\w+\.outputs\./s);
      }
    }
  });

  it("refuse a changed, missing or additional file", () => {
    for (const job of publishers) {
      const check = present(/run: (.*\$DIGESTS.*)/.exec(job)?.[1]);
      const passes = (change: (folder: string) => void, digests?: string) => {
        const cwd = folderWith({ "balsa-a.tgz": "a", "notes.md": "b" });
        const built = spawnSync("sh", ["-c", "sha256sum --binary *"], { cwd });
        change(cwd);
        const env = { ...process.env, DIGESTS: digests ?? `${built.stdout}\n` };
        return spawnSync("bash", ["-ec", check], { cwd, env }).status === 0;
      };
      assert(passes(() => {}));
      assert(!passes(() => {}, ""));
      assert(!passes((it) => writeFileSync(join(it, "balsa-a.tgz"), "x")));
      assert(!passes((it) => writeFileSync(join(it, "balsa-b.tgz"), "a")));
      assert(!passes((it) => rmSync(join(it, "notes.md"))));
    }
  });
});

describe("The licence notices", () => {
  const manifest = (name: string, license: string) =>
    JSON.stringify({ name, version: "1.2.3", license, author: "Ada" });
  const noticesOf = (...sources: string[]) => {
    const folder = folderWith({
      "a/package.json": manifest("a", "ISC"),
      "a/LICENSE.md": "The terms of a",
      "a/NOTICE": "The notice of a",
      "a/esm/package.json": '{ "type": "module" }',
      "b/package.json": manifest("b", "MIT"),
      "c/package.json": manifest("c", "BSD-3-Clause"),
      "bundle.map": JSON.stringify({ sources }),
    });
    return describeLicenses([join(folder, "bundle.map")]);
  };

  it("cover Balsa, the runtime and exactly the bundled packages", () => {
    const text = noticesOf(resolve("mod.ts"), "a/esm/x.js", "b/y.js");
    assertMentions(text, read("LICENSE"), `Bun ${BUN_VERSION}`, "LGPL");
    assertMentions(text, "a 1.2.3 (ISC)", "The terms of a", "The notice of a");
    assertMentions(text, "b 1.2.3 (MIT)", "Copyright (c) Ada");
    assert(!text.includes("c 1.2.3"));
  });

  it("fail the build if the text of a licence is unknown", () => {
    assertThrows(() => noticesOf("c/x.js"), Error, "c 1.2.3");
    assertThrows(() => noticesOf("stray.js"), Error, "stray.js");
  });
});

/** Returns the distinct matches in the files that describe today's product. */
function findAll(pattern: string): string[] {
  const paths = [":!CHANGELOG.md", ":!bench/RESULTS.md"];
  const args = ["grep", "-IhoE", pattern, "--", ...paths];
  const { stdout } = spawnSync("git", args, { encoding: "utf8" });
  return [...new Set(stdout.trim().split("\n"))];
}

describe("The supported versions", () => {
  const deno = readDenoVersion();
  const { bun, node } = manifest.engines;
  const page = read("docs/reference/compatibility.md");
  const oldest = (runtime: string) =>
    new RegExp(`^\\| ${runtime} +\\| (\\S+)`, "m").exec(page)?.[1];

  it("are those of the compatibility page", () => {
    assertEquals(oldest("Deno"), deno);
    assertEquals([`>=${oldest("Bun")}`, `>=${oldest("Node")}`], [bun, node]);
    assertMentions(
      page,
      ...manifest.peerDependencies.hono.replaceAll("^", "").split(" || "),
    );
  });

  it("are the same in every command, workflow and page", () => {
    const minor = oldest("Node")?.replace(/\.0$/, "");
    // The release workflow publishes with an earlier version.
    assertEquals(
      findAll("deno@[0-9]+[.][0-9.]*[0-9]( publish)?")
        .filter((found) => !found.endsWith(" publish")),
      [`deno@${deno}`],
    );
    assertEquals(
      findAll("task: .* (deno|bun|node): [0-9.]+").map((it) =>
        it.split(", ")[1]
      ),
      [`node: ${oldest("Node")}`],
    );
    assertEquals(findAll("Node [0-9.]+ or later"), [`Node ${minor} or later`]);
  });
});

describe("The docs", () => {
  it("name the tarball of this release", () => {
    assertEquals(findAll("balsa-raft-[0-9.]+tgz"), [
      `balsa-raft-${manifest.version}.tgz`,
    ]);
  });
});
