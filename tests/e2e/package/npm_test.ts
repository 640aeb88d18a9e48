/** Builds the npm package, installs it in a project and uses it. */
import { spawnSync } from "node:child_process";
import {
  cpSync,
  existsSync,
  readdirSync,
  readFileSync,
  writeFileSync,
} from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import { before, describe, it } from "node:test";
import { gzipSync } from "node:zlib";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { OLDEST_HONO } from "../../../tools/package_json.ts";
import { isExperimental } from "../../../tools/module_doc.ts";
import { readEntryPoints, VERSION } from "../../../tools/packages.ts";
import { findBun } from "../../../tools/programs.ts";
import {
  counterProject,
  vendorPackage,
} from "../../support/e2e/docs/install.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { makeLog } from "../../support/recovery/logs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const IMPORTS = [...readEntryPoints().keys()]
  .filter((specifier) => specifier !== "@balsa/raft/cli");

/**
 * Uses the library next to cbor-x, whose limits and tags it has changed.
 * Prints what the library and cbor-x decode, and the globals that were added.
 */
const PROGRAM = `
import { addExtension, decode, setSizeLimits } from "cbor-x";
import * as z from "zod";
addExtension({ tag: 2, decode: () => "own" });
setSizeLimits({ maxArraySize: 1, maxMapSize: 1, maxObjectSize: 1 });
// Node loads some of its own globals at their first use.
void [Request, Response];
const before = new Set(Reflect.ownKeys(globalThis));
for (const specifier of ${JSON.stringify(IMPORTS)}) {
  await import(specifier);
}
const added = Reflect.ownKeys(globalThis).filter((key) => !before.has(key));

const { defineMachine, RaftHost } = await import("@balsa/raft");
const { MemoryNetwork, MemoryStorage } = await import("@balsa/raft/testing");
const host = await RaftHost.start({
  deployment: "npm",
  address: "a:1",
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
const group = await host.startGroup({
  group: 1,
  id: 1,
  members: [{ id: 1, address: "a:1" }],
  machine: defineMachine({
    state: { total: 40n },
    commands: { add: { input: z.bigint(), run: (state, n) => state.total += n } },
  })(),
});
const result = Number(await group.commands.add(2n));
const { adminApp } = await import("@balsa/raft/admin");
const page = await (await adminApp(group, { insecure: true }).request("/")).text();
if (!page.includes("/dashboard/stream")) throw new Error(page);
await host.stop();
const own = decode(new Uint8Array([0xc2, 0x41, 1]));
console.log(JSON.stringify({ result, own, added: added.map(String) }));
`;

const TSC_FLAGS = ["--target", "esnext", "--module", "nodenext", "--strict"];

let project: string;
let tarball: string;

function run(command: string, ...args: string[]): string {
  return runIn(project, command, ...args);
}

function runIn(cwd: string, command: string, ...args: string[]): string {
  const { status, stderr, stdout } = spawnSync(command, args, {
    cwd,
    encoding: "utf8",
  });
  assertEquals(status, 0, `${command} ${args.join(" ")}: ${stdout}${stderr}`);
  return stdout;
}

/** Compiles a program with the strict checks of tsc. */
function compile(file: string, program: string, ...flags: string[]): void {
  writeFileSync(join(project, file), program);
  run("node_modules/.bin/tsc", ...TSC_FLAGS, ...flags, file);
}

before(async () => {
  project = temporaryDirectory();
  await (await makeLog(join(project, "log"))).close();
  writeFileSync(join(project, "package.json"), "{}");
  writeFileSync(join(project, "program.mjs"), PROGRAM);
  const flags = ["--ignore-scripts", "--no-audit", "--prefer-offline"];
  // `export_all.mjs` calls the compiler API that TypeScript 7 has replaced.
  const others = ["zod@4", "typescript@6", "@types/node@26", "esbuild@0.28"];
  tarball = vendorPackage(project);
  // The rest of the tests run on the oldest supported Hono.
  run("npm", "install", ...flags, tarball, `hono@${OLDEST_HONO}`, ...others);
});

