/**
 * Members whose disk was replaced by an empty one or by an older copy (H80).
 *
 * @module
 */
import type { RequestVoteResponse } from "../../../core/message.ts";
import type { LogIndex, MemberId } from "../../../core/types.ts";
import { votesIn } from "../checks/conf_model.ts";
import type { CommittedLog } from "../checks/logs.ts";
import type { MarkCounter } from "../base/marks.ts";
import type { MemberView } from "../checks/oracle.ts";
import { fail } from "../base/violation.ts";
import type { DiskCopy } from "../world/disk.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimHost } from "../world/host.ts";
import type { SimMember } from "../world/member.ts";
import type { SimRandom } from "../base/prng.ts";
import type { Simulation } from "../simulation.ts";

/** How a disk was replaced. */
export type LossKind = "emptied" | "older";

export class DiskLoss {
  hasHappened = false;
  /** Whether a process has run in the member's place with an empty disk. */
  wasUnmounted = false;
  /**
   * Last index that the member held before it lost its disk or an operator
   * deleted its data. The leader may assume that the member still holds these
   * entries.
   */
  heldThrough: LogIndex = 0;
  /** Whether the group rejected the member, which then stopped for good. */
  isRejected = false;
  #kind: LossKind = "emptied";
  /**
   * The member is incomplete until it holds all entries up to this index again.
   * 0 if the member is complete.
   */
  #owed: LogIndex = 0;
  readonly #owner: Pick<MemberView, "disk">;
  readonly #marks: MarkCounter;

  constructor(owner: Pick<MemberView, "disk">, marks: MarkCounter) {
    this.#owner = owner;
    this.#marks = marks;
  }

  /**
   * Records the loss of the disk. The member may have acknowledged entries that
   * are now missing.
   *
   * - `older`: the member has an older copy of the disk and must recover the
   *   missing entries. Until then, a candidate may count the member's vote only
   *   if the candidate holds all committed entries of the lost disk.
   * - `emptied`: the member has an empty disk. The group knows the id of the
   *   lost disk, so it rejects the member.
   *
   * @param committed Last index that the group has committed.
   */
  happen(kind: LossKind, committed: LogIndex): void {
    const { durable } = this.#owner.disk;
    this.hasHappened = true;
    this.#kind = kind;
    this.heldThrough = Math.max(this.heldThrough, durable.lastIndex);
    this.#owed = kind === "older"
      ? durable.lastIndex
      : Math.max(committed, durable.lastIndex);
  }

  /**
   * Last index of the entries that this member may lack, or 0 if it lacks none.
   * Other members cannot rely on this member for these entries. If the disk was
   * emptied, the value stays the same, because the group rejects the member.
   */
  get owed(): LogIndex {
    const isWhole = this.#kind === "older" &&
      this.#owner.disk.durable.lastIndex >= this.#owed;
    if (this.#owed > 0 && isWhole) {
      this.#owed = 0;
      this.#marks.hit("replacedDiskRefilled");
    }
    return this.#owed;
  }

  /**
   * Whether the loss still has consequences: the group rejected the member, or
   * other members cannot rely on its log (see {@linkcode owed}).
   */
  get isOpen(): boolean {
    return this.isRejected || this.owed > 0;
  }

  /** Whether the member runs on an empty disk and has not been rejected yet. */
  get isEmptied(): boolean {
    return !this.isRejected && this.#kind === "emptied" && this.#owed > 0;
  }
}

type LossyMember = Pick<MemberView, "id" | "disk" | "loss">;

/**
 * Called when a candidate counts a vote. If the voter lost its disk, the
 * candidate must hold the entries that the voter had acknowledged.
 */
