/**
 * Clients that rewrite and read a large table, and check every response.
 *
 * The rows form ranges. A write gives all rows of one range its number as their
 * version, and adds that number to a ledger without a unique key, so that a
 * doubled write shows up instead of failing.
 *
 * @module
 */
import type { DatabaseSync } from "node:sqlite";
import { assert, assertEquals } from "@std/assert";
import type { CallError } from "../../../support/e2e/rpc.ts";
import type { SqliteProcessCluster } from "../../../support/e2e/sqlite/cluster.ts";
import { present } from "../../../support/present.ts";
import type { Draw } from "../../../support/random.ts";
import { sleep } from "../../../support/waiting.ts";
import type { Calls } from "./member.ts";

export type Cluster = SqliteProcessCluster<Calls>;

/** Four rows fill a page. */
const ROW_BYTES = 1_024;
const RANGE_ROWS = 128;
const RANGES_PER_INSERT = 16;
/** Leaves most of the processor to the writes, which set the length of a run. */
const READ_PAUSE_MS = 20;
const TIMEOUT_MS = 10_000;
const UNAVAILABLE: readonly unknown[] = ["noLeader", "overloaded", "timeout"];

/** Without `gap`, a vacuum would leave most pages where they are. */
const SCHEMA = `
  CREATE TABLE gap AS SELECT zeroblob(100000);
  CREATE TABLE items (id INTEGER PRIMARY KEY, version, body);
  CREATE TABLE ledger (version)`;
/** A body begins with its row's id and version. The rest is random. */
const bodyOf = (id: string, version: string) =>
  `printf('%09d%09d', ${id}, ${version}) || hex(randomblob(490))`;
const INSERT = `
  WITH RECURSIVE ids (id) AS (SELECT $from UNION ALL SELECT id + 1 FROM ids WHERE id < $to)
  INSERT INTO items SELECT id, 0, ${bodyOf("id", "0")} FROM ids`;
/** A write that arrives late must not replace a newer one. */
const UPDATE = `
  UPDATE items SET version = $version, body = ${bodyOf("id", "$version")}
  WHERE id BETWEEN $from AND $to AND version < $version`;
const IS_INTACT = "body LIKE printf('%09d%09d%%', id, version)";
const SUMMARY =
  `min(version) AS low, max(version) AS high, sum(${IS_INTACT}) AS intact`;
const LOOKUP = `SELECT version, ${IS_INTACT} AS intact FROM items WHERE id = ?`;
const SCAN = `SELECT ${SUMMARY} FROM items WHERE id BETWEEN $from AND $to`;

interface Write {
  readonly range: number;
  outcome: string;
}

export class Load {
  readCount = 0;
  /** The index is the version. Version 0 is the initial content. */
  readonly #writes: Write[] = [{ range: -1, outcome: "notAppended" }];
  /** The highest version of each range that a client has seen. */
  readonly #seen: number[];
  readonly #cluster: Cluster;
  readonly #draw: Draw;
  #filledBytes = 0;
  #acknowledgedAt = 0;
  #stallMs = 0;

  constructor(cluster: Cluster, draw: Draw, bytes: number) {
    this.#cluster = cluster;
    this.#draw = draw;
    this.#seen = Array(Math.ceil(bytes / ROW_BYTES / RANGE_ROWS)).fill(0);
  }

