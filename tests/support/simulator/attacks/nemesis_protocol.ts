/**
 * Injects protocol events while faults occur: changes of membership and
 * leadership, snapshots, and crashes at critical moments. Unlike the operators,
 * it calls the core directly, and so adds these kinds to `protocol.kinds`:
 *
 * - `nonsense`: proposes a change with random steps.
 * - `narrow`: demotes all voters except the leader. If the leader is the only
 *   voter, it promotes all learners instead.
 * - `rivalChanges`: makes every member that believes it is the leader propose
 *   changes.
 * - `hastyChange`: proposes a change right after an election.
 * - `jointCrash`: crashes the leader when it sends a change into a joint
 *   configuration.
 * - `installCrash`: crashes the receiver of a snapshot.
 * - `figureEight`: plays the schedule of figure 3.7 of the Raft thesis.
 * - `strandLeader`: cuts a bare quorum off from the leader and makes it elect
 *   another leader quickly.
 * - `strandInJoint`: cuts a leader off from a majority of the old voters right
 *   after a joint configuration was committed. The leader still reaches a
 *   majority of the new voters. The old voters may elect another leader on
 *   their own.
 *
 * @module
 */
import type { Message } from "../../../../src/core/message.ts";
import type {
  ChangeGuard,
  ConfChange,
  ConfChangeStep,
  MemberId,
  Term,
} from "../../../../src/core/types.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import {
  type ConfRoles,
  LEAVE_JOINT,
  membersOf,
} from "../../../../src/simulator/checks/conf_model.ts";
import {
  CHANGE_KINDS,
  type ChangeKind,
  type ProtocolFaultKind,
} from "../../../../src/simulator/options/options.ts";
import { linksOf } from "../../../../src/simulator/platform/network.ts";
import { addressOf } from "../../../../src/simulator/platform/wiring.ts";
import type { Changer } from "../../../../src/simulator/simulation.ts";
import type { SimClients } from "../../../../src/simulator/workloads/clients.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";
import { checkAcceptedChange } from "./accepted_change.ts";
import { drawJointPlan, FigureEight, Stranding } from "./schedules.ts";
import { crash, idsOf, takeSnapshot } from "../actions.ts";

/**
 * Maximum time from an election to the membership change that follows it
 * (`hastyChange`).
 */
const HASTE_MS = 30;

/** Maximum time from a critical message to the crash that follows it. */
const MAX_CRASH_DELAY_MS = 250;

/** Kinds of changes that add or remove members or change their roles. */
const MEMBERSHIP_KINDS = CHANGE_KINDS.filter((kind) =>
  kind !== "update" && kind !== "nonsense"
);

/** The `newChanger` of our own runs. */
export function newProtocolNemesis(
  group: SimGroup,
  clients: SimClients,
  random: SimRandom,
): Changer {
  return new ProtocolNemesis(group, clients, random);
}

class ProtocolNemesis {
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  readonly #figureEight: FigureEight;
  readonly #stranding: Stranding;
  #isStopped = false;
  /**
   * Sees every message while a fault waits for its trigger. `isFirst` marks the
   * first append of a new leader.
   */
  #trap: ((message: Message, isFirst: boolean) => void) | undefined;
  #newestTerm: Term = 0;
  /** The lowest id that no member has had yet. */
  #nextId: MemberId;

