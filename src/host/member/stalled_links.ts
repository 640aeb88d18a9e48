/**
 * Finds the members that respond to this leader, but whose connections keep
 * breaking before their next entry arrives.
 *
 * @module
 */
import { LinkBreaks } from "../../contracts/link_breaks.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

export class StalledLinks {
  readonly #context: MemberContext;
  /** Created at the first break, which most members never see. */
  #breaks: LinkBreaks | undefined;

  constructor(context: MemberContext) {
    this.#context = context;
  }

  /** Must be called before the member is marked as unreachable. */
  connectionLost(id: MemberId, address: string, isDown: boolean): void {
    const index = isDown ? undefined : this.#awaitedIndex(address);
    if (index !== this.#breaks?.stuckAt(address)) this.#breaks?.clear(address);
    if (index === undefined || !this.#context.isAlive(id)) return;
    this.#breaks ??= new LinkBreaks("to", this.#context.clock);
    this.#breaks.add(address, index);
  }

  problems(): Problem[] {
    return this.#breaks?.problems((index, address) =>
      index === this.#awaitedIndex(address) ? "the next log entry" : null
    ) ?? [];
  }

  /** Returns the first entry that this leader still has to get to `address`. */
  #awaitedIndex(address: string): LogIndex | undefined {
    const { core, peers } = this.#context;
    if (core.leader !== core.id) return undefined;
    const { lastIndex, progress } = core.status();
    const peer = progress.find(({ id }) => id === peers.idAt(address));
    // Snapshots have their own connections, and their own problem.
    const awaits = peer !== undefined && peer.state !== "snapshot" &&
      !peer.lostLog && peer.matchIndex < lastIndex;
    return awaits ? peer.matchIndex + 1 : undefined;
  }
}
