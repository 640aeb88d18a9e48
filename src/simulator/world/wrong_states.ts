/**
 * Members whose state is wrong, and the operator who deals with them.
 *
 * The machine under test stays correct, so that all other checks still apply. A
 * wrong state is a _flaw_ beside it: a number that changes the checksum, and
 * that snapshots copy. Each injected mistake has its own number.
 *
 * @module
 */
import type { StopReason } from "../../contracts/status.ts";
import type { ConfState, LogIndex, MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import { Violation } from "../base/violation.ts";
import type { MachineDisk } from "../base/workload.ts";
import { STATE_KINDS } from "../options/options.ts";
import { Flaw } from "./flaw.ts";
import type { Cluster } from "./host.ts";
import type { SimMember } from "./member.ts";

/** Largest number of faults in a group. Each can cost several restarts. */
const MAX_FAULTS = 3;
/** Longest time until a supervisor restarts a process. */
const RESTART_MS = 300;
/** Longest time for which the fault `wrongCopy` keeps a member away. */
const AWAY_MS = 6_000;

/** The group whose members get wrong states. */
export interface FlawedGroup {
  readonly world: Cluster;
  readonly members: readonly SimMember[];
  leader(): SimMember | undefined;
}

/** The wrong states of one group. */
export class WrongStates {
  readonly #group: FlawedGroup;
  readonly #random: SimRandom;
  /** The flaw of each member's latest machine. */
  readonly #flaws = new Map<MemberId, Flaw>();
  /** The disks of these machines, if they have their own. */
  readonly #disks = new Map<MemberId, MachineDisk>();
  /** For each flaw, the members that have shown it in a checksum. */
  readonly #holders = new Map<number, Set<MemberId>>();
  /** The voters with a state in each version of the configuration. */
  readonly #voters = new Map<number, readonly MemberId[]>();
  /** The index of each member's last verdict. */
  readonly #verdicts = new Map<MemberId, LogIndex>();
  /** The option `recheck` of each member. Operators never remove it. */
  readonly #rechecks = new Map<MemberId, LogIndex>();
  #faultCount = 0;
  #lastFlaw = 0;
  /** The flaws up to this one have no effect any more. */
  #corrected = 0;

  constructor(group: FlawedGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
  }

  /** Whether a state of this group was ever wrong. */
  get hasHappened(): boolean {
    return this.#faultCount > 0;
  }

  /** Returns the flaw of a new machine; `undefined` in runs without flaws. */
  flawOf({ id, machineDisk }: SimMember, isDurable: boolean): Flaw | undefined {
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

  /** Gives each of these members a wrong state of its own. */
  spoil(members: readonly SimMember[]): boolean {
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
   * Spoils the state of the leader while a follower is away. The leader then
   * takes a snapshot, from which the follower may have to catch up.
   */
  spoilCopy(): void {
    const { members, world } = this.#group;
    const leader = this.#group.leader();
    const others = members.filter((one) => one !== leader && one.isRunning);
    if (leader === undefined || others.length === 0) return;
    if (!this.spoil([leader])) return;
    const host = world.hostOf(this.#random.pick(others).id);
    world.crash(host);
    const awayMs = this.#random.between(AWAY_MS / 2, AWAY_MS);
    world.time.later(awayMs, { type: "fault", about: "snapshot" }, () => {
      if (leader.isRunning) leader.takeSnapshot();
    });
    this.#later(awayMs + RESTART_MS, () => host.start());
  }

  /** Removes the cause of all wrong states. */
  correct(): void {
    this.#corrected = this.#lastFlaw;
  }

  recheckOf(id: MemberId): LogIndex | undefined {
    return this.#rechecks.get(id);
  }

  /**
   * Called when a member has stopped with `diverged`. The power fails at once,
   * and a supervisor restarts the process.
   */
  stopped({ id }: SimMember, { index = 0, message }: StopReason): void {
    const { world } = this.#group;
    const { marks, time } = world;
    const host = world.hostOf(id);
    const isOutvoted = message.includes("empty disk");
    marks.hit(isOutvoted ? "stateOutvoted" : "statesTied");
    if (message.includes("copied from")) marks.hit("copyNotCounted");
    const isRight = this.#flaws.get(id)?.hasShown === false;
    if (isOutvoted && isRight && !this.#mayBeUnanimous) {
      const text = `Member ${id} has the right state, but stopped: ${message}`;
      return time.fail(new Violation("stateVerdict", text));
    }
    this.#verdicts.set(id, index);
    world.crash(host);
    this.#later(this.#random.below(RESTART_MS), () => host.start());
  }

  /** Called when a member has started with this value of `recheck`. */
  started({ id }: SimMember, recheck: LogIndex | undefined): void {
    const verdict = this.#verdicts.get(id);
    if (verdict === undefined) return;
    if (verdict === recheck) {
      return this.#group.world.marks.hit("stateRechecked");
    }
    const text =
      `Member ${id} has started, although it stopped with a wrong state at index ${verdict}`;
    this.#group.world.time.fail(new Violation("stateVerdict", text));
  }

  /**
   * Called when a host has refused to start a member because of its state. An
   * operator restarts it with `recheck`, not always with a corrected machine.
   */
  refused({ id }: SimMember, index: LogIndex): void {
    const { world } = this.#group;
    const { marks, options } = world;
    const host = world.hostOf(id);
    marks.hit("divergedRefused");
    this.#verdicts.set(id, index);
    const mostMs = world.isCalm ? RESTART_MS : options.faults.lastMs;
    this.#later(this.#random.below(Math.min(mostMs, AWAY_MS)), () => {
      // The host may have refused the member several times.
      if (index <= (this.#rechecks.get(id) ?? 0) && this.#isUp(id)) return;
      if (this.#random.chance(600)) this.correct();
      this.#rechecks.set(id, this.#verdicts.get(id) ?? index);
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
   * Whether all voters of a configuration have had the same flaw. No comparison
   * can then tell it from the right state.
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
