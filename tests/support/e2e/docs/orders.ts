/** The example service of the runbooks. operator.sh starts it. */
import process from "node:process";
import { json } from "node:stream/consumers";
import { crc32 } from "node:zlib";
import {
  type CommittedCommand,
  parseListenAddress,
  runAutopilot,
  type SnapshotSource,
  type StateMachine,
  type Storage,
} from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import {
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { KvStorage, openDenoKv, openSqliteKv } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { Hono } from "hono";
import * as z from "zod";

const env = z.object({
  RAFT_ADDRESS: z.string(),
  HTTP_URL: z.url(),
  MEMBERS: z.string(),
  DATA_DIRECTORY: z.string(),
  STORAGE: z.enum(["wal", "sqlite", "deno-kv"]).default("wal"),
  ADMIN_TOKEN: z.string(),
  DEPLOYMENT: z.string().default("orders"),
  MOVED: z.stringbool().optional(),
  JOIN: z.stringbool().optional(),
  JOIN_AS: z.coerce.number().optional(),
  SNAPSHOT_ENTRIES: z.coerce.number().optional(),
  AUTOPILOT: z.stringbool().optional(),
  // How this process mishandles the order "poison".
  BUG: z.enum(["throw", "diverge"]).optional(),
}).parse(process.env);

/** A class, because `defineMachine` rules out the bugs that a runbook covers. */
class Orders implements StateMachine<string, number, number, string> {
  readonly command = z.string();
  #items: string[] = [];

  apply(entries: readonly CommittedCommand<string>[]): number[] {
    return entries.map(({ command }) => {
      const bug = command === "poison" ? env.BUG : undefined;
      if (bug === "throw") throw new TypeError("not on the menu");
      return this.#items.push(bug === "diverge" ? "water" : command);
    });
  }

  query(id: number): string {
    return this.#items[id - 1] ?? "";
  }

  checksum(): number {
    return crc32(JSON.stringify(this.#items));
  }

  snapshot(): SnapshotSource {
    const state = new Blob([JSON.stringify(this.#items)]);
    return { chunks: () => state.stream() };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.#items = z.array(z.string()).parse(await json(chunks));
  }
}

/** Names a database as the key-value example does. */
function openStorage(directory: string): Storage {
  if (env.STORAGE === "wal") return new WalStorage({ directory });
  const path = `${directory}/${env.STORAGE}.db`;
  return new KvStorage({
    open: () =>
      env.STORAGE === "sqlite" ? openSqliteKv({ path }) : openDenoKv(path),
  });
}

// Standard input closes when the test ends, even if it crashes.
process.stdin.on("end", () => process.exit()).resume();

const listed = env.MEMBERS.split(",");
const members = env.MEMBERS.includes("=")
  ? listed.map((entry) => entry.split("=")).map(([id, address = ""]) => ({
    id: Number(id),
    address,
  }))
  : listed;
const member = await startMember({
  address: env.RAFT_ADDRESS,
  ...env.JOIN_AS === undefined
    ? { members, join: env.JOIN }
    : { id: env.JOIN_AS, join: true },
  deployment: env.DEPLOYMENT,
  ...env.STORAGE === "wal"
    ? { directory: env.DATA_DIRECTORY }
    : { storage: openStorage(env.DATA_DIRECTORY) },
  machine: new Orders(),
  recovery: { moved: env.MOVED },
  snapshots: { entries: env.SNAPSHOT_ENTRIES },
}).catch(exitWithError);
if (env.AUTOPILOT) {
  void runAutopilot(member, { voters: 3, goneMs: 10_000, dryRun: true });
}

const app = new Hono();
app.route("/admin", adminApp(member, { token: env.ADMIN_TOKEN }));
app.post(
  "/orders",
  async (c) => c.json(await member.propose(await c.req.text())),
);
app.get(
  "/orders/:id",
  async (c) => c.text(await member.read(Number(c.req.param("id")))),
);

const { hostname, port } = parseListenAddress(env.HTTP_URL);
const server = Deno.serve({ hostname, port }, app.fetch);
shutDownOnSignal(member, { close: () => server.shutdown(), drainMs: 0 });
console.log("ready");
