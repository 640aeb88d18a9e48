/**
 * Simulated operators. They change members and leaders through the public API
 * while faults occur.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { MemberId } from "../../core/types.ts";
import {
  type MembershipChange,
  type MembershipOptions,
  type NewMember,
  toConfChange,
  toSteps,
} from "../../host/membership/membership_change.ts";
import type { MembershipOutcome } from "../../host/membership/memberships.ts";
import { LocalGroup } from "../../host/local_group.ts";
import { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import { expectSettled } from "../checks/call_deadlines.ts";
import { membersOf, rolesKey } from "../checks/conf_model.ts";
import {
  CHANGE_KINDS,
  type ChangeKind,
  type ProtocolFaultKind,
} from "../options/options.ts";
import { addressOf } from "../platform/wiring.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";
import type { SimClients } from "./clients.ts";

const CHANGE_TIMEOUT_MS = 20_000;
/** Short enough to often expire before the change takes effect. */
const SHORT_TIMEOUT_MS = 300;
const SHORT_RATE = 0.3;
/**
 * Fraction of changes that stay in the joint configuration until an operator
 * leaves it.
 */
const EXPLICIT_RATE = 0.2;
/** Fraction of changes that are requested from a random member. */
const FORWARDED_RATE = 0.4;
/**
 * Fraction of changes that the called member must not forward to the leader.
 */
const DIRECT_RATE = 0.2;
/** Fraction of changes with the option `force`. */
const FORCED_RATE = 0.1;
/** Probability, per action, of deleting a retired member's data. */
const CLEAN_UP_RATE = 0.2;
/** Number of ports that a host may move to. */
const PORT_COUNT = 1_000;

export class Operators {
  readonly #group: SimGroup;
  readonly #clients: SimClients;
  readonly #random: SimRandom;
  /**
   * A separate stream, so that an action's details do not affect which actions
   * are drawn.
   */
  readonly #details: SimRandom;
  /** The lowest id that no member has had yet. */
  #nextId: MemberId;
  #isStopped = false;
  /** Aborts waiting membership changes when the operators stop. */
  readonly #stopping = new AbortController();

  constructor(group: SimGroup, clients: SimClients, random: SimRandom) {
    this.#group = group;
    this.#clients = clients;
    this.#random = random;
    const { group: number, options } = group;
    this.#details = new SimRandom(options.seed).fork(`details ${number}`);
    this.#nextId = group.options.members + 1;
  }

  start(): void {
    const { gapMs, kinds } = this.#group.options.protocol;
    if (kinds.length === 0) return;
    const kind = this.#random.pick(kinds);
    const delay = this.#random.below(gapMs + 1);
    const about = { group: this.#group.group, kind };
    this.#group.time.later(delay, { type: "operator", about }, () => {
      if (this.#isStopped) return;
      this.#tidy();
      this.#act(kind);
      this.start();
    });
  }

  /** Stops all actions and aborts membership changes that are in progress. */
  stop(): void {
    this.#isStopped = true;
    this.#stopping.abort(new Error("The operators have stopped"));
  }

