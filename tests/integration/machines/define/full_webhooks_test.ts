import { describe, it } from "node:test";
import { startTestCluster } from "@balsa/raft/testing";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { assertCode } from "../../../support/machines/define/support.ts";
import {
  type NewWebhooks,
  newWebhooks,
  work,
} from "../../../support/machines/tenants_guide.ts";

describe("the machine of the tenants guide", () => {
  it("sends all the small webhooks that fill its store, which makes room", async () => {
    await using cluster = await startTestCluster<NewWebhooks>(newWebhooks, {
      limits: { maxStateBytes: 50_000 },
    });
    const { commands } = cluster.member(1);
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
    await cluster.advance(60_000);
    assertEquals(sent, published);
    await publish();
  });
});
