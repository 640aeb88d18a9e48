import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import type { Database } from "@balsa/raft/sqlite";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { watch, withWorld, type World } from "../../support/host/world.ts";
import { inlineWorkers } from "../../support/sqlite_worker.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const INSERT = "INSERT INTO t VALUES (1)";

function openAll({ clock, places }: World): Promise<Database[]> {
  const members = places.map(({ address }) => address);
  const settings = { clock, holdMs: 200, timeoutMs: 10_000, partBytes: 65_536 };
  return Promise.all(places.map(async ({ host }, at) => {
    const directory = temporaryDirectory();
    const startWorker = inlineWorkers(clock);
    const machine = new SqliteMachine({ clock, directory, startWorker });
    const options = { group: 1, id: at + 1, members, machine };
    return createDatabase(await host.startGroup(options), machine, settings);
  }));
}

describe("Consecutive SQLite calls", () => {
  it("complete on any member without waiting for a timer", () =>
    withWorld(3, async (world) => {
      const all = await world.value(openAll(world));
      for (const db of all) {
        await world.value(db.exec("CREATE TABLE IF NOT EXISTS t (a)"));
      }
      const calls = all.flatMap((db): (() => Promise<unknown>)[] => [
        () => db.run(INSERT),
        () => db.transaction((tx) => tx.run(INSERT)),
        () => db.get("SELECT count(*) FROM t"),
      ]);
      for (const call of calls.flatMap((a) => calls.flatMap((b) => [a, b]))) {
        const state = watch(call());
        await world.settle();
        assertEquals(state().type, "resolved", String(call));
      }
    }));
});
