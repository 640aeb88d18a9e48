/**
 * The default program of `cluster.ts`, with the calls that need a callback.
 *
 * @module
 */
import { readdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Database } from "../../../../src/sqlite/mod.ts";
import { until } from "../../waiting.ts";
import { serve } from "./serve.ts";

export type Calls = ReturnType<typeof callsOf>;
export type Order = [
  ref: number,
  source: number,
  target: number,
  amount: number,
];

function callsOf(db: Database) {
  return {
    /** Writes balances that it has computed, so an outdated read loses money. */
    transfer: (order: Order, timeoutMs: number) =>
      db.transaction(async (tx) => {
        const [, source, target, amount] = order;
        const add = async (id: number, change: number) => {
          const row = await tx.get("SELECT * FROM accounts WHERE id = ?", [id]);
          const balance = Number(row?.["balance"]) + change;
          await tx.run("REPLACE INTO accounts VALUES (?, ?)", [id, balance]);
          return balance;
        };
        const balance = await add(source, -amount);
        await add(target, amount);
        const sql = "INSERT INTO ledger VALUES (NULL, ?, ?, ?, ?)";
        const { lastInsertRowid } = await tx.run(sql, order);
        return { position: Number(lastInsertRowid), balance };
      }, { timeoutMs }),
    /** Runs a statement in a transaction that lasts for `ms`. */
    runSlowly: (sql: string, ms: number) =>
      db.transaction(async (tx) => {
        await tx.run(sql);
        await sleep(ms);
      }),
    /** Runs a statement `count` times in each of `width` concurrent loops. */
    async repeat(sql: string, width: number, count: number) {
      await Promise.all(Array.from({ length: width }, async () => {
        for (let at = 0; at < count; at++) await db.run(sql);
      }));
    },
    /** Takes a snapshot as soon as the first part of a round has arrived. */
    async snapshotWhenStaged(cache: string) {
      const isStaged = () =>
        readdirSync(cache).some((it) => /^staged/.test(it));
      await until(isStaged, { everyMs: 1 });
      return await db.group.snapshot();
    },
  };
}

await serve(callsOf);
