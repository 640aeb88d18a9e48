/**
 * The hosts of one catalog, from its bootstrap or recovery until it is lost, and an
 * operator who changes them.
 *
 * @module
 */
import { startCatalog } from "../../../../../src/catalog/mod.ts";
import {
  groupOf,
  ISSUED_ABOVE,
} from "../../../../../src/catalog/list/entries.ts";
import { Entries } from "../../../../../src/catalog/list/view.ts";
import { hasVote } from "../../../../../src/catalog/reconcile/group_members.ts";
import type {
  Catalog,
  CatalogOptions,
  StartedGroup,
} from "../../../../../src/catalog/types.ts";
import { isRaftError, RaftError } from "../../../../../src/contracts/errors.ts";
import type {
  GroupStatus,
  MemberStatus,
} from "../../../../../src/contracts/status.ts";
import type { GroupId, MemberId } from "../../../../../src/core/types.ts";
import type { MembershipChange } from "../../../../../src/host/membership/membership_change.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import type { LocalHost } from "../../../../../src/host/local_host.ts";
import { KvMachine } from "../../../../../src/machines/kv/machine.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { Violation } from "../../../../../src/simulator/base/violation.ts";
import { GUARDED_BOOTSTRAP } from "../../../../../src/host/initial_members.ts";
import type { Deployment, Server } from "../deployment.ts";
import { NameChecks } from "./name_checks.ts";

/** Time limit of the calls of clients and operators. */
export const CALL_MS = 6_000;
const RETRY_MS = 300;
/** Time in which all members receive the last write. */
const SETTLE_MS = 3_000;
const MAX_SERVERS = 9;
const MAX_MEMBERS = 5;

/** The application, which outlives the cluster. */
export interface ClusterProgram {
  readonly maxGroupBytes: number;
  newMachine(server: Server, name: string): KvMachine;
  onCatalog(server: Server, catalog: Catalog<AnyGroup>): void;
  onStart(server: Server, started: StartedGroup<AnyGroup, KvMachine>): void;
  onDeletion(server: Server, group: GroupId): void;
  /** Called when the operator has changed a host, which may interrupt calls. */
  onChange(): void;
  /** Called before a removed host exits of its own accord. */
  onExit(server: Server): void;
}

export interface ClusterOptions {
  readonly name: string;
  /** Set if a repair keeps the deployment name of an earlier cluster. */
  readonly deploymentName?: string | undefined;
  readonly size: number;
  readonly program: ClusterProgram;
  readonly mayHaveWitness: boolean;
  /** Set if a recovery writes the disks of the initial servers, with ids from here. */
  readonly firstId?: MemberId;
}

/** Ends the operations on a cluster that is lost. */
export class ClusterLost extends Error {}

export class Cluster {
  readonly name: string;
  readonly deploymentName: string;
  readonly servers: Server[] = [];
  readonly checks = new NameChecks();
  /** True once a recovery has replaced this cluster. */
  isLost = false;
  /** The groups on the disk of the first host that started. */
  initialGroups: readonly GroupId[] = [];
  readonly #options: ClusterOptions;
  readonly #deployment: Deployment;
  readonly #random: SimRandom;
  readonly #initial: readonly Server[];
  /** If true, the hosts get their ids from the catalog's group. */
  readonly #isAutomatic: boolean;
  /** The ids that the operator has given to the servers, or that they have got. */
  readonly #ids = new Map<Server, MemberId>();
  readonly #catalogs = new Map<LocalHost | undefined, Catalog<AnyGroup>>();
  readonly #lists = new Map<LocalHost | undefined, Entries>();
  #newest = new Entries(new KvMachine());
  /** The id of a storage and the number of a group that it has deleted. */
  readonly #deleted = new Set<string>();
  /** The initial member that is a witness. */
  readonly #witness: Server | undefined;
  /** The member whose server never returns, and which nobody removes. */
  #lost: MemberId | undefined;
  #lastId: MemberId;

  constructor(deployment: Deployment, options: ClusterOptions) {
    const { firstId, mayHaveWitness, name, size } = this.#options = options;
    this.name = name;
    this.deploymentName = options.deploymentName ?? name;
    this.#deployment = deployment;
    this.#random = deployment.random.fork(`operator of ${name}`);
    this.#isAutomatic = !mayHaveWitness && this.#random.chance(0.6);
    this.#lastId = (firstId ?? 1) - 1;
    const length = Math.min(size, MAX_MEMBERS);
    this.#initial = Array.from({ length }, () => this.#addServer());
    const hasWitness = mayHaveWitness && firstId === undefined &&
      this.#random.chance(0.6);
    this.#witness = hasWitness ? this.#initial[2] : undefined;
  }

