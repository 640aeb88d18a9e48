/**
 * The faults of a run: partitions, lost packets, kills, pauses and full disks.
 *
 * @module
 */
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { KvCluster } from "../e2e/examples/kv/cluster.ts";
import { DELAY_MS, type Loss, type Network } from "../e2e/network.ts";
import { sleep } from "../waiting.ts";

/** The cluster at the start of a fault. */
export interface Stage<Cluster = KvCluster> {
  readonly cluster: Cluster;
  readonly leader: number;
  /** The other two members. */
  readonly followers: readonly [number, number];
}

/** A {@linkcode Stage} whose members have a network of their own. */
export interface NetworkStage extends Stage<Pick<KvCluster, "ids">> {
  readonly network: Network;
}

/** A fault that has begun. */
export interface Begun {
  /** Time at which the leader stopped serving, or the links began to fail. */
  readonly sinceMs: number;
  /** Ends the fault. */
  readonly end: () => void | Promise<void>;
}

/** A fault during which the members must continue to serve clients. */
export interface Fault<S = Stage> {
  readonly name: string;
  readonly begin: (stage: S) => Begun | Promise<Begun>;
  /** How long the fault lasts after the first acknowledged write. */
  readonly holdMs: number;
  /**
   * Longest time without an acknowledged write, in milliseconds. Default: two
   * election timeouts.
   */
  readonly maxOutageMs?: number;
  /** True if the leader never loses its quorum, and so must not change. */
  readonly keepsLeader: boolean;
}

/** The election timeout of the members: 20 ticks of 50 ms. */
export const ELECTION_MS = 1_000;
const HOLD_MS = 4 * ELECTION_MS;
/** Duration of partial packet loss. */
const LOSS_MS = 20_000;
/** Number of link failures during the fault. The links fail in turn. */
const FLAPS = 12;
const FLAP_MS = ELECTION_MS;

/** Returns the losses that cut both directions between two members. */
function cut(one: number, other: number): Loss[] {
  return [
    { from: one, to: other, share: 1 },
    { from: other, to: one, share: 1 },
  ];
}

/** Returns the same loss on every link. */
function everywhere({ cluster: { ids } }: NetworkStage, share: number): Loss[] {
  return ids.flatMap((from) =>
    ids.filter((to) => to !== from).map((to) => ({ from, to, share }))
  );
}

/** Creates a fault that loses packets. */
function losing(
  name: string,
  losses: (stage: NetworkStage) => readonly Loss[],
  rest: Partial<Fault> = {},
): Fault<NetworkStage> {
  return {
    name,
    holdMs: HOLD_MS,
    keepsLeader: false,
    ...rest,
    begin(stage) {
      // Starting `tc` takes up to 200 ms on a busy machine. All links still work
      // during this time.
      stage.network.lose(losses(stage));
      const sinceMs = performance.now();
      return { sinceMs, end: () => stage.network.heal() };
    },
  };
}

export const NETWORK_FAULTS: readonly Fault<NetworkStage>[] = [
  losing(
    "the leader is cut off",
    ({ leader, followers }) =>
      followers.flatMap((follower) => cut(leader, follower)),
  ),
  losing(
    "packets to the leader are lost",
    ({ leader, followers }) =>
      followers.map((from) => ({ from, to: leader, share: 1 })),
    // Heartbeats keep arriving until the leader's TCP stack misses its ACKs,
    // and the election timeouts start only after the last one.
    { maxOutageMs: 3 * ELECTION_MS },
  ),
  losing(
    "packets from the leader to one follower are lost",
    ({ leader, followers: [to] }) => [{ from: leader, to, share: 1 }],
    { keepsLeader: true },
  ),
  losing(
    "the leader and one follower do not see each other",
    ({ leader, followers: [follower] }) => cut(leader, follower),
    { keepsLeader: true },
  ),
  losing(
    "the followers do not see each other",
    ({ followers: [one, other] }) => cut(one, other),
    { keepsLeader: true },
  ),
  losing(
    "all links lose 10 % of the packets",
    (stage) => everywhere(stage, 0.1),
    { keepsLeader: true, holdMs: LOSS_MS },
  ),
  {
    name: "links flap",
    // The links fail one after another, and then work again for `HOLD_MS`.
    holdMs: FLAPS * FLAP_MS + HOLD_MS,
    keepsLeader: false,
    begin({ cluster: { ids }, network }) {
      const flap = async () => {
        for (let i = 0; i < FLAPS; i++) {
          const [one = 1, other = 2] = ids.filter((id) => id !== 1 + i % 3);
          network.lose(cut(one, other));
          await sleep(FLAP_MS);
        }
        network.heal();
      };
      const flapping = flap();
      return { sinceMs: performance.now(), end: () => flapping };
    },
  },
];

