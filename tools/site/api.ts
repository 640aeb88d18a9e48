/**
 * The API reference: the output of `deno doc --html`, adapted to the site.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { join, relative } from "node:path/posix";
import { pathToFileURL } from "node:url";
import { isExperimental, readModuleDoc } from "../module_doc.ts";
import { readEntryPoints } from "../packages.ts";
import { filesIn, write } from "./files.ts";
import type { Hosting } from "./pages.ts";

const SCOPE = "@balsa/";
const WORK = "dist/deno-doc";
const OUTPUT = join(WORK, "html");

/** Lists the public entry points. A name is the specifier without its scope. */
function publicModules() {
  return [...readEntryPoints()].map(([specifier, file]) => ({
    name: specifier.slice(SCOPE.length),
    file,
    doc: readModuleDoc(file),
  }));
}

/** Returns the Markdown of the page that lists the modules. */
export function apiIndex(base: string): string {
  const link = (text: string, path: string) =>
    `<a href="${base}api/${path}" target="_self">${text}</a>`;
  const rows = publicModules().map(({ doc, file, name }) => {
    const [summary] = doc.replaceAll("\n", " ").split(/(?<=\.) /);
    const mark = isExperimental(file) ? " (experimental)" : "";
    return `| ${link(SCOPE + name, `${name}/`)}${mark} | ${summary} |`;
  });
  return [
    "# API reference\n",
    "These pages are generated from the doc comments. Choose a module, or",
    `search ${link("all symbols", "all_symbols.html")}.\n`,
    "| Module | Description |",
    "| --- | --- |",
    ...rows,
  ].join("\n");
}

/** Adds the pages of all modules and symbols to the folder of the index. */
export function buildApiPages(folder: string, hosting: Hosting): void {
  runDenoDoc();
  for (const path of filesIn(OUTPUT).filter((path) => path !== "index.html")) {
    const text = readFileSync(join(OUTPUT, path), "utf8");
    write(join(folder, path), adapt(path, text, hosting));
  }
  cpSync("tools/site/api.css", join(folder, "site.css"));
  cpSync("tools/site/api_theme.js", join(folder, "darkmode_toggle.js"));
  rmSync(WORK, { recursive: true });
}

/**
 * `deno doc` names modules after the exports of the current package, so it runs in
 * one that gives the root module a name too. The index then keeps its own page.
 */
function runDenoDoc(): void {
  const modules = publicModules()
    .map(({ file, name }) =>
      [`./${name}`, `./${relative(WORK, file)}`] as const
    );
  const { imports } = JSON.parse(readFileSync("deno.json", "utf8"));
  for (const [specifier, file] of readEntryPoints()) {
    imports[specifier] = relative(WORK, file);
  }
  const exports = Object.fromEntries(modules);
  const manifest = { exports, imports, workspace: [] };
  rmSync(WORK, { recursive: true, force: true });
  write(join(WORK, "deno.json"), JSON.stringify(manifest));
  cpSync("deno.lock", join(WORK, "deno.lock"));
  execFileSync(Deno.execPath(), [
    ...["doc", "--html", "--name=Balsa API", "--output=html"],
    ...modules.map(([, file]) => file),
  ], { cwd: WORK, stdio: "pipe" });
}

function adapt(path: string, text: string, hosting: Hosting): string {
  if (path === "search.js") {
    // The script miscalculates the root on the page of a module.
    return text.replace("${pathToRoot}", `${hosting.base}api/`);
  }
  if (path === "search_index.js") return dropMissingPages(text);
  return path.endsWith(".html") ? addSite(repairPage(text), hosting) : text;
}

/** The search index also lists nested properties, which have no page. */
function dropMissingPages(script: string): string {
  return script.replace(/(?<="nodes":)\[.*\]/s, (json) => {
    const nodes: { url: string }[] = JSON.parse(json);
    return JSON.stringify(
      nodes.filter(({ url }) => existsSync(join(OUTPUT, url))),
    );
  });
}

/** Restores the scope in import statements, and normalizes the links. */
function repairPage(html: string): string {
  return html.replaceAll("&#x2F;", "/")
    .replace(/(?<= from &quot;)(?=raft[/&])/g, SCOPE)
    // The key of a mapped type has no anchor.
    .replace(
      /<a href="#(type_param_\w+)"[^>]*>(\w+)<\/a>/g,
      (link, id, text) => html.includes(`id="${id}"`) ? link : text,
    );
}

/** Adds the site's style and links, and removes the links to local files. */
function addSite(html: string, { base, repository }: Hosting): string {
  const head = `<link rel="icon" href="${base}logo.svg">` +
    `<link rel="stylesheet" href="${base}api/site.css">`;
  const home = `<a class="site-home" href="${base}">Docs</a>`;
  const root = pathToFileURL("./").href;
  return html.replace("</head>", `${head}$&`)
    .replace('<ul class="breadcrumbs">', `${home}$&`)
    .replace(
      /<a\s+class="sourceButton".*?<\/a>/gs,
      (link) =>
        repository ? link.replace(root, `${repository}/blob/HEAD/`) : "",
    )
    .replace(
      /<code>docs\/([\w/-]+)\.md<\/code>/g,
      `<a href="${base}$1.html">$&</a>`,
    );
}
