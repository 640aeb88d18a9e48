/** Member 1 runs on Deno with the permissions that docs/deployment/production.md lists. */
import { it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { startCluster } from "../../support/e2e/sqlite/cluster.ts";

it("needs Deno's unrestricted permissions only for VACUUM", async () => {
  await using cluster = await startCluster({ hasNarrowPermissions: true });
  const deno = cluster.member(1);
  await deno.exec("CREATE TABLE t (a)");
  await assertRejects(() => deno.vacuum(), Error, "permissions (-A)");
  await deno.run("INSERT INTO t VALUES (1)");
  await cluster.member(2).vacuum();
  await cluster.kill([1]);
  await cluster.start([1]);
  assertEquals(await deno.all("SELECT * FROM t"), [{ a: 1 }]);
  await cluster.assertAgreement();
});
