/**
 * `deno task verify scale:sqlite -- [--megabytes N] [--seed N]`: runs a large
 * database under load through kills, a new member, a backup and a vacuum. Checks
 * every response and each member's disk use. Times are only printed.
 *
 * It needs free disk space of 40 times the database's size. `--log-megabytes N`
 * lowers `snapshots.bytes`, so that a small database behaves like a large one.
 * `--snapshots 0` skips the waits for automatic snapshots, which take the longest.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { parseArgs } from "node:util";
import { assert, assertEquals } from "@std/assert";
import { balsa } from "../../../support/cli/run.ts";
import { IDS, startCluster } from "../../../support/e2e/sqlite/cluster.ts";
import { drawFrom } from "../../../support/random.ts";
import { sleep, until } from "../../../support/waiting.ts";
import {
  describeDisk,
  type DiskUse,
  measureDisk,
  megabytes,
} from "./disk_use.ts";
import { type Cluster, Load } from "./load.ts";
import type { Calls } from "./member.ts";

const PROGRAM = "tests/verify/sqlite/scale/member.ts";
const NEW_MEMBER = 4;
/** The limit for one long operation, such as a vacuum. */
const LIMIT_MS = 15 * 60_000;
const SAMPLE_MS = 20;

/**
 * A member may use a multiple of the database's size, plus this, plus twice what
 * is written while a snapshot is taken or sent: in the log and in the spill file.
 */
const FIXED_BYTES = 128 << 20;
const FACTOR = { usual: 6, vacuum: 9 } as const;

class Run {
  /** Each phase that has exceeded its bound. */
  readonly excesses: string[] = [];
  readonly #cluster: Cluster;
  readonly #load: Load;
  readonly #snapshotCount: number;
  /** The members that get calls. */
  readonly #serving = new Set(IDS);
  readonly #peakMemory = new Map<number, number>();
  /** Each backup's file, with the writes that were acknowledged before it. */
  readonly #backups = new Map<string, readonly number[]>();
  #databaseBytes = 0;
  #isLoaded = false;
  #isStarting = false;
  /** `writtenBytes` of the load when each member last had no snapshot under way. */
  readonly #idleAt = new Map<number, number>();
  /** The most that was written during one snapshot or start in this phase. */
  #overlapBytes = 0;

  constructor(cluster: Cluster, load: Load, snapshotCount: number) {
    this.#snapshotCount = snapshotCount;
    this.#cluster = cluster;
    this.#load = load;
  }

