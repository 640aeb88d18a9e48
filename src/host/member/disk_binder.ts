/**
 * Records in the log what the leader learns about the members: their data
 * directories, their new addresses and their features. With this record, all
 * members recognise a member that returns with an empty or old directory. They
 * ignore its votes and acknowledgements (H58, H80), and tell the member why.
 *
 * @module
 */
import type { Message, Removed } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { ConfChangeStep, GroupId, MemberId } from "../../core/types.ts";
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import { isForwardable } from "../../rsm/command_codec.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type { Envelope } from "../../contracts/transport.ts";
import type { Proposals } from "../calls/proposals.ts";
import type { Clock } from "../../util/clock.ts";
import type { Sender } from "../engine/connections.ts";
import type { HostEngine } from "../engine/turns.ts";
import { isVoteRequest } from "./conflicts.ts";
import type { Peers } from "./peers.ts";

/** Dependencies of {@linkcode DiskBinder}. */
export interface DiskBinderOptions {
  readonly clock: Pick<Clock, "now">;
  readonly core: RawNode;
  readonly group: GroupId;
  readonly peers: Peers;
  readonly proposals: Pick<Proposals<unknown>, "add">;
  readonly runner: Pick<
    MachineRunner<never, unknown, never, unknown>,
    "features" | "knownFeatures"
  >;
  /** How long a proposal may take, in milliseconds. */
  readonly timeoutMs: number;
  /** Knows the data directory of this host and the features of others. */
  readonly engine: Pick<HostEngine, "connections" | "incarnation" | "outbox">;
  /** Requests a turn. */
  readonly wake: () => void;
  /**
   * Called if this member must stop, because it founded a new group although
   * other members of its deployment already belong to an older group.
   */
  readonly onForeignGroup: (from: MemberId, sender: Sender) => void;
}

/**
 * If this member is the leader, records the data directories and the new
 * addresses of the members in the log. Also activates the features that all
 * members know. Every member tells the senders of ignored messages why this group
 * ignores them.
 */
export class DiskBinder {
  readonly #options: DiskBinderOptions;
  /** True while the activation of features waits for its commit. */
  #isActivating = false;

  constructor(options: DiskBinderOptions) {
    this.#options = options;
  }

  /**
   * Called each time a member has rejected an append. If the member has lost
   * entries that it had acknowledged, tells the member that the group no longer
   * accepts it (H80).
   *
   * Such a member runs on an old copy of its data directory. The copy has the
   * same id as the newer directory, so only the missing entries reveal it.
   */
  denied(id: MemberId): void {
    const { progress, term } = this.#options.core.status();
    if (progress.find((one) => one.id === id)?.lostLog === true) {
      this.#turnAway(id, this.#options.peers.addressOf(id), { term });
    }
  }

  /**
   * Checks a message to this member. Returns `null` if this member accepts the
   * message, or else the reason to ignore it. Then also tells the sender the
   * reason, if necessary.
   */
  admit(
    sender: Sender,
    envelope: Envelope,
    now: number,
  ): IgnoredReason | null {
    const { peers } = this.#options;
    const { message } = envelope;
    const ignored = peers.admit(sender, envelope, now) ??
      (this.#isForSecondProcess(message) ? "secondProcess" : null) ??
      (this.#isAppendable(message) ? null : "unsupported");
    if (ignored !== null) this.#ignored(sender, envelope, ignored);
    return ignored;
  }

  /**
   * Returns true if a notice rejects the data directory of another process. That
   * process has, or had until recently, the id and the address of this member.
   */
  #isForSecondProcess(message: Message): boolean {
    return message.type === "removed" && message.reason === "replacedDisk" &&
      message.term === 0 &&
      message.incarnation !== this.#options.engine.incarnation;
  }

  /** Returns false if this leader must not append the commands of a message. */
  #isAppendable(message: Message): boolean {
    return message.type !== "propose" || this.#options.core.role !== "leader" ||
      message.commands.every((data) => isForwardable(data, message.from));
  }

  /**
   * Proposes to add missing data directories or new addresses to the
   * configuration.
   */
  tick(): void {
    const { core } = this.#options;
    if (core.role !== "leader" || !core.committedInTerm) return;
    this.#activateFeatures();
    const bindings = this.#bindings();
    const steps = bindings.length > 0 ? bindings : this.#updates();
    if (steps.length === 0) return;
    // The core refuses this proposal during another change. The next tick then
    // tries again. `force` is safe: all these members have sent messages from
    // their new addresses, so no quorum is at risk, even if every member moved.
    core.proposeConfChange({ transition: "simple", steps }, { force: true });
  }

