/**
 * One group of a run: its members and its checkers.
 *
 * @module
 */
import { internalsOf } from "../../contracts/machine_internals.ts";
import type { Message } from "../../core/message.ts";
import type { RawNodeOptions } from "../../core/raft.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { Ready } from "../../core/ready.ts";
import {
  type ConfChange,
  type ConfState,
  EMPTY_CONF,
  type GroupId,
  type MemberId,
} from "../../core/types.ts";
import type { MembershipChange } from "../../host/membership/membership_change.ts";
import type { MembershipOutcome } from "../../host/membership/memberships.ts";
import {
  GUARDED_BOOTSTRAP,
  toInitialMembers,
} from "../../host/initial_members.ts";
import { tally } from "../../host/health/tally.ts";
import { decodeEntry } from "../../rsm/command_codec.ts";
import { TableMachine } from "../../machines/define/machine.ts";
import type { MarkCounter } from "../base/marks.ts";
import { SimRandom } from "../base/prng.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import { CommandChecks } from "../checks/command_checks.ts";
import { KeyChecks } from "../checks/key_checks.ts";
import {
  type ConfRoles,
  isQuorum,
  LEAVE_JOINT,
  membersOf,
  rolesAfter,
  rolesPromoted,
} from "../checks/conf_model.ts";
import {
  canElectLeader,
  confsInPlay,
  isWritten,
} from "../checks/confs_in_play.ts";
import { FeedChecks } from "../checks/feed_checks.ts";
import { MachineChecks, WriteCounts } from "../checks/machine_checks.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import { Oracle } from "../checks/oracle.ts";
import {
  createSessionChecks,
  type SessionChecks,
} from "../checks/session_checks.ts";
import type { SimOptions } from "../options/options.ts";
import type { Packet, SimNetwork } from "../platform/network.ts";
import { addressOf } from "../platform/wiring.ts";
import type { GroupContext } from "./context.ts";
import { AMPLE_QUOTA, Executions, Handlers } from "./handlers.ts";
import type {
  Cluster,
  DivergenceHandler,
  MemberProgram,
  SimMemberOptions,
} from "./host.ts";
import { WatchedMachine } from "./machine.ts";
import { SimMember } from "./member.ts";
import { Releases } from "./releases.ts";

/** See the option `hasSmallQuotas`. */
const SMALL_QUOTAS = [1_000, 2_000, 4_000, 8_000, AMPLE_QUOTA];

/** Upper bound on the duration of a membership change request. */
const CHANGE_MS = 20_000;

/** Delay between a write and the next state comparison. */
export const STATE_CHECK_MS = 3_000;

/** Lets workloads, faults and checkers react to what happens in a group. */
export interface GroupListener {
  /** Called for each message that a member sends. */
  sees?(message: Message): void;
  /** Called once all listeners have seen the message. */
  sent?(from: MemberId, message: Message): void;
  /** Called before a packet is delivered. It may be late or a duplicate. */
  arrives?(packet: Packet): void;
  /** Called with the new machine of a starting member, before its first use. */
  installed?(id: MemberId, handlers: Handlers): void;
  /** Called with a starting member, once it has its `machine`. */
  starting?(member: SimMember): void;
  /** Called with the new core of a starting member, before its first step. */
  coreStarted?(id: MemberId, core: RawNode, options: RawNodeOptions): void;
  started?(member: SimMember, handle: GroupHandle): void;
  stopping?(member: SimMember): void;
  /** Called when a member's process ends or the member retires. */
  lost?(id: MemberId): void;
  /** Called with the configuration of a core after each of its steps. */
  confUsed?(conf: ConfState): void;
  /** Called when a host has taken a Ready and is about to write it. */
  readyTaken?(id: MemberId, core: RawNode, ready: Ready): void;
  /** Called when a member's disk was replaced by an empty or an older one. */
  diskLost?(id: MemberId): void;
  /** Called for each membership change. `outcome` is missing if the member is down. */
  changeRequested?(change: MembershipChange, outcome?: Promise<unknown>): void;
}

