/** The worker of the tests. Its logs are on disk. */
import { runWorker } from "../../../src/workers/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { machines } from "./machines.ts";

runWorker({
  machines,
  storage: (worker, directory: string) =>
    new WalStorage({ directory: `${directory}/${worker}` }),
  transport: () => new TcpTransport({ listen: false }),
});