describe("The example in the README", () => {
  /** Saves the example in an empty project, and returns a runner for commands. */
  async function newProject(file: string): Promise<typeof run> {
    const folder = await counterProject(file);
    await writeFile(join(folder, "package.json"), "{}");
    vendorPackage(folder);
    return (...command) => runIn(folder, ...command);
  }

  it("runs in an empty Bun project", async () => {
    const run = await newProject("counter.ts");
    const bun = findBun();
    run(bun, "add", tarball, "zod");
    assertEquals(run(bun, "counter.ts"), "42\n");
  });

  it("runs in a new Node project", async () => {
    const run = await newProject("counter.mts");
    const readme = readFileSync("README.md", "utf8");
    const install = present(/^npm install [^#]*/m.exec(readme)?.[0]);
    run("sh", "-c", `${install} --no-audit --prefer-offline`);
    assertEquals(run("node", "counter.mts"), "42\n");
    assertEquals(run("node", "counter.mts"), "84\n");
  });
});

describe("A copy of examples/kv in a project with only the npm package", () => {
  const folder = temporaryDirectory();

  before(() => {
    cpSync("examples/kv", join(folder, "kv"), { recursive: true });
    cpSync("examples/kv", join(folder, "extended"), { recursive: true });
    const readme = readFileSync("examples/kv/README.md", "utf8");
    const route = present(/```ts ignore\n(.*?)```/s.exec(readme)?.[1]);
    const routes = join(folder, "extended/routes/keys.ts");
    const code = readFileSync(routes, "utf8");
    writeFileSync(routes, code.replace("return app;", `${route}$&`));
    writeFileSync(join(folder, "package.json"), '{ "type": "module" }');
    // None of these provides a module that the example could import.
    const forTsc = ["typescript@7", "@types/node@26", "@types/ws@8"];
    const install = ["install", "--no-audit", "--prefer-offline"];
    runIn(folder, "npm", ...install, tarball, ...forTsc);
  });

  /** Runs a member of a copy, writes a key, and returns the body at `path`. */
  async function putAndGet(copy: string, path: string): Promise<string> {
    const [raft, http] = [await freeAddress(), await freeAddress()];
    await using server = new TestProcess([
      ...["node", "main.ts", "serve"],
      ...[`--raft=${raft}`, `--members=${raft}`, `--http=${http}`],
    ], { cwd: join(folder, copy) });
    await server.line(/^ready /);
    const put = { method: "PUT", body: "hello" };
    const response = await fetch(`http://${http}/kv/greeting`, put);
    assertEquals(await response.json(), { revision: 1 });
    return await (await fetch(`http://${http}${path}`)).text();
  }

  it("serves a PUT and a GET", async () => {
    assertEquals(await putAndGet("kv", "/kv/greeting"), "hello");
  });

  it("serves the route that its README adds", async () => {
    assertEquals(await putAndGet("extended", "/size/greeting"), '{"bytes":5}');
  });

  it("passes the strict checks of tsc", () => {
    const flags = [...TSC_FLAGS, "--noEmit", "--allowImportingTsExtensions"];
    const programs = ["kv/main.ts", "extended/main.ts"];
    runIn(
      folder,
      "node_modules/.bin/tsc",
      "--skipLibCheck",
      ...flags,
      ...programs,
    );
  });
});

describe("A project with development tools", () => {
  const folder = temporaryDirectory();

  before(() => {
    cpSync("tests/support/e2e/dev_tools", folder, { recursive: true });
    writeFileSync(join(folder, "package.json"), '{ "type": "module" }');
    const flags = ["--ignore-scripts", "--no-audit", "--prefer-offline"];
    const tools = ["jest@30.5.2", "vite@8.4.6", "zod@4"];
    runIn(folder, "npm", "install", ...flags, tarball, ...tools);
  });

  it("runs members with a WAL, TCP and a client under Jest", async () => {
    const members = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
    const config = {
      globals: { members },
      testRegex: "under_jest",
      transform: {},
    };
    const jest = ["--experimental-vm-modules", "node_modules/.bin/jest"];
    runIn(folder, "node", ...jest, "--config", JSON.stringify(config));
  });

  it("reloads a member under Vite, also when reloads overlap", async () => {
    runIn(folder, "node", "under_vite.js", await freeAddress());
  });
});

describe("A program with SQLite's threads runs and exits by itself", () => {
  const app = (file: string) => join(project, "app", file);

  before(() => {
    cpSync("tests/support/e2e/sqlite/app", app("."), { recursive: true });
  });

  /** Runs a command in an empty folder, which is also its data directory. */
  async function assertRuns(
    setup: "file" | "data",
    command: string,
    ...args: string[]
  ): Promise<void> {
    args.push(await freeAddress(), ".", setup);
    assertEquals(runIn(temporaryDirectory(), command, ...args), "42\n");
  }

  it("on Node", () => assertRuns("file", "node", app("main.mjs")));

  it("on Bun", () => assertRuns("file", findBun(), app("main.mjs")));

  it("on Deno, with the documented permissions", () => {
    const page = readFileSync("docs/deployment/production.md", "utf8");
    const command = present(
      /^deno run --no-prompt.*?main\.ts/ms.exec(page)?.[0],
    );
    const flags = command.replaceAll("DIR", ".").match(/--\S+/g) ?? [];
    return assertRuns(
      "data",
      process.execPath,
      "run",
      ...flags,
      app("main.mjs"),
    );
  });

  it("as a minified bundle, without another file", () => {
    const bundle = join(temporaryDirectory(), "bundle.mjs");
    const flags = ["--bundle", "--minify", "--platform=node", "--format=esm"];
    run(
      "node_modules/.bin/esbuild",
      ...flags,
      `--outfile=${bundle}`,
      app("main.mjs"),
    );
    return assertRuns("data", "node", bundle);
  });

  it("as a Bun executable, which embeds a second entry point", () => {
    const executable = join(temporaryDirectory(), "app");
    const entries = [app("main.mjs"), app("functions.mjs")];
    run(findBun(), "build", "--compile", ...entries, "--outfile", executable);
    return assertRuns("file", executable);
  });
});

describe("The npm package", () => {
  const runtimes = { Node: () => "node", Bun: findBun };
  for (const [runtime, executable] of Object.entries(runtimes)) {
    it(`runs on ${runtime}, and changes neither globals nor cbor-x`, () => {
      assertEquals(JSON.parse(run(executable(), "program.mjs")), {
        result: 42,
        own: "own",
        added: [],
      });
    });

    it(`has a command that runs on ${runtime}`, () => {
      const help = run(executable(), "node_modules/.bin/balsa", "--help");
      assertStringIncludes(help, "inspect");
    });
  }

  it("does not install the ORMs of the examples", () => {
    const installed = readdirSync(join(project, "node_modules"));
    assertEquals(installed.filter((name) => /drizzle|kysely/.test(name)), []);
  });

  it("has a command that npx and bunx start", () => {
    const starts = [["npx", "--no", "--"], [findBun(), "x", "--bun"]];
    for (const [runner = "", ...flags] of starts) {
      const balsa = (...args: string[]) =>
        run(runner, ...flags, "balsa", ...args);
      assertEquals(balsa("--version"), `${VERSION}\n`);
      assertStringIncludes(balsa("complete", "--", "insp"), "inspect");
      assertStringIncludes(balsa("inspect", "log"), 'deployment "orders"');
    }
  });

  it("has type declarations for all entry points, which need no skipLibCheck", () => {
    const imports = IMPORTS.map((name, at) =>
      `import * as _${at} from "${name}";\n`
    );
    const counter = readFileSync("examples/counter.ts", "utf8");
    const constants = `
      import { KV_LIMITS } from "@balsa/raft/machines/kv";
      // @ts-expect-error The modifier has not turned into a property.
      KV_LIMITS.readonly;
    `;
    compile("counter.mts", imports.join("") + counter + constants, "--noEmit");
  });

  it("recognizes every error class from a second copy", () => {
    const scope = "node_modules/@balsa";
    const copy = join(project, "copy");
    cpSync(join(project, scope), join(copy, scope), { recursive: true });
    writeFileSync(
      join(copy, "load.mjs"),
      "export default (id) => import(id);",
    );
    const program = `
      import assert from "node:assert";
      import loadCopy from "./copy/load.mjs";
      for (const specifier of ${JSON.stringify(IMPORTS)}) {
        const copy = await loadCopy(specifier);
        for (const [name, Own] of Object.entries(await import(specifier))) {
          if (!(Own.prototype instanceof Error)) continue;
          class Subclass extends Own {}
          const error = Object.create(copy[name].prototype);
          assert(Own !== copy[name] && error instanceof Own, name);
          assert(Object.create(Subclass.prototype) instanceof Subclass, name);
          assert(!(error instanceof Subclass || null instanceof Own), name);
          assert(!(Object.assign(new Error(), { name }) instanceof Own), name);
          console.log(name);
        }
      }
    `;
    writeFileSync(join(project, "errors.mjs"), program);
    assertStringIncludes(run("node", "errors.mjs"), "HandlerError");
  });

  it("keeps running inside Bun's expect().rejects", () => {
    const test = `
      import { expect } from "bun:test";
      import { defineMachine } from "@balsa/raft";
      import { startTestCluster } from "@balsa/raft/testing";
      await using cluster = await startTestCluster(defineMachine({
        state: { count: 0 },
        commands: {
          add: { run: (state) => ++state.count },
          fail: { run() { throw new Error("refused"); } },
        },
      }));
      const leader = await cluster.leader();
      for (let round = 0; round < 10; round++) {
        await leader.commands.add();
        await expect(leader.commands.fail()).rejects.toThrow("refused");
      }
    `;
    writeFileSync(join(project, "rejects.test.js"), test);
    run(findBun(), "test", "./rejects.test.js");
  });

  it("uses the Hono of the application", () => {
    const path = join(project, "node_modules/@balsa/raft/package.json");
    const manifest = JSON.parse(readFileSync(path, "utf8"));
    assert(manifest.peerDependencies.hono && !manifest.dependencies.hono);
  });

  it("contains the files that its README links to", () => {
    const folder = join(project, "node_modules/@balsa/raft");
    const links = readFileSync(join(folder, "README.md"), "utf8")
      .match(/(?<=\]\()(?!https?:)[^)#]+/g);
    assertEquals(links?.filter((link) => !existsSync(join(folder, link))), []);
  });

  it("lets tools read its manifest", () => {
    const code = 'require("@balsa/raft/package.json").version';
    assertEquals(run("node", "--print", code), `${VERSION}\n`);
  });

  it("lets an application export whatever a stable function returns", () => {
    cpSync("tests/support/e2e/declarations", project, { recursive: true });
    const stable = [...readEntryPoints()]
      .filter(([name, file]) => IMPORTS.includes(name) && !isExperimental(file))
      .map(([name]) => name);
    assertEquals(run("node", "export_all.mjs", ...stable), "");
  });

  it("infers the types of a machine, even from a library's declarations", () => {
    const library = `
      import { defineMachine, Table } from "@balsa/raft";
      import { startMember } from "@balsa/raft/member";
      import * as z from "zod";
      export const newJobs = defineMachine({
        state: { jobs: new Table<number, { body: string }>() },
        event: z.object({ id: z.int() }),
        commands: {
          add: {
            input: z.object({ body: z.string().default("") }),
            run(state, job, ctx) {
              state.jobs.set(ctx.id, job);
              ctx.emit({ id: ctx.id });
              ctx.after(1, "drop", ctx.id);
              // @ts-expect-error The input is a number.
              ctx.after(1, "drop", "a");
              return ctx.id;
            },
          },
          drop: { input: z.int(), run: (state, id) => state.jobs.delete(id) },
        },
        queries: { body: (state, id: number) => state.jobs.get(id)?.body },
      });
      export const member = await startMember({
        id: 1,
        members: ["a:1"],
        directory: "data",
        machine: newJobs(),
      });
    `;
    const user = `
      import type { GroupOf } from "@balsa/raft";
      import { member, newJobs } from "./types/jobs.mjs";
      const group: GroupOf<typeof newJobs> = member;
      const id: number = await member.commands.add({});
      const body: string | undefined = await group.queries.body(id);
      for await (const { event } of member.watch()) {
        event.id.toFixed();
        // @ts-expect-error Events have no such field.
        event.body;
      }
      // @ts-expect-error The result is a boolean.
      const dropped: number = await member.commands.drop(id);
      // @ts-expect-error The input is a number.
      await group.queries.body("a");
      // @ts-expect-error There is no such command.
      await group.commands.claim();
    `;
    compile(
      "jobs.mts",
      library,
      "--skipLibCheck",
      "--declaration",
      "--emitDeclarationOnly",
      "--outDir",
      "types",
    );
    compile("user.mts", user, "--noEmit", "--skipLibCheck");
  });

  it("lets a bundler drop the modules that a program does not use", () => {
    const program = 'export { isRaftError } from "@balsa/raft";';
    writeFileSync(join(project, "page.mjs"), program);
    const flags = ["--bundle", "--minify", "--format=esm"];
    const { length } = gzipSync(
      run("node_modules/.bin/esbuild", ...flags, "page.mjs"),
    );
    assert(length <= 1_000, `The bundle has ${length} bytes gzipped`);
  });

  it("declares that it has no side effects, and contains no source maps", () => {
    const folder = join(project, "node_modules/@balsa/raft");
    const read = (path: string) => readFileSync(join(folder, path), "utf8");
    assertEquals(JSON.parse(read("package.json")).sideEffects, false);
    const mapped = readdirSync(folder, { encoding: "utf8", recursive: true })
      .filter((path) => path.endsWith(".js"))
      .filter((path) => read(path).includes("sourceMappingURL"));
    assertEquals(mapped, []);
  });
});
