/**
 * Passes the proposals that other members have forwarded to the core, through
 * the executor or the machine's schema.
 *
 * @module
 */
import type { Message, Propose } from "../../core/message.ts";
import type { MemberContext } from "../context/context.ts";

/**
 * Holds forwarded commands while the leader cannot execute them. A refusal would
 * delay them until the sender's next tick, although the wait usually takes only
 * one commit.
 */
export class ForwardedProposals {
  readonly #context: MemberContext;
  readonly #step: (message: Message) => void;
  /** Oldest first. */
  #held: Propose[] = [];
  #count = 0;
  #bytes = 0;

  /** @param step Passes a message to the core. */
  constructor(context: MemberContext, step: (message: Message) => void) {
    this.#context = context;
    this.#step = step;
  }

  /** True if {@linkcode flush} has something to do. */
  get canFlush(): boolean {
    return this.#held.length > 0 && !this.#context.executor.isWaiting;
  }

  /** Takes a proposal that the message gate has admitted. */
  receive(message: Propose): void {
    const { core, executor, runner, settings } = this.#context;
    if (core.role !== "leader" || message.change !== null) {
      return this.#step(message);
    }
    if (!executor.isActive) {
      const commands = runner.screen(message.commands);
      return this.#step({ ...message, commands });
    }
    const isFull = this.#count >= settings.maxPendingCount ||
      this.#bytes >= settings.maxPendingBytes;
    if (isFull) return this.#refuse(message);
    this.#held.push(message);
    this.#count += message.commands.length;
    this.#bytes += commandBytes(message);
    this.flush();
  }

  /** Submits held proposals in order, while the executor accepts them. */
  flush(): void {
    const { core, executor } = this.#context;
    while (this.canFlush) {
      const [message] = this.#held;
      if (message === undefined) return;
      // The core refuses a proposal for another term, and executing it first
      // would invalidate the fork.
      if ((message.leaderTerm ?? core.term) !== core.term) this.#step(message);
      else {
        // The sender expects its commands at consecutive indexes.
        const isDone = executor.submitAll(
          message.commands,
          (commands) => this.#step({ ...message, commands }),
        );
        if (!isDone) return;
      }
      this.#held.shift();
      this.#count -= message.commands.length;
      this.#bytes -= commandBytes(message);
    }
  }

  /** Frees the held proposals when the member stops. */
  stop(): void {
    this.#held = [];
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
