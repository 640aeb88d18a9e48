/**
 * The workload of the scenario `sqlite`, and the check of its history. Every write
 * appends a row to a ledger, so the final ledger is the serial order, and the check
 * needs no search. No constraint stops a write from being applied twice.
 *
 * @module
 */
import type { Database, Transaction } from "../../../src/sqlite/mod.ts";
import { fail } from "../../../src/simulator/base/violation.ts";

export const BALANCES: readonly number[] = [100, 100, 100, 100];

/** Every row of the ledger has a seal, which no call reads. */
export const SEAL = "sealed";
export const BROKEN_SEAL = "se#led";

// The trigger removes the real time, which would make runs differ.
export const SCHEMA = `
  CREATE TRIGGER timeless AFTER INSERT ON balsa_migrations BEGIN
    UPDATE balsa_migrations SET applied_at = '2000-01-01 00:00:00';
  END;
  CREATE TABLE migrated (number);
  CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0));
  CREATE TABLE ledger (
    position INTEGER PRIMARY KEY, id, balances, seal DEFAULT '${SEAL}'
  );
  CREATE TABLE ballast (id INTEGER PRIMARY KEY, content);
  CREATE VIEW bank AS
    SELECT group_concat(balance ORDER BY id) AS balances FROM accounts;
  INSERT INTO accounts VALUES ${BALANCES.map((sum, id) => `(${id}, ${sum})`)};
  INSERT INTO ledger SELECT 0, 0, balances, '${SEAL}' FROM bank;`;

/** It copies the seals, so it would spread damage from blocks that it only reads. */
const migration = (number: number) => `
  DROP TABLE IF EXISTS archive;
  CREATE TABLE archive AS SELECT seal FROM ledger;
  INSERT INTO migrated VALUES (${number});`;

export const ENTRIES = "SELECT position, id, balances FROM ledger";
export const LOOKUP = `${ENTRIES} WHERE position = ?`;
const APPEND = `INSERT INTO ledger (id, balances) SELECT ?, balances FROM bank
  RETURNING position, id, balances`;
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
  /** How many migrations after the schema a call of `migrate` asks for. */
  readonly migrationCount: number;
  /** How often the callback of a transfer has started. */
  runCount: number;
  outcome: "ok" | "overdrawn" | "notAppended" | "unknown";
  result?: Entry | undefined;
  /** All rows of a range read, whose `result` is the last one. */
  rows?: Entry[];
  /** The id of the newest call when this one returned. */
  newestId?: number;
}

export type Kind = (typeof KINDS)[number];

const TRANSFERS = ["batch", "transaction", "once"] as const;
const WRITES = [...TRANSFERS, "insert", "grow", "shrink", "index"] as const;
export const KINDS = [
  ...WRITES,
  "read",
  "lookup",
  "range",
  "readInTransaction",
  "readOnly",
  "migrate",
  "vacuum",
] as const;

/** Makes a call, and returns the entry that it has written or read. */
export async function perform(
  db: Database,
  call: Call,
  wait: { timeoutMs: number; signal: AbortSignal },
  think: () => Promise<void>,
): Promise<unknown> {
  const { amount, floor, from, id, kind, to } = call;
  const batch = async (...statements: [string, (number | string)[]][]) =>
    (await db.batch([...statements, [APPEND, [id]]], wait)).at(-1)?.rows[0];
  switch (kind) {
    case "batch":
      // The credit comes first, so an overdraft has something to roll back.
      return await batch([ADD, [amount, to]], [ADD, [-amount, from]]);
    case "transaction":
    case "once":
      return await db.transaction(async (tx) => {
        call.runCount++;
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
    case "lookup":
      return await db.get(LOOKUP, [floor], wait);
    case "range":
      call.rows = await db.all(`${ENTRIES} WHERE position >= ?`, [floor], wait);
      return call.rows.at(-1);
    case "readInTransaction":
      return await db.transaction((tx) => tx.get(LATEST), wait);
    case "readOnly":
      return await db.transaction((tx) => readInPieces(tx, think), {
        ...wait,
        readOnly: true,
      });
    case "migrate":
      return await db.migrate(migrationsFor(call), wait);
    case "vacuum":
      return await db.vacuum(wait);
  }
}

/** The pieces form an entry of the ledger only if all come from one version. */
async function readInPieces(
  tx: Transaction,
  think: () => Promise<void>,
): Promise<unknown> {
  const position = (await tx.get(LATEST))?.position;
  await think();
  const balances = (await tx.get("SELECT balances FROM bank"))?.balances;
  await think();
  return { position, id: (await tx.get(LATEST))?.id, balances };
}

function migrationsFor({ migrationCount: length }: Call): string[] {
  return [SCHEMA, ...Array.from({ length }, (_, at) => migration(at + 1))];
}

/** @throws {Violation} If a migration is lost, or has run twice. */
export function checkMigrations(
  numbers: readonly unknown[],
  acknowledgedCount: number,
): void {
  const about = `The migrations [${numbers}] have run`;
  if (numbers.some((number, at) => number !== at + 1)) {
    fail("exactlyOnce", about);
  }
  if (numbers.length < acknowledgedCount) {
    fail("acknowledgedDurable", `${about}, expected ${acknowledgedCount}`);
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
    const { floor, id, kind, outcome, result, rows } = call;
    if (outcome === "overdrawn" && !couldOverdraw(call, ledger)) {
      fail("linearizability", `The balance always covered ${show(call)}`);
    }
    if (outcome !== "ok" || kind === "vacuum" || kind === "migrate") continue;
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
    if (rows && show(rows) !== show(ledger.slice(floor, entry.position + 1))) {
      fail("linearizability", `${about}: its range differs`);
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
