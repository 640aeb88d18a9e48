/** Which groups a host considers unlisted, and therefore deletes. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { Backlog } from "../../../src/catalog/reconcile/backlog.ts";
import { draftOf } from "../../../src/catalog/list/entries.ts";

it("keeps a promoted draft if a snapshot reports its new name first", () => {
  const backlog = new Backlog([]);
  const list = (name: string, group: number) =>
    backlog.update(name, {
      stage: "active",
      name,
      group,
      created: 1,
      revision: 1,
    });
  list("a", 1_000_001);
  list(draftOf("a"), 1_000_002);
  list("a", 1_000_002);
  backlog.update(draftOf("a"), undefined);
  assertEquals([...backlog.unlisted], [1_000_001]);
});
