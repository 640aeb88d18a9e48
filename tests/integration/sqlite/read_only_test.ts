/** Tests transactions with `readOnly`. */
import { assertEquals, assertRejects } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { SqlError, type Transaction } from "@balsa/raft/sqlite";
import { startVirtualTime } from "../../support/host/virtual_time.ts";
import { until } from "../../support/waiting.ts";
import { openThree } from "./members.ts";

const READ_ONLY = { readOnly: true };
const COUNT_UP = "UPDATE t SET n = n + 1";

async function read(handle: Transaction): Promise<number> {
  return Number((await handle.get("SELECT n FROM t WHERE rowid = 1"))?.["n"]);
}

describe("A read-only transaction", () => {
  let three: Awaited<ReturnType<typeof openThree>>;
  let stopTime: () => void;
  before(async () => {
    stopTime = startVirtualTime({ realIo: true });
    // State checks and the members' registrations would also add log entries.
    three = await openThree({ tuning: { stateCheckMs: 0 } });
    await until(() => three.leader.group.status().conf.storageIds.length === 3);
    await three.leader.exec("CREATE TABLE t AS SELECT 0 AS n");
  });
  after(() => three[Symbol.asyncDispose]().finally(stopTime));

  it("adds no log entry, and runs during another member's turn", async () => {
    const { all, follower, leader } = three;
    const expected = await read(leader);
    for (const holder of [leader, follower]) {
      await holder.transaction(async (tx) => {
        await tx.run(`${COUNT_UP} - 1`);
        await leader.group.barrier();
        const { lastIndex } = leader.group.status();
        for (const db of all.filter((it) => it !== holder)) {
          assertEquals(await db.transaction(read, READ_ONLY), expected);
        }
        assertEquals(leader.group.status().lastIndex, lastIndex);
      }, { retry: false });
    }
  });

  it("sees every acknowledged write, and fails without a quorum", async () => {
    const { all, follower, leader, network } = three;
    let expected = await read(leader);
    for (const writer of all) {
      for (const db of all) {
        await writer.run(COUNT_UP);
        assertEquals(await db.transaction(read, READ_ONLY), ++expected);
      }
    }
    three.cutOff(follower);
    await leader.run(COUNT_UP);
    await assertRejects(
      () => follower.transaction(read, { ...READ_ONLY, timeoutMs: 100 }),
      RaftError,
    );
    network.heal();
    assertEquals(await follower.transaction(read, READ_ONLY), expected + 1);
  });

  it("runs once on one version while the other members write", async () => {
    for (const db of [three.leader, three.follower]) {
      const expected = await read(db);
      const seen: number[] = [];
      await db.transaction(async (tx) => {
        for (const other of three.all.filter((it) => it !== db)) {
          await other.run(COUNT_UP);
          seen.push(await read(tx));
        }
      }, READ_ONLY);
      assertEquals(seen, [expected, expected]);
      assertEquals(await db.transaction(read, READ_ONLY), expected + 2);
    }
  });

  it("refuses writes, even nested or prepared earlier, but not those after it", async () => {
    const db = three.leader;
    await db.transaction((tx) => tx.run(COUNT_UP));
    const expected = await read(db);
    for (const sql of [COUNT_UP, "DROP TABLE t", "PRAGMA user_version = 1"]) {
      const write = (tx: Transaction) => tx.run(sql);
      for (const call of [write, (tx: Transaction) => tx.transaction(write)]) {
        await assertRejects(
          () => db.transaction(call, READ_ONLY),
          SqlError,
          "Remove readOnly",
        );
      }
    }
    await assertRejects(
      () => db.transaction((tx) => tx.run("PRAGMA query_only = 0"), READ_ONLY),
      SqlError,
    );
    await db.run(COUNT_UP);
    assertEquals(await read(db), expected + 1);
  });

  it("can contain a transaction, but cannot be part of one", async () => {
    const db = three.follower;
    const nested = await db.transaction(
      (tx) => tx.transaction(read),
      READ_ONLY,
    );
    assertEquals(nested, await read(db));
    for (const readOnly of [false, true]) {
      const change = (tx: Transaction) =>
        tx.transaction(read, { readOnly: !readOnly });
      await assertRejects(
        () => db.transaction(change, { readOnly }),
        TypeError,
        "outermost",
      );
    }
  });
});
