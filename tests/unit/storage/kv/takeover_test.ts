/** Tests a member that is started twice on an engine without a lock. */
import { describe, it } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { assertEquals } from "@std/assert";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import type {
  Transport,
  TransportHandler,
} from "../../../../src/contracts/transport.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  memberAt,
  type TestGroup,
  watch,
  World,
} from "../../../support/host/world.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

const TICK_MS = 5;

/** A process on one side of a network partition. */
interface Process {
  readonly address: string;
  part: "old" | "new";
  handler?: TransportHandler;
}

/** Processes whose engines have no lock, on a virtual clock. */
class LocklessCluster {
  readonly processes: Process[] = [];
  readonly #world = new World();
  readonly #hosts: RaftHost[] = [];
  readonly #members;
  readonly #engines;

  constructor(size: number) {
    const ids = Array.from({ length: size }, (_, at) => at + 1);
    this.#members = ids.map(memberAt);
    this.#engines = ids.map(() => new MemoryKv().open());
  }

  async start(id: number, part: Process["part"]): Promise<TestGroup> {
    const own: Process = { address: memberAt(id).address, part };
    this.processes.push(own);
    const kv = await (this.#engines[id - 1] ?? Promise.reject());
    const engine = {
      name: "shared",
      limits: kv.limits,
      get: kv.get.bind(kv),
      list: kv.list.bind(kv),
      commit: kv.commit.bind(kv),
      close: () => Promise.resolve(),
    };
    const host = await this.run(RaftHost.start({
      log: false,
      deployment: "tests",
      address: own.address,
      storage: new KvStorage({ open: () => Promise.resolve(engine) }),
      transport: this.#transport(own),
      clock: this.#world.clock,
      tuning: { tickMs: TICK_MS, spreadLeaders: false },
    }));
    this.#hosts.push(host);
    const [members, machine] = [this.#members, new Journal()];
    const options = {
      group: 1,
      id,
      members,
      machine,
      limits: { timeoutMs: 500 },
    };
    return await this.run(
      host.startGroup({ ...options, tuning: { leaseReads: true } }),
    );
  }

  /** Runs the clock until the promise settles. */
  async run<T>(work: Promise<T>): Promise<T> {
    const outcome = watch(work);
    for (;;) {
      await this.#world.settle();
      if (outcome().type !== "pending") return await work;
      // The storage sometimes waits for a real timer.
      await delay(0);
      await this.#world.advance(TICK_MS);
    }
  }

  /** Lets the members write their commit index, which is their last write. */
  async idle(): Promise<void> {
    for (let tick = 0; tick < 10; tick++) {
      await this.#world.advance(TICK_MS);
      await delay(0);
    }
  }

  async stop(): Promise<void> {
    await this.run(Promise.all(this.#hosts.map((host) => host.stop())));
  }

  #transport(own: Process): Transport {
    return {
      start: (_, handler) => Promise.resolve(void (own.handler = handler)),
      send: (address, envelopes) => {
        const copy = structuredClone(envelopes);
        for (const peer of this.processes) {
          if (peer.address !== address || peer.part !== own.part) continue;
          queueMicrotask(() => peer.handler?.receive(own.address, copy, null));
        }
        return true;
      },
      sendSnapshot: () => Promise.reject(new Error("There are no snapshots")),
      close: () => Promise.resolve(void delete own.handler),
    };
  }
}

/**
 * Starts a duplicate of member 1 on member 2's side of a partition and writes
 * there, then reads from the former leader on the other side.
 */
async function readAfterTakeover(
  { consistency, leader, size }: {
    readonly consistency: "linearizable" | "lease";
    readonly leader: number;
    readonly size: number;
  },
): Promise<void> {
  const cluster = new LocklessCluster(size);
  const members: TestGroup[] = [];
  for (let id = 1; id <= size; id++) {
    members.push(await cluster.start(id, "old"));
  }
  const [old, former] = [members[0], members[leader - 1]];
  if (old === undefined || former === undefined) throw new Error("No member");
  await cluster.run(old.propose("before"));
  await cluster.run(former.transferLeadership(leader));
  await cluster.run(former.propose("led"));
  await cluster.idle();
  const read = () => cluster.run(former.read(null, { consistency }));
  assertEquals(await read(), ["before", "led"]);
  const [, second] = cluster.processes;
  if (second !== undefined) second.part = "new";
  const successor = await cluster.start(1, "new");
  await cluster.run(successor.propose("after"));
  assertEquals(await read().catch(() => "refused"), "refused");
  assertEquals((await cluster.run(old.closed)).code, "locked");
  await cluster.stop();
}

describe("After a second process has opened an engine without a lock", () => {
  for (const consistency of ["linearizable", "lease"] as const) {
    it(`the old leader does not serve a ${consistency} read`, () =>
      readAfterTakeover({ consistency, leader: 1, size: 3 }));

    it(`the old follower does not count towards a ${consistency} read`, () =>
      readAfterTakeover({ consistency, leader: 3, size: 3 }));

    it(`the old process of a single member does not serve a ${consistency} read`, () =>
      readAfterTakeover({ consistency, leader: 1, size: 1 }));
  }

  it("an idle old process stops on its own", async () => {
    const cluster = new LocklessCluster(1);
    const old = await cluster.start(1, "old");
    await cluster.run(old.propose("before"));
    await cluster.idle();
    await cluster.start(1, "new");
    assertEquals((await cluster.run(old.closed)).code, "locked");
    await cluster.stop();
  });
});