  /** The members of the catalog whose servers still exist. */
  get survivors(): MemberStatus[] {
    return this.status?.members.filter(({ id }) => id !== this.#lost) ?? [];
  }

  /** The newest list that any host has applied. */
  get entries(): Entries {
    return this.#newest;
  }

  /** Called whenever a server may have applied a newer list. */
  update(server: Server): void {
    const list = this.#lists.get(server.host);
    if (!list || list.revision <= this.#newest.revision) return;
    // After a recovery, the hosts first replay the lists of the old cluster.
    const isCurrent = this.#newest.revision > 0 || !this.#options.firstId ||
      this.catalogOf(server)?.member.status().ready;
    if (isCurrent) this.#newest = list;
  }

  /** The newest status of the catalog's group on any running host. */
  get status(): GroupStatus | undefined {
    return this.servers
      .flatMap((server) => this.catalogOf(server)?.member.status() ?? [])
      .sort((one, other) => other.conf.version - one.conf.version)[0];
  }

  /** A forced deletion confirms that no removed host runs. */
  get mayForce(): boolean {
    const { members = [] } = this.status ?? {};
    return this.servers.filter((one) => !one.isRetired).length <=
      members.length;
  }

  catalogOf(server: Server): Catalog<AnyGroup> | undefined {
    return this.#catalogs.get(server.host);
  }

  serverOf(id: MemberId): Server | undefined {
    return this.servers.find((one) => this.#ids.get(one) === id);
  }

  /** See `Program`. */
  async run(server: Server, host: LocalHost): Promise<void> {
    const { marks, options: { core, protocol }, time } = this.#deployment;
    const { process } = server;
    const { program } = this.#options;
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
    if (this.#lists.size === 0) this.initialGroups = host.groups();
    const machine = new KvMachine({ history: 5 });
    this.#lists.set(host, new Entries(machine));
    this.#watchStarts(host);
    this.#watchDeletions(server, host);
    let isReady = false;
    const catalog = await startCatalog(host, {
      machine,
      snapshots,
      tuning,
      ...this.#identityOf(server),
      // Lets a cluster of one grow without a restart.
      ...GUARDED_BOOTSTRAP,
      newMachine: (name) => program.newMachine(server, name),
      groupOptions: () => ({
        limits: { maxStateBytes: program.maxGroupBytes },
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
          program.onStart(server, started);
          await this.checks.started(name, member.group, time.now);
        });
      },
      onProblem: ({ cause, message }) => {
        // The problems without a cause are checked where they are expected.
        const isExpected = cause === undefined
          ? !message.startsWith("Keeping")
          : isRaftError(cause);
        if (isExpected || process.isOver) return;
        time.fail(new Violation("catalog", message, { cause }));
      },
    });
    if (process.isOver) return;
    this.#catalogs.set(host, catalog);
    this.#ids.set(server, catalog.member.id);
    program.onCatalog(server, catalog);
    catalog.ready.then(() => isReady = true, () => {});
    for await (const event of catalog.member.events()) {
      const isInstalled = event.type === "snapshot" &&
        event.kind === "installed";
      if (isInstalled) marks.hit("catalogSnapshotInstalled");
    }
    // This is what `shutDownOnSignal` does.
    if (catalog.member.status().stopped?.code !== "removed") return;
    await catalog.untilRemoved({ timeoutMs: 1e9 });
    if (process.isOver) return;
    program.onExit(server);
    this.#retire(server);
  }

  /** Makes one random change of the servers. Returns false if none was possible. */
  async changeHosts(): Promise<boolean> {
    return await this.#changeOne(await this.#retry(currentStatus));
  }

  /** Adds a voter to a cluster that was forced from one survivor. */
  async grow(): Promise<void> {
    await this.#add(this.#addServer(), "voter");
  }

  /** May end a server for good, after the faults. Returns true if it has. */
  async loseServer(): Promise<boolean> {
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
      const problem = catalog.member.problems()
        .find(({ code }) => code === "catalogBlocked");
      if (problem) return `member ${id} reports: ${problem.message}`;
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
    server.deploymentName = this.deploymentName;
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
    const { firstId } = this.#options;
    if (this.#isAutomatic) {
      const known = this.servers.filter((one) =>
        one === server || !one.isRetired
      );
      return {
        members: known.map(({ address }) => address),
        join: firstId !== undefined,
      };
    }
    const id = this.#ids.get(server) ?? 0;
    const members = initial.map(({ address }) =>
      address === this.#witness?.address
        ? { address, role: "witness" as const }
        : address
    );
    return id <= initial.length && firstId === undefined
      ? { id, members }
      : { id, join: true };
  }

  #watchStarts(host: LocalHost): void {
    const start = host.startGroup.bind(host);
    host.startGroup = (options) => {
      const { group, join } = options;
      const isNew = !host.groups().includes(group);
      const problem = this.#deleted.has(`${host.storageId} ${group}`)
        ? "which it has deleted"
        : isNew && !join && this.checks.hasStarted(group)
        ? "as an initial member without data, although it is active"
        : null;
      if (problem !== null) {
        const message = `${host.address} starts group ${group}, ${problem}`;
        this.#deployment.time.fail(new Violation("catalog", message));
      }
      return start(options);
    };
  }

  #watchDeletions(server: Server, host: LocalHost): void {
    const { marks, time } = this.#deployment;
    const destroy = host.destroyGroup.bind(host);
    host.destroyGroup = async (group, options) => {
      if (server.host !== host) return await destroy(group, options);
      try {
        this.#options.program.onDeletion(server, group);
      } catch (violation) {
        time.fail(violation);
      }
      const live = [...this.entries.all.values()]
        .find((entry) => groupOf(entry) === group);
      if (live !== undefined) {
        const message =
          `${host.address} deletes group ${group}, which is "${live.name}"`;
        time.fail(new Violation("catalog", message));
      }
      const wasActive = this.checks.hasStarted(group);
      marks.hit(wasActive ? "catalogDeleted" : "catalogAttemptGivenUp");
      await destroy(group, options);
      this.#deleted.add(`${host.storageId} ${group}`);
    };
  }

  async #changeOne({ conf, members }: GroupStatus): Promise<boolean> {
    const { servers } = this;
    const random = this.#random;
    const { id, role } = random.pick(members);
    const server = this.serverOf(id);
    const voterCount = members.filter((one) => one.role === "voter").length;
    const isNeeded = role === "voter" &&
      voterCount <= 1 + conf.witnesses.length;
    const mayAdd = servers.length < MAX_SERVERS && members.length < MAX_MEMBERS;
    const kind = random.pick([
      "add",
      "remove",
      "replace",
      "replace",
      "role",
      "wipe",
    ]);
    if (server === undefined) return false;
    if (kind === "add" && mayAdd) {
      const mayWitness = this.#options.mayHaveWitness && voterCount >= 2 &&
        conf.witnesses.length === 0;
      const third = mayWitness ? "witness" : "voter";
      const roles = ["voter", "learner", "staging", third, third] as const;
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
    } else if (kind === "wipe" && voterCount >= 3 && this.#hasConverged) {
      // Like the catalog, every group can now tolerate the loss of one of its
      // voters.
      await this.#wipe(server, { id, role });
    } else return false;
    return true;
  }

