import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { getLoadablePath } from "sqlite-vec";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

const INSERT = "INSERT INTO items (rowid, v) VALUES (?1, json_array(?1, 0))";
const NEAREST = "SELECT rowid FROM items WHERE v MATCH '[99, 0]' AND k = 1";

describe("An extension", () => {
  it("works on Deno, Bun and Node, even if the leader does not have it", async () => {
    const path = getLoadablePath();
    await using cluster = await startCluster({ extensions: [path] });
    const [deno, bun] = [cluster.member(1), cluster.member(2)];
    await deno.run("CREATE VIRTUAL TABLE items USING vec0(v float[2])");
    for (const id of IDS) {
      const member = cluster.member(id);
      await member.run(INSERT, [id]);
      assertEquals(await member.all(NEAREST), [{ rowid: id }]);
      const load = () => member.run("SELECT load_extension(?)", [path]);
      await assertRejects(load, Error, "not authorized");
    }

    await cluster.kill([2]);
    await cluster.start([2], { extensions: [] });
    await bun.lead();
    for (const sql of [NEAREST, "DELETE FROM items", "DROP TABLE items"]) {
      await assertRejects(() => bun.run(sql), Error, "option extensions");
    }
    for (const id of [4, 5, 6]) await deno.run(INSERT, [id]);
    await bun.vacuum();
    assertEquals(await cluster.member(3).all(NEAREST), [{ rowid: 6 }]);
    await cluster.assertAgreement();
  });
});