  constructor(group: SimGroup, clients: SimClients, random: SimRandom) {
    this.#group = group;
    this.#random = random;
    this.#nextId = group.options.members + 1;
    this.#figureEight = new FigureEight(group, random.fork("figure 8"));
    this.#stranding = new Stranding(
      group,
      clients,
      random,
      (...step) => this.#after(...step),
    );
    group.listen({ sees: (message) => this.#sees(message) });
  }

  start(): void {
    const { kinds, gapMs } = this.#group.options.protocol;
    if (kinds.length === 0) return;
    this.#after(this.#random.below(gapMs + 1), "next", () => {
      this.#tidy();
      this.#make(this.#random.pick(kinds));
      this.start();
    });
  }

  /** Stops all actions. Planned steps are dropped. */
  stop(): void {
    this.#isStopped = true;
    this.#trap = undefined;
    this.#stranding.disarm();
    this.#figureEight.stop();
  }

  #sees(message: Message): void {
    if (this.#isStopped) return;
    this.#figureEight.sees(message);
    const isFirst = message.type === "appendEntries" &&
      message.term > this.#newestTerm;
    if (isFirst) this.#newestTerm = message.term;
    this.#stranding.sees(message);
    this.#trap?.(message, isFirst);
  }

  #make(kind: ProtocolFaultKind): void {
    const { marks, members } = this.#group;
    const random = this.#random;
    switch (kind) {
      case "rivalChanges":
        return this.#rivalChanges();
      case "hastyChange":
        this.#trap = ({ from }, isFirst) => {
          if (isFirst) this.#changeHastily(from);
        };
        return;
      case "jointCrash":
        this.#trap = (message) => {
          if (!entersJoint(message)) return;
          marks.hit("jointCrash");
          this.#crashSoon(message.from, MAX_CRASH_DELAY_MS);
        };
        return;
      case "installCrash":
        this.#trap = ({ to, type }) => {
          if (type !== "installSnapshot") return;
          const { sendMs } = this.#group.options.protocol.snapshots;
          this.#crashSoon(to, sendMs);
        };
        return;
      case "transfer": {
        const target = random.pick(members).id;
        const asked = random.chance(0.7) ? this.#group.leader() : undefined;
        (asked ?? random.pick(members)).act((core) => {
          if (core.role === "leader") marks.hit("transferAsked");
          core.transferLeadership(target);
        });
        return;
      }
      case "forgetLeader":
        marks.hit("leaderForgotten");
        random.pick(members).act((core) => core.forgetLeader());
        return;
      case "campaign":
        return this.#campaign(random.pick(members));
      // Only operators purge, because the core has no such action.
      case "purge":
      case "snapshot":
        return takeSnapshot(this.#group, random.pick(members));
      case "figureEight":
        if (this.#figureEight.begin()) this.#nextFigure();
        return;
      case "strandLeader":
        return this.#stranding.strandLeader();
      case "strandInJoint":
        return this.#plotInJoint();
      default: {
        const leader = this.#group.leader();
        if (leader !== undefined) this.#propose(leader.id, kind);
      }
    }
  }

  get #freshIds(): MemberId[] {
    const { maxIds } = this.#group.options.protocol;
    return [this.#nextId, this.#nextId + 1].filter((id) => id <= maxIds);
  }

  #propose(id: MemberId, kind: ChangeKind): void {
    const { marks, options } = this.#group;
    const { maxMembers } = options.protocol;
    // An address change applies to only one group, but a host must have the
    // same address in all its groups.
    if (kind === "update" && options.groups > 1) return;
    const freshIds = this.#freshIds;
    this.#group.memberOf(id)?.act((core) => {
      const { conf, id } = core;
      const inputs = { random: this.#random, leader: id, maxMembers, freshIds };
      const change = drawChange(kind, { ...inputs, conf });
      if (change === undefined || this.#group.costsQuorum(conf, change)) return;
      const guard = this.#drawGuard();
      const holders = core.status().progress
        .filter(({ matchIndex }) => matchIndex > 0).map((held) => held.id);
      const outcome = core.proposeConfChange(change, guard);
      if (outcome.type === "dropped") {
        return marks.hit(`dropped:${outcome.reason}`);
      }
      if (outcome.type === "appended") {
        checkAcceptedChange({ leader: id, conf, change, guard, holders });
      }
      marks.hit(`proposed:${kind}`);
      this.#joinAll(change);
    });
  }

  #joinAll({ steps }: ConfChange): void {
    for (const { id } of steps) {
      if (id >= this.#nextId) this.#join(id);
    }
  }

  /**
   * Draws the conditions of a change. `force` is random. `expect` is sometimes
   * the configuration version that a random member knows.
   */
  #drawGuard(): ChangeGuard {
    const seen = this.#random.pick(this.#group.members).core?.conf.version;
    return {
      expect: this.#random.chance(0.3) ? seen : undefined,
      force: this.#random.chance(0.5),
    };
  }

  /** Starts a new member immediately or after a delay. */
  #join(id: MemberId): void {
    this.#nextId = Math.max(this.#nextId, id + 1);
    const { gapMs } = this.#group.options.protocol;
    const delay = this.#random.chance(0.5) ? 0 : this.#random.below(gapMs + 1);
    this.#after(delay, `join ${id}`, () => this.#group.join(id));
  }

  /**
   * Makes every member that believes it is the leader propose one or more
   * changes.
   */
  #rivalChanges(): void {
    for (const { id, core } of this.#group.members) {
      if (core?.role !== "leader") continue;
      this.#group.marks.hit("rivalChanges");
      for (let i = this.#random.between(1, 3); i > 0; i--) {
        this.#propose(id, this.#random.pick(MEMBERSHIP_KINDS));
      }
    }
  }

  /**
   * Proposes a change right after an election, and often crashes or isolates
   * the leader afterwards.
   */
  #changeHastily(id: MemberId): void {
    if (!this.#random.chance(0.5)) this.#trap = undefined;
    this.#group.marks.hit("hastyChangeProposed");
    const delay = this.#random.below(HASTE_MS);
    this.#after(
      delay,
      `change ${id}`,
      () => this.#propose(id, this.#random.pick(MEMBERSHIP_KINDS)),
    );
    if (this.#random.chance(0.3)) return;
    const isCrash = this.#random.chance(0.5);
    const failMs = delay + this.#random.below(MAX_CRASH_DELAY_MS);
    if (isCrash) this.#after(failMs, `crash ${id}`, () => this.#crash(id));
    else this.#after(failMs, `isolate ${id}`, () => this.#isolate(id));
  }

  #crashSoon(id: MemberId, maxDelayMs: number): void {
    this.#trap = undefined;
    const delayMs = this.#random.below(maxDelayMs);
    this.#after(delayMs, `crash ${id}`, () => this.#crash(id));
  }

  #campaign(member: SimMember): void {
    const { committed } = this.#group.oracle;
    const { conf } = committed.lastConf;
    if (conf.removed.includes(member.id)) {
      this.#group.marks.hit("removedCampaigned");
    }
    if (conf.learners.includes(member.id)) {
      this.#group.marks.hit("learnerAskedToCampaign");
    }
    member.act((core) => core.campaign());
  }

  /**
   * Moves hosts to their configured addresses. If a joint configuration does
   * not end automatically, sometimes makes the leader propose to end it.
   */
  #tidy(): void {
    this.#group.followAddresses();
    const leader = this.#group.leader();
    const conf = leader?.core?.conf;
    if (conf === undefined) return;
    if (
      conf.votersOutgoing.length > 0 && !conf.autoLeave &&
      this.#random.chance(0.5)
    ) {
      leader?.act((core) => {
        const outcome = core.proposeConfChange(LEAVE_JOINT);
        if (outcome.type === "appended") {
          this.#group.marks.hit("explicitLeaveProposed");
        }
      });
    }
  }

  #nextFigure(): void {
    const { electionMs } = this.#group.world;
    this.#after(Math.floor(electionMs / 4), "figureEight", () => {
      if (this.#figureEight.advance()) this.#nextFigure();
    });
  }

  #crash(id: MemberId): void {
    if (this.#group.memberOf(id)?.core === undefined) return;
    crash(this.#group, id);
    this.#later(
      `restart ${id}`,
      () => this.#group.world.ensureHost(id).start(),
    );
  }

  /**
   * Proposes a change that enters a joint configuration. Plans to cut the
   * leader off while the joint configuration is in effect.
   */
  #plotInJoint(): void {
    const leader = this.#group.leader();
    leader?.act((core) => {
      const { conf, id, term } = core;
      const { maxMembers } = this.#group.options.protocol;
      const room = Math.max(0, maxMembers - membersOf(conf).length);
      const freshIds = this.#freshIds.slice(0, room);
      const plan = drawJointPlan(conf, id, freshIds, this.#random);
      if (plan === undefined || this.#group.costsQuorum(conf, plan.change)) {
        return;
      }
      const outcome = core.proposeConfChange(plan.change, { force: true });
      if (outcome.type !== "appended") return;
      this.#stranding.arm({ ...plan, leader: id, term, index: outcome.index });
      this.#joinAll(plan.change);
    });
  }

  #isolate(id: MemberId): void {
    const links = linksOf(id, idsOf(this.#group));
    this.#group.network.cut(links);
    this.#later(`heal ${id}`, () => this.#group.network.heal(links));
  }

  #later(step: string, action: () => void): void {
    const { lastMs } = this.#group.options.faults;
    this.#after(this.#random.below(lastMs + 1), step, action);
  }

  #after(delayMs: number, step: string, action: () => void): void {
    const { group, time } = this.#group;
    const about = { group, step };
    time.later(delayMs, { type: "protocolFault", about }, () => {
      if (!this.#isStopped) action();
    });
  }
}