  #lose(server: Server, id: MemberId): void {
    this.#lost = id;
    this.#retire(server);
    this.#deployment.marks.hit("catalogServerLost");
  }

  #retire(server: Server): void {
    server.isRetired = true;
    server.crash();
    this.#options.program.onChange();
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
    await this.#change({ remove: [id] }, id, (now) => now === undefined);
    // The host may also exit by itself.
    await this.#retry(async (catalog) => {
      if (server.isRetired) return;
      await currentStatus(catalog);
      await catalog.untilRemoved({ timeoutMs: CALL_MS });
    });
    this.#retire(server);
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
      this.#options.program.onChange();
      await catalog.member.changeMembership(change, { timeoutMs: CALL_MS });
      this.#options.program.onChange();
    });
  }

  /** Makes a call on random hosts until it succeeds. */
  async #retry<T>(
    work: (catalog: Catalog<AnyGroup>) => Promise<T>,
  ): Promise<T> {
    for (;;) {
      await this.#deployment.sleep(RETRY_MS);
      if (this.isLost) throw new ClusterLost();
      const { members = [] } = this.status ?? {};
      const hosts = members.filter(({ role }) => role !== "witness");
      if (hosts.length === 0) continue;
      const server = this.serverOf(this.#random.pick(hosts).id);
      const catalog = server && this.catalogOf(server);
      const outcome = catalog &&
        await server.call(2 * CALL_MS, () => work(catalog));
      if (this.isLost) throw new ClusterLost();
      if (outcome?.type === "ok") return outcome.value;
      const isBug = outcome?.type === "failed" && !isRaftError(outcome.error);
      if (isBug) throw outcome.error;
    }
  }
}

async function currentStatus(
  { member }: Catalog<AnyGroup>,
): Promise<GroupStatus> {
  await member.read({ type: "get", key: "any" });
  return member.status();
}

function describeMembers(members: readonly MemberStatus[]): string {
  return members.map(({ id, role }) => `${role} ${id}`).join(", ");
}