export class SimGroup implements GroupContext, MemberProgram {
  readonly group: GroupId;
  readonly world: Cluster;
  readonly options: SimOptions;
  readonly marks: MarkCounter;
  readonly network: SimNetwork;
  readonly time: VirtualTime;
  readonly conf: ConfState;
  readonly oracle: Oracle;
  readonly machines: MachineChecks;
  readonly feed: FeedChecks = new FeedChecks();
  /** `undefined` in runs without sessions. */
  readonly sessions: SessionChecks | undefined;
  /** `undefined` unless the machine is from `defineMachine`. */
  readonly commands: CommandChecks | undefined;
  readonly writes: WriteCounts;
  readonly releases: Releases;
  readonly executions: Executions = new Executions();
  /** In the order in which the members were added. */
  readonly members: SimMember[] = [];
  /**
   * Number of membership changes that operators requested recently. They may
   * still be in progress.
   */
  changeCount = 0;
  /** When `dueCommands` of any machine last returned commands. */
  dueAt: number = -Infinity;
  requestCount = 0;
  divergenceHandler: DivergenceHandler | undefined;
  /** Workloads and faults fork their random numbers from this stream. */
  readonly random: SimRandom;
  readonly #listeners: GroupListener[] = [];
  /** Draws the feed's history size whenever a member starts. */
  readonly #feedRandom: SimRandom;
  readonly #quotaRandom: SimRandom;
  readonly #handlerRandom: SimRandom;
  /** The newest configuration that any member has applied. */
  #newestConf: ConfState = EMPTY_CONF;

  constructor(group: GroupId, world: Cluster, random: SimRandom) {
    this.group = group;
    this.world = world;
    this.random = random;
    const { marks, options } = world;
    this.options = options;
    this.marks = marks;
    this.network = world.network;
    this.time = world.time;
    this.conf = initialConf(options);
    this.oracle = new Oracle(this.conf);
    this.machines = new MachineChecks(this.oracle.committed);
    const machine = world.workload.machine(new Map());
    const isDefined = machine instanceof TableMachine;
    this.commands = isDefined
      ? new CommandChecks(new KeyChecks(marks, world.workload.idempotency))
      : undefined;
    this.sessions = createSessionChecks(options, marks, isDefined);
    for (const id of this.conf.voters) this.#add(id);
    this.writes = new WriteCounts(machine, {
      oracle: this.oracle,
      marks,
      hasSessions: this.sessions !== undefined,
    });
    this.#feedRandom = new SimRandom(options.seed).fork(`history ${group}`);
    this.#quotaRandom = new SimRandom(options.seed).fork(`quota ${group}`);
    const forReleases = new SimRandom(options.seed).fork(`releases ${group}`);
    this.releases = new Releases(world, this.executions, forReleases);
    this.#handlerRandom = new SimRandom(options.seed).fork(`handlers ${group}`);
  }

  listen(listener: GroupListener): void {
    this.#listeners.push(listener);
  }

  memberOf(id: MemberId): SimMember | undefined {
    return this.members.find((member) => member.id === id);
  }

  /**
   * The running leader of the newest term; `undefined` if the group has none.
   */
  leader(): SimMember | undefined {
    let newest: SimMember | undefined;
    for (const member of this.members) {
      if (!member.isRunning || member.core?.role !== "leader") continue;
      if (member.core.term > (newest?.core?.term ?? 0)) newest = member;
    }
    return newest;
  }

  /** Whether live queries stay open until the end of the run. */
  hasLiveReaders = false;

  /** On idle links, live queries keep a group without witnesses awake. */
  get needsHeartbeats(): boolean {
    return this.hasLiveReaders && this.options.host.idleMs > 0 &&
      this.oracle.committed.lastConf.conf.witnesses.length === 0;
  }

  /**
   * Whether due commands may have kept the group awake. A group quiesces
   * `quiesceTicks` after its last entry, which may be a comparison of the states.
   * The factor 2 allows for slow clocks and disks.
   */
  get isKeptAwake(): boolean {
    const { clock, core: { quiesceTicks = 0 } } = this.options;
    const awakeMs = STATE_CHECK_MS + quiesceTicks * clock.tickMs;
    return this.time.now - this.dueAt <= 2 * awakeMs;
  }

  /**
   * Whether the remaining voters are too few to decide a state comparison. A
   * member with a durable machine then retries it until another voter returns,
   * which keeps the group from quiescing.
   */
  get awaitsLostVoter(): boolean {
    if (!this.members.some((one) => one.machine?.appliedIndex !== undefined)) {
      return false;
    }
    const { lastConf: { conf }, recentCommands } = this.oracle.committed;
    const voters = conf.voters.filter((id) => !conf.witnesses.includes(id));
    const left = voters.filter((id) => this.memberOf(id)?.isRunning);
    const reports = recentCommands.map((data) => decodeEntry(data).control)
      .filter((control) => control?.type === "checksum");
    const complete = [...Map.groupBy(reports, ({ index }) => index).values()]
      .findLast((check) => check.length === left.length);
    return complete !== undefined &&
      tally(complete, voters.length).type === "open";
  }

