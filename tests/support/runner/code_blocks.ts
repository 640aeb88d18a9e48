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
import { DOCUMENTED_PATHS } from "../../../tools/module_doc.ts";

/** Only files within the workspace can import its packages by name. */
const FOLDER = "dist/code_blocks";

/** The margin is the indentation, with the asterisk of a doc comment. */
const BLOCK =
  /^(?<margin>[ >*]*)```(?<language>ts|js)\b(?<flags>.*)\n(?<code>[^]*?)^\k<margin>```/gm;
const OPENING_FENCE = /```(?:m?[jt]sx?|javascript|typescript)\b/g;

/** Writes a module for each block, and returns the test module that runs them. */
export function writeCodeBlocks(): string {
  mkdirSync(FOLDER, { recursive: true });
  const patterns = DOCUMENTED_PATHS.map((path) =>
    path.includes(".") ? path : `${path}/**/*.{md,ts,tsx,js}`
  );
  const tests = globSync(patterns).sort().flatMap(writeBlocksOf);
  return write("blocks_test.ts", tests.join("\n"));
}

/** Returns the source of a test for each block that is not marked `ignore`. */
function writeBlocksOf(file: string): string[] {
  const text = readFileSync(file, "utf8");
  const blocks = [...text.matchAll(BLOCK)];
  if (blocks.length !== [...text.matchAll(OPENING_FENCE)].length) {
    throw new Error(
      `Cannot test ${file}: expected each code block to be closed, and marked ts or js`,
    );
  }
  const lineOf = (index: number) => text.slice(0, index).split("\n").length;
  const nameOf = ({ groups = {}, index }: RegExpExecArray) =>
    `${file.replace(/\W/g, "_")}_${lineOf(index)}.${groups["language"]}`;
  return blocks.flatMap((block) => {
    const { code = "", flags = "", margin = "" } = block.groups ?? {};
    if (/\bignore\b/.test(flags)) return [];
    const [line, name] = [lineOf(block.index), nameOf(block)];
    const locate = (path: string) => {
      // A block that begins with `// NAME` is that file for the others on its page.
      const saved = blocks.find(({ groups }) =>
        groups?.["code"]?.startsWith(`// ${path.replace("./", "")}\n`)
      );
      if (saved !== undefined) return `./${nameOf(saved)}`;
      // The query gives each block its own instance of a guide's helper module.
      return `${pathToFileURL(resolve(dirname(file), path))}?${name}`;
    };
    const source = code.split("\n").map((it) => it.slice(margin.length))
      .join("\n")
      .replace(/(?<=\b(?:from|import) ")\.[^"]+/g, locate)
      // Hono has the same hooks, so the project needs no React.
      .replace('from "react"', 'from "hono/jsx"');
    // With the padding, an error has the line number of the original.
    write(name, `${"\n".repeat(line)}${source}`);
    const title = JSON.stringify(`${file}:${line}`);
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
