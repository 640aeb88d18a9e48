/** Runs the example with one server on Deno, one on Bun, and its witness in workerd. */
import { after, before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Explanation, GroupStatus } from "../../../mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import {
  assertAnswersProbe,
  assertDrains,
  assertNotCached,
} from "../../support/e2e/proxy_requests.ts";
import { commandFor, type Runtime } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { Workerd } from "./workerd.ts";

const [denoPort = 0, bunPort = 0, witnessPort = 0] = await freePorts(3);
const urlOf = (port: number) => `ws://127.0.0.1:${port}/raft`;
const CLUSTER = {
  RAFT_SECRET: crypto.randomUUID(),
  SERVERS: [denoPort, bunPort].map(urlOf).join(),
  WITNESS: urlOf(witnessPort),
};
const PROGRAM = bundleOf("examples/two_servers_and_a_witness/server.ts");

class Server {
  directory = temporaryDirectory();
  readonly #port: number;
  readonly #command: Command;
  #child: TestProcess | undefined;

  constructor(port: number, runtime: Runtime) {
    this.#port = port;
    this.#command = commandFor(runtime, PROGRAM);
  }

  start(): void {
    const env = {
      ...CLUSTER,
      PORT: `${this.#port}`,
      DATA_DIRECTORY: this.directory,
    };
    this.#child = new TestProcess(this.#command, { env });
    this.#child.onLine("err", console.error);
  }

  async kill(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    await this.#child?.signal(signal);
  }

  /** Returns `undefined` if the request fails. */
  async json<T>(path: string, method = "GET"): Promise<T | undefined> {
    try {
      const init = {
        method,
        headers: { connection: "close" },
        signal: AbortSignal.timeout(30_000),
      };
      const response = await fetch(
        `http://127.0.0.1:${this.#port}${path}`,
        init,
      );
      const body = await response.json();
      return response.ok ? body : undefined;
    } catch {
      return undefined;
    }
  }
}

const deno = new Server(denoPort, "deno");
const bun = new Server(bunPort, "bun");
let witness: Workerd;
let total = 0;

async function write(server: Server): Promise<void> {
  assertEquals(await server.json("/", "POST"), ++total, witness.output);
}

/** Waits until all members have the whole log. Returns the leader first. */
function untilHealthy(): Promise<[Server, Server]> {
  return until<[Server, Server]>(async () => {
    for (const server of [deno, bun]) {
      if (await server.json("/") !== total) return false;
    }
    for (const [one, other] of [[deno, bun], [bun, deno]] as const) {
      const status = await one.json<GroupStatus>("/status");
      const current = status?.members.filter((it) =>
        it.matchIndex === status.lastIndex && status.conf.voters.includes(it.id)
      );
      if (current?.length === 3) return [one, other];
    }
  }, { everyMs: 100 });
}

async function failOver(victim: Server, survivor: Server): Promise<void> {
  const killedAt = performance.now();
  await victim.kill();
  await write(survivor);
  console.log(
    `wrote ${Math.round(performance.now() - killedAt)} ms after the kill`,
  );
  victim.start();
}

describe("two servers and a witness in a Durable Object", () => {
  before(async () => {
    const script = await bundleWorker(
      new URL("./witness_worker.ts", import.meta.url),
    );
    witness = new Workerd(script, CLUSTER, { port: witnessPort });
    deno.start();
    bun.start();
  });
  after(() =>
    Promise.all([deno.kill(), bun.kill(), witness[Symbol.asyncDispose]()])
  );

  it("lose no write when either server is killed under load", async () => {
    for (let round = 0; round < 2; round++) {
      const [leader, follower] = await untilHealthy();
      const writes = Array.from(
        { length: 50 },
        () => follower.json<number>("/", "POST"),
      );
      await Promise.race(writes);
      await leader.kill();
      assertEquals(
        new Set(await Promise.all(writes)),
        new Set(writes.map(() => ++total)),
      );
      leader.start();
    }
  });

  for (const role of ["leader", "follower"]) {
    it(`continue without the ${role} after the witness has hibernated`, async () => {
      const [leader, follower] = await untilHealthy();
      await witness.untilQuiet();
      const { constructors } = await witness.counts();
      await (role === "leader"
        ? failOver(leader, follower)
        : failOver(follower, leader));
      assertEquals((await witness.counts()).constructors, constructors + 1);
    });
  }

  it("report that they are waiting while the only up-to-date server is down", async () => {
    const [leader, follower] = await untilHealthy();
    await follower.kill();
    await write(leader);
    await leader.kill();
    await witness.restart(CLUSTER);
    follower.start();
    const explanation = await until(async () => {
      const found = await follower.json<Explanation>("/explain");
      return found?.reasons.some((it) => it.includes("newest entries")) &&
        found;
    }, { everyMs: 100 });
    assert(!explanation.serving);
    leader.start();
    await untilHealthy();
  });

  it("work behind a proxy", async () => {
    for (const [server, port] of [[deno, denoPort], [bun, bunPort]] as const) {
      await untilHealthy();
      const url = `http://127.0.0.1:${port}/`;
      await assertAnswersProbe(`${url}status`);
      await assertNotCached(url);
      await assertDrains(url, () => server.kill("SIGTERM"));
      server.start();
    }
  });

  it("readmit a server that has lost its disk", async () => {
    const [leader] = await untilHealthy();
    await leader.kill();
    leader.directory = temporaryDirectory();
    leader.start();
    await untilHealthy();
    await write(leader);
  });
});
