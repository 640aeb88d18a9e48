/**
 * Decides who may lead while the members run releases with different `versions`
 * of their machine.
 *
 * A newer leader's first effect irreversibly raises the version of the state,
 * after which older members stop serving. The oldest release that can read the
 * state therefore leads until its last voter fails, or hands over to shut down.
 * Any other leader holds its requests and hands over. So does a leader whose
 * release has not passed the check of the stored data.
 *
 * @module
 */
import { classifyRelease } from "../../contracts/envelopes.ts";
import type { MachineVersions } from "../../contracts/state_machine.ts";
import type { RawNode } from "../../core/raw_node.ts";
import { dataVoters, jointVote } from "../../core/tracker.ts";
import type { MemberId, Term } from "../../core/types.ts";
import type { Envelope } from "../../contracts/transport.ts";
import { isIncompatible } from "../../rsm/versions.ts";
import type { Peers } from "../peers/peers.ts";

/**
 * Election timeouts after which a leader gives up handing over to an older
 * voter, and raises the version.
 */
export const HANDOVER_TIMEOUTS = 20;

export interface UpgradesOptions {
  readonly core: RawNode;
  readonly peers: Pick<Peers, "releaseState" | "versionOf">;
  readonly runner: { readonly versions: MachineVersions | null };
  readonly electionTicks: number;
  readonly isAlive: (id: MemberId) => boolean;
  /** See `MemberContext.isHidden`. */
  readonly isHidden: () => boolean;
}

/**
 * What a leader has observed in its term. Earlier messages do not count, because
 * their sender may have been rolled back since. Time is counted in ticks, so that
 * a pause of this process does not look like the silence of others.
 */
interface TermObservations {
  readonly term: Term;
  ticks: number;
  /** The value of `ticks` at the last message of each member. */
  readonly heardAt: Map<MemberId, number>;
  /** The value of `ticks` at the last transfer to each member. */
  readonly triedAt: Map<MemberId, number>;
  /** The target of the transfer that this class has started, while it runs. */
  target: MemberId | null;
}

/** The rules for the leadership during a rolling upgrade. */
export class Upgrades {
  readonly #options: UpgradesOptions;
  #leadership: TermObservations | undefined;
  /**
   * Ticks spent on handovers since the last one that succeeded. They add up over
   * terms, because a target that campaigns and loses ends the term.
   */
  #spentTicks = 0;

  constructor(options: UpgradesOptions) {
    this.#options = options;
  }

