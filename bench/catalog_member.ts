/**
 * A host with a catalog of counters, for `groups.ts`.
 *
 * @module
 */
import { defineMachine, RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import type { Place, Served } from "./member_process.ts";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { increment: { run: (state) => ++state.total } },
});

/** With `staysAwake`, the groups never quiesce. Otherwise, they use the defaults. */
export async function startCatalogMember(
  { directory, id, members }: Place,
  { groups, staysAwake }: { groups: number; staysAwake: boolean },
): Promise<Served> {
  const host = await RaftHost.start({
    deployment: "bench",
    address: members[id - 1] ?? "",
    storage: new WalStorage({ directory }),
    transport: new TcpTransport(),
  });
  const catalog = await startCatalog(host, {
    members,
    newMachine: () => newCounter(),
    groupOptions: () => staysAwake ? { tuning: { quiesceTicks: 0 } } : {},
  });
  const names = Array.from({ length: groups }, (_, at) => `group-${at}`);
  return {
    member: catalog.member,
    actions: {
      async create(): Promise<void> {
        await Promise.all(names.map(async (name) => {
          const counter = await catalog.create(name, { timeoutMs: 60_000 });
          await counter.commands.increment();
        }));
      },
      leading: () =>
        names.filter((name) => catalog.get(name)?.status().role === "leader"),
    },
  };
}
