import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { explainWithFields } from "../../../src/host/access.ts";
import { partsOf, phraseOf } from "../../../src/util/phrase.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { Journal } from "../../support/host/machines.ts";
import { until } from "../../support/waiting.ts";
import { withWorkerGroup } from "./worker_group.ts";

describe("A group in a worker", () => {
  it("logs its failure to the logger of the main thread", () =>
    withWorkerGroup(new Journal(), {}, async ({ group, logger }) => {
      await assertRejects(() => group.propose("throw"));
      await until(() => logger.problems.length > 0);
      assertMatch(logger.problems.join(), /^error member 1 failed: machineF/);
    }));

  it("keeps the paths in its problems private", () => {
    const space = () => {
      throw new Error("/srv/secret");
    };
    return withWorkerGroup(new Journal(), {}, async ({ group }) => {
      await until(() => group.problems().length > 0);
      const parts = group.problems().map(phraseOf).flatMap(partsOf);
      const hidden = parts.filter((part) => part.publicText);
      assertEquals(hidden.map(({ text }) => text), ["/srv/secret"]);
    }, () => Object.assign(new MemoryStorage(), { space }));
  });

  it("is not ready while its host drains, but serves calls", () =>
    withWorkerGroup(new Journal(), {}, async ({ group, host }) => {
      host.drain();
      await group.propose("a");
      const { draining, ready } = group.status();
      assertEquals([draining, ready], [true, false]);
      assertEquals(host.status().draining, true);
      assertMatch(group.explain().reasons.join(), /is shutting down/);
      // The dashboard shows a reason only if it has no private part.
      const parts = explainWithFields(group).reasons.flatMap(partsOf);
      assertEquals(parts.filter((part) => part.publicText), []);
    }));
});