/**
 * Returns true if a message carries a change that enters a joint configuration.
 */
function entersJoint(message: Message): boolean {
  return message.type === "appendEntries" &&
    message.entries.some((entry) =>
      entry.type === "confChange" &&
      (entry.change.steps.length > 1 ||
        entry.change.transition === "implicit" ||
        entry.change.transition === "explicit")
    );
}

export interface ChangeInputs {
  readonly random: SimRandom;
  /** The configuration of the member that receives the proposal. */
  readonly conf: ConfRoles;
  readonly leader: MemberId;
  readonly maxMembers: number;
  /** Ids that no member has had, used in this order. */
  readonly freshIds: readonly MemberId[];
}

const TRANSITIONS = ["auto", "auto", "simple", "implicit", "explicit"] as const;
const JOINT_TRANSITIONS = ["auto", "implicit", "explicit"] as const;

/**
 * Draws a change of the given kind; `undefined` if the configuration does not
 * allow one.
 */
export function drawChange(
  kind: ChangeKind,
  inputs: ChangeInputs,
): ConfChange | undefined {
  const { random } = inputs;
  if (kind === "replace") return drawReplacement(inputs);
  if (kind === "narrow") return toggleSoleVoter(inputs);
  if (kind === "nonsense") return drawNonsense(inputs);
  const step = drawStep(kind, inputs);
  if (step === undefined) return undefined;
  return { transition: random.pick(TRANSITIONS), steps: [step] };
}

