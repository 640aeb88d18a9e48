/**
 * The program of the catalog's scenario, and an operator who changes its servers.
 *
 * @module
 */
import { startCatalog } from "../../../../src/catalog/catalog.ts";
import {
  Entries,
  groupOf,
  ISSUED_ABOVE,
} from "../../../../src/catalog/entries.ts";
import { hasVote } from "../../../../src/catalog/members.ts";
import type {
  Catalog,
  CatalogOptions,
  StartedGroup,
} from "../../../../src/catalog/types.ts";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import type {
  GroupStatus,
  MemberStatus,
} from "../../../../src/contracts/status.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import type { MembershipChange } from "../../../../src/host/membership/membership_change.ts";
import type { LocalHost } from "../../../../src/host/raft_host.ts";
import { KvMachine } from "../../../../src/machines/kv/machine.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import { AMPLE_QUOTA } from "../../../../src/simulator/world/handlers.ts";
import type { CatalogChecks } from "./catalog_checks.ts";
import type { Deployment, Server } from "./deployment.ts";

export type KvGroup = Catalog<unknown>["member"];

/** Time limit of the calls of clients and operators. */
export const CALL_MS = 6_000;
const RETRY_MS = 300;
/** Time in which all members receive the last write. */
const SETTLE_MS = 3_000;
const MAX_SERVERS = 9;
const MAX_MEMBERS = 5;

interface ClusterOptions {
  readonly name?: string;
  readonly size?: number;
  readonly onStart?: (started: StartedGroup<KvGroup, KvMachine>) => void;
}

export class CatalogHosts {
  readonly name: string;
  readonly servers: Server[] = [];
  readonly #onStart: ClusterOptions["onStart"];
  readonly #deployment: Deployment;
  readonly #checks: CatalogChecks;
  readonly #random: SimRandom;
  readonly #initial: readonly Server[];
  /** If true, the hosts get their ids from the catalog's group. */
  readonly #isAutomatic: boolean;
  /** The ids that the operator has given to the servers, or that they have got. */
  readonly #ids = new Map<Server, MemberId>();
  readonly #catalogs = new Map<LocalHost | undefined, Catalog<KvGroup>>();
  /** The catalog entries that each process has seen, including ended processes. */
  readonly #lists = [new Entries(new KvMachine())];
  /** The id of a storage and the number of a group that it has deleted. */
  readonly #deleted = new Set<string>();
  /** The initial member that is a witness. */
  readonly #witness: Server | undefined;
  /** The member whose server never returns, and which nobody removes. */
  #lost: MemberId | undefined;
  #lastId = 0;

  constructor(
    deployment: Deployment,
    checks: CatalogChecks,
    { name = "simulation", onStart, size = deployment.options.members }:
      ClusterOptions = {},
  ) {
    this.name = name;
    this.#onStart = onStart;
    this.#deployment = deployment;
    this.#checks = checks;
    this.#random = deployment.random.fork("operator");
    this.#isAutomatic = this.#random.chance(0.5);
    const length = Math.min(size, MAX_MEMBERS);
    this.#initial = Array.from({ length }, () => this.#addServer());
    const hasWitness = !this.#isAutomatic && this.#random.chance(0.5);
    this.#witness = hasWitness ? this.#initial[2] : undefined;
  }

  /** The members of the catalog whose servers still exist. */
  get survivors(): MemberStatus[] {
    return this.status?.members.filter(({ id }) => id !== this.#lost) ?? [];
  }

  /** The newest list that any host has applied. */
  get entries(): Entries {
    return this.#lists.reduce(
      (best, one) => one.revision > best.revision ? one : best,
    );
  }

  /** The newest status of the catalog's group on any running host. */
  get status(): GroupStatus | undefined {
    return this.servers
      .flatMap((server) => this.catalogOf(server)?.member.status() ?? [])
      .sort((one, other) => other.conf.version - one.conf.version)[0];
  }

  /** True if the operator never changes the servers. */
  get areFixed(): boolean {
    const { kinds } = this.#deployment.options.protocol;
    return !kinds.some((kind) => kind === "remove" || kind === "addVoter");
  }

  catalogOf(server: Server): Catalog<KvGroup> | undefined {
    return this.#catalogs.get(server.host);
  }