  /** True if this member leads, but must not execute requests now. */
  get isHolding(): boolean {
    const { core, electionTicks, runner } = this.#options;
    const { versions } = runner;
    if (versions === null || core.role !== "leader") return false;
    const { checkedPercent, own, problem, stored } = versions;
    if (checkedPercent !== undefined) return true;
    if (own === Math.max(stored, 1) && problem === undefined) return false;
    if (own > stored && this.#options.isHidden()) return true;
    const { heardAt, ticks } = this.#current;
    const isUnheard = (id: MemberId) => id !== core.id && !heardAt.has(id);
    if (ticks < electionTicks && dataVoters(core.conf).some(isUnheard)) {
      return true;
    }
    const successors = this.#successors();
    // If no voter can take over, refuse requests rather than let them time out.
    if (isIncompatible(versions)) return successors.length > 0;
    const hasTimeLeft = this.#spentTicks < HANDOVER_TIMEOUTS * electionTicks;
    if (successors.length > 0 && hasTimeLeft) return true;
    // Require contact with a quorum: a partition may hide the older voters, and
    // the version bump could still commit after it heals.
    const { voters, votersOutgoing } = core.conf;
    const agrees = (id: MemberId) =>
      this.#responds(id) && !successors.includes(id);
    return jointVote(voters, votersOutgoing, agrees) !== "won";
  }

  /**
   * Returns true if a member would hand over at once if it became the leader.
   * Automatic transfers skip such a member.
   */
  wouldHandOver(id: MemberId): boolean {
    const { core, isAlive, runner: { versions } } = this.#options;
    if (versions === null) return false;
    const rank = this.rankOf(id);
    return rank === Infinity ||
      dataVoters(core.conf).some((other) =>
        (other === core.id || isAlive(other)) && this.rankOf(other) < rank
      );
  }

  /** Returns what this member knows about the release of a member. */
  releaseOf(id: MemberId): Envelope["releaseState"] {
    const { core, peers, runner: { versions } } = this.#options;
    return id === core.id ? classifyRelease(versions) : peers.releaseState(id);
  }

  /**
   * Of two members, the one with the lower rank should lead. The rank is
   * `Infinity` if the member is outdated, refused or of an unknown version.
   */
  rankOf(id: MemberId): number {
    const { core, peers, runner: { versions } } = this.#options;
    if (versions === null) return 0;
    const version = id === core.id ? versions.own : peers.versionOf(id);
    if (version === null || version < versions.stored) return Infinity;
    const state = this.releaseOf(id);
    if (state === "refused") return Infinity;
    // A draining member would only hand the leadership back, and then stop.
    if (state === "draining") return Number.MAX_SAFE_INTEGER;
    // Waiting for a check is better than raising the version.
    return state === "checking" ? version + 0.5 : version;
  }

  /** Called for each accepted message, after its version was recorded. */
  heard(id: MemberId): void {
    const { core, runner } = this.#options;
    if (runner.versions === null || core.role !== "leader") return;
    const { heardAt, ticks } = this.#current;
    heardAt.set(id, ticks);
  }

  /** Called at every tick, after the tick of the core. */
  tick(): void {
    const { core, runner: { versions } } = this.#options;
    if (versions === null || core.role !== "leader") return;
    const leadership = this.#current;
    if (this.isHolding) {
      const isWaiting = leadership.target === null &&
        this.#successors().length > 0;
      if (isWaiting) this.#spentTicks++;
      // Resume heartbeats to find out which members are alive.
      core.wake();
    }
    if (!core.quiesced) leadership.ticks++;
  }

  /** False if {@linkcode updateHandover} may have something to do. */
  get isIdle(): boolean {
    const { core, runner: { versions } } = this.#options;
    if (versions === null) return true;
    if (core.role !== "leader") return this.#spentTicks === 0;
    return this.#current.target === null && !this.isHolding;
  }

  /** Starts or cancels a handover. */
  updateHandover(): void {
    if (this.isIdle) return;
    const { core } = this.#options;
    if (core.role === "leader") return this.#lead();
    const hasSucceeded = this.#spentTicks > 0 && core.leader !== null &&
      this.rankOf(core.leader) < this.rankOf(core.id);
    if (hasSucceeded) this.#spentTicks = 0;
  }

  #lead(): void {
    const { core, electionTicks } = this.#options;
    const leadership = this.#current;
    const { isHolding } = this;
    const { progress, transferTarget } = core.status();
    if (transferTarget !== leadership.target) leadership.target = null;
    if (!isHolding) {
      if (leadership.target !== null) core.transferLeadership(core.id);
      leadership.target = null;
      return;
    }
    if (core.quiesced) core.wake();
    // An entry that is not applied yet may raise the version.
    if (transferTarget !== null || core.appliedIndex < core.lastIndex) return;
    const { ticks, triedAt } = leadership;
    const lastTry = (id: MemberId) => triedAt.get(id) ?? -2 * electionTicks;
    // Back off after a failed transfer, because transfers block membership
    // changes, such as the removal of the stuck voter.
    if (ticks < Math.max(...triedAt.values()) + 2 * electionTicks) return;
    const successors = this.#successors();
    const [target] = progress
      .filter(({ id, matchIndex }) =>
        successors.includes(id) && matchIndex === core.lastIndex
      )
      .map(({ id }) => id)
      .sort((a, b) =>
        lastTry(a) - lastTry(b) || this.rankOf(a) - this.rankOf(b)
      );
    if (target === undefined) return;
    triedAt.set(target, ticks);
    leadership.target = target;
    this.#spentTicks += electionTicks;
    core.transferLeadership(target);
  }

  /** Returns the live voters that should lead instead of this member. */
  #successors(): MemberId[] {
    const rank = this.rankOf(this.#options.core.id);
    return dataVoters(this.#options.core.conf).filter((id) =>
      id !== this.#options.core.id && this.#responds(id) &&
      this.rankOf(id) < rank &&
      !this.#options.core.status().progress.some((peer) =>
        peer.id === id && peer.lostLog
      )
    );
  }

  #responds(id: MemberId): boolean {
    const { core, electionTicks } = this.#options;
    const { heardAt, ticks } = this.#current;
    return id === core.id ||
      ticks - (heardAt.get(id) ?? -Infinity) < electionTicks;
  }

  get #current(): TermObservations {
    const { term } = this.#options.core;
    if (this.#leadership?.term === term) return this.#leadership;
    return this.#leadership = {
      term,
      ticks: 0,
      heardAt: new Map(),
      triedAt: new Map(),
      target: null,
    };
  }
}
