/**
 * Scenarios that isolate a leader while the other side of the partition elects
 * a new one (H94, H95, H100).
 *
 * @module
 */
import type { Message } from "../../../../src/core/message.ts";
import type {
  ConfChange,
  ConfChangeStep,
  LogIndex,
  MemberId,
  Term,
} from "../../../../src/core/types.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { ConfRoles } from "../../../../src/simulator/checks/conf_model.ts";
import {
  type Link,
  linksBetween,
  linksOf,
} from "../../../../src/simulator/platform/network.ts";
import type { SimClients } from "../../../../src/simulator/workloads/clients.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import { crash, idsOf } from "../actions.ts";

/**
 * Draws the members to cut off from a leader: the smallest possible majority of
 * the voters. In a joint configuration, it is a majority of either the old or
 * the new voters. Returns `undefined` if every majority includes the leader.
 */
export function drawStranded(
  { voters, votersOutgoing }: ConfRoles,
  leader: MemberId,
  random: SimRandom,
): MemberId[] | undefined {
  const isOld = votersOutgoing.length > 0 && random.chance(0.5);
  return drawOutside(isOld ? votersOutgoing : voters, leader, random);
}

/**
 * A change that enters a joint configuration, and the members that are cut off
 * when the change is committed.
 */
export interface JointPlan {
  /** Gives the leader's side a majority of the new configuration. */
  readonly change: ConfChange;
  /** The members to cut off: a bare majority of the old voters. */
  readonly outside: readonly MemberId[];
}

/**
 * Draws a change that enters a joint configuration, and the members to cut off
 * from the leader. The leader's side has a majority of the new voters. The
 * other side has a majority of the old voters. If the other side does not learn
 * of the commit, it may elect a leader with the old configuration. Meanwhile,
 * the old leader uses the joint configuration (thesis §4.3).
 */
export function drawJointPlan(
  conf: ConfRoles,
  leader: MemberId,
  freshIds: readonly MemberId[],
  random: SimRandom,
): JointPlan | undefined {
  const { voters, votersOutgoing, learners, witnesses } = conf;
  if (votersOutgoing.length > 0 || !voters.includes(leader)) return undefined;
  const outside = drawOutside(voters, leader, random);
  if (outside === undefined) return undefined;
  const ready = random.shuffle([...learners, ...freshIds]);
  const joining = ready.slice(0, random.below(ready.length + 1));
  const insideCount = voters.length - outside.length + joining.length;
  const stayingCount = random.below(Math.min(insideCount, outside.length));
  const steps: ConfChangeStep[] = joining.map((id) => (
    { type: "addVoter", id, address: `member-${id}:1` }
  ));
  for (const id of outside.slice(stayingCount)) {
    const isDemoted = !witnesses.includes(id) && random.chance(0.3);
    steps.push({ type: isDemoted ? "addLearner" : "remove", id });
  }
  const transition = random.pick(["implicit", "explicit"] as const);
  return { change: { transition, steps }, outside };
}

/** A {@linkcode JointPlan} whose change is in the log of a leader. */
export interface JointTrap extends JointPlan {
  readonly leader: MemberId;
  readonly term: Term;
  readonly index: LogIndex;
}

/**
 * Returns true if a message of the leader reports that the change is committed.
 */
export function announcesCommit(trap: JointTrap, message: Message): boolean {
  if (message.from !== trap.leader || message.term !== trap.term) return false;
  switch (message.type) {
    case "appendEntries":
      return message.commitIndex >= trap.index;
    case "heartbeat":
      return (message.leaderCommit ?? message.commitIndex) >= trap.index;
    default:
      return false;
  }
}

/** Draws a bare majority of the voters that does not contain the leader. */
function drawOutside(
  voters: readonly MemberId[],
  leader: MemberId,
  random: SimRandom,
): MemberId[] | undefined {
  const others = voters.filter((id) => id !== leader);
  const needed = (voters.length >> 1) + 1;
  if (others.length < needed) return undefined;
  return random.shuffle(others).slice(0, needed);
}

/**
 * Maximum time from the isolation of a leader until the other voters campaign
 * or restart.
 */