  /** Starts a joining member, unless it already exists. */
  join(id: MemberId): void {
    if (this.memberOf(id) !== undefined) return;
    const member = this.#add(id);
    this.world.ensureHost(id).startMember(member);
  }

  /** Whether the host of a member is permanently down or has corrupt data. */
  #isDamaged(id: MemberId): boolean {
    return this.world.hosts.find((host) => host.id === id)?.isDamaged === true;
  }

  /**
   * Whether a member is permanently down, has corrupt data or lost its disk.
   */
  hasDamagedMember(): boolean {
    return this.members.some(({ id, loss }) =>
      this.#isDamaged(id) || loss.isOpen
    );
  }

  addressOf(id: MemberId): string {
    return this.world.ensureHost(id).address;
  }

  /** Whether a member exists and can still take part in the group. */
  canParticipate(id: MemberId): boolean {
    const member = this.memberOf(id);
    return member !== undefined &&
      !this.world.ensureHost(id).isPermanentlyDown &&
      !member.loss.isRefused && !member.loss.isEmptied;
  }

  /**
   * Called when a member has stopped permanently. Checks that the reported
   * reason is true.
   */
  retire(member: SimMember, reason: "removed" | "replacedDisk"): void {
    const { conf } = this.oracle.committed.lastConf;
    const isRight = reason === "removed"
      ? conf.removed.includes(member.id)
      : member.loss.wasInjected;
    if (!isRight) {
      const told =
        `Member ${member.id} stopped with the wrong reason "${reason}"`;
      this.time.fail(new Error(told));
    }
    this.marks.hit(
      reason === "removed" ? "removedStopped" : "replacedDiskRefused",
    );
    if (reason === "replacedDisk") member.loss.isRefused = true;
    member.isRetired = true;
    // The host refuses to destroy a member whose machine is still busy.
    member.machine?.preventHangs();
    member.end();
    this.lost(member.id);
  }

  // Quorums and configurations.

  /** Members that must have the same log at the end of the run. */
  settledMembers(): readonly SimMember[] {
    const ids = membersOf(this.oracle.committed.lastConf.conf);
    return this.members.filter(({ id }) =>
      ids.includes(id) && this.canParticipate(id)
    );
  }

  /**
   * Returns true if the voters with `has(id)` are a quorum in every
   * configuration that may be in effect.
   */
  hasQuorum(has: (id: MemberId) => boolean): boolean {
    const hasVoice = (id: MemberId) =>
      has(id) && this.memberOf(id)?.loss.isOpen !== true;
    return this.#confsInPlay()
      // The leader may still promote a staging member that has just gone down.
      .map((conf) => rolesPromoted(conf, (id) => !has(id)))
      .every((conf) =>
        isQuorum(conf, hasVoice) && canElectLeader(conf, this, hasVoice)
      );
  }

  /**
   * Returns true if the group survives the loss of a member's disk, even if
   * other members are permanently down or have corrupt data.
   *
   * - The remaining healthy members must be a quorum.
   * - There must be no witness: entries that a witness acknowledged may have no
   *   payload elsewhere (thesis §11.7.2).
   * - No membership change may be in progress: after its commit, the group
   *   might need the lost member.
   * - Every running member must have written its whole log, because an
   *   unwritten entry could be such a change.
   */
  mayLose(lost: MemberId): boolean {
    const has = (id: MemberId) => id !== lost && !this.#isDamaged(id);
    return this.changeCount === 0 &&
      this.members.some(({ disk, id }) =>
        has(id) && disk.durable.lastIndex > 0
      ) &&
      this.members.every(isWritten) && this.hasQuorum(has) &&
      this.#confsInPlay().every(({ witnesses }) => witnesses.length === 0);
  }

  /**
   * Whether the clique `has` can elect a leader while some links to the outside
   * still work. With witnesses it must include all data voters, or an outside
   * voter could put a witness ahead of every data voter inside.
   */
  mayStayConnected(has: (id: MemberId) => boolean): boolean {
    return this.#confsInPlay()
      .every(({ voters, votersOutgoing, witnesses }) =>
        witnesses.length === 0 ||
        [...voters, ...votersOutgoing].every((id) =>
          has(id) || witnesses.includes(id)
        )
      );
  }

  /**
   * Tracks a membership change. `request` calls the public API, unless the
   * member is down.
   */
  changing<T extends Promise<MembershipOutcome> | undefined>(
    change: MembershipChange,
    request: () => T,
  ): T {
    const changing = request();
    this.changeCount++;
    this.time.later(CHANGE_MS, { type: "operator" }, () => {
      this.changeCount--;
    });
    for (const listener of this.#listeners) {
      listener.changeRequested?.(change, changing);
    }
    return changing;
  }

  /** Ids of all members whose vote may count in some configuration. */
  votersInPlay(): MemberId[] {
    const confs = this.#confsInPlay();
    return confs.flatMap((conf) => [...conf.voters, ...conf.votersOutgoing]);
  }

  /**
   * Returns true if a change would make the group depend on members that are
   * permanently down, have corrupt data or lost their disk. Staging members
   * count as voters, because the leader may promote them.
   */
  costsQuorum(before: ConfRoles, change: ConfChange): boolean {
    const isSound = (id: MemberId) =>
      !this.#isDamaged(id) && this.memberOf(id)?.loss.isOpen !== true;
    const after = rolesPromoted(
      rolesAfter(before, change),
      (id) => !isSound(id),
    );
    const isDamaged = after.witnesses.length > 0 &&
      this.members.some(({ id }) => !isSound(id));
    return isDamaged || !isQuorum(after, isSound) ||
      !isQuorum({ ...after, votersOutgoing: [] }, isSound);
  }

  /**
   * Completes pending membership changes without starting new ones. Returns true
   * if no change is pending.
   */
  settleMembership(): boolean {
    const { conf } = this.oracle.committed.lastConf;
    const missing = membersOf(conf).filter((id) =>
      this.memberOf(id) === undefined
    );
    for (const id of missing) this.join(id);
    const isSettled = !this.followAddresses() && missing.length === 0;
    if (conf.votersOutgoing.length === 0 || conf.autoLeave) return isSettled;
    this.leader()?.act((core) => core.proposeConfChange(LEAVE_JOINT));
    return false;
  }

  /**
   * Moves hosts to the addresses in the newest configuration, as operators do
   * (H88). Returns true if a host had another address.
   */
  followAddresses(): boolean {
    if (this.options.groups > 1) return false;
    let hasMoved = false;
    for (const { id, address } of this.#newestConf.addresses) {
      const host = this.world.ensureHost(id);
      hasMoved ||= host.address !== address;
      host.moveTo(address);
    }
    return hasMoved;
  }

  // Events in the hosts.

  started(member: SimMember, handle: GroupHandle): void {
    for (const listener of this.#listeners) listener.started?.(member, handle);
  }

  stopping(member: SimMember): void {
    for (const listener of this.#listeners) listener.stopping?.(member);
  }

  /** Breaks the connections to a member. */
  lost(id: MemberId): void {
    for (const listener of this.#listeners) listener.lost?.(id);
  }

  confUsed({ conf }: RawNode): void {
    if (conf.version >= this.#newestConf.version) this.#newestConf = conf;
    for (const listener of this.#listeners) listener.confUsed?.(conf);
  }

  coreStarted(id: MemberId, core: RawNode, options: RawNodeOptions): void {
    for (const listener of this.#listeners) {
      listener.coreStarted?.(id, core, options);
    }
  }

  readyTaken(id: MemberId, core: RawNode, ready: Ready): void {
    for (const message of ready.messages) {
      // The host sends a snapshot in chunks, so the network never sees this.
      if (message.type === "installSnapshot") this.sends(id, message);
    }
    for (const listener of this.#listeners) {
      listener.readyTaken?.(id, core, ready);
    }
  }

  diskLost(id: MemberId): void {
    for (const listener of this.#listeners) listener.diskLost?.(id);
  }

  sends(from: MemberId, message: Message): void {
    if (this.memberOf(from) === undefined) return;
    for (const listener of this.#listeners) listener.sees?.(message);
    for (const listener of this.#listeners) listener.sent?.(from, message);
  }

  arrives(packet: Packet): void {
    for (const listener of this.#listeners) listener.arrives?.(packet);
  }

  prepareStart(member: SimMember): SimMemberOptions {
    const { options } = this.world;
    const own = options.flags[member.id - 1] ?? [];
    const flags = own[(member.generation >> 1) % Math.max(1, own.length)];
    const { leaseReads, snapshots } = options.protocol;
    const host = this.world.ensureHost(member.id);
    // When a host has moved, operators start its members with the current
    // addresses of all initial members.
    const addresses = host.isElsewhere
      ? this.conf.voters.map((id) => ({ id, address: this.addressOf(id) }))
      : this.conf.addresses;
    const initialMembers = toInitialMembers({ ...this.conf, addresses });
    const isInitialMember = this.conf.voters.includes(member.id);
    const handlers = this.#install(member);
    member.config = { ...options.core, ...flags };
    // The clients apply `forwardProposals` to their calls.
    const { forwardProposals: _, maxEntryBytes, maxPendingReads, ...tuning } =
      member.config;
    const { snapshotBytes, ...pending } = options.limits;
    member.machine = this.conf.witnesses.includes(member.id)
      ? undefined
      : new WatchedMachine(handlers, this, {
        member,
        process: member.host.process,
        random: this.random.fork("machine"),
      });
    for (const listener of this.#listeners) listener.starting?.(member);
    return {
      group: this.group,
      id: member.id,
      ...(isInitialMember ? { members: initialMembers } : { join: true }),
      // The nemesis never empties the disk of a single initial member.
      ...GUARDED_BOOTSTRAP,
      // It has the same extensions as the machine that it wraps.
      machine: member.machine as SimMemberOptions["machine"],
      limits: {
        timeoutMs: options.clients.timeoutMs,
        // A host refuses a limit that its transport cannot carry.
        maxEntryBytes: maxEntryBytes &&
          Math.min(maxEntryBytes, host.maxCommandBytes),
        maxPendingReads,
        ...pending,
        maxStateBytes: this.#drawQuota(handlers),
        maxFeedEvents: this.#feedRandom.pick([0, 3, 30, 10_000]),
        maxFeedBytes: this.#feedRandom.pick([200, 2_000, 4 << 20]),
      },
      snapshots: {
        entries: snapshots.everyCount || undefined,
        bytes: snapshotBytes,
        trailing: snapshots.trailingCount,
      },
      tuning: {
        ...tuning,
        // Every third start disables leases, while a grant may still run (H95).
        leaseReads: leaseReads && flags?.checkQuorum !== false &&
          (member.generation >> 1) % 3 !== 1,
        stateCheckMs: STATE_CHECK_MS,
      },
      recovery: { recheck: member.recheck },
      sessions: options.sessions.clientRate > 0
        ? this.sessions?.limits
        : undefined,
    };
  }

  /** Each start of a member draws its own, so that the members differ. */
  #drawQuota({ isDefined, machine }: Handlers): number | undefined {
    if (internalsOf(machine).quota === undefined) return undefined;
    // The default would make the run depend on the computer's memory.
    return isDefined && this.options.host.hasSmallQuotas
      ? this.#quotaRandom.pick(SMALL_QUOTAS)
      : AMPLE_QUOTA;
  }

  /** Creates a new machine whenever a member starts. */
  #install({ host: { clock }, id, machineDisk }: SimMember): Handlers {
    const { executions, group, releases, world } = this;
    const release = releases.install(id);
    const machine = world.workload.machine(machineDisk, { group, id, release });
    if (release === 1) {
      releases.firstVersion = internalsOf(machine).effects?.versions()?.own ??
        0;
    }
    releases.commandVersions.add(machine.commandVersion ?? 1);
    const random = this.#handlerRandom;
    const parts = { world, executions, clock, random, release };
    const handlers = new Handlers(machine, parts);
    for (const listener of this.#listeners) listener.installed?.(id, handlers);
    return handlers;
  }

  #add(id: MemberId): SimMember {
    const host = this.world.ensureHost(id);
    const member = new SimMember(host, this);
    this.members.push(member);
    host.members.set(this.group, member);
    return member;
  }

  #confsInPlay(): ConfRoles[] {
    const changes = this.network.inflightChanges(this.group);
    return confsInPlay(this.oracle.committed, this.members, changes);
  }
}

function initialConf({ host, members: count }: SimOptions): ConfState {
  const voters = Array.from({ length: count }, (_, at) => at + 1);
  const addresses = voters.map((id) => ({ id, address: addressOf(id) }));
  const witnesses = voters.slice(
    count - Math.min(host.witnessCount, (count - 1) >> 1),
  );
  return { ...EMPTY_CONF, voters, witnesses, addresses };
}
