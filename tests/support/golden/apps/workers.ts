/**
 * The app with a `WorkerHost`: three groups in the storages of two threads.
 *
 * @module
 */
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import { assertEquals } from "@std/assert";
import { combineBackups } from "@balsa/raft";
import { restore } from "@balsa/raft/recovery";
import { MemoryNetwork } from "@balsa/raft/testing";
import { WorkerHost } from "@balsa/raft/workers";
import { present } from "../../present.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import { MEMBER } from "../sample.ts";
import { type App, DEPLOYMENT, RESTORED, type Running } from "./app.ts";
import { type newNotes, ONCE } from "./notes.ts";

const GROUPS = [1, 2, 3];

export const WORKERS: App = {
  name: "workers",
  open: (directory) => start(directory, DEPLOYMENT),
  async restore(file) {
    const root = temporaryDirectory();
    const { id, members } = MEMBER;
    const directory = join(root, "0");
    await restore({ deployment: RESTORED, directory, file, id, members });
    return await start(root, RESTORED);
  },
};

async function start(root: string, deployment: string): Promise<Running> {
  await using stack = new AsyncDisposableStack();
  const host = stack.use(
    await WorkerHost.start<{ notes: typeof newNotes }>({
      deployment,
      address: "a:1",
      workers: 2,
      newWorker: () => new Worker(new URL("./thread.ts", import.meta.url)),
      transport: new MemoryNetwork().transport(),
      data: root,
      log: false,
    }),
  );
  const groups = await Promise.all(GROUPS.map(async (group) => {
    const member = await host.startGroup({
      ...MEMBER,
      group,
      machine: "notes",
    });
    await member.commands.remind(`group ${group}`, ONCE);
    return member;
  }));
  const each = <T>(call: (group: typeof groups[number]) => Promise<T>) =>
    Promise.all(groups.map(call));
  stack.move();
  let calls = 0;
  return {
    add: (name, text) =>
      present(groups[calls++ % groups.length]).commands.add([name, text]),
    async read() {
      const notes = await each(({ queries }) => queries.notes());
      // The first rows tell the groups apart.
      const owners = notes.map((rows) =>
        rows.map(([name]) => name).filter((name) => name.startsWith("snapshot"))
      );
      const timers = await each(({ queries }) => queries.timers());
      return { rows: notes.flat(), facts: { owners, timers } };
    },
    async advance() {
      const wereSet = await each(({ commands }) => commands.cancel(null));
      assertEquals(wereSet, GROUPS.map(() => [true]));
    },
    snapshot: () => each((group) => group.snapshot()),
    async backUp(file) {
      const backups = await each((group) => group.backup());
      await writeFile(file, combineBackups(backups).chunks());
    },
    [Symbol.asyncDispose]: () => host.stop(),
  };
}
