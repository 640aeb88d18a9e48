/**
 * Checks that a healthy majority makes progress while the links of one host have
 * a lasting partial fault. The hosts have the default timing, and a client on
 * each of them keeps writing to each group.
 *
 * @module
 */
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { RaftGroup } from "../../../../src/host/raft_group.ts";
import type { LocalHost } from "../../../../src/host/local_host.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import {
  CALM_NETWORK,
  type Link,
} from "../../../../src/simulator/platform/network.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { MBIT, newBottlenecks } from "../bottleneck.ts";
import type { Connection, Middlebox, Verdict } from "../byte_streams.ts";
import { newRealLinks } from "../real_links.ts";
import { newSink } from "./bandwidth.ts";
import { Deployment, type Server } from "./deployment.ts";
import type { Scenario } from "./scenario.ts";

export type Fault =
  /** Larger writes vanish, as beyond an MTU, or a proxy resets their connection. */
  | {
    readonly kind: "sizeLimit";
    readonly maxBytes: number;
    readonly verdict: Exclude<Verdict, "pass">;
  }
  /** A firewall forgets established connections, but lets new ones pass. */
  | {
    readonly kind: "forgotten";
    readonly only?: "data" | "control";
    /** Whether the firewall sits between all hosts. */
    readonly isShared?: boolean;
  }
  /** No connection works, whenever it was opened. */
  | { readonly kind: "blocked" };

export interface Plan {
  readonly fault: Fault;
  /** The role of the faulty host in the first group. */
  readonly at: "leader" | "follower";
  /** Which connections of the faulty host are affected. */
  readonly direction: "both" | "outbound" | "inbound";
  readonly voters: number;
  readonly roundTripMs: number;
  /** The hosts balance the leaders of several groups. Only two get writes. */
  readonly groups?: number;
  readonly hasWitness?: boolean;
  /** Whether another host needs a snapshot when the fault begins. */
  readonly hasLaggard?: boolean;
  readonly idleMs?: number;
  readonly quiesceTicks?: number;
  /** How long the clients pause before the fault. */
  readonly quietMs?: number;
}

const START_MS = 30_000;
const FAULT_MS = 25_000;
/** Long enough for the balancer's hold-down to expire. */
const BALANCED_FAULT_MS = 80_000;
/** A link that a large message cannot pass stays down for up to 30 s. */
const HEAL_MS = 45_000;
const SNAPSHOT_BYTES = 20_000;
const POLL_MS = 100;
const WRITE_GAP_MS = 500;
/** The longest time between two writes of a group that has recovered. */
const STEADY_MS = 2_500;
/** Limits from this size on pass the first probe of a link. */
const LARGE_LIMIT_BYTES = 100_000;

function drawPlan(seed: number): Plan {
  const random = new SimRandom(seed).fork("middlebox");
  const voters = random.pick([3, 3, 5]);
  return {
    fault: random.pick<Fault>([
      { kind: "sizeLimit", maxBytes: 1_450, verdict: "drop" },
      {
        kind: "sizeLimit",
        maxBytes: random.pick([1_450, 9_000, LARGE_LIMIT_BYTES, 300_000]),
        verdict: random.pick(["drop", "reset"] as const),
      },
      { kind: "forgotten", isShared: random.chance(0.7) },
      {
        kind: "forgotten",
        only: random.pick(["data", "control"] as const),
        isShared: random.chance(0.5),
      },
      { kind: "blocked" },
    ]),
    at: random.pick(["leader", "leader", "follower"] as const),
    direction: random.pick(["both", "both", "outbound", "inbound"] as const),
    voters,
    roundTripMs: random.pick([2, 2, 20]),
    groups: random.pick([1, 1, 1, 8]),
    hasWitness: random.chance(0.2),
    hasLaggard: random.chance(0.2),
    quietMs: random.pick([0, 0, 12_000]),
    ...random.pick([{}, {}, { quiesceTicks: 40 }, { idleMs: 2_000 }]),
  };
}

