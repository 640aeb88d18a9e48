/**
 * Builds the documentation site in `dist/site`. `DOCS_BASE` sets its path on the
 * server, and `GITHUB_REPOSITORY` (`owner/name`) enables links to the sources.
 *
 * @module
 */
import { cpSync, existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path/posix";
import { buildPlayground } from "../build_playground.ts";
import { run } from "../programs.ts";
import { apiIndex, buildApiPages } from "./api.ts";
import { write } from "./files.ts";
import { findBrokenLinks } from "./links.ts";
import { NAV, sidebarOf } from "./navigation.ts";
import { type Hosting, writePages } from "./pages.ts";

/** The folder of the finished site. */
export const SITE = "dist/site";

/** An npm project of its own, so that no other task downloads VitePress. */
const TEMPLATE = "tools/site/vitepress";
/** The copy of the template that receives the pages and `node_modules`. */
const PROJECT = "dist/vitepress";

/** Reads from the environment where the site will be published. */
export function readHosting(): Hosting {
  const name = Deno.env.get("GITHUB_REPOSITORY");
  return {
    base: join("/", Deno.env.get("DOCS_BASE") ?? "", "/"),
    repository: name ? `https://github.com/${name}` : undefined,
  };
}

/**
 * Replaces `folder` with the site.
 *
 * @throws {Error} If a link is broken.
 */
export async function buildSite(
  folder: string,
  hosting: Hosting,
): Promise<void> {
  prepareProject();
  buildPages(folder, hosting);
  buildApiPages(join(folder, "api"), hosting);
  await buildPlayground(join(folder, "playground"));
  const broken = findBrokenLinks(folder, hosting.base);
  if (broken.length > 0) {
    throw new Error(`The site has broken links:\n${broken.join("\n")}`);
  }
}

/** Resets the project, but keeps its packages unless the lock file has changed. */
function prepareProject(): void {
  for (const name of existsSync(PROJECT) ? readdirSync(PROJECT) : []) {
    if (name !== "node_modules") {
      rmSync(join(PROJECT, name), { recursive: true });
    }
  }
  cpSync(TEMPLATE, PROJECT, { recursive: true });
  const lock = readFileSync(join(PROJECT, "package-lock.json"), "utf8");
  const installed = join(PROJECT, "node_modules/.installed-lock.json");
  if (existsSync(installed) && readFileSync(installed, "utf8") === lock) return;
  run("npm", ["ci", "--prefix", PROJECT, "--prefer-offline", "--no-audit"]);
  write(installed, lock);
}

function buildPages(folder: string, hosting: Hosting): void {
  const sidebar = sidebarOf(writePages(PROJECT, hosting));
  const site = { ...hosting, nav: NAV, sidebar };
  write(join(PROJECT, "site.json"), JSON.stringify(site));
  write(join(PROJECT, "api/index.md"), apiIndex(hosting.base));
  rmSync(folder, { recursive: true, force: true });
  const vitepress = join(PROJECT, "node_modules/vitepress/bin/vitepress.js");
  run("node", [vitepress, "build", PROJECT, "--outDir", folder]);
}

if (import.meta.main) {
  await buildSite(SITE, readHosting());
  console.log(`Built ${SITE}. To read it, run: deno task docs:serve`);
}
