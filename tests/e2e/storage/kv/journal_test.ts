/** Kills engines at random points, and then merges or loses their journal (H144). */
import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import { openSqliteKv, runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { bundleOf, findBun } from "../../../../tools/programs.ts";
import { scaled } from "../../../support/effort.ts";
import { drawFrom } from "../../../support/random.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const deno = () => [
  process.execPath,
  "run",
  "-A",
  "--unstable-kv",
  "--no-config",
];
const RUNTIMES = {
  "sqlite": [deno, () => [findBun()], () => ["node"]],
  "deno-kv": [deno],
};

/** Returns the count that the main file alone has, or `undefined` if it is refused. */
async function openAlone(kind: string, from: string) {
  const path = join(temporaryDirectory(), "raft.db");
  fs.copyFileSync(from, path);
  try {
    const kv =
      await (kind === "sqlite" ? openSqliteKv({ path }) : openDenoKv(path));
    const count = new TextDecoder().decode(await kv.get(Uint8Array.of(255)));
    await kv.close();
    return Number(count);
  } catch (error) {
    if (!isRaftError(error, "corrupt")) throw error;
    return undefined;
  }
}

async function merge(kind: string, path: string): Promise<void> {
  if (kind === "deno-kv") return (await Deno.openKv(path)).close();
  const database = runtimeDriver()(path);
  database.exec("SELECT * FROM sqlite_schema");
  database.close();
}

describe("an engine that was killed", () => {
  for (const [kind, runtimes] of Object.entries(RUNTIMES)) {
    it(`starts without its journal only if nothing is lost: ${kind}`, async () => {
      const child = bundleOf("tests/e2e/storage/kv/journal_child.ts");
      const path = join(temporaryDirectory(), "raft.db");
      const draw = drawFrom(7);
      let [acknowledged, refusals] = [0, 0];
      for (let round = 0; round < 10 + scaled(100); round++) {
        const [program = "", ...args] = runtimes[draw(runtimes.length)]?.() ??
          [];
        const calls = [0, 1 + draw(70), 1 + draw(200)][draw(3)];
        const step = [kind, path, `${1 + draw(60)}`, `${calls}`];
        const ended = spawnSync(program, [...args, child, ...step]);
        const where = `round ${round}, ${step.join(" ")}: ${ended.stderr}`;
        assert(ended.status === 0 || ended.signal === "SIGKILL", where);
        const counts = `${ended.stdout}`.split("\n").filter(Boolean).map(
          Number,
        );
        assert(counts.every((count) => count > acknowledged), where);
        acknowledged = counts.at(-1) ?? acknowledged;
        const isMerged = draw(2) === 0;
        if (isMerged) await merge(kind, path);
        const found = await openAlone(kind, path);
        if (found !== undefined) assert(found >= acknowledged, where);
        else {
          assertEquals([isMerged, ended.signal], [false, "SIGKILL"], where);
          refusals++;
        }
      }
      assert(refusals > 0, "no round needed its journal");
    });
  }
});