const LAST_FAULT_MS = 250;

/** Fraction of isolations in which the responses to heartbeats are delayed. */
const HELD_RATE = 0.35;

/** How long the responses to heartbeats are delayed. */
const HELD_MS = 5 * LAST_FAULT_MS;

/**
 * Number of reads that the isolated leader receives while the responses to its
 * heartbeats are delayed.
 */
const HELD_READS = 4;

/**
 * Number of election timeouts during which the other voters start elections and
 * the isolated leader receives reads.
 */
const JOINT_TIMEOUTS = 3;

/**
 * Duration of a long isolation, in election timeouts. The leader should step
 * down before the isolation ends.
 */
const LONG_TIMEOUTS = 12;

/**
 * Number of elections that the other voters start per election timeout. The
 * isolated leader receives the same number of reads.
 */
const JOINT_STEPS = 5;

/** Plans an action, which `step` names in the trace. It is dropped if the faults end first. */
type After = (delayMs: number, step: string, action: () => void) => void;

export class Stranding {
  readonly #group: SimGroup;
  readonly #clients: SimClients;
  readonly #random: SimRandom;
  readonly #after: After;
  /** The change whose commit triggers the isolation of the leader. */
  #trap: JointTrap | undefined;

  constructor(
    group: SimGroup,
    clients: SimClients,
    random: SimRandom,
    after: After,
  ) {
    this.#group = group;
    this.#random = random;
    this.#clients = clients;
    this.#after = after;
  }

  /** Isolates the leader as soon as the change in `trap` is committed. */
  arm(trap: JointTrap): void {
    this.#trap = trap;
  }

  disarm(): void {
    this.#trap = undefined;
  }

  /**
   * Cuts a bare majority of the voters off from the leader, and makes these
   * voters elect another leader.
   */
  strandLeader(): void {
    const leader = this.#group.leader();
    if (leader?.core === undefined) return;
    const outside = drawStranded(leader.core.conf, leader.id, this.#random);
    if (outside === undefined) return;
    this.#group.marks.hit("leaderStranded");
    const lastMs = this.#random.below(this.#group.options.faults.lastMs + 1);
    if (this.#random.chance(HELD_RATE)) {
      return this.#strandInRound(leader.id, outside, lastMs);
    }
    this.#strand(outside, lastMs);
    const type = this.#random.chance(0.3) ? "bounce" : "campaign";
    this.#disturb(outside, type, 0);
  }

  /**
   * Makes the voters in `outside` campaign, after a restart if `type` is
   * `bounce`.
   */
  #disturb(
    outside: readonly MemberId[],
    type: "bounce" | "campaign",
    fromMs: number,
  ): void {
    for (const id of outside) {
      const delayMs = fromMs + this.#random.below(LAST_FAULT_MS);
      if (type === "bounce") this.#bounce(id, delayMs);
      else this.#campaign(id, delayMs);
    }
    const [id] = outside;
    if (id !== undefined) this.#campaign(id, fromMs + 2 * LAST_FAULT_MS);
  }

