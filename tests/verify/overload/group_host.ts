/**
 * A host with a catalog, which writes to its groups on request. Its arguments are
 * its directory, its address and the addresses of all hosts.
 *
 * @module
 */
import process from "node:process";
import { defineMachine, isRaftError, RaftHost } from "../../../mod.ts";
import { startCatalog } from "../../../src/catalog/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { present } from "../../support/present.ts";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { increment: { run: (state) => ++state.total } },
});

const [directory = "", address = "", ...members] = process.argv.slice(2);
const host = await RaftHost.start({
  deployment: "overload",
  address,
  storage: new WalStorage({ directory }),
  transport: new TcpTransport(),
});
const catalog = await startCatalog(host, {
  members,
  newMachine: () => newCounter(),
});
await catalog.ready;

/** Returns the group's total, or the code of the error. */
async function write(name: string): Promise<number | string> {
  try {
    const member = present(catalog.get(name) ?? await catalog.open(name));
    return await member.commands.increment();
  } catch (error) {
    return isRaftError(error) ? error.code : `${error}`;
  }
}

await serveCalls(async (method, [name]) => {
  if (method === "write") return await write(`${name}`);
  if (method === "create") return void await catalog.create(`${name}`);
  const all = catalog.list().map(({ name }) => catalog.get(name)?.status());
  return all.reduce((terms, status) => terms + (status?.term ?? 0), 0);
});
// The supervisor is gone.
process.exit(0);
