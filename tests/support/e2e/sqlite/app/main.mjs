/**
 * Uses both of SQLite's threads, prints 42 and must then exit by itself:
 * `main.mjs ADDRESS DIRECTORY file|data`. The last word is the kind of `setup`.
 */
import process from "node:process";
import { openDatabase } from "@balsa/raft/sqlite";

const [address, directory, kind] = process.argv.slice(2);
const source =
  'export default (sql) => sql.function("twice", (n) => 2 * Number(n))';
const db = await openDatabase({
  address,
  members: [address],
  directory,
  secret: "the-secret-of-the-only-member-in-this-test",
  setup: kind === "file"
    ? new URL("./functions.mjs", import.meta.url)
    : new URL(`data:text/javascript,${encodeURIComponent(source)}`),
});
await db.migrate(["CREATE TABLE numbers (value INTEGER)"]);
await db.transaction(async (tx) => {
  await tx.run("INSERT INTO numbers VALUES (0), (1), (twice(10))");
});
const { total } = await db.get(
  "SELECT sum(twice(value)) AS total FROM numbers WHERE value > 0",
);
await db.close();
console.log(`${total}`);
