/** Edits a module under Vite's dev server, slowly and in bursts. */
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { writeFile } from "node:fs/promises";
import { basename } from "node:path";
import process from "node:process";

// Vite is installed only in the test's project, where the type check cannot find it.
const { createServer } = await import(import.meta.resolve("vite"));

const [address] = process.argv.slice(2);
const updates = new EventEmitter();

function save(version, start) {
  return writeFile(
    "member.js",
    `import { defineMachine } from "@balsa/raft";
    import { reloadable, startMember } from "@balsa/raft/member";
    const start = () => startMember({
      id: 1,
      members: ["${address}"],
      directory: "vite-data",
      machine: defineMachine({
        state: { total: 0 },
        commands: { add: { run: (state) => [${version}, ++state.total] } },
      })(),
    });
    export default await ${start};`,
  );
}

async function load() {
  return (await vite.ssrLoadModule("/member.js")).default;
}

function edit(version, start) {
  const signal = AbortSignal.timeout(60_000);
  return Promise.all([
    once(updates, "member.js", { signal }),
    save(version, start),
  ]);
}

await save(1, "start()");
// Otherwise, the watcher drops an edit that closely follows another.
const watch = { awaitWriteFinish: { stabilityThreshold: 100 } };
const vite = await createServer({
  plugins: [{
    name: "updates",
    handleHotUpdate: ({ file }) => void updates.emit(basename(file)),
  }],
  server: { middlewareMode: true, watch, ws: false },
});
let member = await load();
assert.deepEqual(await member.commands.add(), [1, 1]);

await edit(2, "start()");
await assert.rejects(load(), { code: "locked", message: /`reloadable`/ });
await member.stop();

await edit(3, 'reloadable("counter", start)()');
assert.deepEqual(await (await load()).commands.add(), [3, 2]);

// Each start waits until Vite has evaluated the last edit, so all reloads overlap.
const evaluated = globalThis.evaluated = new EventEmitter();
const slowly = `(evaluated.emit("module"), reloadable("counter", async () => {
  await evaluated.last;
  return start();
})())`;
evaluated.last = once(evaluated, "last");
const loads = [];
for (const version of [4, 5, 6, 7]) {
  await edit(version, slowly);
  loads.push(load());
  await once(evaluated, "module");
}
evaluated.emit("last");
let total = 2;
for (member of [...await Promise.all(loads), await load()]) {
  assert.deepEqual(await member.commands.add(), [7, ++total]);
}
await member.stop();
await vite.close();
