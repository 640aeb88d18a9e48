// A hundred counters, each in a group of its own, on three hosts in one
// process. Their data is in ./groups-data.
import { defineMachine, RaftHost } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import * as z from "zod";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
});

const GROUPS = 100;
const members = [1, 2, 3].map((id) => ({
  id,
  address: `127.0.0.1:${7010 + id}`,
}));

// The groups of a host share its connections and its log.
const hosts = await Promise.all(
  members.map(({ id, address }) =>
    RaftHost.start({
      deployment: "groups",
      address,
      storage: new WalStorage({ directory: `groups-data/${id}` }),
      transport: new TcpTransport(),
    })
  ),
);
const counters = await Promise.all(
  Array.from({ length: GROUPS }, async (_, at) => {
    const options = { group: at + 1, members, tuning: { quiesceTicks: 20 } };
    const [first] = await Promise.all(
      hosts.map((host, i) =>
        host.startGroup({ ...options, id: i + 1, machine: newCounter() })
      ),
    );
    return first;
  }),
);

// Each group has its own leader and its own log. An idle group sends nothing.
const totals = await Promise.all(
  counters.map((counter, at) => counter?.commands.add(at)),
);
console.log(`${totals.length} counters, the last one is at ${totals.at(-1)}`);
await Promise.all(hosts.map((host) => host.stop()));
