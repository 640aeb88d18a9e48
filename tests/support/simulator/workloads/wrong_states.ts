/**
 * Injects state divergence, and plays the operator who repairs it.
 *
 * The machine itself stays correct, so that all other checks still apply. Each
 * injection is a _flaw_: a unique number that alters the checksum and travels
 * with snapshots.
 *
 * @module
 */
import type {
  ConfState,
  LogIndex,
  MemberId,
} from "../../../../src/core/types.ts";
import {
  describeDivergence,
  type FailedCheck,
  isOutvoted,
} from "../../../../src/host/health/divergence.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import type { MachineDisk } from "../../../../src/simulator/base/workload.ts";
import {
  awaitAnswers,
  serve,
} from "../../../../src/simulator/liveness/serve.ts";
import { converge } from "../../../../src/simulator/liveness/convergence.ts";
import {
  type FaultKind,
  type FaultOptions,
  LOSS_KINDS,
} from "../../../../src/simulator/options/options.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import {
  type GroupListener,
  type SimGroup,
  STATE_CHECK_MS,
} from "../../../../src/simulator/world/group.ts";
import type { DivergenceHandler } from "../../../../src/simulator/world/host.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";
import { Flaw } from "./flaw.ts";
import { takeSnapshot } from "../actions.ts";

/**
 * Faults that make replicas diverge. The public `simulate` omits them, because
 * they would mask the real divergence bugs of a user's machine.
 *
 * - `wrongState`, `wrongStates`: makes one member diverge, or all of them, as a
 *   nondeterministic machine would.
 * - `wrongCopy`: makes the leader diverge while a follower is away, which may
 *   then receive its snapshot.
 */
export type StateKind = (typeof STATE_KINDS)[number];

const STATE_KINDS = ["wrongState", "wrongStates", "wrongCopy"] as const;

/** Largest number of faults in a group. Each can cost several restarts. */
const MAX_FAULTS = 3;
/** Maximum time until a supervisor restarts a process. */
const RESTART_MS = 300;
/** Maximum time for which the fault `wrongCopy` keeps a member away. */
const AWAY_MS = 6_000;

/** The fault injector looks up unknown kinds in `customFaults`. */
export function toFaultKind(kind: StateKind): FaultKind {
  return kind as string as FaultKind;
}

export function isStateKind(kind: string): boolean {
  return STATE_KINDS.some((one) => one === kind);
}

/**
 * Draws the kinds to add to a seed's faults. Runs that can lose a member
 * permanently get none, because a state comparison might never be decided.
 */
export function drawStateKinds(
  seed: number,
  faults: FaultOptions,
): FaultKind[] {
  const random = new SimRandom(seed).fork("states");
  const losesMembers = faults.kinds.includes("rot") && faults.rotIsFinal ||
    LOSS_KINDS.some((kind) => faults.kinds.includes(kind));
  if (losesMembers || !random.chance(0.7)) return [];
  const added = STATE_KINDS.filter(() => random.chance(0.6));
  // List the added kinds twice to make them likelier, since a run draws only a
  // few faults from many kinds.
  return [...added, ...added].map(toFaultKind);
}

/** Implements the faults of {@linkcode StateKind}, if the run has any. */
export function setUpWrongStates(world: Simulation): void {
  if (!world.options.faults.kinds.some(isStateKind)) return;
  const all = world.groups.map((group) => new WrongStates(group));
  world.customFaults
    .set("wrongState", (random) => random.pick(all).divergeOne(random))
    .set("wrongStates", (random) => random.pick(all).divergeAll())
    .set("wrongCopy", (random) => random.pick(all).divergeBeforeSnapshot());
  // `recheck` may need all voters, so this precedes the phases that take some
  // of them down.
  world.repairCustomFaults = async () => {
    if (!all.some(({ wasInjected }) => wasInjected)) return;
    for (const states of all) states.correct();
    await serve(world, "after the machines were corrected");
    // The write triggers a state comparison, which supersedes all earlier ones.
    await world.time.runUntil(world.time.now + 2 * STATE_CHECK_MS);
    await converge(world, "after the machines were corrected");
    await awaitAnswers(world);
  };
}

class WrongStates implements DivergenceHandler, GroupListener {
  readonly #group: SimGroup;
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
  /** The option `recheck` of each member's latest start. */
  readonly #rechecks = new Map<MemberId, LogIndex | undefined>();
  #faultCount = 0;
  #lastFlaw = 0;
  /**
   * The number of the last repaired flaw. All earlier flaws are repaired too.
   */
  #corrected = 0;

  constructor(group: SimGroup) {
    this.#group = group;
    this.#random = new SimRandom(group.options.seed).fork(
      `states ${group.group}`,
    );
    group.listen(this);
  }

  /** Whether divergence was ever injected into this group. */
  get wasInjected(): boolean {
    return this.#faultCount > 0;
  }

  /** Gives the new machine its flaw. */
  starting({ id, machine, machineDisk, recheck }: SimMember): void {
    this.#rechecks.set(id, recheck);
    if (machine === undefined) return;
    const isOnDisk = this.#disks.get(id) === machineDisk;
    const flaw = (isOnDisk ? this.#flaws.get(id) : undefined) ??
      new Flaw((value) => this.#shows(value, id));
    flaw.hasShown = false;
    if (machine.appliedIndex !== undefined) this.#disks.set(id, machineDisk);
    this.#flaws.set(id, flaw);
    flaw.attachTo(machine);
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

  divergeOne(random: SimRandom): void {
    this.#diverge([random.pick(this.#group.members)]);
  }

  divergeAll(): void {
    this.#diverge(this.#group.members);
  }

  /** Makes each of these members diverge in a different way. */
  #diverge(members: readonly SimMember[]): boolean {
    const running = members.filter(({ handle }) => handle !== undefined);
    if (running.length === 0 || this.#faultCount >= MAX_FAULTS) return false;
    this.#faultCount++;
    this.#group.divergenceHandler = this;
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
    if (!this.#diverge([leader])) return;
    const host = world.ensureHost(this.#random.pick(others).id);
    world.crash(host);
    const awayMs = this.#random.between(AWAY_MS / 2, AWAY_MS);
    world.time.later(awayMs, { type: "fault", about: "snapshot" }, () => {
      if (leader.isRunning) takeSnapshot(this.#group, leader);
    });
    this.#later(awayMs + RESTART_MS, () => host.start());
  }

  /** Repairs all flaws. */
  correct(): void {
    this.#corrected = this.#lastFlaw;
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

  started({ id }: SimMember): void {
    const verdict = this.#divergedAt.get(id);
    if (verdict === undefined) return;
    if (verdict === this.#rechecks.get(id)) {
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
  refused(member: SimMember, index: LogIndex): void {
    const { id } = member;
    const { world } = this.#group;
    const { marks, options } = world;
    const host = world.ensureHost(id);
    marks.hit("divergedRefused");
    this.#divergedAt.set(id, index);
    const mostMs = world.isCalm ? RESTART_MS : options.faults.lastMs;
    this.#later(this.#random.below(Math.min(mostMs, AWAY_MS)), () => {
      // The host may have refused the member several times.
      if (index <= (member.recheck ?? 0) && this.#isUp(id)) return;
      if (this.#random.chance(0.6)) this.correct();
      // Operators never remove the option.
      member.recheck = this.#divergedAt.get(id) ?? index;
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