  serverOf(id: MemberId): Server | undefined {
    return this.servers.find((one) => this.#ids.get(one) === id);
  }

  /** See `Program`. */
  async run(server: Server, host: LocalHost): Promise<void> {
    const { marks, options: { core, protocol }, time } = this.#deployment;
    const { process } = server;
    const { electionTicks, heartbeatTicks, maxCommittedBytes, quiesceTicks } =
      core;
    const tuning = {
      electionTicks,
      heartbeatTicks,
      // The size of the links' frames was drawn to match.
      maxAppendBytes: core.maxAppendBytes,
      maxCommittedBytes,
      quiesceTicks,
    };
    const { everyCount, trailingCount: trailing } = protocol.snapshots;
    const snapshots = { entries: everyCount || undefined, trailing };
    const machine = new KvMachine({ history: 5 });
    this.#lists.push(new Entries(machine));
    this.#watchStarts(host);
    this.#watchDeletions(host);
    let isReady = false;
    const catalog = await startCatalog(host, {
      machine,
      snapshots,
      tuning,
      ...this.#identityOf(server),
      newMachine: () => new KvMachine(),
      groupOptions: () => ({
        limits: { maxStateBytes: AMPLE_QUOTA },
        snapshots,
        tuning,
      }),
      onStart: (started) => {
        const { member, name } = started;
        if (process.isOver) return;
        if (!isReady && groupOf(this.entries.all.get(name)) !== member.group) {
          marks.hit("catalogResumedDeleted");
        }
        const { lastIndex } = member.status();
        if (lastIndex === 0) marks.hit("catalogJoinedLate");
        this.#deployment.spawn(async () => {
          this.#onStart?.(started);
          await this.#checks.started(name, member.group, time.now);
        });
      },
      onProblem: ({ cause, message }) => {
        if (isRaftError(cause) || process.isOver) return;
        time.fail(new Violation("catalog", message, { cause }));
      },
    });
    if (process.isOver) return;
    this.#catalogs.set(host, catalog);
    this.#ids.set(server, catalog.member.id);
    catalog.ready.then(() => isReady = true, () => {});
    for await (const event of catalog.member.events()) {
      const isInstalled = event.type === "snapshot" &&
        event.kind === "installed";
      if (isInstalled) marks.hit("catalogSnapshotInstalled");
    }
  }

  /** Changes the servers now and then, until the faults have ended. */
  async operate(): Promise<void> {
    const deployment = this.#deployment;
    const { gapMs } = deployment.options.protocol;
    if (this.areFixed) return;
    for (;;) {
      await deployment.sleep(this.#random.below(2 * gapMs));
      if (deployment.isCalm || this.#lost !== undefined) return;
      const status = await this.#retry(currentStatus);
      await this.#changeOne(status);
    }
  }

  /** May end a server for good, after the faults. Returns true if it has. */
  async loseServer(): Promise<boolean> {
    if (this.#lost !== undefined || this.#random.chance(0.3)) return false;
    return await this.#injectFault((server, { id }) => this.#lose(server, id));
  }

  /** Like `loseServer`, but the server returns with an empty disk. */
  loseDisk(): Promise<boolean> {
    return this.#injectFault((server, member) => this.#wipe(server, member));
  }

  /** Applies a fault to a random voter, if the others are a quorum. */
  async #injectFault(
    fault: (server: Server, member: MemberStatus) => void | Promise<void>,
  ): Promise<boolean> {
    const voters = this.survivors.filter(hasVote);
    const { length = 0 } = this.status?.conf.voters ?? {};
    const member = this.#random.pick(voters);
    const server = this.serverOf(member.id);
    if (server === undefined || voters.length - 1 <= length / 2) return false;
    // A witness does not vote for a server that lags behind it.
    await this.#deployment.sleep(SETTLE_MS);
    await fault(server, member);
    return true;
  }

  /**
   * Returns how the groups on the running hosts differ from the catalog, or
   * `null` if they match.
   */
  difference(): string | null {
    const { status } = this;
    if (status === undefined) return "no host runs";
    const entries = [...this.entries.all.values()];
    const hosts = this.survivors;
    const wanted = describeMembers(hosts);
    for (const { id, role } of hosts) {
      const server = this.serverOf(id);
      const catalog = server && this.catalogOf(server);
      if (catalog === undefined) return `member ${id} does not run`;
      for (const entry of entries) {
        const { name, stage } = entry;
        if (role === "witness") {
          const member = server?.host?.member(groupOf(entry) ?? 0);
          if (member?.status().conf.witnesses.includes(id)) continue;
          return `member ${id} is not a witness of the ${stage} group "${name}"`;
        }
        const own = catalog.get(name)?.status();
        const found = own &&
          describeMembers(own.members.filter(({ id }) => id !== this.#lost));
        const isJoint = (own?.conf.votersOutgoing.length ?? 0) > 0;
        if (found === wanted && !isJoint && own?.ready) continue;
        return `the ${stage} group "${name}" has the members ${found} on member ${id}, expected ${wanted}: ${
          catalog.get(name)?.explain().reasons.join("; ")
        }`;
      }
      const stored = server?.host?.groups().filter((one) => one > ISSUED_ABOVE);
      const listed = entries.map(groupOf);
      const extra = stored?.find((group) => !listed.includes(group));
      if (extra !== undefined) return `member ${id} still has group ${extra}`;
    }
    return null;
  }

  get #hasConverged(): boolean {
    const { members = [] } = this.status ?? {};
    return this.difference() === null && members.every(({ id }) => {
      const server = this.serverOf(id);
      return server && this.catalogOf(server)?.member.status().ready;
    });
  }

  #addServer(): Server {
    const server = this.#deployment.addServer();
    server.cluster = this.name;
    this.servers.push(server);
    this.#newId(server);
    return server;
  }

  #newId(server: Server): void {
    if (this.#isAutomatic) this.#ids.delete(server);
    else this.#ids.set(server, ++this.#lastId);
  }

  #identityOf(
    server: Server,
  ): Pick<
    CatalogOptions<unknown, unknown, unknown, unknown>,
    "id" | "join" | "members"
  > {
    const initial = this.#initial;
    if (this.#isAutomatic) {
      const known = this.servers.filter((one) =>
        one === server || !one.isRetired
      );
      return { members: known.map(({ address }) => address) };
    }
    const id = this.#ids.get(server) ?? 0;
    const members = initial.map(({ address }) =>
      address === this.#witness?.address
        ? { address, role: "witness" as const }
        : address
    );
    return id <= initial.length ? { id, members } : { id, join: true };
  }

  #watchStarts(host: LocalHost): void {
    const start = host.startGroup.bind(host);
    host.startGroup = (options) => {
      const { group, join } = options;
      const isNew = !host.groups().includes(group);
      const problem = this.#deleted.has(`${host.storageId} ${group}`)
        ? "which it has deleted"
        : isNew && !join && this.#checks.hasStarted(group)
        ? "as an initial member without data, although it is active"
        : null;
      if (problem !== null) {
        const message = `${host.address} starts group ${group}, ${problem}`;
        this.#deployment.time.fail(new Violation("catalog", message));
      }
      return start(options);
    };
  }

  #watchDeletions(host: LocalHost): void {
    const { marks, time } = this.#deployment;
    const destroy = host.destroyGroup.bind(host);
    host.destroyGroup = async (group, options) => {
      const live = [...this.entries.all.values()]
        .find((entry) => groupOf(entry) === group);
      if (live !== undefined) {
        const message =
          `${host.address} deletes group ${group}, which is "${live.name}"`;
        time.fail(new Violation("catalog", message));
      }
      const wasActive = this.#checks.hasStarted(group);
      marks.hit(wasActive ? "catalogDeleted" : "catalogAttemptGivenUp");
      await destroy(group, options);
      this.#deleted.add(`${host.storageId} ${group}`);
    };
  }

  async #changeOne({ conf, members }: GroupStatus): Promise<void> {
    const { servers } = this;
    const random = this.#random;
    const { id, role } = random.pick(members);
    const server = this.serverOf(id);
    const voterCount = members.filter((one) => one.role === "voter").length;
    const isNeeded = role === "voter" &&
      voterCount <= 1 + conf.witnesses.length;
    const mayAdd = servers.length < MAX_SERVERS && members.length < MAX_MEMBERS;
    const kind = random.pick(["add", "remove", "replace", "role", "fail"]);
    if (server === undefined) return;
    if (kind === "add" && mayAdd) {
      const mayWitness = voterCount >= 2 && conf.witnesses.length === 0;
      const third = mayWitness ? "witness" : "voter";
      const roles = ["voter", "learner", "staging", third] as const;
      await this.#add(this.#addServer(), random.pick(roles));
    } else if (kind === "remove" && !isNeeded) {
      await this.#remove(server, id);
    } else if (kind === "replace" && servers.length < MAX_SERVERS) {
      await this.#add(this.#addServer(), "voter");
      await this.#remove(server, id);
    } else if (kind === "role" && !isNeeded && role !== "witness") {
      const to = role === "voter" ? "learner" : "voter";
      const change = to === "voter" ? { promote: [id] } : { demote: [id] };
      await this.#change(change, id, (now) => now === to);
    } else if (kind === "fail" && voterCount >= 3 && this.#hasConverged) {
      // Like the catalog, every group can now tolerate the loss of one of its
      // voters.
      if (random.chance(0.3)) this.#lose(server, id);
      else await this.#wipe(server, { id, role });
    }
  }

  #lose(server: Server, id: MemberId): void {
    this.#lost = id;
    server.isRetired = true;
    server.crash();
    this.#deployment.marks.hit("catalogServerLost");
  }

  async #wipe(
    server: Server,
    { id, role }: Pick<MemberStatus, "id" | "role">,
  ): Promise<void> {
    server.wipe();
    this.#newId(server);
    server.start();
    if (this.#isAutomatic) {
      await this.#untilJoined(server, role === "learner" ? role : "voter");
    } else {
      await this.#change({ remove: [id] }, id, (now) => now === undefined);
      await this.#add(server, "voter");
    }
    this.#deployment.marks.hit("catalogDiskReplaced");
  }

  async #add(server: Server, role: MemberStatus["role"]): Promise<void> {
    server.start();
    if (this.#isAutomatic) return await this.#untilJoined(server, "voter");
    const id = this.#ids.get(server) ?? 0;
    const add = [{ id, address: server.address, role }];
    const wanted = role === "staging" ? "voter" : role;
    await this.#change({ add }, id, (now) => now === wanted);
  }

  /** Waits for a server that joins without an operator. */
  async #untilJoined(server: Server, role: "learner" | "voter"): Promise<void> {
    await this.#retry(async (catalog) => {
      const { conf, members } = await currentStatus(catalog);
      const own = members.find(({ id }) => id === this.#ids.get(server));
      if (own?.role === role && conf.votersOutgoing.length === 0) return;
      throw new RaftError("timeout", `${server.address} is not a ${role} yet`);
    });
  }

  /** Removes a member, and shuts its server down as soon as that is allowed. */
  async #remove(server: Server, id: MemberId): Promise<void> {
    await this.#retry(async (catalog) => {
      await catalog.member.changeMembership({ remove: [id] });
      await catalog.untilRemoved({ timeoutMs: CALL_MS });
    });
    server.isRetired = true;
    server.crash();
    this.#deployment.marks.hit("catalogHostRemoved");
  }

  async #change(
    change: MembershipChange,
    id: MemberId,
    isDone: (role: MemberStatus["role"] | undefined) => boolean,
  ): Promise<void> {
    await this.#retry(async (catalog) => {
      const { conf, members } = await currentStatus(catalog);
      const role = members.find((one) => one.id === id)?.role;
      if (isDone(role) && conf.votersOutgoing.length === 0) return;
      await catalog.member.changeMembership(change, { timeoutMs: CALL_MS });
    });
  }

  /** Makes a call on random hosts until it succeeds. */
  async #retry<T>(work: (catalog: Catalog<KvGroup>) => Promise<T>): Promise<T> {
    for (;;) {
      await this.#deployment.sleep(RETRY_MS);
      const { members = [] } = this.status ?? {};
      const hosts = members.filter(({ role }) => role !== "witness");
      if (hosts.length === 0) continue;
      const server = this.serverOf(this.#random.pick(hosts).id);
      const catalog = server && this.catalogOf(server);
      const outcome = catalog &&
        await server.call(2 * CALL_MS, () => work(catalog));
      if (outcome?.type === "ok") return outcome.value;
      const isBug = outcome?.type === "failed" && !isRaftError(outcome.error);
      if (isBug) throw outcome.error;
    }
  }
}

async function currentStatus(
  { member }: Catalog<KvGroup>,
): Promise<GroupStatus> {
  await member.read({ type: "get", key: "any" });
  return member.status();
}

function describeMembers(members: readonly MemberStatus[]): string {
  return members.map(({ id, role }) => `${role} ${id}`).join(", ");
}
