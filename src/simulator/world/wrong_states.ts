/**
 * Injects state divergence, and plays the operator who repairs it.
 *
 * The machine itself stays correct, so that all other checks still apply. Each
 * injection is a _flaw_: a unique number that alters the checksum and travels
 * with snapshots.
 *
 * @module
 */
import type { ConfState, LogIndex, MemberId } from "../../core/types.ts";
import {
  describeDivergence,
  type FailedCheck,
  isOutvoted,
} from "../../host/member/divergence.ts";
import type { SimRandom } from "../base/prng.ts";
import { Violation } from "../base/violation.ts";
import type { MachineDisk } from "../base/workload.ts";
import { STATE_KINDS } from "../options/options.ts";
import { Flaw } from "./flaw.ts";
import type { Cluster } from "./host.ts";
import type { SimMember } from "./member.ts";

/** Largest number of faults in a group. Each can cost several restarts. */
const MAX_FAULTS = 3;
/** Maximum time until a supervisor restarts a process. */
const RESTART_MS = 300;
/** Maximum time for which the fault `wrongCopy` keeps a member away. */
const AWAY_MS = 6_000;

export interface FlawedGroup {
  readonly world: Cluster;
  readonly members: readonly SimMember[];
  leader(): SimMember | undefined;
}

export class WrongStates {
  readonly #group: FlawedGroup;
  readonly #random: SimRandom;
  /** The flaw of each member's latest machine. */
  readonly #flaws = new Map<MemberId, Flaw>();
  /** Each machine's own disk, if it has one. */
  readonly #disks = new Map<MemberId, MachineDisk>();
  /** For each injected flaw, the members whose checksums it has altered. */
  readonly #holders = new Map<number, Set<MemberId>>();
  /** The data voters of each configuration version. */
  readonly #voters = new Map<number, readonly MemberId[]>();
  /** The index at which each member was last found to have diverged. */
  readonly #divergedAt = new Map<MemberId, LogIndex>();
  /** The option `recheck` of each member. Operators never remove it. */
  readonly #rechecks = new Map<MemberId, LogIndex>();
  #faultCount = 0;
  #lastFlaw = 0;
  /**
   * The number of the last repaired flaw. All earlier flaws are repaired too.
   */
  #corrected = 0;

  constructor(group: FlawedGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
  }

  /** Whether divergence was ever injected into this group. */
  get wasInjected(): boolean {
    return this.#faultCount > 0;
  }

