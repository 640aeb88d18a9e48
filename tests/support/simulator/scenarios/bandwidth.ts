/**
 * Checks that on a working link, data crosses once and never causes an election.
 * Three hosts with the default timing run a busy group and a small one.
 *
 * @module
 */
import { messageOf } from "../../../../src/contracts/errors.ts";
import type { StateMachine } from "../../../../src/contracts/state_machine.ts";
import type { RaftGroup } from "../../../../src/host/raft_group.ts";
import type { LocalHost } from "../../../../src/host/local_host.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import {
  allLinks,
  CALM_NETWORK,
  type Link,
  linksOf,
} from "../../../../src/simulator/platform/network.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { type Bottleneck, MBIT, newBottlenecks } from "../bottleneck.ts";
import { newRealLinks } from "../real_links.ts";
import { Deployment, type Server } from "./deployment.ts";
import type { Scenario } from "./scenario.ts";

/** Concurrent writes of equal size, after a quiet time. */
export interface Burst {
  /** `catchUp` writes on the leader while a follower is down. */
  readonly kind: "leader" | "follower" | "catchUp";
  readonly quietMs: number;
  readonly count: number;
  readonly totalBytes: number;
}

export interface Plan {
  readonly roundTripMs: number;
  readonly queueMs: number;
  readonly mbits: number;
  /** If true, only one follower's links are limited to `mbits`. */
  readonly hasSlowFollower?: boolean;
  readonly hasSmallGroup?: boolean;
  /** Only commands of a session are ever forwarded again. */
  readonly usesSessions?: boolean;
  readonly idleMs?: number;
  readonly quiesceTicks?: number;
  readonly bursts: readonly Burst[];
}

const IDS = [1, 2, 3];
const BUSY = 1;
const SMALL = 2;
const FAST_MBITS = 100;
/** The largest send buffer of Linux by default. */
const BUFFER_BYTES = 4 << 20;
/** Allowance for the headers of entries and frames. */
const MAX_AMPLIFICATION = 1.05;
/** Allowance for heartbeats, pings, handshakes and the small group. */
const BACKGROUND_BYTES_PER_MS = 5;
const START_MS = 30_000;
const POLL_MS = 100;
/** Time in which a late duplicate or election would show. */
const SETTLE_MS = 2_000;

function drawPlan(seed: number): Plan {
  const random = new SimRandom(seed).fork("bandwidth");
  const mbits = random.pick([1, 3, 10, 10, 30, FAST_MBITS]);
  // Several election timeouts, or almost the largest entry.
  const maxBytes = Math.min(8_000_000, 12_000 * mbits * MBIT);
  return {
    roundTripMs: random.pick([2, 20, 80, 80, 200, 400]),
    queueMs: random.pick([20, 100, 200]),
    mbits,
    hasSlowFollower: random.chance(0.3),
    hasSmallGroup: random.chance(0.4),
    ...random.pick([{}, {}, { quiesceTicks: 40 }, { idleMs: 2_000 }]),
    bursts: Array.from({ length: 3 }, () => ({
      kind: random.pick(["leader", "follower", "catchUp"] as const),
      quietMs: random.pick([0, 1_000, 12_000]),
      count: random.pick([1, 1, 4, 40]),
      totalBytes: random.between(maxBytes / 10, maxBytes),
    })),
    usesSessions: random.chance(0.6),
  };
}

/** Keeps no state, so that large commands are cheap to simulate. */
export function newSink(): StateMachine<unknown, null, null, null> {
  return {
    command: { parse: (input) => input },
    apply: (entries) => entries.map(() => null),
    query: () => null,
    snapshot: () => ({ async *chunks() {} }),
    async restore(chunks) {
      for await (const _ of chunks);
    },
  };
}

