/**
 * Opens the log in a directory, prints `open`, and keeps the log open until the
 * process is killed. With the argument `write`, it writes an entry before it
 * prints `open`. With `more`, it then keeps writing entries, and prints the
 * index of each one. With `child`, it starts a child process that outlives it.
 * With `noExpiry`, it never takes a lock whose holder may be alive.
 */
import { spawn } from "node:child_process";
import process from "node:process";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { lockDirectory } from "../../../storage/node/lock.ts";
import { nodeFileSystem } from "../../../storage/node/file_system.ts";
import { createWal } from "../../../storage/wal/wal.ts";

const [directory = "", ...words] = process.argv.slice(2);
const expiryMs = words.includes("noExpiry") ? Infinity : 200;
const timing = { renewMs: 20, trustMs: 100, expiryMs };
const lock = (path: string) => lockDirectory(path, timing);
const storage = createWal({
  directory,
  segmentBytes: 4096,
  fileSystem: { ...nodeFileSystem(), lock },
});
try {
  const { groups: [found] } = await storage.open({ deployment: "suite" });
  if (words.includes("write")) {
    const conf = { ...EMPTY_CONF, voters: [1] };
    const create = { id: 1, snapshot: { index: 0, term: 0, conf } };
    const entry = { type: "noop", term: 1, index: 1 } as const;
    await storage.write([{ group: 1, create, entries: [entry] }]);
  }
  const last = found?.lastIndex ?? 1;
  if (words.includes("child")) spawn("sleep", ["20"], { stdio: "ignore" });
  process.stdout.write(`open ${process.pid} at ${last}\n`);
  for (let index = last + 1; words.includes("more"); index++) {
    const entry = { type: "noop", term: 1, index } as const;
    await storage.write([{ group: 1, entries: [entry] }]);
    process.stdout.write(`wrote ${index}\n`);
  }
  setInterval(() => {}, 1000);
} catch (error) {
  process.stdout.write(`${error}\n`);
}
