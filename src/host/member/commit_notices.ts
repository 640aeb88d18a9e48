/**
 * Delays messages that only tell followers the commit index.
 *
 * @module
 */
import type { AppendEntries, Message } from "../../core/message.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

/** A small fraction of a tick, so that followers barely notice the delay. */
const HOLD_MS = 1;

/**
 * Holds back empty appends, since the next append carries the commit index
 * anyway. This halves the messages for a single client's writes.
 */
export class CommitNotices {
  readonly #context: MemberContext;
  /** The newest held message for each follower. */
  readonly #held = new Map<MemberId, AppendEntries>();
  /**
   * The last index that each follower has forwarded. Its clients are waiting
   * for that commit, so its appends are not held back.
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
    // The timer may date from an earlier message, so wait out the remainder.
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
