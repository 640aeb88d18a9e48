/**
 * Watches the members of a group whose hosts have no ids, and checks that they
 * remain one group.
 *
 * @module
 */
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type {
  ConfState,
  LogIndex,
  MemberId,
  Term,
} from "../../../../src/core/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { Server } from "./deployment.ts";
import type { ScenarioMark } from "../marks.ts";

/** A disk, from the first start of a member on it until it is wiped. */
interface Disk {
  readonly server: Server;
  /** The member of the current process, or of the last one that had a member. */
  core: RawNode;
}

export class DiscoveryChecks {
  /** The newest configuration of the group; `undefined` until its first commit. */
  conf: ConfState | undefined;
  /** Members that an operator has tried to remove or to demote. */
  readonly targets: Set<MemberId> = new Set();
  /** Addresses that an operator has removed, and has not tried to admit. */
  readonly barred: Set<string> = new Set();
  /** The address that `members` lists as a witness. Its host has no machine. */
  listedWitness: string | undefined;
  readonly #marks: MarkCounter<ScenarioMark>;
  readonly #disks = new Map<Server, Disk>();
  /** The disk that has voted or stored entries under each id. */
  readonly #owners = new Map<MemberId, Disk>();
  readonly #leaders = new Map<Term, Disk>();
  readonly #committed = new Map<LogIndex, Term>();
  /** The configurations of each core, and its last index while it used them. */
  readonly #usedConfs = new WeakMap<RawNode, Map<ConfState, LogIndex>>();
  #clusterId: number | undefined;

  constructor(marks: MarkCounter<ScenarioMark>) {
    this.#marks = marks;
  }

  get hasElected(): boolean {
    return this.#clusterId !== undefined;
  }

  /** Returns the last member that has run on the server's current disk. */
  coreOf(server: Server): RawNode | undefined {
    return this.#disks.get(server)?.core;
  }

  /**
   * Returns the configurations that a member can have after a crash. It returns to
   * an earlier one until a later entry has made its commit index durable.
   */
  confsAfterCrash(core: RawNode): ConfState[] {
    const used = [...this.#usedConfs.get(core) ?? []];
    return [
      core.conf,
      ...used.flatMap(([conf, last]) => core.stableIndex <= last ? [conf] : []),
    ];
  }

  started(server: Server, core: RawNode): void {
    const disk = this.#disks.get(server) ?? { server, core };
    disk.core = core;
    this.#disks.set(server, disk);
  }

  wiped(server: Server): void {
    this.#disks.delete(server);
  }

  /** Called after each event of a server. */
  check(server: Server): void {
    const disk = this.#disks.get(server);
    if (disk === undefined) return;
    const { core } = disk;
    const used = this.#usedConfs.get(core) ?? new Map();
    this.#usedConfs.set(core, used.set(core.conf, core.lastIndex));
    if (core.role === "leader") this.#checkLeader(disk);
    if (core.commitIndex > 0) this.#checkCommit(disk);
    if (core.commitIndex > 0) this.#checkConf(core.conf);
    // Until the first commit, an empty host may take its initial id again.
    const { clusterId } = core.conf;
    const isOfGroup = clusterId === 0 || clusterId === this.#clusterId;
    if (this.conf !== undefined && isOfGroup && core.term > 0) {
      this.#checkOwner(disk);
    }
  }

  #checkLeader(disk: Disk): void {
    const { core: { conf: { clusterId }, term }, server: { address } } = disk;
    const other = this.#leaders.get(term) ?? disk;
    this.#leaders.set(term, other);
    if (clusterId !== (this.#clusterId ??= clusterId)) {
      fail("bootstrap", `${address} leads a second group`);
    }
    if (other !== disk) {
      fail(
        "electionSafety",
        `${address} leads in term ${term}, as another disk at ${other.server.address} did`,
      );
    }
  }

  #checkCommit({ core, server: { address } }: Disk): void {
    const index = core.commitIndex;
    const term = core.termAt(index);
    if (term === undefined) return;
    const first = this.#committed.get(index) ?? term;
    this.#committed.set(index, first);
    if (term === first) return;
    fail(
      "committedForever",
      `${address} has committed entry ${index} with term ${term}, expected ${first}`,
    );
  }

  #checkOwner(disk: Disk): void {
    const { id } = disk.core;
    const owner = this.#owners.get(id) ?? disk;
    this.#owners.set(id, owner);
    if (owner === disk) return;
    fail(
      "lostDisk",
      `${disk.server.address} runs member ${id}, which has used another disk at ${owner.server.address}`,
    );
  }

  #checkConf(conf: ConfState): void {
    const before = this.conf ?? conf;
    if (conf.version < before.version) return;
    this.conf = conf;
    if (conf.version === before.version) return;
    for (const { address, id } of conf.addresses) {
      if (before.addresses.some((it) => it.id === id)) continue;
      if (this.barred.has(address)) {
        fail("changeRules", `The removed ${address} is back as member ${id}`);
      }
      const old = before.addresses.find((it) => it.address === address);
      if (old === undefined) this.#marks.hit("hostJoined");
      else this.#checkReplacement(before, old.id, roleIn(conf, id));
    }
    for (const { address, id } of before.addresses) {
      if (conf.addresses.some((it) => it.address === address)) continue;
      if (!this.targets.has(id)) {
        fail("changeRules", `No operator has removed member ${id}`);
      }
      this.barred.add(address);
    }
  }

  #checkReplacement(before: ConfState, id: MemberId, role: string): void {
    const owner = this.#owners.get(id);
    const hasDisk = owner && this.#disks.get(owner.server) === owner;
    // A crash before the first entry may have left the disk empty.
    if (hasDisk && owner.core.stableIndex > 0) {
      fail("changeRules", `Member ${id} was replaced, but still has its disk`);
    }
    const isListed = before.addresses.some((it) =>
      it.id === id && it.address === this.listedWitness
    );
    if (isListed) this.#marks.hit("listedWitnessRejoined");
    // `admit` reserves the place of a staging member, even for a witness.
    const old = isListed ? "witness" : roleIn(before, id);
    if (role !== old && !this.targets.has(id)) {
      fail("changeRules", `The ${old} ${id} was replaced by a ${role}`);
    }
    this.#marks.hit(old === "voter" ? "voterRejoined" : "nonVoterRejoined");
  }
}

/** Returns the role that a member has once it has caught up. */
function roleIn(conf: ConfState, id: MemberId): string {
  if (conf.witnesses.includes(id)) return "witness";
  const isVoter = conf.voters.includes(id) || conf.staging.includes(id);
  return isVoter ? "voter" : "learner";
}
