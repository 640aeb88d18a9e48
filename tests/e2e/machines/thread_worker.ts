/** A worker thread that runs the queue for `threads_test.ts`. */
import { runWorker } from "../../../src/workers/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { newQueue } from "../../support/e2e/machines/queue.ts";

runWorker({
  machines: { queue: newQueue },
  storage: (_, directory: string) => new WalStorage({ directory }),
  transport: () => new TcpTransport({ listen: false }),
});