export function checkCounted(
  members: readonly LossyMember[],
  committed: CommittedLog,
  { from: voter, to: candidate }: RequestVoteResponse,
): void {
  const owed = members.find(({ id }) => id === voter)?.loss?.owed ?? 0;
  const index = Math.min(owed, committed.lastIndex);
  if (index === 0 || !votesIn(committed.lastConf.conf, candidate)) return;
  const log = members.find(({ id }) => id === candidate)?.disk.durable;
  if (log?.digestAt(index) === committed.digestAt(index)) return;
  fail(
    "lostDisk",
    `Member ${candidate} counts the vote of ${voter}, whose disk was lost, but lacks some of the ${index} committed entries that ${voter} had acknowledged`,
  );
}

/** Longest time for which a host stays down after it lost its disk. */
const AWAY_MS = 1_000;

export class DiskNemesis {
  readonly #world: Simulation;
  readonly #random: SimRandom;
  /** Schedules an action. It is dropped if the phase with faults ends first. */
  readonly #after: (delayMs: number, type: string, action: () => void) => void;
  /** Hosts whose disk will later be replaced by an older copy. */
  readonly #copies = new Set<SimHost>();

  constructor(
    world: Simulation,
    random: SimRandom,
    after: (delayMs: number, type: string, action: () => void) => void,
  ) {
    this.#world = world;
    this.#random = random;
    this.#after = after;
  }

  /**
   * Damages an entry or a snapshot, but only if every group keeps a quorum
   * without this host (H62).
   */
  rot(host: SimHost): void {
    const { groups, marks, options } = this.#world;
    if (host.isHurt || host.members.size === 0) return;
    if (!groups.every((group) => group.mayLose(host.id))) return;
    const { disk, group } = this.#random.pick([...host.members.values()]);
    const { firstIndex, lastIndex } = disk.durable;
    const isInLog = this.#random.chance(700);
    const hasRotted = isInLog
      ? host.disk.rot(group, this.#random.between(firstIndex, lastIndex))
      : host.disk.rotSnapshot(group);
    if (!hasRotted) return;
    marks.hit(isInLog ? "rotted" : "snapshotRotted");
    if (options.faults.rotIsFinal) host.isDownForGood = true;
    else this.#later("mend", () => host.disk.mend());
  }

  /** Copies the disk of a host. Later replaces the disk with this old copy. */
  copy(host: SimHost): void {
    if (this.#copies.has(host) || host.isHurt) return;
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
        ? mayForgetAll(group, host.id)
        : mayGoBack(group, host.id, copy);
    const { groups, marks } = this.#world;
    if (!host.isUp || host.isHurt) return;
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
 * - the group had several founders: with an empty disk, a single founder would
 *   create a new group and lead it alone.
 */
function mayForgetAll(group: SimGroup, id: MemberId): boolean {
  const member = group.memberOf(id);
  if (member === undefined || member.isRetired) return true;
  const { members, oracle } = group;
  const { durable } = member.disk;
  const knowsIt = ({ core }: SimMember) =>
    core?.conf.incarnations.some((one) => one.id === id) === true;
  return group.conf.voters.length > 1 &&
    durable.lastIndex > 0 && !member.loss.isOpen &&
    durable.lastIndex <= oracle.committed.lastIndex &&
    members.every((one) => one === member || one.isRetired || knowsIt(one)) &&
    !hasRivals(group, member) &&
    group.mayLose(id);
}

/**
 * Returns true if the simulator may replace a member's disk by an older copy.
 * Only the current leader knows which entries the member has acknowledged. It
 * notices that entries are missing only when it sends new ones. Until then, the
 * group must not depend on the lost data. So all other voters must hold the
 * same entries, and no other member may compete with the leader (see
 * `hasRivals`). The copy must also contain the newest configuration.
 */
function mayGoBack(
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
 * Returns true if another member leads in a term before this member's term, or
 * campaigns in the same or an earlier term. After the loss of its disk, this
 * member could wrongly vote for the other member or acknowledge its entries.
 */
function hasRivals({ members }: SimGroup, { id, disk }: SimMember): boolean {
  const { term } = disk.hardState;
  return members.some(({ id: other, core }) =>
    core !== undefined && other !== id &&
    (core.role === "leader" && core.term < term ||
      core.role === "candidate" && core.term <= term)
  );
}
