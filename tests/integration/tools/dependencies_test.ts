import { globSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { DEV_LOCK } from "../../../tools/choose_config.ts";

const readJson = (path: string) => JSON.parse(readFileSync(path, "utf8"));

describe("deno.lock, which every task downloads in full", () => {
  const { imports } = readJson("deno.json");
  const lock = readJson("deno.lock");

  it("has only packages that the library, its example server or the unit tests import", () => {
    const code = globSync(
      "{src,storage,transports,examples/kv,tests/unit}/**/*.ts",
      { exclude: ["**/node_modules"] },
    ).map((path) => readFileSync(path, "utf8")).join("\n");
    // The examples in doc comments do not count.
    const isImported = (name: string) =>
      new RegExp(`^(?! *\\*).*(?:from |types=)"${name}[/"]`, "m").test(code);
    const unused = Object.keys(imports).filter((name) => !isImported(name));
    assertEquals(unused, []);
  });

  it("has no packages that the workspace does not ask for", () => {
    const wanted = new Set(lock.workspace.dependencies);
    assertEquals(wanted.size, Object.keys(imports).length);
    const { dependencies } = lock.workspace.members["contrib/etcd"];
    for (const specifier of dependencies) wanted.add(specifier);
    const locked = Object.keys(lock.specifiers);
    assertEquals(locked.filter((specifier) => !wanted.has(specifier)), []);
  });

  it("pins the versions that the tests use", () => {
    const tested = readJson(DEV_LOCK).npm;
    assertEquals(Object.keys(lock.npm).filter((name) => !tested[name]), []);
  });
});
