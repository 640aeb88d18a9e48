/**
 * Opens an engine, counts up, prints each stored count, and closes the engine.
 * Arguments: `KIND FILE COMMITS CALLS`. It kills itself before SQLite call number
 * `CALLS`, or after its last commit if `CALLS` is 0.
 *
 * @module
 */
import fs from "node:fs";
import process from "node:process";
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import { openSqliteKv } from "../../../../storage/kv/sqlite.ts";
import { beforeSqlCalls } from "../../../support/storage/kv/sql_calls.ts";

const [kind, path = "", commits, calls] = process.argv.slice(2);
const kill = () => process.kill(process.pid, "SIGKILL");
let left = Number(calls);
beforeSqlCalls(() => --left === 0 && kill());

const kv =
  await (kind === "sqlite" ? openSqliteKv({ path }) : openDenoKv(path));
const key = Uint8Array.of(255);
let count = Number(new TextDecoder().decode(await kv.get(key)));
for (let at = 0; at < Number(commits); at++) {
  const value = new TextEncoder().encode(`${++count}`);
  // About 25 commits fill the journal.
  const padding = Array.from({ length: 40 }, (_, row) => ({
    type: "set" as const,
    key: Uint8Array.of(row),
    value: new Uint8Array(4_000).fill(count),
  }));
  await kv.commit([...padding, { type: "set", key, value }]);
  fs.writeSync(1, `${count}\n`);
}
if (calls === "0") kill();
await kv.close();
