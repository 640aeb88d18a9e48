/** Tests what slow statements and slow callbacks may hold up, with real threads. */
import { assertEquals, assertNotEquals } from "@std/assert";
import { describe, it } from "node:test";
import { type Database, openDatabase } from "@balsa/raft/sqlite";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { Gate } from "../../support/sqlite_setup.ts";
import { sleep } from "../../support/waiting.ts";
import { alone, assertValues, openThree } from "./members.ts";

const TABLE = `CREATE TABLE t (id INTEGER PRIMARY KEY, n);
  INSERT INTO t VALUES (1, 0), (2, 0)`;
const COUNT_UP = "UPDATE t SET n = n + 1";
const LOOKUP = "SELECT n FROM t WHERE id = 1";
const VALUES = "SELECT n FROM t";
const tuning = { tickMs: 10 };
/** Exceeds the longest election timeout of `tuning`. */
const ELECTION_MS = 500;
const TWO_TURNS_MS = 2_000;

function termsOf(all: readonly Database[]): unknown[] {
  return all.map((db) => db.group.status()).map((it) => [it.term, it.leader]);
}

describe("Slow SQL on the leader", () => {
  it("causes no election, and holds up no lookup", () =>
    withVirtualTime(async () => {
      const gate = new Gate();
      await using three = await openThree({ setup: gate.setup, tuning });
      const { all, leader } = three;
      await leader.exec(TABLE);
      await Promise.all(all.map((db) => db.group.barrier()));
      const terms = termsOf(all);
      const calls = {
        query: () => leader.all("SELECT hold('query')"),
        write: () => leader.run(`${COUNT_UP} + hold('write')`),
        migration: () => leader.migrate([`${COUNT_UP} + hold('migration')`]),
      };
      for (const [name, call] of Object.entries(calls)) {
        const before = await leader.get(LOOKUP);
        const held = call();
        await gate.reached(name);
        await sleep(ELECTION_MS);
        for (const db of all) assertEquals(await db.get(LOOKUP), before);
        gate.open(name);
        await held;
        assertEquals(termsOf(all), terms, name);
      }
      await assertValues(leader, [2, 2], VALUES);
    }, { realIo: true }));

  it("reads one version while all members write, and the next query a later one", () =>
    withVirtualTime(async () => {
      const gate = new Gate();
      await using three = await openThree({ setup: gate.setup, tuning });
      const { all, leader } = three;
      // The held query reads the page of the second row only afterward.
      await leader.exec(`${TABLE}; ALTER TABLE t ADD filler;
        UPDATE t SET filler = zeroblob(3000)`);
      const held = leader.all("SELECT n + hold('query') AS n FROM t");
      await gate.reached("query");
      for (const db of all) await db.run(COUNT_UP);
      assertEquals(await leader.get(LOOKUP), { n: 3 });
      const next = leader.all(VALUES);
      await leader.group.barrier();
      gate.open("query");
      assertEquals(await held, [{ n: 0 }, { n: 0 }]);
      assertEquals(await next, [{ n: 3 }, { n: 3 }]);
    }, { realIo: true }));
});

describe("A statement that outlasts its callers", () => {
  for (const end of ["timeout", "abort"]) {
    it(`loses its thread after their ${end}, and the member reads and writes again`, () =>
      withVirtualTime(async () => {
        const { setup } = new Gate();
        const limits = { timeoutMs: 200 };
        await using db = await openDatabase(alone({ limits, setup }));
        const patient = { timeoutMs: 60_000 };
        const findThreads = async () => {
          const { rows } = await db.run("SELECT thread()", [], patient);
          return [rows, await db.all("SELECT thread()", [], patient)];
        };
        await db.exec(TABLE, patient);
        const before = await findThreads();
        assertEquals(await findThreads(), before);
        const controller = new AbortController();
        const { signal } = controller;
        const wait = end === "abort" ? { signal, timeoutMs: 600_000 } : {};
        sleep(500).then(() => controller.abort({ code: "abort" }));
        const errors = await Promise.all([
          db.all("SELECT hold('query')", [], wait),
          db.run(`${COUNT_UP} + hold('write')`, [], wait),
        ].map((call) => call.catch(({ code }) => code)));
        assertEquals(errors, [end, end]);
        for (const [at, thread] of (await findThreads()).entries()) {
          assertNotEquals(thread, before[at]);
        }
        await db.run("UPDATE t SET n = n + 10", [], patient);
        assertEquals(await db.all(VALUES, [], patient), [{ n: 10 }, { n: 10 }]);
      }, { realIo: true }));
  }
});

describe("A callback that outlasts a turn", () => {
  async function runBesideWriters(role: "leader" | "follower"): Promise<void> {
    await using three = await openThree({ tuning });
    await three.leader.exec(TABLE);
    const writes: Promise<unknown>[] = [];
    let runCount = 0;
    await three[role].transaction(async (tx) => {
      await tx.run("UPDATE t SET n = 10");
      if (++runCount > 1) return;
      for (const db of three.all.filter((it) => it !== three[role])) {
        writes.push(db.transaction((it) => it.run(COUNT_UP)), db.run(COUNT_UP));
      }
      await sleep(TWO_TURNS_MS);
    });
    await Promise.all(writes);
    assertEquals(runCount, 1, role);
    assertEquals(await three.leader.get(LOOKUP), { n: 14 });
  }

  it("runs once beside other writers, on the leader and on a follower", () =>
    withVirtualTime(async () => {
      await Promise.all([
        runBesideWriters("leader"),
        runBesideWriters("follower"),
      ]);
    }, { realIo: true }));

  it("loses the turn if its member is cut off, and runs again afterward", () =>
    withVirtualTime(async () => {
      await using three = await openThree({ tuning });
      const { follower, leader, network } = three;
      await leader.exec(TABLE);
      const seen: unknown[] = [];
      await follower.transaction(async (tx) => {
        seen.push(await tx.get(LOOKUP));
        await tx.run("UPDATE t SET n = n + 10");
        if (seen.length > 1) return;
        three.cutOff(follower);
        await leader.run(COUNT_UP);
        network.heal();
      });
      assertEquals(seen, [{ n: 0 }, { n: 1 }]);
      assertEquals(await leader.get(LOOKUP), { n: 11 });
    }, { realIo: true }));
});
