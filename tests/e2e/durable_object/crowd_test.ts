/** workerd allows an object 10,000 timers, and throws at the next one. */
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { connect } from "../../../src/rpc/client/mod.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { scaled } from "../../support/effort.ts";
import { assertMentions } from "../../support/messages.ts";
import type { NewCounter } from "./crowd_worker.ts";
import { Workerd } from "./workerd.ts";

const script = await bundleWorker(
  new URL("./crowd_worker.ts", import.meta.url),
);

it("needs few timers for many concurrent queries and live queries", async () => {
  await using edge = new Workerd(script);
  // At full size, the calls time out if other tests compete for the CPU.
  const crowd = { liveCount: scaled(4_000), queryCount: scaled(3_000) };
  assertEquals(await edge.json("/crowd", crowd), [0, 1]);
  const peak = await edge.json("/peak");
  // Ten clients connect at a time, and each briefly holds a timer.
  assert(peak < 30, `${peak} timers`);
});

it("sets no platform timer per stream or call of remote clients", async () => {
  await using edge = new Workerd(script);
  const url = await edge.url();
  assertEquals(await edge.json("/increment"), 1);
  const clients = Array.from(
    { length: 50 },
    (_, at) => connect<NewCounter>(url, { headers: { caller: `${at}` } }),
  );
  const readers = clients.map(({ live }) =>
    live.total()[Symbol.asyncIterator]()
  );
  const expectAll = (total: number) =>
    Promise.all([
      ...readers.map(async (one) =>
        assertEquals((await one.next()).value, total)
      ),
      ...clients.map(async (one) =>
        assertEquals(await one.queries.total(), total)
      ),
    ]);
  try {
    await expectAll(1);
    assertEquals(await clients[0]?.commands.increment(), 2);
    await expectAll(2);
  } finally {
    await Promise.all(readers.map((one) => one.return?.()));
  }
  const peak = await edge.json<number>("/peak");
  assert(peak < 10, `${peak} timers`);
});

it("stops a member that gets no timer, and starts it again", async () => {
  await using edge = new Workerd(script);
  assertEquals(await edge.json("/increment"), 1);
  const [code, message = ""] = await edge.json<string[]>("/starve");
  assertEquals(code, "invariantBroken");
  assertMentions(message, "clock", "timeouts");
  assertEquals(await edge.json("/increment"), 2);
});
