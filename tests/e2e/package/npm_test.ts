/** Builds the npm form of the packages, installs it in a project and uses it. */
import { spawnSync } from "node:child_process";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { buildNpmPackages } from "../../../tools/build_npm.ts";
import { readEntryPoints } from "../../../tools/packages.ts";
import { findBun } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const PROGRAMS = ["@balsa/raft/cli", "@balsa/kv"];
const IMPORTS = [...readEntryPoints().keys()]
  .filter((specifier) => !PROGRAMS.includes(specifier));

/**
 * Uses the library next to cbor-x, whose decoding of bigints it has changed.
 * Prints what the library and cbor-x decode, and the globals that were added.
 */
const PROGRAM = `
import { addExtension, decode } from "cbor-x";
import * as z from "zod";
addExtension({ tag: 2, decode: () => "own" });
// Node loads some of its own globals at their first use.
void [Request, Response];
const before = new Set(Reflect.ownKeys(globalThis));
for (const specifier of ${JSON.stringify(IMPORTS)}) await import(specifier);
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
    state: { total: 40 },
    commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
  })(),
});
const result = await group.commands.add(2);
await host.stop();
const own = decode(new Uint8Array([0xc2, 0x41, 1]));
console.log(JSON.stringify({ result, own, added: added.map(String) }));
`;

let project: string;

function run(command: string, ...args: string[]): string {
  const { status, stderr, stdout } = spawnSync(command, args, {
    cwd: project,
    encoding: "utf8",
  });
  assertEquals(status, 0, `${command} ${args.join(" ")}: ${stdout}${stderr}`);
  return stdout;
}

before(() => {
  project = temporaryDirectory();
  writeFileSync(join(project, "package.json"), "{}");
  writeFileSync(join(project, "program.mjs"), PROGRAM);
  const flags = ["--ignore-scripts", "--no-audit", "--prefer-offline"];
  const others = ["zod@4", "typescript@5", "@types/node@20"];
  run("npm", "install", ...flags, ...buildNpmPackages(project), ...others);
});

describe("The npm packages", () => {
  for (const runtime of ["Node", "Bun"]) {
    const executable = () => runtime === "Node" ? "node" : findBun();

    it(`run on ${runtime}, and change neither globals nor cbor-x`, () => {
      assertEquals(JSON.parse(run(executable(), "program.mjs")), {
        result: 42,
        own: "own",
        added: [],
      });
    });

    it(`have commands that run on ${runtime}`, () => {
      for (const command of ["balsa", "kv"]) {
        const bin = `node_modules/.bin/${command}`;
        assertStringIncludes(run(executable(), bin, "--help"), "inspect");
      }
    });
  }

  it("have a command that a shell can start", () => {
    assertStringIncludes(run("npx", "--no", "balsa", "help"), "inspect");
  });

  it("have type declarations for all entry points", () => {
    const imports = IMPORTS.map((name, at) =>
      `import * as _${at} from "${name}";\n`
    );
    const counter = readFileSync("examples/counter.ts", "utf8");
    writeFileSync(join(project, "counter.mts"), imports.join("") + counter);
    const target = ["--target", "esnext", "--module", "nodenext"];
    const checks = ["--strict", "--skipLibCheck", "--noEmit"];
    run("node_modules/.bin/tsc", ...target, ...checks, "counter.mts");
  });

  it("export the types that the declarations of a program must name", () => {
    const program = `
      import type { RaftGroup } from "@balsa/raft";
      declare const group: RaftGroup<number, number, void, number>;
      export const committed = { ...await group.propose(1) };
      export const status = { ...group.status() };
      export const change = await group.changeMembership({});
      export const admission = { ...await group.admit({ address: "a:1" }) };
      export const { manifest } = await group.backup();
    `;
    writeFileSync(join(project, "library.mts"), program);
    const target = ["--target", "esnext", "--module", "nodenext"];
    const checks = ["--strict", "--skipLibCheck", "--declaration"];
    run("node_modules/.bin/tsc", ...target, ...checks, "library.mts");
  });

  it("declare that they have no side effects, and contain no source maps", () => {
    for (const name of ["raft", "kv"]) {
      const folder = join(project, "node_modules/@balsa", name);
      const read = (path: string) => readFileSync(join(folder, path), "utf8");
      assertEquals(JSON.parse(read("package.json")).sideEffects, false);
      const mapped = readdirSync(folder, { encoding: "utf8", recursive: true })
        .filter((path) => path.endsWith(".js"))
        .filter((path) => read(path).includes("sourceMappingURL"));
      assertEquals(mapped, []);
    }
  });
});
