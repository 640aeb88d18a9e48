/**
 * Turns the repository's Markdown, which is written for GitHub, into the input
 * of VitePress. It follows the links that leave `docs`, so that the site can be
 * read without the repository.
 *
 * @module
 */
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import {
  basename,
  dirname,
  extname,
  join,
  relative,
  resolve,
} from "node:path/posix";
import { filesIn, write } from "./files.ts";

/** Where the site and its sources are published. */
export interface Hosting {
  /** The path of the site on its server, with a slash at both ends. */
  readonly base: string;
  /** The URL of the repository on GitHub, if it is known. */
  readonly repository?: string | undefined;
}

/** A page that is made from a Markdown file. */
export interface Page {
  /** The file, relative to the root of the repository. */
  readonly source: string;
  readonly title: string;
  /** The path on the site, without the base. */
  readonly link: string;
}

/** Also matches code, so that what looks like a link in code is skipped. */
const CODE_OR_LINK = /(`+).*?\1|\[((?:[^[\]]|\[[^[\]]*\])*)\]\(([^)\s]+)\)/gs;
/**
 * Adjacent code blocks with labels, such as `sh [Bun]`, which become tabs. GitHub
 * would show VitePress's own markers as text.
 */
const TABS = /(?:^```\w+ (?:ignore )?\[.+\]\n[^`]*```\n+){2,}/gm;
/** Files that are not in the package, so its docs name them without a link. */
const UNPUBLISHED = /(?<=\()`((?:contrib|tests)\/[\w/]+\.(?:md|json))`(?=\))/g;
const IMAGE = /\.(?:png|svg|gif|jpg|webp)$/;
const PLAYGROUND = /^docs\/playground(?:\/index\.html)?$/;
/**
 * The files and folders that get a page if a document links to them. From
 * `contrib`, the library's users need only the Grafana dashboard.
 */
const READABLE =
  /^(?!contrib\/).*\.md$|^(?:examples|docs|contrib\/etcd\/deploy\/monitoring)\/|^LICENSE$/;
/** The highlighter's languages that differ from the file extension. */
const LANGUAGES: Readonly<Record<string, string>> = {
  Dockerfile: "docker",
  LICENSE: "text",
};

/** Writes all pages and their images to `folder`. */
export function writePages(folder: string, hosting: Hosting): Page[] {
  const sources = new Set(documents());
  const pages: Page[] = [];
  // The loop also visits the sources that it adds.
  for (const source of sources) {
    if (IMAGE.test(source)) {
      write(join(folder, "public", pathOf(source)), readFileSync(source));
      continue;
    }
    const text = markdownOf(source);
    const linked = rewriteLinks(text, source, hosting, sources);
    write(join(folder, `${pathOf(source)}.md`), linked);
    if (source.endsWith(".md") && source !== "docs/index.md") {
      const title = /^# (.+)/m.exec(text)?.[1]?.replaceAll("`", "");
      if (title === undefined) {
        throw new Error(`The page ${source} has no title`);
      }
      pages.push({ source, title, link: linkTo(source) });
    }
  }
  return pages;
}

/** Lists the documents that are on the site even if nothing links to them. */
function documents(): string[] {
  const nested = ["docs", "examples", "bench"]
    .flatMap((folder) => filesIn(folder).map((path) => join(folder, path)));
  // The home page takes the place of the README.
  const topLevel = readdirSync(".").filter((name) => name !== "README.md");
  return [...topLevel, ...nested]
    .filter((path) => path.endsWith(".md") && !path.includes("node_modules/"));
}

/** Returns the path of a source on the site, without `.md` or `.html`. */
function pathOf(source: string): string {
  const path = source.replace(/^docs\//, "").replace(/\.md$/, "");
  return `/${path.replace(/^(examples.*)\/README$/, "$1/index")}`;
}

function linkTo(source: string): string {
  if (IMAGE.test(source)) return pathOf(source);
  return `${pathOf(source)}.html`.replace(/\/index\.html$/, "/");
}

/** Returns a document itself, or a page that shows a file or lists a folder. */
function markdownOf(source: string): string {
  if (source.endsWith(".md")) {
    return readFileSync(source, "utf8")
      .replace(
        UNPUBLISHED,
        (code, path) => `[${code}](${relative(dirname(source), path)})`,
      )
      .replace(TABS, "::: code-group\n\n$&:::\n\n")
      .replace(/(?<=^<<< ).+/gm, (path) => resolve(dirname(source), path));
  }
  const name = basename(source);
  const settings = "search: false\naside: false\nprev: false\nnext: false";
  const head = `---\n${settings}\n---\n\n# \`${source}\`\n\n`;
  if (statSync(source).isDirectory()) {
    const item = (child: string) => `- [${child}](${name}/${child})\n`;
    return head + readdirSync(source).sort().map(item).join("");
  }
  const kind = extname(name).slice(1) || name;
  const fence = "`".repeat(5);
  const code = readFileSync(source, "utf8").trimEnd();
  return `${head}${fence}${LANGUAGES[kind] ?? kind}\n${code}\n${fence}\n`;
}

/** Points relative links at the site, and adds their targets to `sources`. */
function rewriteLinks(
  text: string,
  source: string,
  { base, repository }: Hosting,
  sources: Set<string>,
): string {
  return text.replace(CODE_OR_LINK, (match, _ticks, label, href?: string) => {
    if (href === undefined || /^(?:\w+:|#)/.test(href)) return match;
    const [path = "", hash = ""] = href.split(/(?=#)/);
    const named = join(dirname(source), path).replace(/\/$/, "");
    if (PLAYGROUND.test(named)) {
      return `<a href="${base}playground/${hash}" target="_self">${label}</a>`;
    }
    const target = [`${named}/index.md`, `${named}/README.md`, named]
      .find((candidate) => existsSync(candidate));
    // The check of the finished site reports this link along with all others.
    if (target === undefined) return match;
    if (READABLE.test(target) || IMAGE.test(target)) {
      sources.add(target);
      return `[${label}](${linkTo(target)}${hash})`;
    }
    if (repository === undefined) return label;
    return `[${label}](${repository}/blob/HEAD/${target}${hash})`;
  });
}
