/** Three supervised processes of `endless_member.ts`. */
import { setTimeout as sleep } from "node:timers/promises";
import { isRaftError, type Problem } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { commandFor, type Runtime } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import type { newWalker } from "./endless_member.ts";

/** On a busy computer, a loop needs longer to use up its CPU time. */
export const LONG_TIMEOUT = { timeoutMs: 300_000 };
const IDS = [1, 2, 3];
/** Below and above the election timeout, and above the watchdog's limit. */
const PAUSES_MS = [300, 850, 850, 850, 850, 850, 850, 1_300, 2_200, 5_500];

/** Restarts a member that has crashed, as a supervisor would. */
export class Walkers extends ProcessCluster {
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

  connect(): Client {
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

export type Client = ReturnType<typeof connect<typeof newWalker>>;

/** Adds 100 to the total, exactly once. */
export async function fill(
  { commands }: Client,
  pauseIn?: number,
): Promise<void> {
  const options = { ...LONG_TIMEOUT, idempotencyKey: crypto.randomUUID() };
  for (;; await sleep(100)) {
    try {
      return await commands.fill({ pauseIn }, options);
    } catch (error) {
      if (!isRaftError(error) || !error.retryable) throw error;
    }
  }
}

/** Writes until `work` ends. Returns the number of writes and the outage. */
export async function writeDuring(
  client: Client,
  work: Promise<unknown>,
): Promise<{ count: number; outageMs: number }> {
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
