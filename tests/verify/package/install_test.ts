/** Follows the quick start's installations with the newest package managers. */
import { cpSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { before, describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { VERSION } from "../../../tools/packages.ts";
import { shell } from "../../support/e2e/docs/executables.ts";
import {
  commitWorkingTree,
  counterProject,
  gitCommands,
  IMPORT_ALL,
  installCommands,
  vendorPackage,
} from "../../support/e2e/docs/install.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const programs = temporaryDirectory();
const NEWEST = `PATH="${programs}/node_modules/.bin:$PATH"`;
const FROZEN = "install --frozen-lockfile";
const MANAGERS = [
  { name: "the npm of Node", tab: "npm", path: "", again: "npm ci" },
  { name: "npm", tab: "npm", path: NEWEST, again: "npm ci" },
  { name: "Bun", tab: "Bun", path: NEWEST, again: `bun ${FROZEN}` },
  { name: "pnpm", tab: "pnpm", path: NEWEST, again: `pnpm ${FROZEN}` },
] as const;

/** Where the managers keep packages, which could hide that a file is missing. */
const CACHES = [
  ...["npm_config_cache", "BUN_INSTALL_CACHE_DIR"],
  ...["XDG_CACHE_HOME", "XDG_DATA_HOME"],
];

async function newProject(): Promise<string> {
  const project = await counterProject("counter.mts");
  writeFileSync(`${project}/package.json`, "{}");
  writeFileSync(`${project}/all.mts`, IMPORT_ALL);
  return project;
}

/** Leaves only what another checkout of the project would have. */
function checkOutElsewhere(project: string): string {
  const checkout = temporaryDirectory();
  const filter = (path: string) => basename(path) !== "node_modules";
  cpSync(project, checkout, { recursive: true, filter });
  rmSync(project, { recursive: true });
  return checkout;
}

async function assertLoads(project: string): Promise<void> {
  const script = "node all.mts; node_modules/.bin/balsa --version";
  assertEquals(await shell(project, script), VERSION);
}

async function assertWorks(project: string): Promise<void> {
  await assertLoads(project);
  assertEquals(await shell(project, "node counter.mts"), "42");
  const types = `--typeRoots ${programs}/node_modules/@types`;
  const tsc = `tsc --noEmit --strict --module nodenext ${types} *.mts`;
  await shell(project, `${NEWEST}; ${tsc}`);
}

before(() => {
  writeFileSync(`${programs}/package.json`, "{}");
  const managers = "npm@latest bun@latest pnpm@latest";
  return shell(programs, `npm install ${managers} typescript @types/node@26`);
});

describe("A project with the built package", () => {
  for (const { name, tab, path, again } of MANAGERS) {
    for (const flags of ["", " --ignore-scripts"]) {
      it(`works with ${name}${flags}, also in another checkout`, async () => {
        const project = await newProject();
        vendorPackage(project);
        const install = installCommands(tab).replace(" zod", `$&${flags}`);
        await shell(project, `${path}\n${install}`);
        await assertLoads(project);

        const checkout = checkOutElsewhere(project);
        const caches = CACHES.map((name) => `${name}=${temporaryDirectory()}`);
        await shell(checkout, `${path}\n${caches.join(" ")} ${again}${flags}`);
        await (flags ? assertLoads : assertWorks)(checkout);
      });
    }
  }
});

describe("A project with the git URL", () => {
  for (const { name, tab, path, again } of MANAGERS) {
    it(`works with ${name}, also in another checkout`, async () => {
      const project = await newProject();
      await shell(project, `${path}\n${gitCommands(tab)}`);
      await assertLoads(project);

      const checkout = checkOutElsewhere(project);
      await shell(checkout, `${path}\n${again}`);
      await assertWorks(checkout);
    });
  }

  it("is refused by pnpm unless the build is allowed", async () => {
    const add = `${NEWEST}; pnpm add git+file://${commitWorkingTree()}`;
    const project = await newProject();
    await assertRejects(() => shell(project, add), Error, "allowBuilds");
  });
});
