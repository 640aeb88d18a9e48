/**
 * Real members with the default quota, each under a real memory limit. The cases
 * are spread over several files, because the runner limits the time of each.
 *
 * @module
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bundleOf } from "../../../../tools/programs.ts";
import { ProcessCluster } from "../../../support/e2e/cluster.ts";
import { RpcClient } from "../../../support/e2e/rpc.ts";
import { commandFor, type Runtime } from "../../../support/e2e/runtimes.ts";
import { MemoryCgroup } from "../../../support/memory_cgroup.ts";
import { freePorts } from "../../../support/ports.ts";
import { present } from "../../../support/present.ts";
import { requires } from "../../../support/requires.ts";
import type { Api, Batch } from "./member.ts";

const MIB = 1 << 20;
const LIMIT = 512 * MIB;
const IDS = [1, 2, 3];
const CALLERS = 4;
const ROWS = {
  "tiny rows": { rowBytes: 1, count: 1_000 },
  "rows of 1 kB": { rowBytes: 1_000, count: 200 },
  "rows of 100 kB": { rowBytes: 100_000, count: 4 },
};

class LimitedCluster extends ProcessCluster {
  /** The highest resident memory of any process so far. */
  peakBytes = 0;
  readonly #cgroups = IDS.map(() => new MemoryCgroup(LIMIT));
  readonly #clients = new Map<number, RpcClient>();

  async start(ids: readonly number[]): Promise<void> {
    const members = IDS.map((id) => this.address(id));
    for (const id of ids) {
      const options = { id, members, directory: this.memberDirectory(id) };
      const { script } = present(this.#cgroups[id - 1]);
      const child = this.launch(id, [JSON.stringify(options)], { script });
      this.#clients.set(id, new RpcClient(child));
    }
    await Promise.all(ids.map((id) => this.call(id, "size")));
  }

  call<Name extends keyof Api>(id: number, name: Name, input?: Batch) {
    const response = present(this.#clients.get(id)).request(name, [input]);
    return response as Promise<Awaited<ReturnType<Api[Name]>>>;
  }

  /** Waits until the running members have caught up, and returns their reports. */
  reports() {
    return Promise.all(this.live.map(async (id) => {
      const size = await this.call(id, "size");
      const report = await this.call(id, "report");
      this.peakBytes = Math.max(this.peakBytes, report.peakBytes);
      return { ...report, size };
    }));
  }

  override async close(): Promise<void> {
    try {
      await super.close();
    } finally {
      for (const cgroup of this.#cgroups) cgroup[Symbol.dispose]();
    }
  }
}

async function fillAndRecover(
  runtime: Runtime,
  shape: Pick<Batch, "count" | "rowBytes">,
): Promise<number> {
  const bundle = bundleOf("tests/verify/machines/memory_limit/member.ts");
  await using cluster = new LimitedCluster({
    programs: [commandFor(runtime, bundle)],
    ports: { raft: await freePorts(IDS.length) },
  });
  /** Writes the rows below `end`. Returns false if the store refuses one. */
  const write = async (fill: number, end: number) => {
    let next = 0;
    let fits = true;
    await Promise.all(Array.from({ length: CALLERS }, async () => {
      while (fits && next < end) {
        const batch = { ...shape, fill, from: next };
        next += shape.count;
        if (!await cluster.call(1, "put", batch)) fits = false;
      }
    }));
    return fits;
  };
  const snapshot = () =>
    Promise.all(cluster.live.map((id) => cluster.call(id, "snapshot")));

  await cluster.start(IDS);
  assert(!await write(0, Infinity));
  const { size, stateBytes } = present((await cluster.reports())[0]);
  const assertFull = async () => {
    for (const report of await cluster.reports()) {
      assertEquals(report.maxStateBytes, (LIMIT - 300 * MIB) / 4);
      assertEquals([report.size, report.stateBytes], [size, stateBytes]);
      assert(report.problems.includes("storeFull"));
    }
  };
  await assertFull();

  // A snapshot keeps the old rows alive while they are overwritten.
  const [, fits] = await Promise.all([snapshot(), write(1, size)]);
  assert(fits);
  await assertFull();

  // Member 3 restores its own state, and then installs the leader's beside it.
  await cluster.kill([3]);
  assert(await write(2, size / 10));
  await snapshot();
  await cluster.start([3]);
  assert((await cluster.call(3, "report")).installCount > 0);
  await assertFull();

  await cluster.kill();
  await cluster.start(IDS);
  await assertFull();
  await cluster.call(1, "clear");
  assert(await write(3, shape.count));
  return cluster.peakBytes;
}

export function testMemoryLimit(
  runtime: Runtime,
  names: readonly (keyof typeof ROWS)[],
): void {
  describe("members with 512 MiB of memory", () => {
    for (const name of names) {
      it(
        `fill up with ${name} on ${runtime}, and survive snapshots and restarts`,
        requires("memory limits"),
        async (t) => {
          const peakBytes = await fillAndRecover(runtime, ROWS[name]);
          t.diagnostic(`peak memory: ${Math.round(peakBytes / MIB)} MiB`);
        },
      );
    }
  });
}
