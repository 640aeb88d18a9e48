/**
 * Checks the links of the finished site. Its HTML comes from generators that
 * quote all attributes and escape `<` in text, so patterns can read it.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import { join } from "node:path/posix";
import { filesIn } from "./files.ts";

const ORIGIN = "https://site.invalid";
const LINK = /<(\w+)(?:\s[^<>]*?)?\s(?:href|src)="([^"]*)"/g;
const ID = /<\w+(?:\s[^<>]*?)?\sid="([^"]*)"/g;

/**
 * Describes each link to a missing file or anchor, and each resource that a page
 * would load from another site.
 */
export function findBrokenLinks(folder: string, base: string): string[] {
  const files = new Map(
    filesIn(folder).map((path) => {
      const isPage = path.endsWith(".html");
      const html = isPage ? readFileSync(join(folder, path), "utf8") : "";
      const ids = new Set(html.matchAll(ID).map(([, id]) => id));
      return [base + path, { html, ids }];
    }),
  );
  const works = (tag: string, url: URL) => {
    if (url.protocol === "data:") return true;
    if (url.origin !== ORIGIN) return tag === "a" && url.protocol !== "file:";
    const path = decodeURIComponent(url.pathname).replace(/\/$/, "/index.html");
    const file = files.get(path);
    // The playground keeps a recorded run in the fragment.
    const isAnchor = url.hash !== "" && path !== `${base}playground/index.html`;
    return file !== undefined &&
      (!isAnchor || file.ids.has(decodeURIComponent(url.hash.slice(1))));
  };
  const broken = new Set<string>();
  for (const [path, { html }] of files) {
    for (const [, tag = "", href = ""] of html.matchAll(LINK)) {
      if (!works(tag, new URL(href, ORIGIN + path))) {
        broken.add(`${path}: ${href}`);
      }
    }
  }
  return [...broken];
}
