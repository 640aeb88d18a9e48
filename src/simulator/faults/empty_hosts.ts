/**
 * Starts a majority of initial members on empty disks while the group already
 * has data. Bootstrapping a second time would be split brain (H80).
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { MemberAddress, MemberId } from "../../core/types.ts";
import { RaftHost } from "../../host/raft_host.ts";
import type { SimRandom } from "../base/prng.ts";
import { Violation } from "../base/violation.ts";
import { SimClock, SimProcess } from "../platform/process.ts";
import { addressOf } from "../platform/wiring.ts";
import { SimDisk } from "../world/disk.ts";
import type { SimGroup } from "../world/group.ts";
import type { World } from "../world/world.ts";

/** Too high for any membership change to use. */
const ADDED_IDS: readonly MemberId[] = [1_001, 1_002];

/** The checkers do not see these processes, because they are not members. */
export class EmptyHosts {
  readonly #world: World;
  readonly #random: SimRandom;
  readonly #processes = new Map<MemberId, SimProcess>();
  #generation = 0;

  constructor(world: World, random: SimRandom) {
    this.#world = world;
    this.#random = random;
    world.listen({
      claims: (message) => this.#sends(message),
      hostStarts: ({ id }) => this.#end(id),
    });
  }

  /**
   * Restarts all initial members but one without their volumes. Each host gets
   * its volume back at its next start.
   *
   * @returns The affected hosts.
   */
  unmount(): readonly MemberId[] {
    const { groups, marks } = this.#world;
    const { addresses, voters } = this.#random.pick(groups).conf;
    const [keeper = 0, ...ids] = this.#random.shuffle(voters);
    if (ids.length === 0 || this.#processes.size > 0) return [];
    if (!groups.every((group) => mayUnmount(group, keeper, ids))) return [];
    marks.hit("volumesUnmounted");
    for (const id of ids) {
      const host = this.#world.ensureHost(id);
      this.#world.crash(host);
      for (const { loss } of host.members.values()) loss.wasUnmounted = true;
      this.#start(id, addresses);
    }
    return ids;
  }

  /**
   * Starts two new hosts that list themselves and a running member as initial
   * members, like an operator who tries to grow a group by editing `members`.
   */
  extendList(): void {
    const { groups, hosts, marks } = this.#world;
    const { address, id } = this.#random.pick(hosts);
    if (this.#processes.size > 0) return;
    if (!groups.every((group) => holdsData(group, id))) return;
    marks.hit("membersExtended");
    const added = ADDED_IDS.map((id) => ({ id, address: addressOf(id) }));
    for (const one of added) this.#start(one.id, [{ id, address }, ...added]);
  }

  /** Kills a host's empty-disk process, if it has one. */
  #end(id: MemberId): void {
    const process = this.#processes.get(id);
    if (process === undefined) return;
    process.kill();
    this.#processes.delete(id);
    this.#world.wiring.crashed(id);
  }

  /** Kills the processes that {@linkcode extendList} has started. */
  endAdded(): void {
    for (const id of ADDED_IDS) this.#end(id);
  }

  /**
   * Checks a message if an empty-disk process sent it. Returns false otherwise.
   */
  #sends({ from, type }: Message): boolean {
    if (!this.#processes.has(from)) return false;
    if (type !== "appendEntries" && type !== "heartbeat") return true;
    const text =
      `Member ${from} started with an empty disk and leads, although another initial member has data`;
    this.#world.time.fail(new Violation("bootstrap", text));
    return true;
  }

  #start(id: MemberId, members: readonly MemberAddress[]): void {
    const { options, time } = this.#world;
    const process = new SimProcess({
      host: id,
      // Negative, so that it never collides with the real host's `generation`.
      generation: --this.#generation,
      time,
      clock: new SimClock(1),
      random: this.#random.fork("process"),
      turnMs: options.host.turnMs,
      jitterMs: options.clock.jitterMs,
      roundsDown: options.clock.roundsDown,
    });
    this.#processes.set(id, process);
    this.#run(process, id, members).catch((error) => {
      if (!process.isOver) time.fail(error);
    });
  }

  async #run(
    process: SimProcess,
    id: MemberId,
    members: readonly MemberAddress[],
  ): Promise<void> {
    const { groups, marks, options, time, wiring, workload } = this.#world;
    const disk = new SimDisk({
      host: id,
      time,
      options: options.disk,
      random: this.#random.fork("disk"),
      marks,
      tailBytes: options.host.restoreTailBytes,
      isCalm: () => true,
    });
    const host = await RaftHost.start({
      deployment: "simulation",
      log: false,
      address: addressOf(id),
      storage: disk.open(process),
      transport: wiring.transport(id, process),
      clock: process,
      tuning: { tickMs: options.clock.tickMs },
    });
    for (const { group } of groups) {
      const machine = workload.machine(new Map(), { group, id, release: 1 });
      // These hosts have no clients, and the default size fits any transport.
      const { maxEntryBytes: _, maxPendingReads, ...tuning } = options.core;
      const limits = { maxPendingReads };
      await host.startGroup({ group, id, members, machine, limits, tuning });
    }
  }
}

function holdsData(group: SimGroup, id: MemberId): boolean {
  const member = group.memberOf(id);
  return member !== undefined && member.disk.durable.lastIndex > 0 &&
    !group.hasDamagedMember();
}

/**
 * Returns true if `keeper` has data and every member would detect that the
 * disks of `ids` were replaced. A leader that missed the replacement could
 * count acknowledgements from the empty disks.
 */
function mayUnmount(
  group: SimGroup,
  keeper: MemberId,
  ids: readonly MemberId[],
): boolean {
  return holdsData(group, keeper) &&
    group.members.every(({ core, id: own, isRetired }) =>
      !group.world.ensureHost(own).isElsewhere && !isRetired &&
      ids.every((id) => core?.conf.storageIds.some((owner) => owner.id === id))
    );
}
