/**
 * Turns the code blocks of the documentation into tests that share a process.
 * `deno test --doc` would load the library again for each block, which takes
 * longer than running them, and would check the library's types a second time.
 *
 * @module
 */
import {
  existsSync,
  globSync,
  mkdirSync,
  readFileSync,
  writeFileSync,
} from "node:fs";
import { dirname, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import {
  DOCUMENTED_PATHS,
  listLibraryFiles,
} from "../../../tools/module_doc.ts";

/** Only files within the workspace can import its packages by name. */
const FOLDER = "dist/code_blocks";

/** The margin is the indentation, with the asterisk of a doc comment. */
const BLOCK =
  /^(?<margin>[ >*]*)```(?<language>ts|js)\b(?<flags>.*)\n(?<code>[^]*?)^\k<margin>```/gm;
const OPENING_FENCE = /```(?:m?[jt]sx?|javascript|typescript)\b/g;

/** The packages that an example in a doc comment may import, besides Balsa. */
export const EXAMPLE_PACKAGES: readonly string[] = [
  ...["@hono/node-server", "drizzle-orm", "hono"],
  ...["kysely", "ws", "zod"],
];

/** Writes a module for each block, and returns the test module that runs them. */
export function writeCodeBlocks(): string {
  mkdirSync(FOLDER, { recursive: true });
  const patterns = DOCUMENTED_PATHS.map((path) =>
    path.includes(".") ? path : `${path}/**/*.{md,ts,tsx,js}`
  );
  const tests = globSync(patterns).sort().flatMap(writeBlocksOf);
  return write("blocks_test.ts", tests.join("\n"));
}

/** A block of TypeScript or JavaScript in a page or a doc comment. */
export interface CodeBlock {
  /** The file and the line, as in `mod.ts:14`. */
  readonly place: string;
  /** A file name that no other block has. */
  readonly name: string;
  readonly line: number;
  readonly code: string;
  readonly isIgnored: boolean;
}

/** Returns the examples in the doc comments of the library. */
export function readDocExamples(): CodeBlock[] {
  return listLibraryFiles().flatMap(readBlocksOf);
}

function readBlocksOf(file: string): CodeBlock[] {
  const text = readFileSync(file, "utf8");
  const blocks = [...text.matchAll(BLOCK)];
  if (blocks.length !== [...text.matchAll(OPENING_FENCE)].length) {
    throw new Error(
      `Cannot test ${file}: each code block must be closed, and marked ts or js`,
    );
  }
  return blocks.map(({ groups = {}, index }) => {
    const { code = "", flags = "", language, margin = "" } = groups;
    const line = text.slice(0, index).split("\n").length;
    return {
      place: `${file}:${line}`,
      name: `${file.replace(/\W/g, "_")}_${line}.${language}`,
      line,
      code: code.split("\n").map((it) => it.slice(margin.length)).join("\n"),
      isIgnored: /\bignore\b/.test(flags),
    };
  });
}

/** Returns the source of a test for each block that is not marked `ignore`. */
function writeBlocksOf(file: string): string[] {
  const blocks = readBlocksOf(file);
  return blocks.flatMap(({ code, isIgnored, line, name, place }) => {
    if (isIgnored) return [];
    const locate = (path: string) => {
      // A block that begins with `// NAME` is that file for the others on its page.
      const saved = blocks.find((block) =>
        block.code.startsWith(`// ${path.replace("./", "")}\n`)
      );
      if (saved !== undefined) return `./${saved.name}`;
      // The query gives each block its own instance of a guide's helper module.
      return `${pathToFileURL(resolve(dirname(file), path))}?${name}`;
    };
    const source = code
      .replace(/(?<=\b(?:from|import) ")\.[^"]+/g, locate)
      // Hono has the same hooks, so the project needs no React.
      .replace('from "react"', 'from "hono/jsx"');
    // With the padding, an error has the line number of the original.
    write(name, `${"\n".repeat(line)}${source}`);
    const title = JSON.stringify(place);
    return `Deno.test(${title}, async () => void await import("./${name}"));`;
  });
}

/** Leaves an up-to-date file alone, because another check may be reading it. */
function write(name: string, text: string): string {
  const path = `${FOLDER}/${name}`;
  const isCurrent = existsSync(path) && readFileSync(path, "utf8") === text;
  if (!isCurrent) writeFileSync(path, text);
  return path;
}
