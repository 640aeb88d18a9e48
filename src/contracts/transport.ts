/**
 * The interface of transports, which carry messages between hosts.
 * {@linkcode Transport} lists the rules that a transport must follow.
 *
 * @module
 */
import type { Message, MessageHeader } from "../core/message.ts";
import type { GroupId, MemberId, SnapshotMeta, Term } from "../core/types.ts";
import type { Problem } from "./problems.ts";

/**
 * A request or response between two hosts, see `RaftHost.request`. No members
 * are involved, so `from`, `to` and `term` are 0.
 */
export interface HostMessage extends MessageHeader {
  /** Distinguishes the message from Raft messages. */
  readonly type: "host";
  /** An `error` responds to a request that could not be handled. */
  readonly kind: "request" | "response" | "error";
  /** Matches a response to its request. */
  readonly requestId: number;
  /** The content as JSON in UTF-8. */
  readonly data: Uint8Array;
}

/**
 * A message and the group it belongs to.
 *
 * @typeParam M The kinds of messages that the envelope can contain.
 */
export interface Envelope<M = Message | HostMessage> {
  /** Id of the group that the sender and the receiver belong to. */
  readonly group: GroupId;
  /** The `clusterId` of the sender's configuration, if known. */
  readonly clusterId?: number | undefined;
  /**
   * `versions.own` of the sender's state machine. Missing if it is 1, or if the
   * machine has no versions.
   */
  readonly machineVersion?: number | undefined;
  /**
   * Present if the sender should not lead: its release has not passed the check
   * of the stored data, or its host is about to stop.
   */
  readonly releaseState?: "checking" | "refused" | "draining" | undefined;
  /**
   * Set by the sending host if it will not send the message again. A transport
   * with several connections to a peer sends such envelopes on the connection
   * whose state it reports, so that they keep their order and are not lost
   * unnoticed. The flag need not be transmitted.
   */
  readonly isOrdered?: boolean | undefined;
  /** The message. */
  readonly message: M;
}

/** The state of the connection to a peer. */
export type PeerState =
  | {
    readonly type: "connected";
    /** The peer's address for clients, or `null` if unknown. */
    readonly clientAddress: string | null;
    /** Id of the peer's data directory, or `null` if unknown. */
    readonly storageId: string | null;
  }
  | {
    /** The connection failed. The transport keeps retrying. */
    readonly type: "unreachable";
    /** Description of the reason: `refused`, `timed out`, … */
    readonly reason: string;
    /**
     * True if nothing listens at the address, which means that the peer is
     * down.
     */
    readonly refused: boolean;
    /**
     * True if the connection is still open, but the peer responds late. The host
     * then holds back proposals for the peer, and wakes the quiesced groups that
     * depend on it. It reports no event, because this is normal on a distant
     * link that loses packets.
     *
     * @default {false}
     */
    readonly isOpen?: boolean | undefined;
  }
  | {
    /**
     * One of the hosts refused the connection, for example because they belong
     * to different deployments or a certificate is not trusted.
     */
    readonly type: "handshakeRefused";
    readonly reason: string;
  };

/**
 * Receives the events of a transport. Its methods return synchronously, except
 * `snapshot`, and must not throw.
 */
export interface TransportHandler {
  /**
   * A frame arrived from the host at `address`. `storageId` is the id of its
   * data directory, or `null` if the host did not send one at the handshake.
   */
  receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void;
  /** The connection to `address` changed. */
  peerState(address: string, state: PeerState): void;
  /**
   * The transport refused a connection or a frame, for example because it was
   * malformed or from another deployment. `remote` is the socket's address, for
   * the log. `address` is the address that the peer claims to have. It is missing
   * if the peer was refused before it sent its address.
   */
  refused(
    remote: string,
    code: string,
    reason: string,
    address?: string,
  ): void;
  /**
   * A snapshot arrives. The host resolves the promise when it has installed the
   * snapshot.
   */
  snapshot?(
    address: string,
    transfer: SnapshotTransfer,
    storageId: string | null,
  ): Promise<void>;
}

/** A snapshot that is being transferred. */
export interface SnapshotTransfer {
  /** Number of the group. */
  readonly group: GroupId;
  /** Id of the leader that sends the snapshot. */
  readonly from: MemberId;
  /** Id of the member that receives the snapshot. */
  readonly to: MemberId;
  /** Term of the leader. */
  readonly term: Term;
  /** Index, term and configuration of the snapshot. */
  readonly meta: SnapshotMeta;
  /**
   * Identifies the exact bytes of the data. If the receiver has a part of the
   * data from an earlier transfer with the same token, it requests only the
   * missing part.
   */
  readonly token?: string | undefined;
  /** Total size in bytes, if known. */
  readonly bytes?: number | undefined;
  /**
   * Yields the data, starting at an offset (0 by default). Can be called only
   * once. The reader applies backpressure.
   */
  chunks(fromOffset?: number): AsyncIterable<Uint8Array>;
}

/** Describes the host that uses a transport. */
export interface TransportIdentity {
  /** Name of the deployment. Peers of another deployment are refused. */
  readonly deployment: string;
  /** The address at which peers reach this host. */
  readonly address: string;
  /**
   * The address for clients. It is sent to peers at the handshake, so that they
   * can redirect clients.
   */
  readonly clientAddress?: string | undefined;
  /**
   * Id of this host's data directory. It is sent to peers at the handshake, so
   * that they can recognise an empty or old directory.
   */
  readonly storageId?: string | undefined;
}