  /** Returns the flaw of a new machine; `undefined` in runs without flaws. */
  attachFlaw(
    { id, machineDisk }: SimMember,
    isDurable: boolean,
  ): Flaw | undefined {
    const { kinds } = this.#group.world.options.faults;
    if (!STATE_KINDS.some((kind) => kinds.includes(kind))) return undefined;
    const isOnDisk = this.#disks.get(id) === machineDisk;
    const flaw = (isOnDisk ? this.#flaws.get(id) : undefined) ??
      new Flaw((value) => this.#shows(value, id));
    flaw.hasShown = false;
    if (isDurable) this.#disks.set(id, machineDisk);
    this.#flaws.set(id, flaw);
    return flaw;
  }

  /** Returns true if a flaw changes the checksum that a member computes now. */
  #shows(flaw: number, member: MemberId): boolean {
    if (flaw <= this.#corrected) return false;
    this.#holders.get(flaw)?.add(member);
    return true;
  }

  confUsed({ version, voters, witnesses }: ConfState): void {
    if (voters.length === 0 || this.#voters.has(version)) return;
    this.#voters.set(version, voters.filter((id) => !witnesses.includes(id)));
  }

  /** Makes each of these members diverge in a different way. */
  diverge(members: readonly SimMember[]): boolean {
    const running = members.filter(({ handle }) => handle !== undefined);
    if (running.length === 0 || this.#faultCount >= MAX_FAULTS) return false;
    this.#faultCount++;
    for (const { id } of running) {
      const flaw = this.#flaws.get(id);
      if (flaw === undefined) continue;
      flaw.value = ++this.#lastFlaw;
      this.#holders.set(flaw.value, new Set());
    }
    this.#group.world.marks.hit("stateSpoiled");
    return true;
  }

  /**
   * Makes the leader diverge and take a snapshot while a follower is away, so
   * that the follower may inherit the flaw.
   */
  divergeBeforeSnapshot(): void {
    const { members, world } = this.#group;
    const leader = this.#group.leader();
    const others = members.filter((one) => one !== leader && one.isRunning);
    if (leader === undefined || others.length === 0) return;
    if (!this.diverge([leader])) return;
    const host = world.ensureHost(this.#random.pick(others).id);
    world.crash(host);
    const awayMs = this.#random.between(AWAY_MS / 2, AWAY_MS);
    world.time.later(awayMs, { type: "fault", about: "snapshot" }, () => {
      if (leader.isRunning) leader.takeSnapshot();
    });
    this.#later(awayMs + RESTART_MS, () => host.start());
  }

  /** Repairs all flaws. */
  correct(): void {
    this.#corrected = this.#lastFlaw;
  }

  recheckOf(id: MemberId): LogIndex | undefined {
    return this.#rechecks.get(id);
  }

  /**
   * Called when a member has stopped with `diverged`. Simulates an immediate
   * power failure, followed by a supervisor restart.
   */
  stopped({ id }: SimMember, check: FailedCheck): void {
    const { world } = this.#group;
    const { marks, time } = world;
    const host = world.ensureHost(id);
    const hasCopy = check.reports.some((it) => it.copiedFrom.length > 0);
    marks.hit(isOutvoted(check) ? "stateOutvoted" : "statesTied");
    if (hasCopy && !isOutvoted(check)) marks.hit("copyNotCounted");
    const isRight = this.#flaws.get(id)?.hasShown === false;
    if (isOutvoted(check) && isRight && !this.#mayBeUnanimous) {
      const text = `Member ${id} has the right state, but stopped: ${
        describeDivergence(check)
      }`;
      return time.fail(new Violation("divergenceDetection", text));
    }
    this.#divergedAt.set(id, check.index);
    world.crash(host);
    this.#later(this.#random.below(RESTART_MS), () => host.start());
  }

  /** Called when a member has started with this value of `recheck`. */
  started({ id }: SimMember, recheck: LogIndex | undefined): void {
    const verdict = this.#divergedAt.get(id);
    if (verdict === undefined) return;
    if (verdict === recheck) {
      return this.#group.world.marks.hit("stateRechecked");
    }
    const text =
      `Member ${id} has started, although it stopped with a wrong state at index ${verdict}`;
    this.#group.world.time.fail(new Violation("divergenceDetection", text));
  }

  /**
   * Called when a host refuses to start a diverged member. The operator
   * restarts it with `recheck`, sometimes without repairing it first.
   */
  refused({ id }: SimMember, index: LogIndex): void {
    const { world } = this.#group;
    const { marks, options } = world;
    const host = world.ensureHost(id);
    marks.hit("divergedRefused");
    this.#divergedAt.set(id, index);
    const mostMs = world.isCalm ? RESTART_MS : options.faults.lastMs;
    this.#later(this.#random.below(Math.min(mostMs, AWAY_MS)), () => {
      // The host may have refused the member several times.
      if (index <= (this.#rechecks.get(id) ?? 0) && this.#isUp(id)) return;
      if (this.#random.chance(0.6)) this.correct();
      this.#rechecks.set(id, this.#divergedAt.get(id) ?? index);
      world.crash(host);
      host.start();
    });
  }

  #isUp(id: MemberId): boolean {
    return this.#group.members.some((member) =>
      member.id === id && member.handle !== undefined
    );
  }

  /**
   * Whether all voters of some configuration shared a flaw, which no comparison
   * can detect.
   */
  get #mayBeUnanimous(): boolean {
    return [...this.#holders.values()].some((holders) =>
      [...this.#voters.values()].some((ids) =>
        ids.every((id) => holders.has(id))
      )
    );
  }

  /** Runs an action after a delay, even if the faults have ended by then. */
  #later(delayMs: number, action: () => void): void {
    this.#group.world.time.later(
      delayMs,
      { type: "fault", about: "restart" },
      action,
    );
  }
}