/** A slow network. Call {@linkcode Network.prepareDelay} first. */
export const DELAY_FAULT: Fault<NetworkStage> = {
  name: `all packets are delayed by about ${DELAY_MS} ms`,
  holdMs: HOLD_MS,
  keepsLeader: true,
  begin({ network }) {
    const sinceMs = performance.now();
    network.delay(true);
    return { sinceMs, end: () => network.delay(false) };
  },
};

/** Creates a fault that kills members. */
function killing(
  name: string,
  victims: (stage: Stage) => readonly number[],
  rest: Partial<Fault> = {},
): Fault {
  return {
    name,
    holdMs: 0,
    keepsLeader: false,
    ...rest,
    async begin(stage) {
      const { cluster } = stage;
      let sinceMs = performance.now();
      await cluster.kill(victims(stage));
      if (cluster.live.length === 0) {
        await cluster.startAll();
        sinceMs = performance.now();
      }
      return { sinceMs, end: () => cluster.startAll() };
    },
  };
}

/** Process faults, which need no privileges. */
export const PROCESS_FAULTS: readonly Fault[] = [
  killing("the leader is killed", ({ leader }) => [leader], {
    // The followers do not wait for their election timeouts.
    maxOutageMs: ELECTION_MS,
  }),
  killing("a follower is killed", ({ followers: [follower] }) => [follower], {
    keepsLeader: true,
  }),
  killing("all members are killed", ({ cluster }) => cluster.ids, {
    // New processes respond to their first requests slowly.
    maxOutageMs: 3 * ELECTION_MS,
  }),
  {
    name: "the leader is paused",
    holdMs: HOLD_MS,
    keepsLeader: false,
    begin({ cluster, leader }) {
      cluster.process(leader).send("SIGSTOP");
      const sinceMs = performance.now();
      return { sinceMs, end: () => cluster.process(leader).send("SIGCONT") };
    },
  },
];

/** Breaks all connections between the members at once. Needs a proxy. */
export const PROXY_FAULT: Fault = {
  name: "the proxy is killed",
  holdMs: 0,
  keepsLeader: false,
  async begin({ cluster }) {
    await cluster.restartProxy();
    return { sinceMs: performance.now(), end() {} };
  },
};

/** A full disk. Each member needs a small file system of its own. */
export const DISK_FAULT: Fault = {
  name: "the disk of the leader is full",
  holdMs: HOLD_MS,
  keepsLeader: false,
  async begin({ cluster, leader }) {
    const file = join(cluster.memberDirectory(leader), "ballast");
    // The member stops once its preallocated segment is full.
    await cluster.end(leader, () => fill(file));
    const end = async () => {
      rmSync(file);
      await cluster.start(leader);
    };
    return { sinceMs: performance.now(), end };
  },
};

/** Appends to a file until its file system is full. */
function fill(file: string): void {
  for (const size of [1 << 20, 1 << 12, 1]) {
    try {
      for (;;) writeFileSync(file, new Uint8Array(size), { flag: "a" });
    } catch (error) {
      if (!`${error}`.includes("ENOSPC")) throw error;
    }
  }
}