/** Returns the longest time for which a fault may interrupt a group's writes. */
function maxOutageMs({ fault }: Plan): number {
  if (fault.kind === "forgotten" && fault.only !== "data") return 3_000;
  // Each silent connection takes five seconds to time out.
  const needsLargeProbe = fault.kind === "sizeLimit" &&
    fault.verdict === "drop" && fault.maxBytes >= LARGE_LIMIT_BYTES;
  return needsLargeProbe ? 15_000 : 10_000;
}

/** Returns true if the faulty host can still replicate to a majority. */
function mayKeepLeading(
  { direction, fault, hasWitness, voters }: Plan,
): boolean {
  // A witness receives no payloads.
  if (hasWitness && voters === 3) return true;
  return direction === "inbound" && failsProposalsAlone(fault);
}

/**
 * Returns true if a leader that has outlasted the fault can still be cut off. If two
 * proposals in a row reset a connection before its first pong, the link sends a
 * probe, which exceeds the limit too.
 */
function mayBeCutOffLate({ direction, fault }: Plan): boolean {
  return direction === "inbound" && fault.kind === "sizeLimit" &&
    fault.verdict === "reset" && fault.maxBytes < LARGE_LIMIT_BYTES;
}

/** Returns true if a proposal that exceeds the limit leaves its link up. */
function failsProposalsAlone(fault: Fault): boolean {
  return fault.kind === "sizeLimit" &&
    (fault.verdict === "reset" || fault.maxBytes >= LARGE_LIMIT_BYTES);
}

