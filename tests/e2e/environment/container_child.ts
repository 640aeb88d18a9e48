/** Does one job in an imitated container, and prints the result. */
import process from "node:process";
import { RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { openDatabase } from "@balsa/raft/sqlite";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { StateMemory } from "../../../src/host/limits/state_memory.ts";
import { openSqliteKv } from "../../../storage/kv/sqlite.ts";

const [job = "", directory = ""] = process.argv.slice(2);

/** All data exceeds SQLite's cache, so that it needs temporary files. */
const JOBS: Record<string, () => unknown> = {
  quota: () => Math.round(new StateMemory().maxBytes / 2 ** 20),
  async catalogQuota() {
    await using host = await RaftHost.start({
      deployment: "test",
      address: "a:1",
      storage: new WalStorage({ directory }),
      transport: new MemoryNetwork().transport(),
      log: false,
    });
    const newMachine = () => new KvMachine();
    const catalog = await startCatalog(host, { members: ["a:1"], newMachine });
    return Math.round(catalog.member.status().maxStateBytes / 2 ** 20);
  },
  space: () => new WalStorage({ directory }).space()?.totalBytes,
  async storage() {
    const kv = await openSqliteKv({ path: `${directory}/raft.db` });
    const key = Uint8Array.of(1);
    await kv.commit([{ type: "set", key, value: new Uint8Array(24 << 20) }]);
    await kv.purge?.();
    const value = await kv.get(key);
    await kv.close();
    return value?.length;
  },
  async database() {
    const transport = new MemoryNetwork().transport();
    const member = { id: 1, members: ["a:1"], directory, transport };
    const limits = { timeoutMs: 60_000 };
    await using db = await openDatabase({ ...member, limits, log: false });
    await db.exec(`CREATE TABLE t (v NOT NULL);
      WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)
      INSERT INTO t SELECT randomblob(1000) FROM n`);
    await db.exec("UPDATE t SET v = v || 1; UPDATE t SET v = v || 2");
    await db.group.purge();
    return (await db.all("SELECT v FROM t ORDER BY v")).length;
  },
};

process.stdout.write(`${await JOBS[job]?.()}`);
