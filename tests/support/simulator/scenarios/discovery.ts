/**
 * Hosts without ids bootstrap a group, join it and rejoin it, while clients read
 * and write.
 *
 * @module
 */
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { RaftGroup } from "../../../../src/host/raft_group.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type {
  HistoryEntry,
  Operation,
} from "../../../../src/simulator/base/workload.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import {
  type RegisterCommand,
  type RegisterList,
  type RegisterQuery,
  type RegisterResult,
  registerWorkload,
} from "../workloads/registers.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { Deployment, type Server } from "./deployment.ts";
import {
  CALL_MS,
  DiscoveryHosts,
  GROUP,
  isJoining,
} from "./discovery_hosts.ts";
import type { Scenario } from "./scenario.ts";

type Types = [RegisterCommand, RegisterResult, RegisterQuery, RegisterList];
type Registers = RaftGroup<Types[0], Types[1], Types[2], Types[3]>;

/** Every write appends to one list, so the last read reveals a lost write. */
const WORKLOAD = registerWorkload({
  keyCount: 1,
  readRate: 0.3,
  appendRate: 0.7,
  compareAndSetRate: 0,
  padBytes: 0,
  isDurable: false,
});
const CLIENT_COUNT = 2;
const THINK_MS = 1_000;
/** How long the hosts get to converge after the faults end. */
const CONVERGENCE_MS = 90_000;
/** How long to watch whether empty hosts replace a lost quorum. */
const LOST_QUORUM_MS = 10_000;

export class DiscoveryScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number } = { ok: 0, unknown: 0 };
  readonly #hosts: DiscoveryHosts;
  readonly #history: HistoryEntry<Types[0], Types[1], Types[2], Types[3]>[] =
    [];
  /** Number of invocations and returns. */
  #position = 0;
  #serial = 0;

  constructor(options: SimOptions, parts: SimParts) {
    this.deployment = new Deployment(
      options,
      parts,
      (server, host) => this.#hosts.run(server, host),
    );
    this.#hosts = new DiscoveryHosts(this.deployment);
  }

  start(): void {
    this.deployment.spawnUser(() => this.#hosts.operate());
    for (let count = 0; count < CLIENT_COUNT; count++) {
      this.deployment.spawnUser(() =>
        this.#runClient(this.deployment.random.fork("client"))
      );
    }
  }

  async finish(): Promise<void> {
    const { deployment } = this;
    const { time } = deployment;
    if (this.#hosts.hasLostQuorum) {
      this.#hosts.settleDns();
      await time.runUntil(time.now + LOST_QUORUM_MS);
    }
    await deployment.runUntil("convergence", CONVERGENCE_MS, () => {
      this.#hosts.settleDns();
      return this.#misplaced() ?? deployment.busy("the operator still waits");
    });
    if (this.#isStuck) deployment.marks.hit("waitedForQuorum");
    else {
      this.deployment.spawnUser(() =>
        this.#useAll(deployment.random.fork("last client"))
      );
    }
    await deployment.runUntil(
      "progress",
      CONVERGENCE_MS,
      () => this.#isStuck ? null : deployment.busy("a call still fails"),
    );
    await WORKLOAD.checkHistory?.(this.#history);
  }

  /** Whether the group has no leader, and may never get one. */
  get #isStuck(): boolean {
    return this.#hosts.hasLostQuorum &&
      this.deployment.servers.every(({ host }) =>
        host?.member(GROUP)?.status().role !== "leader"
      );
  }

  /** A witness cannot join a group that operators have reduced to one voter. */
  #awaitsVoter({ address }: Server): boolean {
    const { conf, listedWitness } = this.#hosts.checks;
    return address === listedWitness && conf?.voters.length === 1;
  }

  /** Describes a server that is not a member and has no reason to wait. */
  #misplaced(): string | null {
    const { barred, conf } = this.#hosts.checks;
    const found = this.deployment.servers.flatMap((server) => {
      const { address, host } = server;
      const member = host?.member(GROUP);
      const reason = host?.status().waiting[0]?.reason;
      const expectedReason = this.#isStuck ? "needs a quorum" : "was removed";
      const { id = 0, ready } = member?.status() ?? {};
      const isLost = member !== undefined && !this.#isStuck &&
        isJoining(member.status());
      const isPlaced = this.#isStuck || barred.has(address)
        ? reason === undefined || reason.includes(expectedReason)
        : ready && conf?.votersOutgoing.length === 0 &&
          conf.addresses.some((it) => it.id === id) &&
          !conf.staging.includes(id);
      if (isPlaced && !isLost) return [];
      if (this.#awaitsVoter(server) && reason?.includes("two voters")) {
        return [];
      }
      const state = member === undefined
        ? reason ?? "it does not run"
        : `member ${id}: ${member.explain().reasons.join("; ")}`;
      return [`${address} has no place (${state})`];
    });
    return found.join(", ") || null;
  }

  async #runClient(random: SimRandom): Promise<void> {
    const { deployment } = this;
    while (!deployment.isCalm) {
      const operation = WORKLOAD.next(random, this.#serial++, []);
      await this.#call(random.pick(deployment.servers), operation);
      await deployment.sleep(random.below(THINK_MS));
    }
  }

  /** Makes a random call and a read through each member that has the state. */
  async #useAll(random: SimRandom): Promise<void> {
    const { deployment } = this;
    const { barred, conf } = this.#hosts.checks;
    for (const server of deployment.servers) {
      const { id = 0 } = server.host?.member(GROUP) ?? {};
      if (barred.has(server.address) || conf?.witnesses.includes(id)) continue;
      if (this.#awaitsVoter(server)) continue;
      while (
        !await this.#call(server, WORKLOAD.next(random, this.#serial++, [])) ||
        !await this.#call(server, { type: "query", query: { key: 0 } })
      ) await deployment.sleep(THINK_MS);
    }
  }

  /** Returns true if the call has succeeded. */
  async #call(
    server: Server,
    operation: Operation<RegisterCommand, RegisterQuery>,
  ): Promise<boolean> {
    // The program starts no other machine.
    const member = server.host?.member(GROUP) as Registers | undefined;
    if (member === undefined) return false;
    const invokedAt = ++this.#position;
    const wait = { timeoutMs: CALL_MS };
    const call = await server.call(
      CALL_MS + 1_000,
      async () =>
        operation.type === "query"
          ? { answer: await member.read(operation.query, wait) }
          : { result: (await member.propose(operation.command, wait)).result },
    );
    const error = call.type === "failed" ? call.error : undefined;
    if (error !== undefined && !isRaftError(error)) throw error;
    const outcome = call.type === "ok" ? "ok" : error?.outcome ?? "unknown";
    if (outcome !== "notAppended") this.counts[outcome]++;
    this.#history.push({
      consistency: "linearizable",
      invokedAt,
      operation,
      outcome,
      ...call.type === "ok" && call.value,
      member: member.id,
      returnedAt: outcome === "unknown" ? Infinity : ++this.#position,
    });
    return outcome === "ok";
  }
}