  /** The versions of all acknowledged writes. */
  get acknowledged(): number[] {
    return this.#writes.flatMap(({ outcome }, at) =>
      outcome === "ok" ? at : []
    );
  }

  /** Size of the rows of all writes that have begun. */
  get writtenBytes(): number {
    return this.#writes.length * RANGE_ROWS * ROW_BYTES + this.#filledBytes;
  }

  /** Creates and fills the tables. */
  async fill(member: number): Promise<void> {
    const db = this.#cluster.member(member);
    await db.migrate([SCHEMA]);
    const { length } = this.#seen;
    for (let range = 0; range < length; range += RANGES_PER_INSERT) {
      const count = Math.min(RANGES_PER_INSERT, length - range);
      this.#filledBytes += count * RANGE_ROWS * ROW_BYTES;
      await db.run(INSERT, boundsOf(range, count));
    }
    await db.run("DROP TABLE gap");
  }

  /** Called when the clients start, so that the pause before is no stall. */
  begin(): void {
    this.#acknowledgedAt = performance.now();
  }

  /** Returns the longest time without an acknowledged write since the last call. */
  takeStallMs(): number {
    const stallMs = this.#stallMs;
    this.#stallMs = 0;
    return stallMs;
  }

  async write(member: number): Promise<void> {
    const range = this.#draw(this.#seen.length);
    const write = { range, outcome: "unknown" };
    const version = this.#writes.push(write) - 1;
    try {
      await this.#cluster.member(member).batch([
        [UPDATE, { ...boundsOf(range), version }],
        ["INSERT INTO ledger VALUES (?)", [version]],
      ], { timeoutMs: TIMEOUT_MS });
    } catch (error) {
      write.outcome = (error as CallError).outcome ?? "unknown";
      return await backOff(error);
    }
    write.outcome = "ok";
    this.#see(range, version);
    const now = performance.now();
    this.#stallMs = Math.max(this.#stallMs, now - this.#acknowledgedAt);
    this.#acknowledgedAt = now;
  }

  /** Looks up one row, and then scans its range. */
  async read(member: number): Promise<void> {
    const db = this.#cluster.member(member);
    const wait = { timeoutMs: TIMEOUT_MS };
    const range = this.#draw(this.#seen.length);
    const bounds = boundsOf(range);
    try {
      let seen = present(this.#seen[range]);
      const id = bounds.from + this.#draw(RANGE_ROWS);
      const { intact, version } = present(
        (await db.all(LOOKUP, [id], wait))[0],
      );
      assertEquals(intact, 1);
      this.#checkRead(range, Number(version), seen);
      seen = present(this.#seen[range]);
      const summary = present((await db.all(SCAN, bounds, wait))[0]);
      const low = Number(summary["low"]);
      assertEquals(summary, { low, high: low, intact: RANGE_ROWS });
      this.#checkRead(range, low, seen);
      this.readCount += 2;
      await sleep(READ_PAUSE_MS);
    } catch (error) {
      await backOff(error);
    }
  }

  /**
   * Asserts that a copy of the database is intact, has each of the `required`
   * writes once, and has exactly the rows that its ledger explains.
   */
  checkCopy(copy: DatabaseSync, required: readonly number[]): void {
    const values = (sql: string) => copy.prepare(sql).all().map(Object.values);
    assertEquals(values("PRAGMA integrity_check"), [["ok"]]);
    const ledger = values("SELECT * FROM ledger ORDER BY 1").flat();
    const applied = new Set(ledger);
    assertEquals(applied.size, ledger.length, "A write was applied twice");
    assertEquals(required.filter((version) => !applied.has(version)), []);
    const versions = this.#seen.map(() => 0);
    for (const version of ledger) {
      const { outcome, range } = present(this.#writes[version]);
      assert(outcome !== "notAppended", `Write ${version} was refused`);
      versions[range] = version;
    }
    assertEquals(
      values(`SELECT ${SUMMARY} FROM items GROUP BY id / ${RANGE_ROWS}`),
      versions.map((version) => [version, version, RANGE_ROWS]),
    );
  }

  #checkRead(range: number, version: number, seen: number): void {
    const text = `Range ${range} has version ${version} after ${seen}`;
    assert(version >= seen, text);
    if (version > 0) assertEquals(this.#writes[version]?.range, range, text);
    this.#see(range, version);
  }

  #see(range: number, version: number): void {
    this.#seen[range] = Math.max(present(this.#seen[range]), version);
  }
}

function boundsOf(range: number, count = 1): { from: number; to: number } {
  return { from: range * RANGE_ROWS, to: (range + count) * RANGE_ROWS - 1 };
}

/** Waits after an error that a fault explains, and throws any other. */
async function backOff(error: unknown): Promise<void> {
  const { code } = error as CallError;
  if (code !== "killed" && !UNAVAILABLE.includes(code)) throw error;
  await sleep(100);
}
