import { describe, it } from "node:test";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { assertSheds, delay, run } from "../../support/host/overload.ts";
import { memberAt, withWorld } from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { assertValues } from "./members.ts";

const SETTINGS = { turnMs: 200, timeoutMs: 5_000, partBytes: 1 << 19 };
const LOAD = { costMs: 100, factor: 1.5, durationMs: 30_000 };

describe("Transactions that arrive faster than they can run", () => {
  for (const count of [1, 3]) {
    it(`keep committing on ${count} of 3 members, and the excess is refused`, () =>
      withWorld(3, async (world) => {
        const { clock } = world;
        const members = [1, 2, 3].map(memberAt);
        const all = await world.value(
          Promise.all(members.map(async ({ id }) => {
            const directory = temporaryDirectory();
            const machine = new SqliteMachine({
              clock,
              directory,
              setup: undefined,
            });
            const group = await world.place(id).host.startGroup({
              group: 1,
              id,
              members,
              machine,
            });
            return createDatabase(group, machine, { ...SETTINGS, clock });
          })),
        );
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
