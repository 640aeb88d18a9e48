// A hundred counters, each in a group of its own, on three hosts in one
// process. Their data is in ./groups-data.
import { defineMachine, RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import * as z from "zod";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
});

const members = [1, 2, 3].map((server) => `127.0.0.1:${7010 + server}`);

// The groups of a host share its connections and its log.
const servers = await Promise.all(members.map(async (address, at) => {
  const host = await RaftHost.start({
    deployment: "groups",
    address,
    storage: new WalStorage({ directory: `groups-data/${at + 1}` }),
    transport: new TcpTransport(),
  });
  const catalog = await startCatalog(host, {
    members,
    newMachine: () => newCounter(),
  });
  return { host, catalog };
}));

// One host creates the groups, and all hosts run them.
const names = Array.from({ length: 100 }, (_, at) => `counter ${at}`);
// All 300 members share one thread here, so the calls wait for each other.
const timeoutMs = 60_000;
const options = { ifMissing: true, timeoutMs };
const counters = await Promise.all(
  names.map((name) => servers[0]?.catalog.create(name, options)),
);
const totals = await Promise.all(
  counters.map((counter, at) => counter?.commands.add(at, { timeoutMs })),
);
console.log(`${totals.length} counters, the last one is at ${totals.at(-1)}`);
await Promise.all(servers.map(({ host }) => host.stop()));
