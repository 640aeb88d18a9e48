import { describe, it } from "node:test";
import { startTestCluster } from "@balsa/raft/testing";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { assertCode } from "../../../support/machines/define/support.ts";
import { newWebhooks } from "../../../../examples/webhooks/machine.ts";
import { work } from "../../../../examples/webhooks/work.ts";

describe("the machine of examples/webhooks", () => {
  it("sends all the small webhooks that fill its store, which makes room", async () => {
    await using cluster = await startTestCluster(newWebhooks, {
      limits: { maxStateBytes: 50_000 },
    });
    const { commands, queries } = cluster.member(1);
    await commands.setTenant({ tenant: "acme", url: "https://acme.example" });
    await commands.setUser({ tenant: "acme", user: "ada", email: "a@b.org" });
    const publish = () =>
      commands.publish("x".repeat(100), { caller: "acme/ada" });
    let [published, sent] = [0, 0];
    const full = await assertRejects(async () => {
      for (;; published++) await publish();
    });
    assertCode(full, "storeFull");
    assert(published > 100, `${published}`);
    const fetch = () => new Response(`${++sent}`);
    for (const member of cluster.members) work(member, { fetch });
    // The chain of tasks can take longer than one `advance` waits for it.
    const isPending = async () =>
      (await queries.deliveries("pending", { caller: "acme/ada" }))
        .entries.length > 0;
    for (let left = published; left > 0 && await isPending(); left--) {
      await cluster.advance(0);
    }
    assertEquals(sent, published);
    await publish();
  });
});
