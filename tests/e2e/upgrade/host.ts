/**
 * A host with a catalog, which runs on this release and on its successor. The
 * imports are relative, so that a copy of this file uses the copied library.
 *
 * @module
 */
import process from "node:process";
import { RaftHost } from "../../../mod.ts";
import { startCatalog } from "../../../src/catalog/mod.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { exitWithError, shutDownOnSignal } from "../../../src/member/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { present } from "../../support/present.ts";

export type Calls = typeof calls;

const [directory = "", address = "", ...members] = process.argv.slice(2);
/** The additions that the successor has received. */
const arrived = new Set<string>();
Object.assign(globalThis, { arrived });

const host = await RaftHost.start({
  deployment: "upgrade",
  address,
  storage: new WalStorage({ directory }),
  transport: new TcpTransport(),
}).catch(exitWithError);
shutDownOnSignal(host, { drainMs: 0 });
const catalog = await startCatalog(host, {
  members,
  newMachine: () => new KvMachine(),
}).catch(exitWithError);

const open = async (name: string) => present(await catalog.open(name));
const openAny = (name: string | null) => name ? open(name) : catalog.member;

const calls = {
  ready: () => catalog.ready,
  create: (name: string) => catalog.create(name).then(() => {}),
  async put(name: string, key: string) {
    const value = new Uint8Array(1);
    await (await open(name)).session().propose({ type: "put", key, value });
  },
  async keys(name: string) {
    const member = await open(name);
    const keys: string[] = [];
    for (let count = -1; count < keys.length;) {
      count = keys.length;
      const after = keys.at(-1) ?? "";
      const answer = await member.read({ type: "list", prefix: "", after });
      if (answer.type === "list") {
        keys.push(...answer.items.map(({ key }) => key));
      }
    }
    return keys;
  },
  /** Without a name, leads the catalog's own group. */
  async lead(name: string | null) {
    const member = await openAny(name);
    await member.transferLeadership(member.id);
  },
  stopped: (name: string) => catalog.get(name)?.status().stopped?.code,
  ask: (address: string) => host.request(address, "balsa.catalog.load", null),

  // The remaining calls need the successor.
  arrived: () => [...arrived].sort(),
  becomeCareless: () => void Object.assign(globalThis, { isCareless: true }),
  pin: async (name: string) =>
    await (await open(name) as unknown as { pin(): Promise<void> }).pin(),
  archive: (name: string) =>
    (catalog as unknown as { archive(name: string): Promise<void> })
      .archive(name),
};
await serveCalls((name, args) => Reflect.get(calls, name)(...args));
process.exit(0);