  async run(): Promise<void> {
    const count = this.#snapshotCount;
    const [leader] = await this.#cluster.byRole();
    await this.#phase("fill", () => this.#load.fill(leader));
    await this.#underLoad(async () => {
      await this.#phase("update", () => this.#snapshots(count));
      await this.#phase("kill the leader", () => this.#kill(0, 0));
      await this.#phase("kill a follower for long", () => this.#kill(1, count));
      await this.#phase("add a member", () => this.#start(NEW_MEMBER));
      await this.#phase("back up", () => this.#backUp(leader));
    });
    await this.#phase("vacuum", () => this.#vacuum(), FACTOR.vacuum);
    await this.#underLoad(() =>
      this.#phase("update again", () => this.#snapshots(count), FACTOR.vacuum)
    );
    await this.#backUp(NEW_MEMBER);
    await this.#checkBackups();
    await this.#cluster.assertEqualFiles();
    const memory = Array.from(this.#peakMemory.values(), megabytes);
    const { acknowledged, readCount } = this.#load;
    console.log(`database: ${megabytes(this.#databaseBytes)} MB`);
    console.log(`checked: ${acknowledged.length} writes, ${readCount} reads`);
    console.log(`peak memory of each member: ${memory.join(", ")} MB`);
  }

  /** Each member has one client that writes and one that reads. */
  async #underLoad(work: () => Promise<void>): Promise<void> {
    this.#isLoaded = true;
    this.#load.begin();
    const clients = [...IDS, NEW_MEMBER].flatMap((id) =>
      (["write", "read"] as const).map(async (kind) => {
        while (this.#isLoaded) {
          await (this.#serving.has(id) ? this.#load[kind](id) : sleep(100));
        }
      })
    );
    const ended = work().finally(() => this.#isLoaded = false);
    await Promise.all([ended, ...clients]);
  }

  /** Runs `work`, prints its figures, and compares its disk use with the bound. */
  async #phase(
    name: string,
    work: () => Promise<void>,
    factor: number = FACTOR.usual,
  ): Promise<void> {
    console.log(name);
    const peaks = new Map<number, DiskUse>();
    this.#overlapBytes = 0;
    const [startedAt, term] = [performance.now(), await this.#term()];
    const sampler = setInterval(() => this.#sample(peaks), SAMPLE_MS);
    try {
      await work();
      if (this.#isLoaded) await this.#writes(20);
    } finally {
      clearInterval(sampler);
    }
    const stall = this.#isLoaded
      ? `, longest write stall ${seconds(this.#load.takeStallMs())}`
      : "";
    const took = seconds(performance.now() - startedAt);
    console.log(`  ${took}, ${await this.#term() - term} elections${stall}`);
    assert(this.#databaseBytes > 0, "No state file was found");
    const bound = factor * this.#databaseBytes + FIXED_BYTES +
      2 * this.#overlapBytes;
    console.log(`  disk limit: ${megabytes(bound)} MB`);
    for (const [id, peak] of peaks) {
      const times = (peak.total / this.#databaseBytes).toFixed(1);
      const line = `member ${id}: ${times} times, ${describeDisk(peak)}`;
      console.log(`  ${line}`);
      if (peak.total > bound) this.excesses.push(`${name}, ${line}`);
    }
    await this.#recordMemory();
  }

  #sample(peaks: Map<number, DiskUse>): void {
    for (const id of this.#cluster.live) {
      const { pid } = this.#cluster.process(id);
      const use = measureDisk(this.#cluster.memberDirectory(id), pid);
      const { writtenBytes } = this.#load;
      const overlap = writtenBytes - (this.#idleAt.get(id) ?? writtenBytes);
      const isBusy = this.#isStarting || use.kinds.has("spill");
      if (isBusy) this.#overlapBytes = Math.max(this.#overlapBytes, overlap);
      else this.#idleAt.set(id, writtenBytes);
      this.#databaseBytes = Math.max(this.#databaseBytes, use.database);
      if (use.total > (peaks.get(id)?.total ?? 0)) peaks.set(id, use);
    }
  }

  /** Kills a member, and restarts it after the others' next `count` snapshots. */
  async #kill(rank: 0 | 1, count: number): Promise<void> {
    const id = (await this.#cluster.byRole())[rank];
    await this.#recordMemory();
    this.#serving.delete(id);
    await this.#cluster.kill([id]);
    await this.#writes(20);
    await this.#snapshots(count);
    await this.#start(id);
  }

  async #start(id: number): Promise<void> {
    const startedAt = performance.now();
    this.#isStarting = true;
    this.#idleAt.delete(id);
    await this.#cluster.start([id], {}, { limitMs: LIMIT_MS });
    await this.#cluster.member(id).all("SELECT 1");
    this.#isStarting = false;
    const took = seconds(performance.now() - startedAt);
    console.log(`  member ${id} answers its first read after ${took}`);
    this.#serving.add(id);
  }

  async #backUp(id: number): Promise<void> {
    const file = join(this.#cluster.directory, `backup-${id}`);
    this.#backups.set(file, this.#load.acknowledged);
    await this.#cluster.member(id).backup(file);
  }

  /** Runs last, because it blocks the clients. */
  async #checkBackups(): Promise<void> {
    for (const [backup, acknowledged] of this.#backups) {
      const { code, err } = await balsa(
        "export-sqlite",
        backup,
        `${backup}.db`,
      );
      assertEquals(code, 0, err);
      const copy = new DatabaseSync(`${backup}.db`);
      this.#load.checkCopy(copy, acknowledged);
      copy.close();
    }
  }

  async #vacuum(): Promise<void> {
    const [leader] = await this.#cluster.byRole();
    await this.#cluster.member(leader).vacuum();
  }

  /** Waits until each serving member has taken `count` further snapshots. */
  async #snapshots(count: number): Promise<void> {
    await Promise.all(Array.from(this.#serving, async (id) => {
      const index = async () =>
        (await this.#cluster.member(id).status()).snapshotIndex;
      for (let taken = 0; taken < count; taken++) {
        const last = await index();
        await waitUntil(async () => await index() > last);
      }
    }));
  }

  /** Waits until `count` further writes are acknowledged. */
  async #writes(count: number): Promise<void> {
    const goal = this.#load.acknowledged.length + count;
    await waitUntil(() => this.#load.acknowledged.length >= goal);
  }

  async #term(): Promise<number> {
    const [leader] = await this.#cluster.byRole();
    return (await this.#cluster.member(leader).status()).term;
  }

  async #recordMemory(): Promise<void> {
    for (const id of this.#serving) {
      const bytes = await this.#cluster.member(id).peakMemory();
      this.#peakMemory.set(id, Math.max(bytes, this.#peakMemory.get(id) ?? 0));
    }
  }
}

function waitUntil(probe: () => boolean | Promise<boolean>): Promise<boolean> {
  return until(probe, { limitMs: LIMIT_MS, everyMs: 100 });
}

function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`;
}

async function main(
  seed: number,
  { bytes, logBytes }: { bytes: number; logBytes: number | undefined },
): Promise<void> {
  await using cluster = await startCluster<Calls>({
    program: PROGRAM,
    limits: { timeoutMs: LIMIT_MS },
    snapshots: { bytes: logBytes },
    tuning: {},
  });
  const load = new Load(cluster, drawFrom(seed), bytes);
  const run = new Run(cluster, load, Number(values.snapshots));
  await run.run();
  assertEquals(run.excesses, [], "A member has used too much disk space");
}

const { values } = parseArgs({
  options: {
    "log-megabytes": { type: "string" },
    megabytes: { type: "string", default: "1000" },
    snapshots: { type: "string", default: "2" },
    seed: { type: "string", default: `${Date.now() % 1_000_000}` },
  },
});
console.log(`seed ${values.seed}`);
await main(Number(values.seed), {
  bytes: Number(values.megabytes) * 1e6,
  logBytes: Number(values["log-megabytes"]) * 1e6 || undefined,
});
process.exit(0);
