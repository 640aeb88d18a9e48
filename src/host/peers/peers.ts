/**
 * Tracks the other members: their addresses, their disks and their last
 * contact.
 *
 * @module
 */
import type { IgnoredReason } from "../../contracts/status.ts";
import type { Envelope } from "../../contracts/transport.ts";
import { isBootstrapping } from "../../core/election.ts";
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type {
  ConfState,
  EntryId,
  LogIndex,
  MemberAddress,
  MemberId,
  Term,
} from "../../core/types.ts";
import { setNewest } from "../../util/maps.ts";
import type { Sender } from "../engine/peer_connections.ts";
import { Conflicts, detectConflict, isVoteRequest } from "./conflicts.ts";
import type { MemberLocations } from "./locations.ts";
import type { ReceivedRequests } from "./received_requests.ts";

/** One member of the group. The local member has a `Peer` too. */
interface Peer {
  /** The current address. Messages from other addresses need further checks. */
  address: string;
  /**
   * Overrides `address` for responses, if the last accepted message was a vote
   * request or a deposed leader's message from a different address.
   */
  candidateAddress: string | null;
  /** Term and address of the last accepted vote request. */
  voteRequest: { readonly term: Term; readonly address: string } | null;
  /** The member's address in the configuration in force. */
  readonly configured: string;
  /** The storage id that is registered for the member in the configuration. */
  readonly registered: string | null;
  /**
   * Id of the data directory from which the member last acknowledged entries.
   */
  ackedStorageId: string | null;
  /** Clock time of the member's last message, in milliseconds. */
  lastContactAt: number | null;
  /** The version of the member's machine, according to its last message. */
  version: number | null;
  releaseState: Envelope["releaseState"];
  /**
   * The member's last entry according to its latest vote request, received
   * `at`.
   */
  lastEntry: EntryId & { readonly at: number } | null;
}

/**
 * A moved member's address, which overrides `configured` until the
 * configuration is updated.
 */
interface Move {
  readonly address: string;
  readonly configured: string;
  /**
   * True if the operator gave the new address with the option `recovery.moved`.
   * The leader then writes it to the log.
   *
   * An address that was only observed can itself be outdated. For example, a
   * leader that is about to move still sends from its old address when the log
   * already has the new one.
   */
  readonly isFromOperator: boolean;
  /** See {@linkcode MemberLocations}. */
  readonly isUnsure?: boolean | undefined;
}

/** The part of the core that {@linkcode Peers} uses. */
type PeersCore = Pick<
  RawNode,
  | "conf"
  | "id"
  | "isAlone"
  | "lastIndex"
  | "leader"
  | "term"
  | "termAt"
  | "uncommittedChanges"
  | "vote"
>;

/** Maximum number of remembered senders that are not in the configuration. */
const MAX_UNKNOWN_PEERS = 64;

export class Peers {
  readonly conflicts: Conflicts = new Conflicts();
  readonly #core: PeersCore;
  readonly #receivedRequests: ReceivedRequests;
  /** Current addresses that replace those in the configuration in force. */
  readonly #moves = new Map<MemberId, Move>();
  /**
   * Index of the newest configuration that was stored when this member started.
   * The addresses in `#moves` override those in all older configurations.
   */
  readonly #movesIndex: LogIndex;
  /** The members of that configuration, until the replay has reached it. */
  #newestIds: readonly MemberId[] | undefined;
  /** True if any member's current address differs from the configuration. */
  #hasMoved = false;
  /** All members that have an address in the configuration, by id. */
  #peers = new Map<MemberId, Peer>();
  /**
   * Addresses of former members, and of senders that are not in this member's
   * configuration; newest last. If this configuration is old, such a sender may
   * be a new member (thesis §4.1).
   */
  readonly #unknownPeers = new Map<MemberId, string>();

