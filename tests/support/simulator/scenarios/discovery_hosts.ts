/**
 * Servers that start with the same options and without ids, and an operator who
 * adds, wipes, removes and admits them.
 *
 * @module
 */
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import { unusedId } from "../../../../src/host/membership/admission.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import type { AnyGroup } from "../../../../src/host/raft_group.ts";
import type { LocalHost } from "../../../../src/host/local_host.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { linksOf } from "../../../../src/simulator/platform/network.ts";
import { RegisterMachine } from "../workloads/registers.ts";
import type { Deployment, Server } from "./deployment.ts";
import { DiscoveryChecks } from "./discovery_checks.ts";
import { SimDns } from "./discovery_dns.ts";
import {
  type Fleet,
  keepsGroup,
  keepsQuorum,
  keptMembers,
} from "./discovery_limits.ts";

export const GROUP = 1;
/** Time limit of the calls of clients and operators. */
export const CALL_MS = 4_000;
const RETRY_MS = 300;
/** Longest time until a new server starts. */
const START_MS = 3_000;
/** Time without faults after which the operator gives up on a bootstrap. */
const DEADLOCK_MS = 30_000;
const MAX_SIZE = 5;

/** A member that has not joined yet notices its removal without an operator. */
export function isJoining(
  { conf, id, lastIndex }: Pick<RawNode, "conf" | "id" | "lastIndex">,
): boolean {
  return lastIndex === 0 && !conf.voters.includes(id);
}

export class DiscoveryHosts implements Fleet {
  readonly checks: DiscoveryChecks;
  readonly sizes: Map<Server, number> = new Map();
  readonly wiped: Set<Server> = new Set();
  /** Whether the group has lost the disks of a quorum, as it may in some runs. */
  hasLostQuorum = false;
  readonly #deployment: Deployment;
  readonly #random: SimRandom;
  readonly #dns: SimDns | undefined;
  readonly #initialSize: number;
  readonly #mayLoseQuorum: boolean;
  /** Probability of a fault right after each of a member's first steps. */
  readonly #ambushRate: number;
  /** How many of these steps the member of each server has made. */
  readonly #steps = new Map<Server, number>();
  /** True while a change of the operator may alter the quorums. */
  #isChanging = false;
  #calmSince: number | undefined;

  constructor(deployment: Deployment) {
    const random = this.#random = deployment.random.fork("operator");
    this.#deployment = deployment;
    this.checks = new DiscoveryChecks(deployment.marks);
    const size = this.#initialSize = random.pick([1, 1, 2, 3, 3, 3, 3, 5]);
    this.#mayLoseQuorum = random.chance(0.15);
    this.#ambushRate = random.pick([0, 0.1, 0.3]);
    const dns = this.#dns = random.chance(0.4)
      ? new SimDns(deployment)
      : undefined;
    // Any two sets of `size` servers must overlap.
    const count = size +
      (dns === undefined ? 0 : random.below(Math.min(size, 3)));
    for (let at = 0; at < count; at++) this.#addServer(size);
    if (
      dns === undefined && size >= 3 && deployment.options.host.witnessCount > 0
    ) {
      this.checks.listedWitness = deployment.servers[1]?.address;
    }
    this.#publish();
    deployment.resolve = dns && ((server) => dns.resolve(server));
    deployment.afterEvent = (server) => {
      this.checks.check(server);
      this.#ambush(server);
    };
  }

  /** See `Program`. */
  async run(server: Server, host: LocalHost): Promise<void> {
    const { marks, options: { core, protocol }, servers } = this.#deployment;
    const { electionTicks, heartbeatTicks, maxAppendBytes, quiesceTicks } =
      core;
    const { everyCount, trailingCount: trailing } = protocol.snapshots;
    const { process } = server;
    const expect = this.sizes.get(server) ?? 0;
    const { listedWitness } = this.checks;
    const listed = servers.slice(0, expect).map(({ address }) =>
      address === listedWitness
        ? { address, role: "witness" } as const
        : address
    );
    const member = await host.startGroup({
      group: GROUP,
      members: this.#dns === undefined
        ? this.#random.shuffle(listed)
        : { dns: "members:1", expect },
      machine: server.address === listedWitness
        ? undefined
        : new RegisterMachine(),
      snapshots: { entries: everyCount || undefined, trailing },
      tuning: { electionTicks, heartbeatTicks, maxAppendBytes, quiesceTicks },
    });
    const started = LocalGroup.memberOf(member);
    if (process.isOver || started === undefined) return;
    this.checks.started(server, started.core);
    const { code } = await process.outside(member.closed);
    if (code === "stranded") marks.hit("placeGivenUp");
    if (code !== "stopped") server.restart();
  }

