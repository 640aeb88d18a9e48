/**
 * Decides which messages reach the core of a member. For example, the gate
 * ignores the votes and acknowledgements of a member that has returned with an
 * empty or old storage (H58, H80), and tells that member why.
 *
 * @module
 */
import { versionField } from "../../contracts/envelopes.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type { Envelope } from "../../contracts/transport.ts";
import type { InstallSnapshot, Message, Removed } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { isForwardable } from "../../rsm/command_codec.ts";
import type { Sender } from "../engine/peer_connections.ts";
import { isVoteRequest } from "../peers/conflicts.ts";
import type { MemberContext } from "../context/context.ts";

/** Checks the messages to one member, and refuses their senders if necessary. */
export class MessageGate {
  readonly #context: MemberContext;
  readonly #replacedAt = new Map<MemberId, number>();

  constructor(context: MemberContext) {
    this.#context = context;
  }

  /** When a member last sent from an unregistered storage, or `-Infinity`. */
  replacedAt(id: MemberId): number {
    return this.#replacedAt.get(id) ?? -Infinity;
  }

  /**
   * Refuses a member that has lost entries it had acknowledged (H80).
   *
   * Such a member runs on an old copy of its data directory. The copy has the
   * same id as the newer directory, so only the missing entries reveal it.
   */
  appendRejected(id: MemberId): void {
    const { progress, term } = this.#context.core.status();
    if (progress.find((peer) => peer.id === id)?.lostLog === true) {
      this.#refuse(id, this.#context.peers.addressOf(id), { term });
    }
  }

  /**
   * Returns `null` to accept a message, or the reason to ignore it. Notifies
   * the sender where necessary.
   */
  admit(
    sender: Sender,
    envelope: Envelope<Message>,
    now: number,
  ): IgnoredReason | null {
    const { peers } = this.#context;
    const { message } = envelope;
    const ignored = peers.admit(sender, envelope, now) ??
      (this.#isForSecondProcess(message) ? "secondProcess" : null) ??
      (this.#isAppendable(message) ? null : "unsupported");
    if (ignored === "replacedDisk") this.#replacedAt.set(message.from, now);
    if (ignored === null) peers.recordVersion(envelope);
    else this.#handleIgnored(sender, envelope, ignored);
    return ignored;
  }

  /** Like {@linkcode admit}, for a snapshot, which arrives on its own channel. */
  admitSnapshot(
    sender: Sender,
    message: InstallSnapshot,
  ): IgnoredReason | null {
    const { clock, engine, group, peers } = this.#context;
    const { clusterId } = message.snapshot.conf;
    const ignored = peers.admit(sender, { clusterId, message }, clock.now());
    if (ignored !== null) {
      engine.events.ignored(sender, group, message.from, ignored);
    }
    return ignored;
  }

  /**
   * Returns true if a `replacedDisk` notice is meant for another process that
   * has, or recently had, this member's id and address.
   */
  #isForSecondProcess(message: Message): boolean {
    return message.type === "removed" && message.reason === "replacedDisk" &&
      message.term === 0 &&
      message.storageId !== this.#context.engine.storageId;
  }

  /** Returns false if this leader must not append the commands of a message. */
  #isAppendable(message: Message): boolean {
    return message.type !== "propose" || this.#context.core.role !== "leader" ||
      message.commands.every((data) => isForwardable(data, message.from));
  }

  #handleIgnored(
    sender: Sender,
    { message, clusterId }: Envelope<Message>,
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
      const storageId = sender.storageId ?? undefined;
      this.#refuse(from, sender.address, { storageId });
    }
    // A bootstrapping member gets no other messages, so it needs a
    // response to know what is wrong.
    const isBootstrapping = isVoteRequest(message) &&
      message.lastLogIndex === 0;
    const isMismatch = reason === "otherGroup" || isBootstrapping &&
        (reason === "otherMembers" || reason === "wrongReceiver");
    if (isMismatch && notice === undefined) {
      const hasData = this.#context.core.lastIndex > 0;
      const mismatch = hasData ? "otherGroup" : "otherMembers";
      this.#refuse(from, sender.address, { reason: mismatch, clusterId });
    }
    const isListedElsewhere = reason === "otherCluster" ||
      reason === "otherGroup" && notice === "replacedDisk";
    if (isListedElsewhere && this.#context.core.isAlone === true) {
      this.#context.fail(otherClusterError(this.#context.group, from, sender));
    }
  }

  /**
   * Tells a member on another host that this group refuses it. Usually that
   * member returned with another disk or with an old copy of its disk.
   */
  #refuse(
    to: MemberId,
    address: string | undefined,
    {
      storageId,
      clusterId = this.#context.peers.clusterId,
      reason = "replacedDisk",
      term = 0,
    }: Partial<
      & Pick<Envelope, "clusterId">
      & Pick<Removed, "storageId" | "reason" | "term">
    >,
  ): void {
    if (address === undefined) return;
    const { core: { conf: { version }, id }, engine, group } = this.#context;
    const head = { type: "removed", from: id, to, term } as const;
    const message = { ...head, reason, version, storageId };
    const release = versionField(this.#context.runner.versions, engine);
    engine.outbox.add(address, { group, clusterId, message, ...release });
    this.#context.wake();
  }
}

/**
 * Returns the error for a member that is alone in its group, although
 * another group with the same id lists this member. The member must not follow
 * the leader of the other group: the two logs may match by chance, and the
 * groups would be mixed (H87). The member must not continue alone either,
 * because its data may be an old copy.
 */
function otherClusterError(
  group: GroupId,
  leader: MemberId,
  { address }: { readonly address: string },
): RaftError {
  return new RaftError(
    "identityMismatch",
    `Member ${leader} at "${address}" leads a group with the number ${group} that contains this member, but the data here belongs to a separate group. To join the group of member ${leader}, move this data aside, since it may be the only copy, and start this member with \`join\` and an empty storage. If the data is an old copy, replace this member`,
  );
}