  constructor(
    core: PeersCore,
    { index, members }: MemberLocations,
    receivedRequests: ReceivedRequests,
  ) {
    this.#core = core;
    this.#receivedRequests = receivedRequests;
    this.#movesIndex = index;
    this.#newestIds = members.map(({ id }) => id);
    for (const { stored: configured, id, ...place } of members) {
      this.#moves.set(id, { ...place, configured, isFromOperator: true });
    }
    // A restarted member replays its log from the snapshot, so its current
    // configuration can be older than the newest stored one.
    this.update(core.conf, 0);
  }

  /**
   * Applies the configuration of the entry or snapshot at `index`. Keeps the
   * contact data of members that remain.
   */
  update(conf: ConfState, index: LogIndex): void {
    if (index >= this.#movesIndex) this.#newestIds = undefined;
    const before = this.#peers;
    if (before.size === 0) this.#keepObservedAddresses(conf);
    const registered = new Map(
      conf.storageIds.map(({ id, storageId }) => [id, storageId]),
    );
    this.#peers = new Map(
      conf.addresses.map(({ id, address: configured }) => [id, {
        address: this.#resolveAddress(id, configured, index),
        candidateAddress: null,
        voteRequest: before.get(id)?.voteRequest ?? null,
        configured,
        registered: registered.get(id) ?? null,
        ackedStorageId: before.get(id)?.ackedStorageId ?? null,
        lastContactAt: before.get(id)?.lastContactAt ?? null,
        version: before.get(id)?.version ?? null,
        releaseState: before.get(id)?.releaseState,
        lastEntry: null,
      }]),
    );
    this.#hasMoved = [...this.#peers.values()].some((peer) =>
      peer.address !== peer.configured
    );
    for (const id of this.#peers.keys()) this.#unknownPeers.delete(id);
    // Remember the addresses of removed members, to tell them that they are
    // removed (H79).
    for (const [id, { address }] of before) {
      if (!this.#peers.has(id)) this.#remember(id, address);
    }
  }

  /**
   * 0 while the log is empty: such a member does not belong to a cluster yet,
   * and follows the first leader that contacts it.
   */
  get clusterId(): number {
    const { conf, lastIndex } = this.#core;
    return lastIndex === 0 ? 0 : conf.clusterId;
  }

  /** True while the first election needs other members and has not happened. */
  get isBootstrapping(): boolean {
    return isBootstrapping(this.#core.conf, this.#core.lastIndex);
  }

  /**
   * Returns the cluster id for an outgoing message. A vote request always has
   * one, so that the voters of a first election can compare the initial
   * members.
   */
  clusterIdFor(message: Message): number {
    return isVoteRequest(message) ? this.#core.conf.clusterId : this.clusterId;
  }

  /**
   * Returns the address of a member, a former member, or a recent sender that
   * is not in the configuration.
   */
  addressOf(id: MemberId): string | undefined {
    const peer = this.#peers.get(id);
    return peer?.candidateAddress ?? peer?.address ??
      this.#unknownPeers.get(id);
  }

  /**
   * Returns the addresses to which a message must be sent.
   *
   * The receiver's location is uncertain if an uncommitted entry or the
   * operator names a new address. Vote requests and heartbeats then go to every
   * known address, and the response reveals the right one.
   */
  addressesFor(message: Message): readonly string[] {
    const { to, type } = message;
    const known = this.addressOf(to);
    if (known === undefined) return [];
    switch (type) {
      case "heartbeat":
      case "requestPreVote":
      case "requestVote":
        return [...new Set([known, ...this.#unconfirmedAddresses(to)])];
      case "requestVoteResponse": {
        // Send the vote to the process that requested it, even if another
        // process with the same id has been in contact since (H58).
        const asked = this.#peers.get(to)?.voteRequest ?? null;
        if (message.reject || asked === null) return [known];
        return asked.term === message.term ? [asked.address] : [];
      }
      default:
        return [known];
    }
  }

  /**
   * The current addresses of the other members. A replay leaves out those that
   * were removed later, so that a restart does not dial them.
   */
  get addresses(): readonly string[] {
    const { id: own } = this.#core;
    return [...this.#peers].flatMap(([id, { address }]) =>
      id === own || this.#newestIds?.includes(id) === false ? [] : [address]
    );
  }

  /** Returns the other member that has this address. */
  idAt(address: string): MemberId | undefined {
    for (const [id, peer] of this.#peers) {
      if (peer.address === address && id !== this.#core.id) return id;
    }
    return undefined;
  }

  wasRemoved(address: string): boolean {
    return this.#core.conf.removed.some((id) =>
      this.#unknownPeers.get(id) === address
    );
  }

  /**
   * Reverts to the configured address when an address learned from messages
   * becomes unreachable, since the peer may have moved.
   */
  unreachable(id: MemberId): void {
    const peer = this.#peers.get(id);
    if (peer === undefined || this.#moves.get(id)?.isFromOperator !== false) {
      return;
    }
    this.#moves.delete(id);
    peer.address = peer.configured;
  }

  /**
   * Returns the operator's address changes that are not in the configuration
   * yet, leaving out peers that have not been heard from.
   */
  movedMembers(): readonly MemberAddress[] {
    if (!this.#hasMoved) return [];
    return [...this.#peers].flatMap(([id, peer]) => {
      const { address, configured, lastContactAt } = peer;
      if (address === configured || !this.#moves.get(id)?.isFromOperator) {
        return [];
      }
      const isHeard = id === this.#core.id || lastContactAt !== null;
      return isHeard ? [{ id, address }] : [];
    });
  }

  /**
   * Returns the id of the data directory from which the member last
   * acknowledged entries, or `null` if it is unknown. Other messages do not
   * count, because a member with an empty directory can send them too (H80).
   */
  storageIdOf(id: MemberId): string | null {
    return this.#peers.get(id)?.ackedStorageId ?? null;
  }

  /** Returns the version of a member's machine, or `null` if it is unknown. */
  versionOf(id: MemberId): number | null {
    return this.#peers.get(id)?.version ?? null;
  }

  releaseState(id: MemberId): Envelope["releaseState"] {
    return this.#peers.get(id)?.releaseState;
  }

  /** Records the machine version in an accepted envelope. */
  recordVersion(
    { machineVersion = 1, message, releaseState }: Envelope<Message>,
  ): void {
    const peer = this.#peers.get(message.from);
    if (peer === undefined) return;
    peer.version = machineVersion;
    peer.releaseState = releaseState;
  }

  /**
   * Returns the last entries of this member and of recent candidates. Without a
   * leader, every voter requests votes at least every two election timeouts,
   * even a witness, to learn whether it was removed.
   */
  lastEntries(now: number, electionMs: number): Map<MemberId, EntryId> {
    const { id: self, lastIndex: index } = this.#core;
    const entries = new Map([[self, {
      index,
      term: this.#core.termAt(index) ?? 0,
    }]]);
    for (const [id, { lastEntry }] of this.#peers) {
      if (lastEntry !== null && now - lastEntry.at < 4 * electionMs) {
        entries.set(id, lastEntry);
      }
    }
    return entries;
  }

  /** Returns the milliseconds since the last message from a member. */
  lastContactMs(id: MemberId, now: number): number | null {
    const at = this.#peers.get(id)?.lastContactAt ?? null;
    return at === null ? null : Math.max(0, now - at);
  }

  /**
   * Checks that a message really comes from its stated sender (H80, H131), and
   * records the contact. Returns `null` if the message is accepted, or else the
   * reason to ignore it.
   */
  admit(
    sender: Sender,
    envelope: Pick<Envelope<Message>, "message" | "clusterId">,
    now: number,
  ): IgnoredReason | null {
    const { message, clusterId = 0 } = envelope;
    const { address, storageId } = sender;
    const isForOther = message.to !== this.#core.id;
    const kind = detectConflict(this.#core, envelope);
    // A new member can have the address of a removed one, and get its messages.
    if (isForOther && kind !== "sameId") return "wrongReceiver";
    if (kind === null) this.conflicts.resolve(address);
    else this.conflicts.add({ kind, id: message.from, address }, now);
    if (isForOther) return "wrongReceiver";
    if (this.#isOtherCluster(clusterId)) return "otherGroup";
    if (kind === "sameId") return "unknownSender";
    if (kind === "otherMembers") return kind;
    const peer = this.#peers.get(message.from);
    if (peer === undefined) return this.#admitUnknownPeer(sender, message);
    if (this.#isSecondProcess(peer, sender, message)) return "wrongAddress";
    if (peer.address !== address) {
      const isSameStorage = matchesStorage(peer, storageId);
      if (
        isSameStorage &&
        (this.#isMovedCandidate(message) || this.#isOutdatedLeader(message))
      ) {
        peer.candidateAddress = address;
        recordVoteRequest(peer, sender, message);
        return null;
      }
      const { configured } = peer;
      const move = this.#moves.get(message.from);
      // The sender has moved from an observed address to its configured one.
      const hasArrived = address === configured &&
        move?.isFromOperator === false;
      const hasMoved = isSameStorage &&
        (this.#isMovedMember(sender, message) || this.#isMovedLeader(message));
      if (!hasArrived && !hasMoved) return "wrongAddress";
      const isConfirmed = move?.isUnsure === true && move.address === address;
      this.#moves.set(
        message.from,
        isConfirmed
          ? { ...move, isUnsure: false }
          : { address, configured, isFromOperator: false },
      );
      peer.address = address;
      this.#hasMoved = true;
    }
    peer.candidateAddress = null;
    if (
      peer.registered !== null && storageId !== null &&
      peer.registered !== storageId
    ) return "replacedDisk";
    recordVoteRequest(peer, sender, message);
    peer.lastContactAt = now;
    if (isVoteRequest(message)) {
      const { lastLogIndex: index, lastLogTerm: term } = message;
      peer.lastEntry = { index, term, at: now };
    }
    if (
      message.type === "appendEntriesResponse" && !message.reject &&
      message.index > 0
    ) peer.ackedStorageId = storageId;
    return this.#takeRequest(message) ? null : "repeated";
  }

  /**
   * Records the request id of a received proposal. Returns false for a
   * duplicate, which this member must ignore, and true for all other messages.
   *
   * A transport may deliver a proposal twice. If the first copy was refused,
   * the sender may have retried, so the second must not be appended (H102,
   * H104).
   */
  #takeRequest(message: Message): boolean {
    return message.type !== "propose" || message.requestId === 0 ||
      this.#receivedRequests.take(message.from, message.requestId);
  }

  /**
   * Returns a member's unconfirmed addresses, from uncommitted changes or from
   * the operator.
   */
  #unconfirmedAddresses(id: MemberId): readonly string[] {
    const move = this.#moves.get(id);
    const changed = this.#core.uncommittedChanges.flatMap(({ steps }) =>
      steps.flatMap(({ id: member, address }) =>
        member === id && address !== undefined ? [address] : []
      )
    );
    return move?.isUnsure === true ? [...changed, move.address] : changed;
  }

  /**
   * Returns true if the sender's new address is in the log of this member, or
   * if the operator gave this address.
   *
   * An address counts as soon as its entry is in the log (thesis §4.1): the
   * entry may be committed without this member's knowledge, and an election may
   * need the moved sender's vote. The old address remains valid until the entry
   * is known to be committed.
   */
  #isMovedMember({ address }: Sender, { from }: Message): boolean {
    return this.#unconfirmedAddresses(from).includes(address);
  }

  /**
   * Returns true if this member must ignore a vote request, because it may
   * already have voted for another process in this term.
   *
   * A copy of the data directory may still run at another address of the
   * candidate. The two processes must not both get this member's vote in the
   * same term (H58). After a restart, this member does not know which process
   * got its vote.
   */
  #isSecondProcess(
    { voteRequest }: Peer,
    { address }: Sender,
    { from, term, type }: Message,
  ): boolean {
    const { term: ownTerm, vote } = this.#core;
    if (type !== "requestVote" || term !== ownTerm || vote !== from) {
      return false;
    }
    return voteRequest?.term !== term || voteRequest.address !== address;
  }

  /**
   * Returns true if a leader sends from an address that this member's
   * configuration does not have yet. The entry with the new address may be
   * among those that the leader sends.
   */
  #isMovedLeader({ term, type }: Message): boolean {
    return isLeaderMessage(type) && term >= this.#core.term;
  }

  /**
   * Returns true if a candidate at an unknown address has a more up-to-date
   * log. This member may then be missing the entry with that address, and the
   * candidate may need its vote.
   */
  #isMovedCandidate(message: Message): boolean {
    if (!isVoteRequest(message)) return false;
    const { lastIndex } = this.#core;
    const lastTerm = this.#core.termAt(lastIndex) ?? 0;
    const { lastLogIndex, lastLogTerm } = message;
    return lastLogTerm > lastTerm ||
      lastLogTerm === lastTerm && lastLogIndex > lastIndex;
  }

  /**
   * Returns true if a message from an unknown address comes from the leader of
   * an earlier term, and this member has no leader.
   *
   * This member must respond with its term (H04), or it would stay cut off: a
   * leader that ignores candidates has no other way to learn of the new term.
   */
  #isOutdatedLeader({ term, type }: Message): boolean {
    const { leader, term: ownTerm } = this.#core;
    return isLeaderMessage(type) && term < ownTerm && leader === null;
  }

  /**
   * Returns true if the sender belongs to a different group that has the same
   * id as this group.
   */
  #isOtherCluster(clusterId: number): boolean {
    return clusterId !== 0 && this.clusterId !== 0 &&
      clusterId !== this.clusterId;
  }

