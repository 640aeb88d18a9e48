/**
 * Passes the proposals that other members have forwarded to the core, through
 * the executor or the machine's schema.
 *
 * @module
 */
import type { Message, Propose } from "../../core/message.ts";
import type { MemberContext } from "../context/context.ts";
import type { Share } from "../limits/shared_limits.ts";
import type { ProposalRoom } from "./proposal_room.ts";

/**
 * Holds forwarded commands until the leader can execute or validate them. A refusal
 * would delay them until the sender's next tick, although the wait usually takes
 * only a turn or one commit.
 */
export class ForwardedProposals {
  readonly #context: MemberContext;
  readonly #room: ProposalRoom;
  readonly #share: Share;
  readonly #step: (message: Message) => void;
  /** Oldest first. */
  #held: Propose[] = [];
  #count = 0;
  #bytes = 0;

  /** @param step Passes a message to the core. */
  constructor(
    context: MemberContext,
    room: ProposalRoom,
    step: (message: Message) => void,
  ) {
    this.#context = context;
    this.#step = step;
    this.#room = room;
    this.#share = context.share("forwarded", {
      ownLimit: context.settings.maxPendingBytes,
      measure: () => this.#bytes,
    });
  }

  get isEmpty(): boolean {
    return this.#held.length === 0;
  }

  /** True if {@linkcode flush} has something to do. */
  get canFlush(): boolean {
    return this.#held.length > 0 && !this.#context.executor.isWaiting;
  }

  /** Takes a proposal that the message gate has admitted. */
  receive(message: Propose): void {
    const { core, settings } = this.#context;
    if (core.role !== "leader" || message.change !== null) {
      return this.#step(message);
    }
    const bytes = commandBytes(message);
    const isFull = this.#count >= settings.maxPendingCount ||
      this.#bytes >= settings.maxPendingBytes || !this.#share.admits(bytes) ||
      !this.#room.mayAppend(bytes);
    if (isFull) return this.#refuse(message);
    this.#held.push(message);
    this.#context.mayHaveCalls = true;
    this.#count += message.commands.length;
    this.#bytes += bytes;
  }

  /** Submits held proposals in order, while the executor and the budget allow. */
  flush(): void {
    const { engine: { budget }, executor } = this.#context;
    while (this.canFlush && budget.admit(this)) {
      const [message] = this.#held;
      const wasPaused = executor.isPaused;
      if (message === undefined || !this.#submit(message)) return;
      this.#held.shift();
      this.#count -= message.commands.length;
      this.#bytes -= commandBytes(message);
      // Yield to the leader's own requests, which the pause has blocked.
      if (wasPaused) return;
    }
  }

  /** Frees the held proposals when the member stops. */
  stop(): void {
    this.#held = [];
  }

  /** Returns false if the proposal is only partly executed. */
  #submit(message: Propose): boolean {
    const { core, executor, runner } = this.#context;
    const step = (commands: readonly Uint8Array[]) =>
      this.#step({ ...message, commands });
    // The core refuses a proposal for another term, and executing it first
    // would invalidate the fork.
    const isRefused = core.role !== "leader" ||
      (message.leaderTerm ?? core.term) !== core.term;
    if (isRefused) step(message.commands);
    else if (!executor.isActive) step(runner.codec.screen(message.commands));
    // The sender expects its commands at consecutive indexes.
    else return executor.submitAll(message.commands, step);
    return true;
  }

  #refuse({ from, requestId }: Propose): void {
    if (requestId === 0) return;
    this.#context.send({
      type: "proposeResponse",
      from: this.#context.id,
      to: from,
      term: 0,
      requestId,
      dropped: "uncommittedLimit",
      index: 0,
      entryTerm: 0,
    });
  }
}

function commandBytes({ commands }: Propose): number {
  return commands.reduce((sum, { length }) => sum + length, 0);
}