  /**
   * Delays the heartbeat responses of one read while the followers elect a new
   * leader. The late responses must not confirm reads that the old leader
   * received in the meantime (H96).
   */
  #strandInRound(
    leader: MemberId,
    outside: readonly MemberId[],
    lastMs: number,
  ): void {
    const { network, options } = this.#group;
    const { minDelayMs, spreadMs } = options.network;
    const outwards = this.#linksTo(outside)
      .filter(({ to }) => outside.includes(to));
    // After a tick and the longest usual latency, the heartbeats have arrived.
    const cutMs = options.clock.tickMs + minDelayMs + spreadMs;
    const untilMs = this.#group.time.now + cutMs + HELD_MS;
    for (const { from, to } of outwards) {
      network.clog({ from: to, to: from }, untilMs);
    }
    this.#read(leader);
    this.#after(cutMs, "cut", () => network.cut(outwards));
    this.#after(cutMs + lastMs, "heal", () => network.heal(outwards));
    this.#disturb(
      outside,
      this.#random.chance(0.7) ? "bounce" : "campaign",
      cutMs,
    );
    for (let i = 1; i <= HELD_READS; i++) {
      this.#ask(leader, cutMs + i * HELD_MS / (HELD_READS + 1));
    }
  }

  /**
   * Starts the partition just before the commit of the change in `#trap` would
   * reach `outside`. Those voters then elect a new leader while the old one
   * receives reads.
   */
  sees(message: Message): void {
    const trap = this.#trap;
    if (trap === undefined || !announcesCommit(trap, message)) return;
    this.#trap = undefined;
    this.#group.marks.hit("strandedInJoint");
    const { electionMs } = this.#group.world;
    const { outside, leader } = trap;
    const busyMs = JOINT_TIMEOUTS * electionMs;
    const isLong = this.#random.chance(0.25);
    const lastMs = isLong ? LONG_TIMEOUTS * electionMs : busyMs;
    this.#strand(outside, lastMs);
    const canBounce = this.#random.chance(0.5);
    for (const id of canBounce ? outside : []) {
      this.#bounce(id, this.#random.below(LAST_FAULT_MS));
    }
    const stepMs = Math.ceil(electionMs / JOINT_STEPS);
    for (let delay = stepMs; delay < busyMs; delay += stepMs) {
      this.#campaign(this.#random.pick(outside), delay);
      this.#ask(leader, delay + this.#random.below(stepMs));
    }
  }

  #bounce(id: MemberId, delayMs: number): void {
    const group = this.#group;
    this.#after(delayMs, `bounce ${id}`, () => {
      if (group.memberOf(id)?.core === undefined) return;
      crash(group, id);
      this.#after(1, `restart ${id}`, () => group.world.ensureHost(id).start());
    });
  }

  #campaign(id: MemberId, delayMs: number): void {
    this.#after(delayMs, `campaign ${id}`, () => {
      this.#group.memberOf(id)?.act((core) => core.campaign());
    });
  }

  /** Plans a read from an isolated leader. */
  #ask(id: MemberId, delayMs: number): void {
    this.#after(delayMs, `read ${id}`, () => {
      const core = this.#group.memberOf(id)?.core;
      const isReplaced = core?.role === "leader" &&
        core.term < this.#group.oracle.newestTerm;
      if (isReplaced) {
        this.#group.marks.hit(
          core.conf.votersOutgoing.length > 0
            ? "replacedInJointAsked"
            : "replacedInRoundAsked",
        );
      }
      this.#read(id);
    });
  }

  #strand(outside: readonly MemberId[], lastMs: number): void {
    const links = this.#linksTo(outside);
    this.#group.network.cut(links);
    this.#after(lastMs, "heal", () => this.#group.network.heal(links));
  }

  /** The links between the members in `outside` and all other members. */
  #linksTo(outside: readonly MemberId[]): Link[] {
    const inside = idsOf(this.#group).filter((id) => !outside.includes(id));
    return linksBetween(inside, outside);
  }

  #read(id: MemberId): void {
    const member = this.#group.memberOf(id);
    if (member !== undefined) this.#clients.probeRead(member);
  }
}

/**
 * The phases of the schedule.
 *
 * - `first`: a leader is elected and immediately cut off.
 * - `rival`: a second leader is elected and immediately cut off.
 * - `again`: the first leader is elected again and replicates its old entry to
 *   a bare quorum.
 * - `revenge`: the first leader is cut off, and the second one is elected.
 */
type Phase = "idle" | "first" | "rival" | "again" | "revenge";

/** A phase that takes more steps than this has failed. */
const MAX_STEPS = 40;

/** Carries out the schedule of figure 3.7 of the thesis in one group. */
export class FigureEight {
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  #act: Phase = "idle";
  #steps = 0;
  /** Links that are cut during the current phase. */
  #cut: readonly Link[] = [];
  #first: MemberId = 0;
  #rival: MemberId = 0;
  /** Leaders up to this term were elected before the current phase. */
  #term: Term = 0;
  /** Members that have yet to store the old entry in the `again` phase. */
  #receivers: MemberId[] = [];

  constructor(group: SimGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
  }

