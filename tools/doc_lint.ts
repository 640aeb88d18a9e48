/**
 * Checks the entry points: every export is documented, and every module doc has
 * an example that `deno task check` runs.
 *
 * @module
 */
import { DOCUMENTED_PATHS, readModuleDoc } from "./module_doc.ts";
import { readEntryPoints } from "./packages.ts";

/** A block that is marked `ts ignore` does not match. */
const TESTED_BLOCK = /^```ts\n.*?^```$/gms;

function* problemsOf(specifier: string, file: string): Iterable<string> {
  const examples: string[] = readModuleDoc(file).match(TESTED_BLOCK) ?? [];
  // The command-line tool is run, not imported.
  const isImported = !specifier.endsWith("/cli");
  if (isImported && !examples.some((code) => code.includes(`"${specifier}"`))) {
    yield `${file} needs a module doc with a runnable example of "${specifier}"`;
  }
  if (!DOCUMENTED_PATHS.some((path) => `${file}/`.startsWith(`${path}/`))) {
    yield `${file} is missing from DOCUMENTED_PATHS`;
  }
}

const entries = readEntryPoints();
const problems = [...entries].flatMap((entry) => [...problemsOf(...entry)]);
for (const problem of problems) console.error(problem);
const { success } = await new Deno.Command(Deno.execPath(), {
  args: ["doc", "--lint", ...entries.values()],
  stdin: "null",
  stdout: "null",
  stderr: "inherit",
}).output();
if (!success || problems.length > 0) Deno.exit(1);
console.log(`${entries.size} entry points documented`);