function drawStep(
  kind: Exclude<ChangeKind, "replace" | "narrow" | "nonsense">,
  { random, conf, leader, maxMembers, freshIds }: ChangeInputs,
): ConfChangeStep | undefined {
  const members = membersOf(conf);
  const [fresh] = freshIds;
  const hasRoom = members.length < maxMembers && fresh !== undefined;
  const isLast = conf.voters.length <= 1;
  switch (kind) {
    case "addVoter":
    case "addLearner":
    case "addStaging":
    case "addWitness":
      return hasRoom ? joining(kind, fresh) : undefined;
    case "promote":
      return pickStep(random, conf.learners, "addVoter");
    case "demote":
      return isLast ? undefined : pickStep(random, conf.voters, "addLearner");
    case "remove":
      return isLast
        ? pickStep(random, conf.learners, "remove")
        : pickStep(random, members, "remove");
    case "removeLeader":
      return isLast ? undefined : { type: "remove", id: leader };
    case "update": {
      const step = pickStep(random, members, "update");
      const address = addressOf(step?.id ?? 0, random.between(1, 1_000));
      return step && { ...step, address };
    }
  }
}

/** Draws a change of several members. At least one old voter remains. */
function drawReplacement(inputs: ChangeInputs): ConfChange | undefined {
  const { random, conf, maxMembers, freshIds } = inputs;
  const steps: ConfChangeStep[] = [];
  const voters = random.shuffle(conf.voters);
  const leaving = random.between(0, Math.min(2, voters.length - 1));
  for (const id of voters.slice(0, leaving)) {
    const type = random.chance(0.7) ? "remove" : "addLearner";
    steps.push({ type, id });
  }
  for (const id of conf.learners) {
    if (random.chance(0.4)) steps.push({ type: "addVoter", id });
  }
  const room = maxMembers - membersOf(conf).length + leaving;
  const joiners = random.between(0, Math.max(0, Math.min(room, 2)));
  for (const id of freshIds.slice(0, joiners)) {
    const type = random.chance(0.8) ? "addVoter" : "addLearner";
    steps.push(joining(type, id));
  }
  if (steps.length === 0) return undefined;
  return { transition: random.pick(JOINT_TRANSITIONS), steps };
}

/**
 * Returns a change that demotes all voters except the leader. If the leader is
 * the only voter, the change promotes all learners instead.
 */
function toggleSoleVoter(
  { conf, leader }: ChangeInputs,
): ConfChange | undefined {
  const { voters, learners, witnesses } = conf;
  if (witnesses.length > 0 || !voters.includes(leader)) return undefined;
  const others = voters.filter((id) => id !== leader);
  const steps = others.length > 0
    ? others.map((id): ConfChangeStep => ({ type: "addLearner", id }))
    : learners.map((id): ConfChangeStep => ({ type: "addVoter", id }));
  if (steps.length === 0) return undefined;
  return { transition: "auto", steps };
}

/** Draws unrelated steps, many of them invalid (H84). */
function drawNonsense(inputs: ChangeInputs): ConfChange {
  const { random, conf, freshIds } = inputs;
  const ids = [...membersOf(conf), ...conf.removed, ...freshIds, 0, 60];
  const types = [
    "addVoter",
    "addLearner",
    "addStaging",
    "addWitness",
    "remove",
    "update",
    "register",
  ] as const;
  const steps = Array.from({ length: random.below(5) }, (): ConfChangeStep => {
    const type = random.pick(types);
    const id = random.pick(ids);
    // The API requires an address for each new member.
    return type.startsWith("add")
      ? { type, id, address: addressOf(id) }
      : { type, id };
  });
  return { transition: random.pick(TRANSITIONS), steps };
}

function joining(
  type: "addVoter" | "addLearner" | "addStaging" | "addWitness",
  id: MemberId,
): ConfChangeStep {
  return { type, id, address: addressOf(id) };
}

function pickStep(
  random: SimRandom,
  ids: readonly MemberId[],
  type: "addVoter" | "addLearner" | "remove" | "update",
): ConfChangeStep | undefined {
  return ids.length === 0 ? undefined : { type, id: random.pick(ids) };
}
