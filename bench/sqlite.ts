/**
 * Compares single-row inserts into a replicated database with plain
 * `node:sqlite`, and with dqlite if it is installed.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { mkdtemp, readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { Child, runBench, withSqlite } from "./processes.ts";
import type { Context } from "./servers.ts";
import { type Inserts, KEY_BYTES, VALUE_BYTES } from "./sqlite_member.ts";
import { type Cell, formatRatio, spread, type Table } from "./stats.ts";
import { freePorts } from "../tests/support/ports.ts";
import { until } from "../tests/support/waiting.ts";

const IN_FLIGHT = 64;

/** Measures each load with all subjects, in alternating rounds. */
export async function measureSqlite(context: Context): Promise<Table[]> {
  const { directory, rounds, seconds } = context;
  const runtime = withSqlite(context.runtime);
  const hasDqlite = spawnSync("dqlite-benchmark", ["--help"]).status === 0;
  if (!hasDqlite) {
    console.log(
      "Skipping dqlite: it is not installed. On Debian, it is in the package go-dqlite.",
    );
  }
  await using cluster = await MemberCluster.start(
    { ...context, runtime },
    "sqliteMember",
    {},
  );
  const insert = async (
    load: Inserts,
    choose: (leader: number) => readonly number[],
  ) => {
    const leader = await cluster.leader();
    await cluster.ask(leader, "empty", load);
    const rates = await Promise.all(
      choose(leader).map((id, at, { length }) => {
        const inFlight = Math.floor((load.inFlight + at) / length);
        return cluster.ask(id, "insert", { ...load, inFlight });
      }),
    );
    return z.array(z.number()).parse(rates).reduce((sum, rate) => sum + rate);
  };
  const compare = async (load: Inserts): Promise<Cell[][]> => {
    const subjects = Object.entries({
      "Balsa, on the leader": () => insert(load, (leader) => [leader]),
      ...load.inFlight === 1
        ? {
          "Balsa, on a follower": () =>
            insert(load, (leader) => [leader % IDS.length + 1]),
        }
        : { "Balsa, on all members": () => insert(load, () => IDS) },
      "`node:sqlite`": () =>
        runBench(runtime, "plainSqlite", { directory, load }),
      ...hasDqlite && load.keys === "random" &&
        { "dqlite, one connection": () => measureDqlite(directory, load) },
    }).map(([name, run]) => ({ name, run, rates: new Array<number>() }));
    for (let round = 0; round < rounds; round++) {
      for (const { rates, run } of subjects) {
        rates.push(z.number().parse(await run()));
      }
    }
    const baseline = spread(subjects[0]?.rates ?? []).median;
    return subjects.map(({ name, rates }) => [
      ...[load.keys, load.inFlight, name, spread(rates)],
      formatRatio(spread(rates).median, baseline),
    ]);
  };
  // The JIT compiler needs a warm-up.
  await insert(
    { keys: "random", inFlight: IN_FLIGHT, seconds: 2 * seconds },
    () => IDS,
  );
  const rows: Cell[][] = [];
  for (const keys of ["ascending", "random"] as const) {
    for (const inFlight of [IN_FLIGHT, 1]) {
      rows.push(...await compare({ keys, inFlight, seconds }));
    }
  }
  return [{
    title: "SQLite inserts",
    head: [
      "keys",
      "in flight",
      "database",
      "inserts per s",
      "of the leader's rate",
    ],
    rows,
  }];
}

/** Returns the successful inserts per second of dqlite's own benchmark. */
async function measureDqlite(
  directory: string,
  load: Inserts,
): Promise<number> {
  const data = await mkdtemp(join(directory, "dqlite-"));
  const addresses = (await freePorts(IDS.length)).map((port) =>
    `127.0.0.1:${port}`
  );
  const [first = "", , last = ""] = addresses;
  const seconds = Math.ceil(load.seconds);
  const nodes: Child[] = [];
  const start = async (address: string, ...flags: string[]) => {
    if (address !== first) flags.push(`--join=${first}`);
    const node = new Child("dqlite", [
      "dqlite-benchmark",
      `--dir=${data}`,
      `--db=${address}`,
      ...flags,
    ]);
    nodes.push(node);
    // A node prints this word when it is ready, and the driver when it is done.
    await node.line("Benchmark");
  };
  try {
    // The driver would not wait for three voters, so it starts only afterwards.
    for (const address of addresses) await start(address);
    await until(() => {
      const { stdout } = spawnSync("dqlite", ["-s", first, "any", ".cluster"]);
      return `${stdout}`.match(/voter/g)?.length === IDS.length;
    }, { what: "find three voters of dqlite", everyMs: 200 });
    await nodes.pop()?.stop();
    await start(
      last,
      ...["--driver", `--cluster=${addresses}`],
      // More connections compete for the write lock, and lower the rate.
      ...[`--duration=${seconds}`, "--workers=1"],
      ...[`--key-size=${KEY_BYTES}`, `--value-size=${VALUE_BYTES}`],
    );
  } finally {
    await Promise.all(nodes.map((node) => node.stop()));
  }
  const results = join(data, last, "results");
  let count = 0;
  for (const name of await readdir(results)) {
    count += Number(
      /^n (\d+)/.exec(await readFile(join(results, name), "utf8"))?.[1],
    );
  }
  return count / seconds;
}
