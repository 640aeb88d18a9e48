/**
 * What the engine needs from a member.
 *
 * @module
 */
import type { ProblemList } from "../../contracts/problem_list.ts";
import type { IgnoredReason } from "../../contracts/status.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
} from "../../contracts/transport.ts";
import type { Message } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import type { GroupPeers, Sender } from "./peer_connections.ts";

/** A `Member`, as the engine sees it. */
export interface Participant {
  readonly group: GroupId;
  readonly id: MemberId;
  readonly peers: GroupPeers;
  readonly problems: ProblemList;
  /** True if the next turn calls {@linkcode collect}. Set by `TurnLoop`. */
  marked: boolean;
  /** True if a turn will call {@linkcode applySlice}. Set by `TurnLoop`. */
  applying: boolean;
  /** Turns skip a stopped member, which may still be queued. */
  readonly isStopped: boolean;
  /**
   * The ticks that the member needs until a message or a call wakes it. The
   * `last` one is not urgent.
   */
  readonly ticksNeeded: "all" | "last" | "none";
  /**
   * Members that did not respond to this quiesced leader. While there are any,
   * the engine periodically calls {@linkcode checkAbsentMembers}.
   */
  readonly absent: readonly MemberId[];
  /** True if {@linkcode applySlice} has work to do. */
  readonly hasApplies: boolean;
  /**
   * Handles a message from another host.
   *
   * @returns The reason why the message was ignored, or `null`.
   */
  receive(
    sender: Sender,
    envelope: Envelope<Message>,
    now: number,
  ): IgnoredReason | null;
  /** Receives a snapshot outside of turns. Resolves when it is installed. */
  receiveSnapshot(sender: Sender, transfer: SnapshotTransfer): Promise<void>;
  tick(now: number): void;
  /** Tells the core about durable writes, and sends the messages that waited. */
  acknowledge(): void;
  /**
   * Called after {@linkcode tick} or {@linkcode acknowledge}. Returns false if
   * they have left work for {@linkcode collect}.
   */
  tryEndTurn(now: number): boolean;
  /** Wakes the group to find out which absent members respond again. */
  checkAbsentMembers(): void;
  /** Processes the output of the core. */
  collect(now: number): void;
  /** Applies one slice of committed entries, then answers reads. */
  applySlice(now: number): void;
  /**
   * For the simulator: names any work that no turn is going to do.
   *
   * @param wasSkipped True right after {@linkcode tryEndTurn} has succeeded.
   */
  findUnmarkedWork(wasSkipped: boolean): string | undefined;
  /** Called if a message from this member was not sent. */
  undelivered(message: Message): void;
  /** Called when the connection to the host at `address` changed. */
  peerState(address: string, state: PeerState): void;
  /**
   * Called when the host at `address` is connected, but responds late. Returns
   * true if that wakes the member.
   */
  peerLate(address: string): boolean;
  /**
   * Called if the process may have been suspended or its clock changed. The
   * member then no longer relies on its lease (H117).
   */
  clockJumped(): void;
  /** Stops the member because of an error that it cannot recover from. */
  fail(error: unknown): void;
}
