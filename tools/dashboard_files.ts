/**
 * Copies the HTML, the style and the script of the dashboard into a module:
 * `deno task fix`. Imports with `type: "text"` would need no copy,
 * but Node and many bundlers do not support them.
 *
 * @module
 */
import { readFileSync, writeFileSync } from "node:fs";

const FOLDER = "src/admin/dashboard";
const FILES = {
  template: ["page.html"],
  style: ["page.css"],
  script: [
    "page.js",
    "live_table.js",
    "groups_table.js",
    "calls_table.js",
    "data_page.js",
    "focus.js",
  ],
};

/** The generated module, relative to the root. */
export const MODULE: string = `${FOLDER}/page_files.ts`;

/** Returns the content that {@linkcode MODULE} must have. */
export function renderModule(): string {
  const lines = Object.entries(FILES).map(([name, files]) => {
    const parts = files.map((it) => readFileSync(`${FOLDER}/${it}`, "utf8"));
    const text = JSON.stringify(parts.join("\n"));
    return `export const ${name}: string = ${text};\n`;
  });
  return `// deno-fmt-ignore-file
/**
 * The files of the page. \`deno task fix\` generates this module.
 *
 * @module
 */
${lines.join("")}`;
}

if (import.meta.main) writeFileSync(MODULE, renderModule());