  /** Starts the schedule if possible. Returns true if it started. */
  begin(): boolean {
    if (this.#act !== "idle" || this.#voters().length < 3) return false;
    this.#enter("first", []);
    // Start an election. The next leader becomes `#first`.
    this.#random.pick(this.#group.members).act((core) => core.campaign());
    return true;
  }

  stop(): void {
    this.#enter("idle", []);
  }

  /** Advances the schedule by one step. Returns true if it is still running. */
  advance(): boolean {
    if (this.#act === "idle") return false;
    if (++this.#steps > MAX_STEPS) this.stop();
    else if (this.#act === "rival") this.#push(this.#rival);
    else if (this.#act === "again") this.#push(this.#first);
    else if (this.#act === "revenge") this.#push(this.#rival);
    return this.#isOn();
  }

  #isOn(): boolean {
    return this.#act !== "idle";
  }

  sees(message: Message): void {
    if (this.#act === "idle") return;
    if (message.type === "appendEntriesResponse") {
      if (this.#act === "again" && !message.reject) this.#taken(message);
      return;
    }
    if (message.type !== "appendEntries" || message.term <= this.#term) return;
    this.#term = message.term;
    this.#elected(message.from);
  }

  #elected(leader: MemberId): void {
    switch (this.#act) {
      case "first": {
        this.#first = leader;
        const others = this.#voters().filter((id) => id !== leader);
        if (others.length < 2) return this.stop();
        this.#rival = this.#random.pick(others);
        return this.#enter("rival", linksOf(leader, idsOf(this.#group)));
      }
      case "rival":
        if (leader !== this.#rival) return;
        return this.#letFirstIn();
      case "again":
        if (leader !== this.#first) return this.stop();
        return;
      case "revenge":
        if (leader !== this.#rival) return;
        this.#group.marks.hit("figure8Played");
        return this.stop();
      case "idle":
        return;
    }
  }

  /**
   * Cuts off the second leader. The first leader reaches only as many members
   * as it needs for a quorum.
   */
  #letFirstIn(): void {
    const voters = this.#voters();
    const others = voters.filter((id) =>
      id !== this.#first && id !== this.#rival
    );
    const needed = voters.length >> 1;
    if (others.length < needed) return this.stop();
    this.#receivers = this.#random.shuffle(others).slice(0, needed);
    const away = idsOf(this.#group).filter((id) =>
      id !== this.#first && !this.#receivers.includes(id)
    );
    this.#enter("again", linksBetween(away, [this.#first, ...this.#receivers]));
  }

  /**
   * Cuts the link to a follower as soon as it acknowledges the first leader's
   * old entry, so that it receives no newer ones.
   */
  #taken(message: { from: MemberId; to: MemberId; index: number; term: Term }) {
    const { from, to, index, term } = message;
    if (to !== this.#first || !this.#receivers.includes(from)) return;
    const log = this.#group.memberOf(from)?.disk.durable;
    if (log === undefined || log.termAt(index) >= term || index === 0) return;
    if (index <= this.#group.oracle.committed.lastIndex) return;
    this.#receivers = this.#receivers.filter((id) => id !== from);
    const link = [{ from: to, to: from }];
    this.#group.network.cut(link);
    this.#cut = [...this.#cut, ...link];
    if (this.#receivers.length > 0) return;
    this.#group.marks.hit("figure8Quorum");
    this.#enter("revenge", this.#linksFrom(this.#first));
  }

  #enter(act: Phase, links: readonly Link[]): void {
    this.#group.network.heal(this.#cut);
    this.#group.network.cut(links);
    this.#cut = links;
    this.#act = act;
    this.#steps = 0;
    if (act === "idle") this.#receivers = [];
    else this.#term = Math.max(this.#term, this.#group.oracle.newestTerm);
  }

  #push(id: MemberId): void {
    const member = this.#group.memberOf(id);
    if (member?.core?.role !== "leader") member?.act((core) => core.campaign());
  }

  #linksFrom(id: MemberId): Link[] {
    return linksOf(id, idsOf(this.#group)).filter(({ from }) => from === id);
  }

  #voters(): readonly MemberId[] {
    return this.#group.oracle.committed.lastConf.conf.voters;
  }
}