export class BandwidthScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts = { ok: 0, unknown: 0 };
  readonly #plan: Plan;
  readonly #groups: readonly number[];
  readonly #bottleneckOf: (link: Link) => Bottleneck;
  readonly #members = new Map<
    LocalHost | undefined,
    RaftGroup<unknown, null, null, null>[]
  >();
  /** The first leader of each group. */
  readonly #leaders = new Map<number, { server: Server; term: number }>();
  #burst: Burst | undefined;

  constructor(drawn: SimOptions, _: SimParts, plan = drawPlan(drawn.seed)) {
    this.#plan = plan;
    this.#groups = plan.hasSmallGroup ? [BUSY, SMALL] : [BUSY];
    this.deployment = new Deployment({
      ...drawn,
      // There is no phase with faults.
      ticks: 0,
      network: { ...CALM_NETWORK, minDelayMs: plan.roundTripMs / 2 },
      disk: { ...drawn.disk, minFlushMs: 1, spreadMs: 3, loadMs: 1 },
      host: { ...drawn.host, turnMs: 0, idleMs: 0, realParts: true },
      clock: { ...drawn.clock, jitterMs: 1, rates: [] },
    }, {
      newNetwork: (parts) =>
        newRealLinks(parts, {
          bottleneckOf: (link) => this.#bottleneckOf(link),
          bufferBytes: BUFFER_BYTES,
          damageRate: 0,
          options: { idleMs: plan.idleMs },
        }),
    }, (server, host) => this.#run(server, host));
    // A planned transfer after a restart would count as a lost leader.
    this.deployment.spreadLeaders = false;
    this.#bottleneckOf = newBottlenecks(this.deployment.time, {
      bytesPerMs: FAST_MBITS * MBIT,
      queueMs: plan.queueMs,
    });
  }

  start(): void {
    for (const _ of IDS) this.deployment.addServer();
  }

  async finish(): Promise<void> {
    const { network, options, random, servers } = this.deployment;
    const { bursts, hasSlowFollower, mbits, queueMs } = this.#plan;
    network.calm(options.network);
    await this.deployment.runUntil(
      "progress",
      START_MS,
      () =>
        this.#groups.every((group) => this.#isLevel(group))
          ? null
          : "a group has not started",
    );
    for (const group of this.#groups) {
      for (const server of servers) {
        const status = this.#member(server, group)?.status();
        if (status?.role !== "leader") continue;
        this.#leaders.set(group, { server, term: status.term });
      }
    }
    const leaders = [...this.#leaders.values()].map(({ server }) => server);
    const follower = random.pick(
      servers.filter((one) => !leaders.includes(one)),
    );
    const slow = hasSlowFollower
      ? linksOf(follower.number, IDS)
      : allLinks(IDS);
    for (const link of slow) {
      this.#bottleneckOf(link).capacity = { bytesPerMs: mbits * MBIT, queueMs };
    }
    const leader = leaders[0] ?? this.#fail("There is no leader");
    for (const burst of bursts) await this.#send(burst, leader, follower);
  }

  async #run(server: Server, host: LocalHost): Promise<void> {
    const members = this.deployment.servers.map(({ address, number }) => ({
      id: number,
      address,
    }));
    const started = this.#groups.map((group) =>
      host.startGroup({
        group,
        id: server.number,
        members,
        machine: newSink(),
        tuning: { quiesceTicks: this.#plan.quiesceTicks },
      })
    );
    this.#members.set(host, await Promise.all(started));
  }

  async #send(burst: Burst, leader: Server, follower: Server): Promise<void> {
    const { count, kind, quietMs, totalBytes } = this.#burst = burst;
    const { hasSlowFollower, hasSmallGroup, mbits, queueMs, roundTripMs } =
      this.#plan;
    const { time } = this.deployment;
    // Time for one hop, including dials and a probe.
    const hopMs = (rate: number) =>
      Math.ceil(1.5 * totalBytes / (rate * MBIT)) + 1_000 +
      8 * (roundTripMs + queueMs);
    if (kind === "catchUp") follower.crash();
    await this.#pass(quietMs);
    const caller = kind === "follower" ? follower : leader;
    const checkTraffic = this.#meter(({ from, to }) => {
      const isForwarded = from === caller.number && to === leader.number;
      return from === leader.number || isForwarded ? totalBytes : 0;
    });
    const startMs = time.now;
    let expected = this.counts.ok + count;
    for (let at = 0; at < count; at++) {
      this.#write(caller, BUSY, Math.floor(totalBytes / count));
    }
    if (hasSmallGroup) {
      await this.#pass(POLL_MS);
      this.#write(leader, SMALL, 10);
      expected++;
    }
    await this.#passUntil(() => this.counts.ok === expected);
    const tookMs = time.now - startMs;
    if (kind === "catchUp") follower.start();
    const deadline = time.now + hopMs(mbits);
    await this.#passUntil(() => this.#isLevel(BUSY) || time.now > deadline);
    const isLevel = this.#isLevel(BUSY);
    await this.#pass(SETTLE_MS);
    checkTraffic();
    if (!isLevel) this.#fail("A follower has not caught up in time");
    const limitMs = kind === "follower"
      ? 2 * hopMs(mbits)
      : hopMs(hasSlowFollower ? FAST_MBITS : mbits);
    if (tookMs > limitMs) {
      this.#fail(`The writes took ${tookMs} ms, expected at most ${limitMs}`);
    }
  }

  /** Starts a write, which must succeed. */
  #write(server: Server, group: number, bytes: number): void {
    this.deployment.spawn(async () => {
      const member = this.#member(server, group) ??
        this.#fail("The caller is down");
      const caller = this.#plan.usesSessions ? member.session() : member;
      // The transfer alone can take longer than the default timeout.
      await caller.propose(new Uint8Array(bytes), { timeoutMs: 120_000 })
        .catch((error) => {
          this.#checkLeaders();
          this.#fail(`A write failed: ${messageOf(error)}`);
        });
      this.counts.ok++;
    });
  }

  /** Returns a check that from now on, each link carries its payload once. */
  #meter(payloadOf: (link: Link) => number): () => void {
    const { time } = this.deployment;
    const startMs = time.now;
    const starts = allLinks(IDS).map((link) =>
      [link, this.#bottleneckOf(link).deliveredBytes] as const
    );
    return () => {
      const background = BACKGROUND_BYTES_PER_MS * (time.now - startMs);
      const problems = starts.flatMap(([link, before]) => {
        const bytes = this.#bottleneckOf(link).deliveredBytes - before;
        const payload = payloadOf(link);
        if (bytes <= MAX_AMPLIFICATION * payload + background) return [];
        const role = link.from === this.#leaders.get(BUSY)?.server.number
          ? "Leader"
          : "Follower";
        return `${role} ${link.from} sent ${bytes} bytes to member ${link.to}, expected about ${payload}`;
      });
      if (problems.length > 0) this.#fail(problems.join(". "));
    };
  }

  #pass(ms: number): Promise<void> {
    const { time } = this.deployment;
    const endMs = time.now + ms;
    return this.#passUntil(() => time.now >= endMs);
  }

  async #passUntil(isDone: () => boolean): Promise<void> {
    const { time } = this.deployment;
    while (!isDone()) {
      await time.runUntil(time.now + POLL_MS);
      this.#checkLeaders();
    }
  }

  #checkLeaders(): void {
    for (const [group, { server, term }] of this.#leaders) {
      const status = this.#member(server, group)?.status();
      if (status?.role === "leader" && status.term === term) continue;
      this.#fail(`Group ${group} lost its leader of term ${term}`);
    }
  }

  /** Returns true if all members follow one leader and have applied its log. */
  #isLevel(group: number): boolean {
    const all = this.deployment.servers.map((server) =>
      this.#member(server, group)?.status()
    );
    const leader = all.find((status) => status?.role === "leader");
    return leader !== undefined &&
      all.every((status) =>
        status?.term === leader.term && status.appliedIndex === leader.lastIndex
      );
  }

  #member(server: Server, group: number) {
    return this.#members.get(server.host)?.[group - 1];
  }

  #fail(problem: string): never {
    const { bursts: _, ...links } = this.#plan;
    fail(
      "progress",
      `${problem}: ${JSON.stringify({ ...links, ...this.#burst })}`,
    );
  }
}
