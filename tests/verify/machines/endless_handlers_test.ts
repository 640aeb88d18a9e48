/** Remote calls that never return, and long pauses, against real processes. */
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, type Problem } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import { scaled } from "../../support/effort.ts";
import { freePorts } from "../../support/ports.ts";
import type { newWalker } from "./endless_member.ts";

/** On a busy computer, a loop needs longer to use up its CPU time. */
const PATIENT = { timeoutMs: 300_000 };
const IDS = [1, 2, 3];
/** Below and above the election timeout, and above the watchdog's limit. */
const PAUSES_MS = [300, 850, 850, 850, 850, 850, 850, 1_300, 2_200, 5_500];

/** Restarts a member that has crashed, as a supervisor would. */
class Walkers extends ProcessCluster {
  /** For each crash, the name that the watchdog printed, or else all errors. */
  readonly crashes: string[] = [];
  pauseCount = 0;
  readonly #children = new Map<number, TestProcess>();
  #program: Command = [];

  static async start(runtime: Runtime): Promise<Walkers> {
    const program = bundleOf("tests/verify/machines/endless_member.ts");
    const ports = await freePorts(6);
    const cluster = new Walkers({
      programs: [],
      ports: { raft: ports.slice(0, 3), http: ports.slice(3) },
    });
    cluster.#program = commandFor(runtime, program);
    for (const id of IDS) cluster.#supervise(id);
    return await cluster.closeOnError(cluster.findLeader().then(() => {}));
  }

  override async close(): Promise<void> {
    await Promise.all(IDS.map((id) => this.stop(id)));
  }

  async stop(id: number): Promise<void> {
    const child = this.#children.get(id);
    this.#children.delete(id);
    await child?.signal("SIGKILL");
  }

  connect() {
    return connect<typeof newWalker>(IDS.map((id) => this.url(id)));
  }

  findLeader(): Promise<TestProcess> {
    return this.until("a leader", async () => {
      const roles = await this.#getFromAll<string>("role");
      return [...this.#children.values()][roles?.indexOf("leader") ?? -1];
    });
  }

  /** Returns `undefined` unless all members respond. */
  async listProblems(): Promise<Problem[] | undefined> {
    return (await this.#getFromAll<Problem[]>("problems"))?.flat();
  }

  #getFromAll<T>(path: string): Promise<T[] | undefined> {
    return Promise.all([...this.#children.keys()].map(async (id) => {
      const signal = AbortSignal.timeout(2_000);
      return await (await fetch(`${this.url(id)}/${path}`, { signal })).json();
    })).catch(() => undefined);
  }

  #supervise(id: number): void {
    const child = new TestProcess([
      ...this.#program,
      JSON.stringify({
        id,
        members: IDS.map((other) => this.address(other)),
        directory: this.memberDirectory(id),
        port: this.port(id, "http"),
      }),
    ]);
    this.#children.set(id, child);
    child.onLine("out", async () => {
      await sleep(PAUSES_MS[this.pauseCount++ % PAUSES_MS.length]);
      child.send("SIGCONT");
    });
    void child.ended.then(({ err }) => {
      if (!this.#children.has(id)) return;
      this.crashes.push(
        /process: (\w+) has not returned/.exec(err)?.[1] ?? err,
      );
      this.#supervise(id);
    });
  }
}

type Client = ReturnType<Walkers["connect"]>;

/** Adds 100 to the total, exactly once. */
async function fill({ commands }: Client, pauseIn?: number): Promise<void> {
  const options = { ...PATIENT, idempotencyKey: crypto.randomUUID() };
  for (;; await sleep(100)) {
    try {
      return await commands.fill({ pauseIn }, options);
    } catch (error) {
      if (!isRaftError(error) || !error.retryable) throw error;
    }
  }
}

/** Writes until `work` ends. Returns the number of writes and the outage. */
async function writeDuring(client: Client, work: Promise<unknown>) {
  let isDone = false;
  work.finally(() => isDone = true).catch(() => {});
  let [count, outageMs] = [0, 0];
  for (; !isDone; count++, await sleep(100)) {
    const startedAt = performance.now();
    await fill(client);
    const ms = Math.round(performance.now() - startedAt);
    if (ms > 1_000) outageMs += ms;
  }
  await work;
  return { count, outageMs };
}

/** Resolves once all members have responded for ten seconds without a crash. */
async function untilRecovered(cluster: Walkers): Promise<void> {
  const deadline = performance.now() + PATIENT.timeoutMs;
  for (let seconds = 0; seconds < 10; await sleep(1_000)) {
    assert(performance.now() < deadline, `Crashes: ${cluster.crashes}`);
    seconds = await cluster.listProblems() ? seconds + 1 : 0;
  }
}

const FAULTS: [
  string,
  handler: string,
  (client: Client) => Promise<unknown>,
][] = [
  [
    "an endless command",
    "add",
    ({ commands }) => assertRejects(() => commands.add({ step: 0 })),
  ],
  [
    "an endless query",
    "walk",
    ({ queries }) => assertRejects(() => queries.walk({ step: 0 })),
  ],
  ["an endless timer", "add", ({ commands }) => commands.schedule(1, PATIENT)],
  [
    "20 endless timers",
    "add",
    ({ commands }) => commands.schedule(20, PATIENT),
  ],
];

for (const runtime of RUNTIMES) {
  describe(`a supervised group on ${runtime}`, () => {
    for (const [fault, handler, provoke] of FAULTS) {
      it(`recovers from ${fault}`, async (t) => {
        await using cluster = await Walkers.start(runtime);
        const client = cluster.connect();
        await fill(client);
        const { count, outageMs } = await writeDuring(
          client,
          provoke(cluster.connect()).then(() => untilRecovered(cluster)),
        );
        const { crashes } = cluster;
        t.diagnostic(
          `${runtime}, ${fault}: ${crashes.length} restarts, ${outageMs} ms without writes`,
        );
        assertEquals(new Set(crashes), new Set([handler]));
        assertEquals(
          await client.queries.total(undefined, PATIENT),
          100 * (count + 1),
        );
      });
    }
  });
}

/** Returns the number of its own writes. */
async function pauseLeaders(cluster: Walkers, client: Client): Promise<number> {
  let count = 0;
  for (; cluster.pauseCount < scaled(200); count++) {
    if (cluster.pauseCount >= scaled(100)) await cluster.stop(3);
    await fill(client, (await cluster.findLeader()).pid);
  }
  return count;
}

describe("pauses of the leader inside a handler", () => {
  it("cause no wrong row and no crash, even with a member down", async (t) => {
    await Promise.all(RUNTIMES.map(async (runtime) => {
      await using cluster = await Walkers.start(runtime);
      const client = cluster.connect();
      const pausing = pauseLeaders(cluster, client);
      const loads = await Promise.all(
        Array.from({ length: 4 }, () => writeDuring(client, pausing)),
      );
      const count = loads.reduce(
        (sum, load) => sum + load.count,
        await pausing,
      );
      t.diagnostic(`${runtime}: ${cluster.pauseCount} pauses, ${count} writes`);
      assertEquals(await client.queries.total(undefined, PATIENT), 100 * count);
      assertEquals(cluster.crashes, []);
      const problems = await cluster.until(
        "the problems",
        () => cluster.listProblems(),
      );
      assertEquals(
        problems.filter(({ code }) => /^(?:handler|call)/.test(code)),
        [],
      );
    }));
  });
});
