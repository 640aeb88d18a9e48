/**
 * A worker of the app in `workers.ts`.
 *
 * @module
 */
import { join } from "node:path";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { runWorker } from "../../../../src/workers/mod.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { newNotes } from "./notes.ts";

runWorker({
  machines: { notes: newNotes },
  storage: (worker, root: string) =>
    new WalStorage({ directory: join(root, `${worker}`) }),
  transport: () => new MemoryNetwork().transport(),
});
