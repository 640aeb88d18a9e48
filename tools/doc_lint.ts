/**
 * Runs `deno doc --lint` on the entry points of all packages, so that new
 * exports are checked automatically.
 *
 * @module
 */
import { readEntryPoints } from "./packages.ts";

const entries = [...readEntryPoints().values()];
const { code } = await new Deno.Command(Deno.execPath(), {
  args: ["doc", "--lint", ...entries],
  stdin: "null",
  stdout: "null",
}).output().then((output) => {
  Deno.stderr.writeSync(output.stderr);
  return output;
});
if (code === 0) console.log(`${entries.length} exports documented`);
Deno.exit(code);
