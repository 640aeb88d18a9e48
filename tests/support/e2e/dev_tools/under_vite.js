/** Edits a module under Vite's dev server, and follows the advice of the error. */
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { writeFile } from "node:fs/promises";
import { basename } from "node:path";
import process from "node:process";

// Vite is installed only in the test's project, where the type check cannot find it.
const { createServer } = await import(import.meta.resolve("vite"));

const [address] = process.argv.slice(2);
const updates = new EventEmitter();

function save(step, start) {
  return writeFile(
    "member.js",
    `import { defineMachine } from "@balsa/raft";
    import { startMember } from "@balsa/raft/member";
    const options = {
      id: 1,
      members: ["${address}"],
      directory: "vite-data",
      machine: defineMachine({
        state: { total: 0 },
        commands: { add: { run: (state) => state.total += ${step} } },
      })(),
    };
    ${start}
    export default member;`,
  );
}

async function load() {
  return (await vite.ssrLoadModule("/member.js")).default;
}

async function edit(step, start) {
  const signal = AbortSignal.timeout(60_000);
  await Promise.all([
    once(updates, "member.js", { signal }),
    save(step, start),
  ]);
  return await load();
}

const naive = "const member = await startMember(options);";
await save(1, naive);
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
assert.equal(await member.commands.add(), 1);

const error = await edit(2, naive).catch((error) => error);
assert.equal(error.code, "locked");
await member.stop();

const advice = error.message.split("`")[1];
for (const [step, total] of [[10, 11], [100, 111], [1000, 1111]]) {
  member = await edit(step, advice);
  assert.equal(await member.commands.add(), total);
}
await member.stop();
await vite.close();