export class MiddleboxScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts = { ok: 0, unknown: 0 };
  /** The longest time for which a group acknowledged no write. */
  outageMs = 0;
  readonly #plan: Plan;
  readonly #groups: readonly number[];
  readonly #members = new Map<
    LocalHost | undefined,
    RaftGroup<unknown, null, null, null>[]
  >();
  /** When each connection last carried a write, the oldest connection first. */
  readonly #usedAt = new Map<Connection, number>();
  /** When each group last acknowledged a write on a healthy host. */
  readonly #writtenAt = new Map<number, number>();
  #middlebox: Middlebox = () => "pass";
  #isWriting = false;

  constructor(drawn: SimOptions, _: SimParts, plan = drawPlan(drawn.seed)) {
    this.#plan = plan;
    this.#groups = Array.from({ length: plan.groups ?? 1 }, (_, at) => at + 1);
    this.deployment = new Deployment({
      ...drawn,
      // The scenario injects its one fault itself.
      ticks: 0,
      network: { ...CALM_NETWORK, minDelayMs: plan.roundTripMs / 2 },
      disk: { ...drawn.disk, minFlushMs: 1, spreadMs: 3, loadMs: 1 },
      host: { ...drawn.host, turnMs: 0, idleMs: 0, realParts: true },
      clock: { ...drawn.clock, jitterMs: 1, rates: [] },
    }, {
      newNetwork: (parts) =>
        newRealLinks(parts, {
          bottleneckOf: newBottlenecks(parts.time, {
            bytesPerMs: 1_000 * MBIT,
            queueMs: 20,
          }),
          bufferBytes: 4 << 20,
          damageRate: 0,
          options: { idleMs: plan.idleMs },
          middlebox: (write) => {
            this.#usedAt.set(write.connection, parts.time.now);
            return this.#middlebox(write);
          },
        }),
    }, (server, host) => this.#run(server, host));
  }

  start(): void {
    for (let at = 0; at < this.#plan.voters; at++) this.deployment.addServer();
  }

  async finish(): Promise<void> {
    const { network, options, random, servers, time } = this.deployment;
    const { at, quietMs = 0 } = this.#plan;
    network.calm(options.network);
    await this.#awaitHealth(START_MS);
    await time.runUntil(time.now + quietMs + random.below(1_000));
    const faulty = random.pick(
      servers.filter((server) =>
        this.#member(server, 1)?.status().role === at &&
        !this.#isWitness(server)
      ),
    );
    const laggard = await this.#leaveBehind(faulty);
    this.#middlebox = this.#newFault(faulty.number);
    laggard?.start();
    this.#isWriting = true;
    for (const group of this.#groups.slice(0, 2)) {
      this.#writtenAt.set(group, time.now);
      for (const server of servers) {
        if (this.#isWitness(server)) continue;
        this.deployment.spawn(() => this.#keepWriting(server, group, faulty));
      }
    }
    await this.#checkProgress(faulty);
    this.#checkFaulty(faulty);
    this.#isWriting = false;
    this.#middlebox = () => "pass";
    await this.#awaitHealth(HEAL_MS);
  }

  async #run(server: Server, host: LocalHost): Promise<void> {
    const members = this.deployment.servers.map((one) => ({
      id: one.number,
      address: one.address,
      role: this.#isWitness(one) ? "witness" as const : "voter" as const,
    }));
    const started = this.#groups.map((group) =>
      host.startGroup({
        group,
        id: server.number,
        members,
        machine: {
          ...newSink(),
          snapshot: () => ({
            async *chunks() {
              yield new Uint8Array(SNAPSHOT_BYTES);
            },
          }),
        },
        snapshots: { trailing: 0 },
        tuning: { quiesceTicks: this.#plan.quiesceTicks },
      })
    );
    this.#members.set(host, await Promise.all(started));
  }

  /** Crashes a healthy follower, and compacts the entries that it misses. */
  async #leaveBehind(faulty: Server): Promise<Server | undefined> {
    const { fault, hasLaggard, hasWitness } = this.#plan;
    // A limit that passes the small probe is left to the snapshot's own retries.
    const isSmallLimit = fault.kind === "sizeLimit" &&
      fault.maxBytes < LARGE_LIMIT_BYTES;
    const leader = this.#member(faulty, 1);
    const isSuitable = isSmallLimit && !hasWitness && this.#groups.length === 1;
    if (!hasLaggard || !isSuitable || leader?.status().role !== "leader") {
      return;
    }
    const laggard = this.deployment.servers.find((one) => one !== faulty);
    laggard?.crash();
    let isCompacted = false;
    this.deployment.spawn(async () => {
      await leader.propose(new Uint8Array(1));
      await leader.snapshot();
      isCompacted = true;
    });
    await this.deployment.runUntil(
      "progress",
      START_MS,
      () => isCompacted ? null : "the leader has not taken a snapshot",
    );
    return laggard;
  }

  #newFault(host: number): Middlebox {
    const { direction, fault } = this.#plan;
    const isAffected = ({ from, to }: Link) =>
      from === host && direction !== "inbound" ||
      to === host && direction !== "outbound";
    if (fault.kind === "sizeLimit") {
      return ({ bytes, link }) =>
        isAffected(link) && bytes > fault.maxBytes ? fault.verdict : "pass";
    }
    if (fault.kind === "blocked") {
      return ({ connection }) => isAffected(connection) ? "drop" : "pass";
    }
    const { now } = this.deployment.time;
    const open = [...this.#usedAt]
      .flatMap(([one, usedAt]) => now - usedAt < 1_000 ? one : [])
      .filter((one) => fault.isShared || isAffected(one));
    // A host opens its data connection first.
    const kindOf = (connection: Connection) =>
      connection ===
        open.find(({ from, to }) =>
          from === connection.from && to === connection.to
        )
        ? "data"
        : "control";
    const dead = new Set(
      open.filter((one) => (fault.only ?? kindOf(one)) === kindOf(one)),
    );
    return ({ connection }) => dead.has(connection) ? "drop" : "pass";
  }

  async #keepWriting(server: Server, group: number, faulty: Server) {
    const { fault } = this.#plan;
    const bytes = fault.kind === "sizeLimit" ? fault.maxBytes + 500 : 2_000;
    // Like a load balancer, the clients avoid a member that is not ready.
    while (this.#isWriting) {
      const member = this.#member(server, group);
      if (member?.status().ready) {
        this.deployment.spawn(async () => {
          try {
            await member.propose(new Uint8Array(bytes));
          } catch (error) {
            if (isRaftError(error)) return;
            throw error;
          }
          this.counts.ok++;
          if (server === faulty && !mayKeepLeading(this.#plan)) return;
          this.#writtenAt.set(group, this.deployment.time.now);
        });
      }
      await this.deployment.sleep(WRITE_GAP_MS);
    }
  }

  /** Each group may have one outage, and none may move to the faulty host. */
  async #checkProgress(faulty: Server): Promise<void> {
    const { time } = this.deployment;
    const startMs = time.now;
    const firstMs = maxOutageMs(this.#plan);
    const faultMs = this.#groups.length > 1 ? BALANCED_FAULT_MS : FAULT_MS;
    const leads = (group: number) =>
      this.#member(faulty, group)?.status().role === "leader";
    let others = this.#groups;
    /** When the faulty host was last seen to lead each group. */
    const ledAt = new Map<number, number>();
    while (time.now < startMs + faultMs) {
      others = others.filter((group) => !leads(group));
      await time.runUntil(time.now + POLL_MS);
      if (this.#plan.fault.kind === "sizeLimit" && others.some(leads)) {
        this.#fail(`Faulty host ${faulty.number} has become a leader`);
      }
      for (const [group, writtenAt] of this.#writtenAt) {
        const outageMs = time.now - writtenAt;
        this.outageMs = Math.max(this.outageMs, outageMs);
        if (leads(group)) ledAt.set(group, time.now);
        const hasSteppedDown = mayBeCutOffLate(this.#plan) && !leads(group) &&
          (ledAt.get(group) ?? 0) >= writtenAt;
        const hasRecovered = writtenAt > startMs + firstMs &&
          !hasSteppedDown;
        if (outageMs < (hasRecovered ? STEADY_MS : firstMs)) continue;
        this.#fail(
          `Group ${group} acknowledged no write for ${outageMs} ms, ${
            time.now - startMs
          } ms after the fault began`,
        );
      }
    }
  }

  /** A member that cannot exchange entries must say so. */
  #checkFaulty(faulty: Server): void {
    const { direction, fault, hasWitness } = this.#plan;
    // It can still lead, with a witness that receives no payloads.
    if (fault.kind !== "sizeLimit" || hasWitness) return;
    // Other links come back now and then, because the command may be gone.
    if (fault.maxBytes >= LARGE_LIMIT_BYTES) return;
    if (direction === "outbound" && failsProposalsAlone(fault)) return;
    for (const group of this.#writtenAt.keys()) {
      const member = this.#member(faulty, group);
      // With one inbound link left, a leader still has a quorum.
      if (member === undefined || member.status().role === "leader") continue;
      if (member.status().ready) {
        this.#fail(`Member ${faulty.number} of group ${group} is still ready`);
      }
      if (!member.problems().some(({ code }) => code === "linkStalled")) {
        this.#fail(`Member ${faulty.number} does not report its stalled link`);
      }
      const reasons = this.deployment.servers
        .flatMap((server) => this.#member(server, group)?.explain().reasons);
      const wrong = reasons.find((reason) =>
        /check its disk/.test(`${reason}`)
      );
      if (wrong !== undefined) this.#fail(`A member advises: ${wrong}`);
    }
  }

  /** Waits until all members are ready, have one log and list no stalled link. */
  #awaitHealth(limitMs: number): Promise<void> {
    const { servers } = this.deployment;
    const isHealthy = (group: number) => {
      const members = servers.map((server) => this.#member(server, group));
      const lastIndex = members[0]?.status().lastIndex;
      return members.every((member) =>
        member?.status().ready === true &&
        member.status().appliedIndex === lastIndex &&
        member.problems().every(({ code }) => code !== "linkStalled")
      );
    };
    return this.deployment.runUntil(
      "convergence",
      limitMs,
      () =>
        this.#groups.every(isHealthy)
          ? null
          : `a member is not healthy: ${JSON.stringify(this.#plan)}`,
    );
  }

  #isWitness({ number }: Server): boolean {
    return this.#plan.hasWitness === true && number === this.#plan.voters;
  }

  #member(server: Server, group: number) {
    return this.#members.get(server.host)?.[group - 1];
  }

  #fail(problem: string): never {
    fail("progress", `${problem}: ${JSON.stringify(this.#plan)}`);
  }
}