  /** Starts the servers and changes them, until the faults have ended. */
  async operate(): Promise<void> {
    const deployment = this.#deployment;
    const random = this.#random;
    for (const server of deployment.servers) this.#startSoon(server);
    const gapMs = random.pick([500, 2_000, 6_000]);
    const actions = [
      () => this.#grow(),
      () => this.#editList(),
      () => this.#editList(),
      () => this.#wipe(this.#pickVictim()),
      () => this.#wipe(this.#pickVictim()),
      () => this.#remove(this.#pickVictim()),
      () => this.#admit(),
    ].filter(() => random.chance(0.8));
    while (!deployment.isCalm) {
      if (this.checks.hasElected || random.chance(0.3)) this.#publish();
      await random.pick([() => {}, ...actions])();
      await deployment.sleep(random.below(gapMs));
    }
  }

  /**
   * Lets the DNS name show exactly the first servers until their first commit,
   * and then all servers.
   */
  settleDns(): void {
    const { servers, time } = this.#deployment;
    const first = servers.slice(0, this.#initialSize);
    this.#dns?.publish(this.checks.conf === undefined ? first : servers);
    this.#calmSince ??= time.now;
    if (this.checks.hasElected || time.now < this.#calmSince + DEADLOCK_MS) {
      return;
    }
    // Votes for overlapping sets can block each other. Only an operator can
    // tell that no group exists, and empty the disks.
    for (const server of servers) {
      const { conf, term = 0 } = this.checks.coreOf(server) ?? {};
      const isOfOthers = conf?.addresses.some(({ address }) =>
        first.every((it) => it.address !== address)
      );
      if (term > 0 && isOfOthers && first.includes(server)) {
        this.#erase(server);
      }
    }
  }

  #addServer(size: number): Server {
    const server = this.#deployment.addServer();
    this.sizes.set(server, size);
    return server;
  }

