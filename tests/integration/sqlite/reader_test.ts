/** Tests the queue of the queries that wait for the reader's thread. */
import { assertEquals, assertRejects } from "@std/assert";
import { it } from "node:test";
import { openInline } from "./inline_member.ts";

it("each query of a batch gets its own outcome, although others give up or fail", async () => {
  await using member = await openInline();
  const { db, machine: { reader } } = member;
  /** Keeps the copy in use until the result is called. */
  const occupy = () => {
    const { promise, resolve } = Promise.withResolvers<void>();
    reader.use(() => promise);
    return resolve;
  };
  const query = (value: unknown, signal?: AbortSignal) =>
    db.get(`SELECT abs(${value}) AS a`, [], { signal });
  const releaseFirst = occupy();
  const first = query(0);
  await db.get("SELECT 1");
  const releaseBatch = occupy();
  const controller = new AbortController();
  const aborted = assertRejects(() => query(1, controller.signal));
  const rest = Promise.all([
    query(2),
    query("missing").catch(({ code }) => code),
    query(3),
  ]);
  await db.get("SELECT 1");
  releaseFirst();
  assertEquals(await first, { a: 0 });
  // The reader has taken the batch by now, and waits for the copy.
  await db.get("SELECT 1");
  controller.abort();
  await aborted;
  releaseBatch();
  assertEquals(await rest, [{ a: 2 }, "SQLITE_ERROR", { a: 3 }]);
});
