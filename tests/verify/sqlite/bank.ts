/**
 * Clients that transfer money, and the check of what they were told. The ledger
 * has no unique reference, so that a doubled transfer shows up instead of failing.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { present } from "../../support/present.ts";
import type { Draw } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";
import type { CallError } from "../../support/e2e/rpc.ts";
import type { SqliteProcessCluster } from "../../support/e2e/sqlite/cluster.ts";
import type { Order } from "../../support/e2e/sqlite/member.ts";

const OPENING = [100, 100, 100, 100, 100, 100];
export const SCHEMA = `
  CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0));
  CREATE TABLE ledger (position INTEGER PRIMARY KEY, ref, source, target, amount);
  CREATE INDEX statements ON ledger (source, amount);
  INSERT INTO accounts SELECT key, value FROM json_each('[${OPENING}]')`;
const ADD =
  "UPDATE accounts SET balance = balance + ? WHERE id = ? RETURNING *";
const AUDIT =
  "SELECT balance, (SELECT max(position) FROM ledger) AS position FROM accounts ORDER BY id";

const UNAVAILABLE: readonly unknown[] = ["noLeader", "overloaded", "timeout"];

export const KINDS = ["batch", "transaction", "read"] as const;

interface Call {
  readonly member: number;
  readonly kind: typeof KINDS[number];
  readonly order: Order;
  /** The highest position that any client had seen before this call. */
  readonly after: number;
  /** Number of calls that had begun when this one ended. */
  begun?: number;
  outcome?: string;
  position?: number;
  /** The source's balance after a transfer, or all balances for a read. */
  balance?: unknown;
}

export class Bank {
  /** In the order of their start. The index is the reference in the ledger. */
  readonly calls: Call[] = [];
  readonly #cluster: SqliteProcessCluster;
  readonly #draw: Draw;
  #seen = 0;

  constructor(cluster: SqliteProcessCluster, draw: Draw) {
    this.#cluster = cluster;
    this.#draw = draw;
  }

  /** Makes one call, and records its outcome. */
  async call(member: number, kind: Call["kind"]): Promise<void> {
    const draw = this.#draw;
    const source = draw(OPENING.length);
    const target = (source + 1 + draw(OPENING.length - 1)) % OPENING.length;
    const order: Order = [this.calls.length, source, target, 1 + draw(40)];
    const call: Call = { member, kind, order, after: this.#seen };
    this.calls.push(call);
    try {
      // Short deadlines end calls at every stage. Long ones outlast the faults.
      const timeoutMs = 1 + draw(present([40, 1_000, 10_000][draw(3)]));
      const result = await this.#send(call, timeoutMs);
      Object.assign(call, result, { outcome: "ok" });
      this.#seen = Math.max(this.#seen, result.position);
    } catch (error) {
      const { code, outcome } = error as CallError;
      if (code === "SQLITE_CONSTRAINT") call.outcome = "overdrawn";
      else if (code === "killed") call.outcome = "killed";
      else if (!UNAVAILABLE.includes(code)) throw error;
      else call.outcome = kind === "read" ? "timeout" : present(outcome);
    }
    call.begun = this.calls.length;
    await sleep(call.outcome === "killed" ? 200 : draw(20));
  }

  /** Asserts that the ledger explains the outcome of every call. */
  async check(member: number): Promise<void> {
    const db = this.#cluster.member(member);
    const states = [OPENING];
    const positions = new Map<number, number>();
    for (
      const { position, ...row } of await db.all(
        "SELECT * FROM ledger ORDER BY 1",
      )
    ) {
      const { order } = present(this.calls[Number(row["ref"])]);
      const [ref, source, target, amount] = order;
      assertEquals(
        [position, ...Object.values(row)],
        [states.length, ...order],
      );
      assert(!positions.has(ref), `Transfer ${ref} was applied twice`);
      positions.set(ref, states.length);
      states.push(
        present(states.at(-1)).map((balance, id) =>
          balance + (id === target ? amount : id === source ? -amount : 0)
        ),
      );
    }
    assertEquals(
      (await db.all(AUDIT)).map((it) => it["balance"]),
      states.at(-1),
    );
    for (const call of this.calls) {
      const { after, kind, order: [ref, source, , amount], outcome } = call;
      const position = positions.get(ref);
      const text = `${JSON.stringify(call)} is at ${position} in the ledger`;
      assert(position === undefined || position > after, text);
      if (outcome === "unknown" || outcome === "killed") continue;
      if (outcome !== "ok") assertEquals(position, undefined, text);
      else if (kind === "read") {
        assert(present(call.position) >= after, text);
        assertEquals(call.balance, states[present(call.position)], text);
      } else {
        assertEquals(call.position, position, text);
        assertEquals(call.balance, states[present(position)]?.[source], text);
      }
      if (outcome !== "overdrawn") continue;
      const later = positions.entries().find(([it]) =>
        it >= present(call.begun)
      );
      const during = states.slice(after, later?.[1]);
      assert(during.some((state) => present(state[source]) < amount), text);
    }
  }

  async #send(
    { kind, member, order }: Call,
    timeoutMs: number,
  ): Promise<{ position: number; balance: unknown }> {
    const db = this.#cluster.member(member);
    if (kind === "transaction") return await db.transfer(order, timeoutMs);
    if (kind === "read") {
      const rows = await db.all(AUDIT, [], { timeoutMs });
      const balance = rows.map((row) => row["balance"]);
      return { position: Number(rows[0]?.["position"]), balance };
    }
    const [, source, target, amount] = order;
    // The debit comes last, so that an overdraft has something to roll back.
    const [entry, , debit] = await db.batch([
      ["INSERT INTO ledger VALUES (NULL, ?, ?, ?, ?)", order],
      [ADD, [amount, target]],
      [ADD, [-amount, source]],
    ], { timeoutMs });
    const balance = debit?.rows[0]?.["balance"];
    return { position: Number(entry?.lastInsertRowid), balance };
  }
}