/** The state of the credentials with which a host proves its address. */
export interface CredentialStatus {
  /** When the credentials in use expire, in milliseconds since 1970. */
  readonly expiresAt: number;
  /** From this time on, their renewal is overdue. */
  readonly renewBy: number;
  /**
   * Why peers would refuse the newest credentials, or `null` if they would
   * accept them.
   */
  readonly problem: string | null;
}

/**
 * Carries messages between hosts.
 *
 * A correct transport follows these rules. The contract suite in
 * `@balsa/raft/testing` tests each of them:
 *
 * 1. Messages may be lost, duplicated, delayed and reordered. They are never
 *    changed, and never delivered to the wrong host. After a restart of the
 *    sender or the receiver, no duplicate of an earlier message may arrive.
 *    Otherwise a forwarded command could be applied twice.
 * 2. `send` never blocks, and never throws because of a peer. If the peer's
 *    queue is full, it drops the frame and returns `false`.
 * 3. `receive` gets the address and the id of the data directory that the
 *    sender sent at the handshake.
 * 4. A peer of another deployment or without a common protocol version is
 *    refused and reported. Other connections are not affected.
 * 5. A malformed or oversized frame closes only its own connection.
 * 6. When a peer becomes reachable again, the transport connects to it within
 *    about a second. The transport limits the cost of its attempts and waits
 *    for a random time between them.
 * 7. The receiver owns everything that is passed to `receive`. The transport
 *    never changes these bytes afterwards.
 * 8. After `close` has resolved, nothing is delivered and nothing is still
 *    running.
 * 9. The data of a snapshot arrives in order. It starts at the offset that the
 *    receiver requests, and it is complete. Otherwise `sendSnapshot` rejects.
 *    An incomplete snapshot never looks complete to the receiver. All bytes
 *    that arrive before a connection breaks are correct.
 *
 * Reordered appends are safe, but the leader then sends their entries again. For
 * slow links, keep each group's appends in order, and let heartbeats bypass them.
 * Stop the heartbeats too while appends cannot arrive, or a leader that cannot
 * replicate keeps its leadership.
 *
 * **Order of calls.** `start` comes first and `close` comes last. Only
 * `checkAddress` may be called before `start`. The transport calls the
 * {@linkcode TransportHandler} only between `start` and `close`.
 *
 * **Concurrent calls.** Any number of snapshots may be transferred in both
 * directions during calls of `send`.
 *
 * **Ownership of bytes.** Neither the caller nor the transport changes
 * envelopes that were passed to `send`. For received data see rule 7.
 *
 * **Errors.** If `start` rejects, the host does not start. If `send` returns
 * `false`, the host sends the entries of the frame again later. If
 * `sendSnapshot` rejects, the leader retries later and resumes after the
 * receiver's last byte.
 */
export interface Transport {
  /**
   * Maximum size of a command in a message, in bytes. Groups refuse a higher
   * `limits.maxEntryBytes` or `tuning.maxAppendBytes`, because they could not
   * replicate larger commands. Without this property, commands may have any
   * size.
   *
   * The transport must leave room for the rest of the message, which includes
   * 17 bytes that identify a forwarded command.
   */
  readonly maxCommandBytes?: number | undefined;
  /**
   * Idle timeout of a connection, in milliseconds since the last `send`.
   * Closing an idle connection loses no message and is not reported. A peer
   * failure then goes unnoticed until the next `send` reconnects. Omit it if
   * connections stay open.
   */
  readonly idleMs?: number | undefined;
  /**
   * The current state of the host's certificates, if the transport has any.
   */
  readonly credentials?: CredentialStatus | undefined;
  /** Returns the current problems, for `RaftGroup.problems`. Must be fast. */
  problems?(): readonly Problem[];
  /**
   * Checks an address. Groups call it before they add an address to their
   * configuration. Without this method, groups accept any string.
   *
   * @throws {RangeError} If the transport cannot reach a host at this address.
   */
  checkAddress?(address: string): void;
  /**
   * Starts listening and delivering messages. Called once.
   *
   * @throws {RaftError} `listenFailed` if the transport cannot listen at the
   * address.
   */
  start(identity: TransportIdentity, handler: TransportHandler): Promise<void>;
  /**
   * Finds the hosts behind a DNS name, given as `"name:port"`. Without this
   * method, `members` cannot be a DNS name.
   *
   * @param onLeftOut Called before the result if some hosts are left out, with a
   * text that says which ones and why.
   * @returns Each host's own `address`, sorted and without duplicates. It
   * includes this host if the name leads to it. Hosts that do not respond or
   * that fail the handshake are left out.
   * @throws {RaftError} `unreachable` if no host was found. The message says why.
   * `stopped` if the transport is not running.
   * @throws {RangeError} If `name` is malformed.
   */
  resolve?(
    name: string,
    onLeftOut?: (reasons: string) => void,
  ): Promise<readonly string[]>;
  /**
   * Queues one frame for the host at `address`, and connects to it if
   * necessary. The envelopes must not be changed afterwards.
   *
   * The host sends an empty list to probe whether the peer is reachable.
   *
   * @returns `true` if the frame was queued, `false` if it was dropped. The
   * envelopes with `isOrdered` in a dropped frame never arrive. Its other
   * envelopes may still arrive.
   */
  send(address: string, envelopes: readonly Envelope[]): boolean;
  /**
   * Sends a snapshot on a separate channel. Resolves when the receiver has
   * installed it.
   */
  sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void>;
  /** Closes all connections and stops listening. Idempotent. */
  close(): Promise<void>;
}