  #startSoon(server: Server): void {
    this.#after(this.#random.below(START_MS), () => server.start());
  }

  #after(ms: number, action: () => void): void {
    this.#deployment.time.later(ms, { type: "operator" }, action);
  }

  #publish(): void {
    const { servers } = this.#deployment;
    const some = this.#random.shuffle(
      servers.filter((it) => this.sizes.get(it) === this.#initialSize),
    ).slice(0, this.#initialSize);
    this.#dns?.publish(this.checks.conf === undefined ? some : servers);
  }

  /** Hits a member just after its start, its first vote or its first entry. */
  #ambush(server: Server): void {
    const { isCalm, network, options, servers } = this.#deployment;
    const core = this.checks.coreOf(server);
    const step = core === undefined ? 0 : 1 + Math.sign(core.term) +
      Math.sign(core.lastIndex) + Math.sign(core.stableIndex);
    const isNew = step > (this.#steps.get(server) ?? 0);
    this.#steps.set(server, step);
    const random = this.#random;
    if (!isNew || isCalm || !random.chance(this.#ambushRate)) return;
    const isolate = () => {
      const links = linksOf(server.number, servers.map((it) => it.number));
      network.cut(links);
      this.#publish();
      const lastMs = random.below(2 * options.faults.lastMs);
      this.#after(lastMs, () => network.heal(links));
    };
    const fault = random.pick([
      isolate,
      () => {
        isolate();
        if (step === 1) this.#deployment.spawnUser(() => this.#remove(server));
      },
      () => server.restart(),
      () => this.#wipe(server),
      // The leader's first entry may be only in its memory.
      () => this.#wipe(random.pick(servers)),
    ]);
    this.#after(random.pick([0, 0, 100]), () => {
      if (!this.#deployment.isCalm) fault();
    });
  }

  /** Prefers the leader, and servers that have not joined yet. */
  #pickVictim(): Server {
    const { servers } = this.#deployment;
    const isWanted = this.#random.pick([
      () => true,
      (core?: RawNode) => core?.role === "leader",
      (core?: RawNode) => core?.lastIndex === 0,
    ]);
    const wanted = servers.filter((it) => isWanted(this.checks.coreOf(it)));
    return this.#random.pick(wanted.length > 0 ? wanted : servers);
  }

  /** Adds two servers. The others keep their option `members`. */
  async #grow(): Promise<void> {
    const { servers } = this.#deployment;
    const size = servers.length + 2;
    if (size > MAX_SIZE) return;
    const [first, second] = [this.#addServer(size), this.#addServer(size)];
    this.#startSoon(first);
    for (const server of servers) this.#relistSoon(server);
    const { voters = [], witnesses = [] } = this.checks.conf ?? {};
    const mayWitness = voters.length >= 2 && witnesses.length === 0 &&
      this.checks.listedWitness === undefined;
    const role = this.#random.pick([null, "learner", "witness"] as const);
    if (
      role !== null && (role === "learner" || mayWitness) && this.#isWhole()
    ) {
      await this.#change(async (member) => {
        const { conf, members } = member.status();
        const { address } = second;
        if (members.some((it) => it.address === address)) return true;
        const add = [{ id: unusedId({ conf, members }), address, role }];
        await member.changeMembership({ add }, { expect: conf.version });
        return true;
      });
    }
    this.#startSoon(second);
  }

  /** Restarts a server that lists only itself, because it admits nobody (H146). */
  #relistSoon(server: Server): void {
    if (this.sizes.get(server) !== 1) return;
    this.#after(1 + this.#random.below(2 * START_MS), () => {
      if ((this.checks.coreOf(server)?.commitIndex ?? 0) === 0) {
        return this.#relistSoon(server);
      }
      if (this.sizes.get(server) !== 1) return;
      this.sizes.set(server, Math.max(...this.sizes.values()));
      server.restart();
    });
  }

  /** Gives a server the newest option `members`, from its next start on. */
  #editList(): void {
    const { servers } = this.#deployment;
    const server = this.#random.pick(servers);
    const before = this.sizes.get(server) ?? 0;
    if (before === 1) return;
    // A process that is still in discovery would keep the old list.
    if ((this.checks.coreOf(server)?.stableIndex ?? 0) === 0) return;
    this.sizes.set(server, Math.max(...this.sizes.values()));
    if (!keepsGroup(this)) this.sizes.set(server, before);
  }

  #wipe(server: Server): void {
    const { marks, servers } = this.#deployment;
    const { conf } = this.checks;
    const core = this.checks.coreOf(server);
    if (this.#isChanging || core === undefined) return;
    if (conf === undefined) {
      // Its vote keeps a server out of other sets of initial members.
      const hasSpares = this.sizes.get(servers[this.#initialSize] ?? server) ===
          this.#initialSize && servers.length > this.#initialSize;
      if (core.term > 0 && (hasSpares || !keepsQuorum(this, server))) return;
      marks.hit("wipedBeforeCommit");
    } else {
      const isSafe = keepsQuorum(this, server);
      if (!keepsGroup(this, server) || !isSafe && !this.#mayLoseQuorum) return;
      this.hasLostQuorum ||= !isSafe;
      if (core.role === "leader") marks.hit("leaderWiped");
      if (core.commitIndex === 0) marks.hit("wipedWhileJoining");
    }
    this.#erase(server);
  }

  #erase(server: Server): void {
    if (this.checks.coreOf(server)?.term !== 0) this.wiped.add(server);
    server.wipe();
    this.checks.wiped(server);
    server.restart();
  }

  /** Removes a server from the group or demotes it, and leaves it running. */
  async #remove(server: Server): Promise<void> {
    const { conf, targets } = this.checks;
    if (conf === undefined || !this.#isWhole(server)) return;
    const others = conf.addresses.filter(({ address, id }) =>
      address !== server.address && conf.voters.includes(id)
    );
    if (others.length <= 2 * conf.witnesses.length) return;
    if (!keepsGroup(this, server)) return;
    const isDemotion = this.#random.chance(0.3);
    let last: MemberId | undefined;
    await this.#change(async (member) => {
      const own = member.status().members
        .find(({ address }) => address === server.address);
      const id = last = own?.id ?? last;
      if (id === undefined || isDemotion && own?.role !== "voter") return true;
      targets.add(id);
      await member.changeMembership(
        isDemotion ? { demote: [id] } : { remove: [id] },
      );
      // The server may have replaced its old member in the meantime.
      return own === undefined;
    });
  }

  /** Lets a removed server return. Its disk must not have the old member. */
  async #admit(): Promise<void> {
    const { marks, servers } = this.#deployment;
    const { barred } = this.checks;
    const server = servers.find(({ address }) => barred.has(address));
    if (server === undefined || this.hasLostQuorum || this.#isChanging) return;
    const { address, host } = server;
    const [waiting] = host?.status().waiting ?? [];
    if (waiting?.reason.includes("was removed")) {
      marks.hit("removedAddressWaited");
    }
    const core = this.checks.coreOf(server);
    if (core !== undefined && !isJoining(core)) return this.#wipe(server);
    barred.delete(address);
    await this.#change(async (member) => {
      const { members } = member.status();
      if (members.some((it) => it.address === address)) return true;
      await member.admit({ address });
      return true;
    });
    marks.hit("removedAddressAdmitted");
  }

  /** Returns true if all members have their disks, apart from `except`. */
  #isWhole(except?: Server): boolean {
    const kept = keptMembers(this).map(({ id }) => id);
    return !this.hasLostQuorum && !this.#isChanging &&
      this.checks.conf?.addresses.every(({ address, id }) =>
        address === except?.address || kept.includes(id)
      ) === true;
  }

  /** Repeats a change on random members until it returns true. */
  async #change(attempt: (member: AnyGroup) => Promise<boolean>) {
    this.#isChanging = true;
    for (;;) {
      const server = this.#random.pick(this.#deployment.servers);
      const member = server.host?.member(GROUP);
      const outcome = member && await server.call(4 * CALL_MS, async () => {
        await member.barrier({ timeoutMs: CALL_MS });
        return await attempt(member);
      });
      if (outcome?.type === "ok" && outcome.value) break;
      const isBug = outcome?.type === "failed" && !isRaftError(outcome.error);
      if (isBug) throw outcome.error;
      await this.#deployment.sleep(RETRY_MS);
    }
    this.#isChanging = false;
  }
}
