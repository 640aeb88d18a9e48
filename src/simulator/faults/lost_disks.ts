/**
 * Members whose disk was replaced by an empty one or by an older copy (H80).
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import type { DiskCopy } from "../world/disk.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimHost } from "../world/host.ts";
import type { SimMember } from "../world/member.ts";
import type { World } from "../world/world.ts";

/** Maximum time for which a host stays down after it lost its disk. */
const AWAY_MS = 1_000;

export class DiskNemesis {
  readonly #world: World;
  readonly #random: SimRandom;
  /** Schedules an action. It is dropped if the fault phase ends first. */
  readonly #after: (delayMs: number, type: string, action: () => void) => void;
  /** Hosts whose disk will later be replaced by an older copy. */
  readonly #copies = new Set<SimHost>();

  constructor(
    world: World,
    random: SimRandom,
    after: (delayMs: number, type: string, action: () => void) => void,
  ) {
    this.#world = world;
    this.#random = random;
    this.#after = after;
  }

  /**
   * Corrupts an entry or a snapshot, but only if every group keeps a quorum
   * without this host (H62).
   */
  rot(host: SimHost): void {
    const { groups, marks, options } = this.#world;
    if (host.isDamaged || host.members.size === 0) return;
    if (!groups.every((group) => group.mayLose(host.id))) return;
    const { disk, group } = this.#random.pick([...host.members.values()]);
    const { firstIndex, lastIndex } = disk.durable;
    const isInLog = this.#random.chance(0.7);
    const hasRotted = isInLog
      ? host.disk.rot(group, this.#random.between(firstIndex, lastIndex))
      : host.disk.rotSnapshot(group);
    if (!hasRotted) return;
    marks.hit(isInLog ? "rotted" : "snapshotRotted");
    if (options.faults.rotIsFinal) host.isPermanentlyDown = true;
    else this.#later("mend", () => host.disk.mend());
  }

  /** Copies the disk of a host. Later replaces the disk with this old copy. */
  copy(host: SimHost): void {
    if (this.#copies.has(host) || host.isDamaged) return;
    const copy = host.disk.copy();
    this.#copies.add(host);
    this.#later("takeBack", () => {
      this.#copies.delete(host);
      this.replace(host, copy);
    });
  }

  /**
   * Crashes a host and restarts it with an older copy of its disk or an empty
   * one.
   */
  replace(host: SimHost, copy?: DiskCopy): void {
    const mayReplace = (group: SimGroup) =>
      copy === undefined
        ? mayWipe(group, host.id)
        : mayRollBack(group, host.id, copy);
    const { groups, marks } = this.#world;
    if (!host.isUp || host.isDamaged) return;
    if (!groups.every(mayReplace)) return;
    this.#world.crash(host);
    const delay = this.#random.below(AWAY_MS);
    this.#after(delay, "restart", () => host.start());
    // Some pending writes may have become durable in spite of the crash, so
    // check again.
    if (!groups.every(mayReplace)) return;
    marks.hit(copy === undefined ? "diskEmptied" : "diskTakenBack");
    const kind = copy === undefined ? "emptied" : "older";
    for (const member of host.members.values()) member.lostDisk(kind);
    host.disk.replace(copy);
  }

  #later(type: string, action: () => void): void {
    const { lastMs } = this.#world.options.faults;
    this.#after(this.#random.below(2 * lastMs + 1), type, action);
  }
}

/**
 * Returns true if the simulator may replace a member's disk by an empty one.
 * All other members must know the id of its disk from the group's
 * configuration. Otherwise they would not reject the empty disk. The loss is
 * only safe if
 *
 * - the other members are a quorum with logs and keep their disks;
 * - all entries that this member acknowledged are committed. Otherwise, a
 *   leader could count the lost copy of an entry and commit the entry without a
 *   quorum;
 * - after the loss, this member cannot wrongly vote for another member or
 *   acknowledge its entries (see {@linkcode hasRivals});
 * - the group had several initial members: with an empty disk, a single initial
 *   member would create a new group and lead it alone.
 */
function mayWipe(group: SimGroup, id: MemberId): boolean {
  const member = group.memberOf(id);
  if (member === undefined || member.isRetired) return true;
  const { members, oracle } = group;
  const { durable } = member.disk;
  const knowsIt = ({ core }: SimMember) =>
    core?.conf.storageIds.some((one) => one.id === id) === true;
  return group.conf.voters.length > 1 &&
    durable.lastIndex > 0 && !member.loss.isOpen &&
    durable.lastIndex <= oracle.committed.lastIndex &&
    members.every((one) => one === member || one.isRetired || knowsIt(one)) &&
    !hasRivals(group, member) &&
    group.mayLose(id);
}

/**
 * Whether it is safe to roll a member's disk back to an older copy.
 *
 * The leader notices the loss only with its next append, and until then the
 * group must not depend on the lost data. So all other voters must hold the
 * same entries, the leader must have no rival, and the copy must contain the
 * newest configuration.
 */
function mayRollBack(
  group: SimGroup,
  id: MemberId,
  copy: DiskCopy,
): boolean {
  const member = group.memberOf(id);
  if (member === undefined || member.isRetired) return true;
  const before = copy.groups.get(group.group);
  const { hardState: { term }, durable } = member.disk;
  const leader = group.leader();
  if (before === undefined || leader === undefined || leader === member) {
    return false;
  }
  const knowsConf = before.hardState.term > 0 &&
    before.hardState.commit >= group.oracle.committed.lastConf.index;
  const last = durable.lastIndex;
  const holdsAll = ({ disk }: SimMember) =>
    disk.hardState.term >= term &&
    disk.durable.digestAt(last) === durable.digestAt(last);
  return before.durable.lastIndex < last && knowsConf &&
    leader.core?.term === term && !hasRivals(group, member) &&
    group.members.every(({ loss }) => !loss.isOpen) &&
    group.votersInPlay().every((voter) => {
      const other = group.memberOf(voter);
      return voter === id || other !== undefined && holdsAll(other);
    }) &&
    group.mayLose(id);
}

/**
 * Whether there is a stale leader or a candidate that this member could wrongly
 * support once it has forgotten its term and vote.
 */
function hasRivals({ members }: SimGroup, { id, disk }: SimMember): boolean {
  const { term } = disk.hardState;
  return members.some(({ id: other, core }) =>
    core !== undefined && other !== id &&
    (core.role === "leader" && core.term < term ||
      core.role === "candidate" && core.term <= term)
  );
}