  /**
   * Returns the current address of a member. It can differ from the address in
   * the configuration.
   */
  #resolveAddress(id: MemberId, configured: string, index: LogIndex): string {
    const move = this.#moves.get(id);
    if (move === undefined) return configured;
    const location = move.isUnsure === true ? move.configured : move.address;
    if (index < this.#movesIndex) return location;
    const isOutdated = move.configured === configured &&
      move.address !== configured;
    if (isOutdated) return location;
    this.#moves.delete(id);
    return configured;
  }

  /**
   * A joining member's first configuration can be as old as the group, so
   * prefer the addresses that it has observed, notably the leader's.
   */
  #keepObservedAddresses(conf: ConfState): void {
    for (const { id, address: configured } of conf.addresses) {
      const address = this.#unknownPeers.get(id);
      if (address === undefined) continue;
      this.#moves.set(id, { address, configured, isFromOperator: false });
    }
  }

  /**
   * Handles a sender that is not in the configuration. Leaders and candidates
   * are accepted, because a new member would otherwise never receive its
   * configuration (thesis §4.1). Proposals and reads are accepted only from
   * members.
   */
  #admitUnknownPeer(
    { address }: Sender,
    { from, type }: Message,
  ): IgnoredReason | null {
    if (type === "propose" || type === "readIndex") return "unknownSender";
    const { conf, isAlone } = this.#core;
    if (
      isLeaderMessage(type) && isAlone !== false && !conf.removed.includes(from)
    ) {
      // An entry that was not read yet may have added the sender.
      return isAlone === null ? "replaying" : "otherCluster";
    }
    // Remember the address even if another member has it. After a disk was
    // replaced, a member with a new id runs at the address of the old member.
    this.#remember(from, address);
    return null;
  }

  #remember(id: MemberId, address: string): void {
    setNewest(this.#unknownPeers, id, address, MAX_UNKNOWN_PEERS);
  }
}

/**
 * Returns true if a sender at an unexpected address uses the data directory
 * that is registered for the member. If none is registered, any directory is
 * accepted.
 */
function matchesStorage(
  { registered }: Peer,
  storageId: string | null,
): boolean {
  return storageId !== null &&
    (registered === null || registered === storageId);
}

function recordVoteRequest(
  peer: Peer,
  { address }: Sender,
  { term, type }: Message,
): void {
  if (type === "requestVote") peer.voteRequest = { term, address };
}

/** Returns true if only leaders send messages of this type. */
function isLeaderMessage(type: Message["type"]): boolean {
  return type === "appendEntries" || type === "heartbeat" ||
    type === "installSnapshot" || type === "quiesce";
}
