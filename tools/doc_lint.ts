/**
 * Runs `deno doc --lint` on all exports in `deno.json`, so that new exports are
 * checked automatically.
 *
 * @module
 */

interface Manifest {
  readonly exports: Readonly<Record<string, string>>;
}

const manifest: Manifest = JSON.parse(await Deno.readTextFile("deno.json"));
const entries = Object.values(manifest.exports);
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
