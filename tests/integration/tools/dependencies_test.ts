import { cpSync, globSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { assertEquals, assertExists } from "@std/assert";
import { OLDEST_HONO } from "../../../tools/package_json.ts";
import {
  DEV_CONFIG,
  DEV_LOCK,
  writeConfigs,
} from "../../../tools/choose_config.ts";
import { startRegistry } from "../../support/e2e/jsr_registry.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { readPublishCommand } from "../../support/publish_command.ts";

interface Dependent {
  readonly dependencies?: readonly string[];
}

interface Lock {
  readonly specifiers: Record<string, string>;
  readonly jsr?: Record<string, Dependent>;
  readonly workspace: Dependent & {
    readonly members: Record<string, Dependent>;
  };
}

const readJson = (path: string) => JSON.parse(readFileSync(path, "utf8"));

/** Returns the locked specifiers that nothing depends on. */
function findUnwanted({ specifiers, jsr = {}, workspace }: Lock): string[] {
  // Unlike those of npm packages, the dependencies of JSR packages are specifiers
  // too. Their dependents omit the version range if it is unambiguous.
  const wanted = new Set(
    [workspace, workspace.members["contrib/etcd"], ...Object.values(jsr)]
      .flatMap((dependent) => dependent?.dependencies ?? []),
  );
  return Object.keys(specifiers).filter((specifier) =>
    !wanted.has(specifier) && !wanted.has(specifier.replace(/@[^@]+$/, ""))
  );
}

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
    assertEquals(findUnwanted(lock), []);
  });

  it("pins the versions that the tests use", () => {
    const tested = readJson(DEV_LOCK).npm;
    assertEquals(Object.keys(lock.npm).filter((name) => !tested[name]), []);
  });
});

describe("the oldest version that a dependency's range allows", () => {
  const { specifiers } = readJson(DEV_LOCK);
  const tested = (name: string) =>
    Object.keys(specifiers).filter((it) => it.startsWith(`npm:${name}@`))
      .map((it) => specifiers[it].split("_")[0]);

  for (
    const [name, range] of Object.entries<string>(readJson("deno.json").imports)
  ) {
    if (!range.startsWith("npm:")) continue;
    it(`is the version of ${name} that the tests use`, () => {
      const floor = range.replace(/^.*@[~^]?/, "");
      const floors = name === "hono" ? [OLDEST_HONO, floor] : [floor];
      assertEquals(tested(name).sort(), floors);
    });
  }
});

describe("the lock files, once Deno has added @std/assert from JSR", () => {
  const clone = temporaryDirectory();
  const env: Record<string, string> = {
    DENO_DIR: temporaryDirectory(),
    DENO_NO_UPDATE_CHECK: "1",
  };

  async function deno(args: string, cwd = clone): Promise<string> {
    return await run([Deno.execPath(), ...args.split(" ")], cwd);
  }

  async function run(command: string[], cwd: string): Promise<string> {
    const { code, err, out } = await new TestProcess(command, { cwd, env })
      .ended;
    assertEquals(code, 0, `${command.join(" ")}: ${err}`);
    return out;
  }

  async function publish(name: string, version: string, code: string) {
    const cwd = temporaryDirectory();
    const manifest = {
      name,
      version,
      license: "MIT",
      exports: { ".": "./mod.ts" },
    };
    writeFileSync(join(cwd, "deno.json"), JSON.stringify(manifest));
    writeFileSync(join(cwd, "mod.ts"), code);
    const flags = ["--no-check", "--no-provenance", "--token=test"];
    await run([...readPublishCommand(), ...flags], cwd);
  }

  // Without the flag, Deno would first download all locked npm packages.
  const loadAssert = (config: string) =>
    deno(
      `run --unstable-npm-lazy-caching -c ${config} tools/std_assert_probe.ts`,
    );

  before(async () => {
    await using registry = startRegistry();
    env["JSR_URL"] = `http://127.0.0.1:${registry.addr.port}`;
    const { name, version } = readJson("tools/std_assert/deno.json");
    await publish("@std/internal", "1.0.12", `console.log("from JSR");`);
    await publish(name, version, `import "jsr:@std/internal@^1.0.12";`);

    for (
      const path of [
        "deno.json",
        "package.json",
        "contrib/etcd/deno.json",
        "tools",
      ]
    ) {
      cpSync(path, join(clone, path), { recursive: true });
    }
    for (const path of ["deno.lock", DEV_LOCK]) {
      // The checksums of the real packages would not match ours.
      const { jsr: _jsr, ...lock } = readJson(path);
      for (const specifier of Object.keys(lock.specifiers)) {
        if (specifier.startsWith("jsr:")) delete lock.specifiers[specifier];
      }
      writeFileSync(join(clone, path), JSON.stringify(lock));
    }
    writeConfigs(clone);
    assertEquals(await loadAssert("deno.json"), "from JSR");
    assertEquals(await loadAssert(DEV_CONFIG), "from JSR");
  });

  it("may have its dependency, but no other package", () => {
    const lock: Lock = readJson(join(clone, "deno.lock"));
    assertExists(lock.specifiers["jsr:@std/internal@^1.0.12"]);
    assertEquals(findUnwanted(lock), []);
    const strays = ["jsr:@std/path@1", "npm:hono@3"];
    for (const specifier of strays) lock.specifiers[specifier] = "1.0.0";
    assertEquals(findUnwanted(lock), strays);
  });

  it("still give Node the stand-in and the pinned versions", async () => {
    writeConfigs(clone);
    assertEquals(await loadAssert("deno.offline.json"), "");
    const { npm } = readJson(join(clone, "deno.offline.lock"));
    assertEquals(npm, readJson(DEV_LOCK).npm);
  });
});
