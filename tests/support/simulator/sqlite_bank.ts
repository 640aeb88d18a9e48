/**
 * The workload of the scenario `sqlite`, and the check of its history. Every write
 * appends a row to a ledger, so the final ledger is the serial order, and the check
 * needs no search. No constraint stops a write from being applied twice.
 *
 * @module
 */
import type { Database } from "../../../src/sqlite/mod.ts";
import { fail } from "../../../src/simulator/base/violation.ts";

export const BALANCES: readonly number[] = [100, 100, 100, 100];

export const SCHEMA = `
  CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0));
  CREATE TABLE ledger (position INTEGER PRIMARY KEY, id, balances);
  CREATE TABLE ballast (id INTEGER PRIMARY KEY, content);
  CREATE VIEW bank AS
    SELECT group_concat(balance ORDER BY id) AS balances FROM accounts;
  INSERT INTO accounts VALUES ${BALANCES.map((sum, id) => `(${id}, ${sum})`)};
  INSERT INTO ledger SELECT 0, 0, balances FROM bank;`;

const APPEND =
  "INSERT INTO ledger (id, balances) SELECT ?, balances FROM bank RETURNING *";
const ADD = "UPDATE accounts SET balance = balance + ? WHERE id = ?";
const LATEST =
  "SELECT position, id, bank.balances FROM ledger, bank ORDER BY 1 DESC LIMIT 1";

/** A row of the ledger: a call, and the balances after it. */
export interface Entry {
  readonly position: number;
  readonly id: number;
  readonly balances: string;
}

/** One call of a client. Ids count from 1, in the order of invocation. */
export interface Call {
  readonly id: number;
  readonly kind: Kind;
  readonly from: number;
  readonly to: number;
  readonly amount: number;
  /** The highest position that any call had returned before this one began. */
  readonly floor: number;
  outcome: "ok" | "overdrawn" | "notAppended" | "unknown";
  result?: Entry | undefined;
  /** The id of the newest call when this one returned. */
  newestId?: number;
}

export type Kind = (typeof KINDS)[number];

const TRANSFERS = ["batch", "transaction", "once"] as const;
const WRITES = [...TRANSFERS, "insert", "grow", "shrink", "index"] as const;
export const KINDS = [
  ...WRITES,
  "read",
  "readInTransaction",
  "vacuum",
] as const;

/** Makes a call, and returns the entry that it has written or read. */
export async function perform(
  db: Database,
  { amount, from, id, kind, to }: Call,
  wait: { timeoutMs: number; signal: AbortSignal },
  think: () => Promise<void>,
): Promise<unknown> {
  const batch = async (...statements: [string, (number | string)[]][]) =>
    (await db.batch([...statements, [APPEND, [id]]], wait)).at(-1)?.rows[0];
  switch (kind) {
    case "batch":
      // The credit comes first, so an overdraft has something to roll back.
      return await batch([ADD, [amount, to]], [ADD, [-amount, from]]);
    case "transaction":
    case "once":
      return await db.transaction(async (tx) => {
        const rows = await tx.all("SELECT balance FROM accounts ORDER BY id");
        for (const [account, sum] of [[to, amount], [from, -amount]] as const) {
          const balance = Number(rows[account]?.balance) + sum;
          await tx.run("REPLACE INTO accounts VALUES (?, ?)", [
            account,
            balance,
          ]);
          await think();
        }
        return (await tx.transaction((it) => it.run(APPEND, [id]))).rows[0];
      }, { ...wait, retry: kind === "transaction" });
    case "insert":
      return (await db.run(APPEND, [id], wait)).rows[0];
    case "grow":
      return await batch([
        "REPLACE INTO ballast VALUES (?, ?)",
        [from, `${id} `.repeat(amount * 40)],
      ]);
    case "shrink":
      return await batch(["DELETE FROM ballast WHERE id <> ?", [from]]);
    case "index":
      return await batch([
        id % 2 === 0
          ? "CREATE INDEX IF NOT EXISTS by_id ON ledger (id, balances)"
          : "DROP INDEX IF EXISTS by_id",
        [],
      ]);
    case "read":
      return await db.get(LATEST, [], wait);
    case "readInTransaction":
      return await db.transaction((tx) => tx.get(LATEST), wait);
    case "vacuum":
      return await db.vacuum(wait);
  }
}

/** @throws {Violation} Unless the ledger explains the outcome of every call. */
export function checkHistory(
  calls: readonly Call[],
  ledger: readonly Entry[],
): void {
  const show = JSON.stringify;
  const applied = new Set<Call>();
  let balances = BALANCES;
  for (const entry of ledger.slice(1)) {
    const call = calls[entry.id - 1];
    const about = `The ledger has ${show(entry)} for ${show(call)}`;
    if (call?.outcome !== "ok" && call?.outcome !== "unknown") {
      fail("exactlyOnce", `${about}, which was refused`);
    }
    if (applied.has(call)) fail("exactlyOnce", `${about} a second time`);
    applied.add(call);
    if (entry.position <= call.floor) {
      fail("linearizability", `${about}, before a call that had returned`);
    }
    const { amount, from, kind, to } = call;
    if (TRANSFERS.some((one) => one === kind)) {
      balances = balances.map((sum, id) =>
        sum + (id === to ? amount : id === from ? -amount : 0)
      );
    }
    // Transfers keep the total, so this also checks that it is constant.
    if (entry.balances !== balances.join()) {
      fail("invariant", `${about}, expected the balances ${balances}`);
    }
  }
  for (const call of calls) {
    const { floor, id, kind, outcome, result } = call;
    if (outcome === "overdrawn" && !couldOverdraw(call, ledger)) {
      fail("linearizability", `The balance always covered ${show(call)}`);
    }
    if (outcome !== "ok" || kind === "vacuum") continue;
    const entry = WRITES.some((one) => one === kind)
      ? ledger.find((one) => one.id === id)
      : result && ledger[result.position];
    const about = `The ledger has ${show(entry)} for ${show(call)}`;
    if (!entry || show(entry) !== show(result)) {
      fail("acknowledgedDurable", about);
    }
    if (entry.position < floor) {
      fail("linearizability", `${about}: it is stale`);
    }
  }
}

/** Returns true if the balance was too low in a state that the call could see. */
function couldOverdraw(
  { amount, floor, from, newestId = 0 }: Call,
  ledger: readonly Entry[],
): boolean {
  for (const { balances, id } of ledger.slice(floor)) {
    if (id > newestId) break;
    if (Number(balances.split(",")[from]) < amount) return true;
  }
  return false;
}
