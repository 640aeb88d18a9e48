/**
 * Delays messages that only tell followers the commit index.
 *
 * @module
 */
import type { AppendEntries, Message } from "../../core/message.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

/**
 * Milliseconds for which an append without entries is held back. This delays
 * the commit index on followers by only a small part of a tick.
 */
const HOLD_MS = 1;

/**
 * Holds back appends without entries. They only tell followers the commit
 * index, and the next append contains it too. If they were sent immediately,
 * the leader would send twice as many messages for the writes of a single
 * client.
 */
export class CommitNotices {
  readonly #context: MemberContext;
  /** The newest held message for each follower. */
  readonly #held = new Map<MemberId, AppendEntries>();
  /**
   * Index of the last entry that each follower has forwarded to this leader.
   * Clients of the follower wait for the commit of this entry. So the append
   * that reports the commit is not held back.
   */
  readonly #awaited = new Map<MemberId, LogIndex>();
  /** Time since which at least one message is held. */
  #heldSinceMs = 0;
  /** The timer that sends the held messages, or `null` if it is not running. */
  #timer: number | null = null;

  constructor(context: MemberContext) {
    this.#context = context;
  }

  /**
   * Called when the core has handled a message. `lastIndex` is the new end of
   * the log.
   */
  stepped(message: Message, lastIndex: LogIndex): void {
    if (message.type === "propose") this.#awaited.set(message.from, lastIndex);
  }

  /**
   * Returns true if the message is held back. It is sent later, unless a newer
   * message replaces it.
   */
  hold(message: Message): boolean {
    if (message.type !== "appendEntries") return false;
    const { commitIndex, entries, to } = message;
    this.#held.delete(to);
    const awaited = this.#awaited.get(to);
    if (awaited !== undefined) {
      if (awaited <= commitIndex) this.#awaited.delete(to);
      return false;
    }
    if (entries.length > 0) return false;
    if (this.#held.size === 0) this.#heldSinceMs = this.#context.clock.now();
    this.#held.set(to, message);
    this.#timer ??= this.#startTimer(HOLD_MS);
    return true;
  }

  /** Discards all held messages. */
  stop(): void {
    this.#held.clear();
    if (this.#timer !== null) this.#context.clock.clearTimer(this.#timer);
    this.#timer = null;
  }

  #startTimer(delayMs: number): number {
    return this.#context.clock.setTimer(() => this.#release(), delayMs);
  }

  #release(): void {
    this.#timer = null;
    if (this.#held.size === 0) return;
    // An earlier message may have started the timer. Wait for the rest of the
    // time, because the next append may still come.
    const leftMs = this.#heldSinceMs + HOLD_MS - this.#context.clock.now();
    if (leftMs > 0) {
      this.#timer = this.#startTimer(leftMs);
      return;
    }
    this.#context.inTurn(() => {
      for (const message of this.#held.values()) this.#context.send(message);
      this.#held.clear();
    });
  }
}
