/** A worker thread that runs the machines for `threads_test.ts`. */
import { runWorker } from "../../../src/workers/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { newQueue } from "../../support/e2e/machines/queue.ts";
import { newShop } from "../../support/machines/shop.ts";

runWorker({
  machines: { queue: newQueue, shop: newShop },
  storage: (worker, directory: string) =>
    new WalStorage({ directory: `${directory}/${worker}` }),
  transport: () => new TcpTransport({ listen: false }),
});