  /** Deletes the data of a member that has stopped permanently. */
  #cleanUp(): void {
    const { members, time, world } = this.#group;
    const retired = members.filter(({ isRetired }) => isRetired);
    if (retired.length === 0 || !this.#details.chance(CLEAN_UP_RATE)) {
      return;
    }
    const member = this.#details.pick(retired);
    const host = this.#group.world.ensureHost(member.id);
    host.destroyMember(member).catch((error) => {
      if (isRaftError(error, "stopped")) return;
      if (isRaftError(error, "storageFailed")) world.hostFailed(host);
      else time.fail(error);
    });
  }

  /**
   * Ends joint configurations that do not end automatically, and moves hosts to
   * their configured addresses.
   */
  #tidy(): void {
    this.#cleanUp();
    this.#group.followAddresses();
    const leader = this.#group.leader();
    const conf = leader?.core?.conf;
    if (leader === undefined || conf === undefined) return;
    if (conf.votersOutgoing.length === 0 || conf.autoLeave) return;
    if (!this.#random.chance(0.5)) return;
    this.#group.marks.hit("explicitLeaveProposed");
    const left = leader.handle?.leaveJoint();
    this.#expect(leader, "change", left?.then(() => "leftByOperator"));
  }

  #act(kind: ProtocolFaultKind): void {
    const { marks, members } = this.#group;
    const random = this.#random;
    const member = random.pick(members);
    switch (kind) {
      case "transfer":
        return this.#transfer(member);
      case "forgetLeader":
        marks.hit("leaderForgotten");
        return member.act((core) => core.forgetLeader());
      case "campaign":
        return member.act((core) => core.campaign());
      case "snapshot":
      case "installCrash":
        return random.chance(0.5)
          ? this.#snapshot(member)
          : this.#backUp(member);
      case "purge":
        return this.#purge(member);
      case "rivalChanges":
      case "hastyChange":
      case "jointCrash":
      case "strandLeader":
      case "strandInJoint":
      case "figureEight":
        for (const one of members) {
          if (one.core?.role === "leader") this.#change(one, "replace");
        }
        return;
      default: {
        const leader = this.#group.leader();
        const isKnown = kind !== "nonsense" && kind !== "narrow";
        const drawn = isKnown ? kind : random.pick(CHANGE_KINDS);
        if (leader !== undefined) this.#change(leader, drawn);
      }
    }
  }

  #transfer(member: SimMember): void {
    const { marks, members } = this.#group;
    const random = this.#random;
    const target = random.pick(members).id;
    const asked = random.chance(0.7) ? this.#group.leader() : undefined;
    const from = asked ?? member;
    if (from.core?.role === "leader") marks.hit("transferAsked");
    const to = random.chance(0.5) ? target : undefined;
    const done = from.handle?.transferLeadership(to);
    this.#expect(from, "transfer", done?.then(() => "transferDone"));
  }

  #snapshot(member: SimMember): void {
    const at = member.handle?.status().appliedIndex ?? 0;
    const taken = member.handle?.snapshot().then((index) => {
      if (index >= at) return "snapshotGiven";
      return fail(
        "snapshotTruth",
        `Member ${member.id} stored a snapshot of index ${index}, but had applied ${at} before the request`,
      );
    });
    this.#expect(member, "snapshot", taken);
  }

  /**
   * After a purge, neither the disk nor the feed may have an entry that was
   * acknowledged before, and no row may await an earlier migration.
   */
  #purge(member: SimMember): void {
    // A new witness gets entries without payloads before it learns of its role.
    const isWitness = member.core?.conf.witnesses.includes(member.id) ||
      this.#group.oracle.committed.isWitness(member.id);
    const { seenIndex } = this.#clients;
    const { handle } = member;
    const runner = handle && LocalGroup.memberOf(handle)?.runner;
    const { own = 0, stored = 0 } = runner?.versions ?? {};
    // Its queries already show the state as its own release would migrate it.
    const migrates = stored > 0 && runner?.canFork;
    const version = migrates ? Math.max(own, stored) : 0;
    const purge = async () => {
      if (seenIndex % 2 === 0) return await handle?.purge();
      await handle?.purge({ step: "prepare" });
      await handle?.purge({ step: "finish" });
    };
    const done = handle && purge().then(() => {
      if (isWitness) return "purgeDone";
      const { oldest = 0 } = handle.status().versions ?? {};
      if (oldest < version) {
        fail(
          "snapshotTruth",
          `Member ${member.id} stores rows of version ${oldest} after a purge that began at version ${version}`,
        );
      }
      this.#watchPurged(member, seenIndex).catch((error) => {
        if (!isRaftError(error)) this.#group.time.fail(error);
      });
      const { firstIndex } = member.disk.durable;
      if (firstIndex > seenIndex) return "purgeDone";
      return fail(
        "snapshotTruth",
        `Member ${member.id} stores entry ${firstIndex} after a purge that began after entry ${seenIndex}`,
      );
    });
    this.#expect(member, "purge", done);
  }

  async #watchPurged({ handle, id }: SimMember, index: number): Promise<void> {
    const after = this.#group.feed.cursorBefore(index);
    if (handle === undefined || after === undefined) return;
    for await (const { cursor } of handle.watch({ after })) {
      fail(
        "changeFeed",
        `Member ${id} serves event ${cursor} after a purge that began after entry ${index}`,
      );
    }
  }

  /**
   * Takes a backup. It must hold all entries that were acknowledged before the
   * call, unless the call allows a stale backup.
   */
  #backUp(member: SimMember): void {
    const { committed } = this.#group.oracle;
    const isStale = this.#random.chance(0.3);
    const consistency = isStale ? "stale" : "linearizable";
    const least = isStale ? 0 : this.#clients.seenIndex;
    const taken = member.handle?.backup({ consistency }).then((backup) => {
      const { conf, index, term } = backup.manifest;
      backup.release();
      const isTrue = index >= least && term === committed.termAt(index) &&
        rolesKey(conf) === rolesKey(committed.confAt(index).conf);
      if (isTrue) return isStale ? "backupStale" : "backupTaken";
      return fail(
        "snapshotTruth",
        `Member ${member.id} returned a backup of index ${index} and term ${term}, expected at least index ${least} and term ${
          committed.termAt(index)
        }`,
      );
    });
    this.#expect(member, "backup", taken);
  }

  #change(leader: SimMember, kind: ChangeKind): void {
    const change = this.#draw(leader, kind);
    const conf = leader.core?.conf;
    if (change === undefined || conf === undefined) return;
    const leave = this.#random.chance(EXPLICIT_RATE) ? "explicit" : "auto";
    const planned = toConfChange(toSteps(change), conf, { leave });
    if (this.#group.costsQuorum(conf, planned)) return;
    this.#group.marks.hit(`proposed:${kind}`);
    for (const { id } of change.add ?? []) {
      this.#nextId = Math.max(this.#nextId, id + 1);
      this.#group.join(id);
    }
    const timeoutMs = this.#details.chance(SHORT_RATE)
      ? SHORT_TIMEOUT_MS
      : CHANGE_TIMEOUT_MS;
    const asked = this.#details.chance(FORWARDED_RATE)
      ? this.#details.pick(this.#group.members)
      : leader;
    const isForwarded = asked.core !== undefined && asked !== leader;
    const options: MembershipOptions = {
      // Guard against a concurrent change, since the two together could lose
      // the quorum.
      ...(this.#group.hasDamagedMember() ? { expect: conf.version } : {}),
      force: this.#random.chance(FORCED_RATE),
      forward: !this.#details.chance(DIRECT_RATE) &&
        asked.config.forwardProposals !== false,
      leave,
      signal: this.#stopping.signal,
      timeoutMs,
    };
    const changing = this.#group.changing(
      change,
      () => asked.handle?.changeMembership(change, options),
    );
    const done = changing?.then((outcome) => {
      if (isForwarded) this.#group.marks.hit("changeForwarded");
      return this.#changed(asked, outcome);
    });
    this.#expect(asked, "change", done, timeoutMs);
  }

  /** Checks that the API returned the committed configuration. */
  #changed(
    { id }: SimMember,
    { conf, index }: MembershipOutcome,
  ): "changeDone" {
    const expected = this.#group.oracle.committed.confAt(index).conf;
    if (rolesKey(expected) === rolesKey(conf)) return "changeDone";
    return fail(
      "confAgreement",
      `Member ${id} reports that entry ${index} made the configuration ${
        rolesKey(conf)
      }, but it made ${rolesKey(expected)}`,
    );
  }

  #draw(leader: SimMember, kind: ChangeKind): MembershipChange | undefined {
    const conf = leader.core?.conf;
    if (conf === undefined) return undefined;
    const { voters, learners } = conf;
    const random = this.#random;
    const pick = (ids: readonly MemberId[]) =>
      ids.length > 0 ? [random.pick(ids)] : [];
    const isLast = voters.length < 2;
    switch (kind) {
      case "addVoter":
        return this.#add("voter");
      case "addLearner":
        return this.#add("learner");
      case "addStaging":
        return this.#add("staging");
      case "addWitness":
        return this.#add("witness");
      case "promote":
        return { promote: pick(learners) };
      case "demote":
        return isLast ? undefined : { demote: pick(voters) };
      case "remove":
        return isLast ? undefined : { remove: pick([...voters, ...learners]) };
      case "removeLeader":
        return isLast ? undefined : { remove: [leader.id] };
      case "update": {
        // A host must have the same address in all its groups, so do not
        // change it in only one group.
        if (this.#group.options.groups > 1) return undefined;
        const id = random.pick([...voters, ...learners]);
        const address = addressOf(id, random.between(1, PORT_COUNT));
        return { update: [{ id, address }] };
      }
      case "replace":
        if (isLast) return undefined;
        return {
          ...this.#add("voter"),
          remove: pick(voters),
          promote: pick(learners),
        };
      default:
        return undefined;
    }
  }

  /** Draws a new member; `undefined` if the group has no room. */
  #add(role: NonNullable<NewMember["role"]>): MembershipChange | undefined {
    const { maxIds, maxMembers } = this.#group.options.protocol;
    const { conf } = this.#group.oracle.committed.lastConf;
    const id = this.#nextId;
    if (id > maxIds || membersOf(conf).length >= maxMembers) return undefined;
    return { add: [{ id, address: addressOf(id), role }] };
  }

  /**
   * Checks that a call settles by its deadline and rejects only with a
   * `RaftError` or the abort reason. Counts its error, or the mark that it
   * resolves with.
   */
  #expect(
    { host }: SimMember,
    kind: string,
    settled: Promise<string> | undefined,
    timeoutMs = this.#group.options.clients.timeoutMs,
  ): void {
    if (settled === undefined) return;
    const { marks, time } = this.#group;
    expectSettled(time, host, { kind, settled, timeoutMs });
    settled.then((mark) => marks.hit(mark), (error) => {
      if (isRaftError(error)) return marks.hit(`${kind}:${error.code}`);
      if (error === this.#stopping.signal.reason) marks.hit("changeAborted");
      else time.fail(error);
    });
  }
}