  #ignored(
    sender: Sender,
    { message, origin }: Envelope,
    reason: IgnoredReason,
  ): void {
    const { from } = message;
    const notice = message.type === "removed" ? message.reason : undefined;
    // A member that lost its disk may have created a separate group. It then
    // reports `otherGroup`. Tell it that this group expects the old disk.
    if (
      reason === "replacedDisk" &&
      (notice === undefined || notice === "otherGroup")
    ) {
      const incarnation = sender.incarnation ?? undefined;
      this.#turnAway(from, sender.address, { incarnation });
    }
    // A member that tries to bootstrap gets no other messages, so it needs a
    // response to know what is wrong.
    const isMismatch = reason === "otherGroup" ||
      isVoteRequest(message) && message.lastLogIndex === 0 &&
        (reason === "otherMembers" || reason === "wrongReceiver");
    if (isMismatch && notice === undefined) {
      const hasData = this.#options.core.lastIndex > 0;
      const own = hasData ? "otherGroup" : "otherMembers";
      this.#turnAway(from, sender.address, { reason: own, origin });
    }
    const isMissed = reason === "foreignLeader" ||
      reason === "otherGroup" && notice === "replacedDisk";
    if (isMissed && this.#options.core.isAlone === true) {
      this.#options.onForeignGroup(from, sender);
    }
  }

  /** Proposes to activate the features that all members know. */
  #activateFeatures(): void {
    const {
      clock,
      engine: { connections },
      peers,
      proposals,
      runner,
      timeoutMs,
    } = this.#options;
    const { features, knownFeatures = [] } = runner;
    if (this.#isActivating || knownFeatures.length <= features.length) return;
    const names = knownFeatures.filter((name) =>
      !features.includes(name) &&
      peers.addresses.every((address) =>
        connections.featuresAt(address).includes(name)
      )
    );
    if (names.length === 0) return;
    this.#isActivating = true;
    const settled = () => void (this.#isActivating = false);
    proposals.add(encodeControlEntry({ type: "features", names }), {
      deadline: clock.now() + timeoutMs,
      forward: false,
      signal: undefined,
    }).then(settled, settled);
  }

  /**
   * Returns steps that bind members to their data directories. Binds another
   * member only if that member has acknowledged entries and has not lost any of
   * them.
   */
  #bindings(): ConfChangeStep[] {
    const { conf } = this.#options.core;
    if (conf.incarnations.length === conf.addresses.length) return [];
    const others = this.#provenOthers();
    // Bind this member only if another member has a binding or gets one now. A
    // group with one member needs no binding, because no other member would
    // check it.
    if (others.length === 0 && conf.incarnations.length === 0) return [];
    return [...this.#own(), ...others];
  }

  /**
   * Returns steps for the new addresses of members that moved (H88). Leaves out
   * a member if its new address still belongs to another member, which must
   * move first.
   */
  #updates(): ConfChangeStep[] {
    const { core, peers } = this.#options;
    let moved = peers.movedMembers();
    while (moved.length > 0) {
      const places = new Map(
        [...core.conf.addresses, ...moved].map((it) => [it.id, it.address]),
      );
      const free = moved.filter(({ id, address }) =>
        [...places].every(([other, at]) => other === id || at !== address)
      );
      if (free.length === moved.length) break;
      moved = free;
    }
    return moved.map(({ id, address }) => ({
      type: "update",
      node: id,
      address,
    }));
  }

  /**
   * Tells a member on another host that this group rejects it. Usually that
   * member returned with another disk or with an old copy of its disk.
   */
  #turnAway(
    to: MemberId,
    address: string | undefined,
    {
      incarnation,
      origin = this.#options.peers.origin,
      reason = "replacedDisk",
      term = 0,
    }: Partial<
      & Pick<Envelope, "origin">
      & Pick<Removed, "incarnation" | "reason" | "term">
    >,
  ): void {
    if (address === undefined) return;
    const { core: { conf: { version }, id }, engine, group, wake } =
      this.#options;
    const head = { type: "removed", from: id, to, term } as const;
    const message = { ...head, reason, version, incarnation };
    engine.outbox.add(address, { group, origin, message });
    wake();
  }

  #own(): ConfChangeStep[] {
    const { core, engine } = this.#options;
    return this.#isBound(core.id) ? [] : stepOf(core.id, engine.incarnation);
  }

  #provenOthers(): ConfChangeStep[] {
    const { core, peers } = this.#options;
    return core.status().progress.flatMap(({ id, lostLog, matchIndex }) =>
      id === core.id || matchIndex === 0 || lostLog || this.#isBound(id)
        ? []
        : stepOf(id, peers.incarnationOf(id))
    );
  }

  #isBound(id: MemberId): boolean {
    return this.#options.core.conf.incarnations.some((it) => it.id === id);
  }
}

function stepOf(node: MemberId, incarnation: string | null): ConfChangeStep[] {
  return incarnation === null ? [] : [{ type: "bind", node, incarnation }];
}
