/**
 * `deno task verify chaos:sqlite -- [--rounds N] [--seed N]`: transfers money
 * on all members during kills, pauses, delays and partitions, adds a member,
 * and checks every response. A seed repeats the choices, but not their timing.
 *
 * @module
 */
import process from "node:process";
import { parseArgs } from "node:util";
import { assert } from "@std/assert";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { drawFrom } from "../../support/random.ts";
import { requires } from "../../support/requires.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  type Begun,
  ELECTION_MS,
  NETWORK_FAULTS,
  type Stage,
} from "../../support/chaos/faults.ts";
import {
  isSandboxed,
  Network,
  runInSandbox,
} from "../../support/e2e/network.ts";
import { Bank, KINDS, SCHEMA } from "./bank.ts";
import {
  IDS,
  PROGRAM,
  type SqliteProcessCluster,
  startCluster,
} from "../../support/e2e/sqlite/cluster.ts";

/** Begins a fault, and returns the function that ends it. */
type Begin = (
  stage: Stage<SqliteProcessCluster>,
) => Promise<Begun["end"]> | Begun["end"];

const HOLD_MS = 2 * ELECTION_MS;

async function kill(cluster: SqliteProcessCluster, ids: readonly number[]) {
  await cluster.kill(ids);
  return () => cluster.start(ids);
}

async function delay(cluster: SqliteProcessCluster, ms: number): Promise<void> {
  await Promise.all(IDS.map((id) => cluster.member(id).delay(ms)));
}

function faultsOf(network: Network): Record<string, Begin> {
  const faults: Record<string, Begin> = {
    "a follower is killed": ({ cluster, followers: [id] }) =>
      kill(cluster, [id]),
    "the leader is killed": ({ cluster, leader }) => kill(cluster, [leader]),
    "all members are killed": async ({ cluster }) => {
      await cluster.kill(IDS);
      await cluster.start(IDS);
      return () => {};
    },
    "the leader is paused": ({ cluster, leader }) => {
      cluster.process(leader).send("SIGSTOP");
      return () => cluster.process(leader).send("SIGCONT");
    },
    "messages are delayed, and the leader is killed": async (
      { cluster, leader },
    ) => {
      await delay(cluster, 300);
      await sleep(2 * HOLD_MS);
      const restart = await kill(cluster, [leader]);
      return () => restart().then(() => delay(cluster, 0));
    },
  };
  for (const { begin, name } of NETWORK_FAULTS) {
    faults[name] = async (stage) => (await begin({ ...stage, network })).end;
  }
  return faults;
}

/** Waits until `count` members have each acknowledged new calls of all kinds. */
async function progress({ calls }: Bank, count: number): Promise<void> {
  const first = calls.length;
  await until(() => {
    const done = calls.slice(first).filter(({ outcome }) => outcome === "ok");
    return [...Map.groupBy(done, ({ member }) => member).values()]
      .filter((own) =>
        KINDS.every((kind) => own.some((it) => it.kind === kind))
      )
      .length >= count;
  }, { what: `get responses from ${count} members`, everyMs: 50 });
}

async function run(seed: number, rounds: number): Promise<void> {
  const network = await Network.create(4);
  const snapshots = { entries: 100, trailing: 20 };
  await using cluster = await startCluster({ network, snapshots });
  await Promise.all(IDS.map((id) => cluster.member(id).migrate([SCHEMA])));
  const bank = new Bank(cluster, drawFrom(seed));
  let isOpen = true;
  const clients = [...IDS, 4].flatMap((id) =>
    [...KINDS, "batch" as const].map(async (kind) => {
      while (isOpen) {
        await (cluster.ids.includes(id) ? bank.call(id, kind) : sleep(100));
        // Leaves time for rounds that contain only forwarded batches.
        if (kind === "transaction") await sleep(100);
      }
    })
  );
  const disturb = async () => {
    await progress(bank, 3);
    for (let round = 0; round < rounds; round++) {
      for (const [name, begin] of Object.entries(faultsOf(network))) {
        const [leader, ...followers] = await cluster.byRole();
        console.log(`${Math.round(performance.now() / 1_000)} s: ${name}`);
        const end = await begin({ cluster, leader, followers });
        await Promise.all([progress(bank, 2), sleep(HOLD_MS)]);
        await end();
        await progress(bank, 3);
      }
    }
    // Compact every log, so that the new member needs a snapshot.
    for (const id of IDS) {
      assert((await cluster.member(id).status()).firstIndex > 20);
    }
    await cluster.start([4]);
    await progress(bank, 4);
    isOpen = false;
  };
  await Promise.all([disturb(), ...clients]);
  // These writes settle the calls whose outcome is still open.
  for (const id of cluster.ids) await cluster.member(id).vacuum();
  await bank.check(4);
  await cluster.assertAgreement();
  const groups = Map.groupBy(bank.calls, (it) => `${it.kind} ${it.outcome}`);
  console.log(
    Array.from(groups, ([key, all]) => `${key}: ${all.length}`).sort().join(
      "\n",
    ),
  );
}

const { values } = parseArgs({
  options: {
    rounds: { type: "string", default: "1" },
    seed: { type: "string", default: `${Date.now() % 1_000_000}` },
  },
});
if (!isSandboxed) {
  if (requires("namespaces").skip) process.exit(1);
  // The sandbox cannot download what the build needs.
  bundleOf(PROGRAM);
  const args = ["run", "-A", "-c", chooseConfig(), ...process.argv.slice(1)];
  process.exit(await runInSandbox(args));
}
process.stdin.on("end", () => process.exit(1)).resume();
console.log(`seed ${values.seed}`);
await run(Number(values.seed), Number(values.rounds));
process.exit(0);
