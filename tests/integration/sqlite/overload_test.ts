import { describe, it } from "node:test";
import type { SqliteGroup } from "../../../src/sqlite/coordinator.ts";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import type { Database } from "../../../src/sqlite/types.ts";
import { assertSheds, delay, run } from "../../support/host/overload.ts";
import { memberAt, withWorld, type World } from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { inlineWorkers } from "../../support/sqlite_worker.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { assertValues } from "./members.ts";

const SETTINGS = { holdMs: 200, timeoutMs: 5_000, partBytes: 1 << 19 };
const LOAD = { costMs: 100, factor: 1.5, durationMs: 30_000 };

/** @param beforeApply Can delay each `apply` of a member. */
function openThree(
  world: World,
  beforeApply?: (group: SqliteGroup) => Promise<void>,
): Promise<Database[]> {
  const { clock } = world;
  const members = [1, 2, 3].map(memberAt);
  return world.value(Promise.all(members.map(async ({ id }) => {
    const directory = temporaryDirectory();
    const startWorker = inlineWorkers(clock);
    const machine = new SqliteMachine({ clock, directory, startWorker });
    const { host } = world.place(id);
    const group = await host.startGroup({ group: 1, id, members, machine });
    if (beforeApply !== undefined) {
      const apply = machine.apply.bind(machine);
      machine.apply = (entries) =>
        beforeApply(group).then(() => apply(entries));
    }
    return createDatabase(group, machine, { ...SETTINGS, clock });
  })));
}

describe("Transactions that arrive faster than they can run", () => {
  for (const count of [1, 3]) {
    it(`keep committing on ${count} of 3 members, and the excess is refused`, () =>
      withWorld(3, async (world) => {
        const all = await openThree(world);
        const db = present(all[0]);
        await run(world, db.exec("CREATE TABLE t (value)"));
        let commits = 0;
        const call = (at: number) =>
          present(all[at % count]).transaction(async (tx) => {
            await tx.run("INSERT INTO t VALUES (1)");
            await delay(world, LOAD.costMs);
          }).then(() => commits++);
        await assertSheds(world, { ...LOAD, call });
        await run(world, assertValues(db, [commits], "SELECT count(*) FROM t"));
      }));
  }
});

describe("A leader that applies a write later than its writer", () => {
  it("does not begin the next turn before that write", () =>
    withWorld(3, async (world) => {
      const all = await openThree(world, async (group) => {
        if (group.status().role === "leader") await delay(world, 100);
      });
      await run(world, present(all[0]).exec("CREATE TABLE t (value)"));
      const writeTwice = async (db: Database) => {
        for (const value of [1, 2]) {
          await db.transaction(
            (tx) => tx.run("INSERT INTO t VALUES (?)", [value]),
            { retry: false },
          );
        }
      };
      await run(world, Promise.all(all.map(writeTwice)));
    }));
});
