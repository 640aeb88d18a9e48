/** Tests the machine and the tasks of examples/webhooks. */
import { it } from "node:test";
import assert from "node:assert/strict";
import { startTestCluster } from "@balsa/raft/testing";
import { newWebhooks } from "../../../examples/webhooks/machine.ts";
import { work } from "../../../examples/webhooks/work.ts";

it("a rejected webhook delays only its own tenant's next one", async () => {
  await using cluster = await startTestCluster(newWebhooks);
  const received: unknown[] = [];
  for (const member of cluster.members) {
    work(member, {
      mailLink() {},
      fetch(_url, { body }) {
        if (body === "bad") return Promise.reject(new Error("Refused"));
        received.push(body);
        return Promise.resolve(new Response());
      },
    });
  }

  const { commands, live, queries } = cluster.member(1);
  const email = "ada@example.com";
  for (const tenant of ["acme", "bolt"]) {
    await commands.setTenant({ tenant, url: `https://${tenant}.example` });
    await commands.setUser({ tenant, user: "ada", email });
  }
  const twin = commands.setUser({ tenant: "acme", user: "twin", email });
  await assert.rejects(twin, { code: "duplicate" });

  const [acme, bolt] = [{ caller: "acme/ada" }, { caller: "bolt/ada" }];
  const id = await commands.publish("bad", acme);
  await commands.publish("for acme", acme);
  await commands.publish("for bolt", bolt);
  await cluster.advance(0);
  assert.deepEqual(received, ["for bolt"]);

  const failed = live.deliveries("failed", acme)[Symbol.asyncIterator]();
  assert.deepEqual((await failed.next()).value.entries, []);
  await cluster.advance(60_000);
  assert.deepEqual(received, ["for bolt", "for acme"]);
  assert.deepEqual((await failed.next()).value.entries, [
    [["acme", id], { id, body: "bad", status: "failed" }],
  ]);
  assert.deepEqual(await queries.deliveries("failed", bolt), { entries: [] });

  for (let i = 0; i < 20; i++) await commands.publish("newer", acme);
  await cluster.advance(0);
  assert.deepEqual((await failed.next()).value.entries, []);
});
