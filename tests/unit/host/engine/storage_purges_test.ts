/** Tests which rewrite of the storage may confirm a purge. */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import * as fc from "fast-check";
import type { Storage } from "../../../../src/contracts/storage.ts";
import { StoragePurges } from "../../../../src/host/engine/storage_purges.ts";

it("a purge succeeds only after a successful rewrite that began after its compaction", () =>
  fc.assert(
    fc.property(
      fc.scheduler(),
      fc.integer({ min: 1, max: 6 }),
      fc.array(fc.boolean(), { maxLength: 3 }),
      fc.boolean(),
      async (scheduler, count, failures, canShare) => {
        const pause = () => scheduler.schedule(Promise.resolve());
        const obsolete = new Set<number>();
        const erased = new Set<number>();
        let rewrites = 0;
        const drop = (group: number) =>
          pause().then(() => void obsolete.add(group));
        const storage: Partial<Storage> = {
          ...canShare && { dropOldSnapshots: drop },
          async purge(group) {
            const covered = [group, ...obsolete];
            const fails = failures[rewrites++];
            await pause();
            if (fails) throw new Error("full");
            for (const one of covered) erased.add(one);
          },
        };
        const purges = new StoragePurges(storage as Storage);
        const purge = async (group: number) => {
          await pause();
          const erase = await purges.prepare(
            group,
            (drop) => pause().then(drop),
          );
          await pause();
          await erase();
        };
        await scheduler.waitFor(Promise.all(
          Array.from({ length: count }, (_, group) =>
            purge(group).then(
              () => assert(erased.has(group)),
              (error) => assertEquals(error.message, "full"),
            )),
        ));
        assert(rewrites <= count);
      },
    ),
    { seed: 1, numRuns: 200 },
  ));
