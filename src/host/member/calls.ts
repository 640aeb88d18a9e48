/**
 * All calls that one member has accepted and not yet settled.
 *
 * @module
 */
import {
  type ControlEntry,
  encodeControlEntry,
} from "../../rsm/control_entries.ts";
import { noop } from "../../util/tasks.ts";
import type { MemberContext } from "../context/context.ts";
import { Batches } from "../defined/batches.ts";
import { RemoteSessions } from "../defined/remote_sessions.ts";
import { EXEMPT } from "../limits/load_shedder.ts";
import { Memberships } from "../membership/memberships.ts";
import { Proposals } from "../writes/proposals.ts";
import { Reads } from "../reads/reads.ts";
import { OwnSessionLimits } from "../writes/session_limits.ts";
import { Transfers } from "../membership/transfers.ts";

export class Calls<R, Q, A> {
  readonly proposals: Proposals<R>;
  readonly batches: Batches<R>;
  readonly remote: RemoteSessions<R>;
  readonly sessionLimits: OwnSessionLimits;
  readonly reads: Reads<Q, A>;
  readonly transfers: Transfers;
  readonly memberships: Memberships;
  readonly #context: MemberContext;

  constructor(
    context: MemberContext<unknown, R, Q, A>,
    isReady: () => boolean,
  ) {
    this.#context = context;
    this.proposals = new Proposals(context);
    this.reads = new Reads(context, this.proposals);
    this.sessionLimits = new OwnSessionLimits(context, this.proposals);
    const { proposals, reads, sessionLimits } = this;
    const parts = { isReady, proposals, reads, sessionLimits };
    this.batches = new Batches(context, parts);
    this.remote = new RemoteSessions(context, parts);
    this.transfers = new Transfers(context);
    this.memberships = new Memberships(context, this.proposals);
  }

  get pendingWriteCount(): number {
    return this.proposals.pendingCount + this.batches.pendingCount +
      this.remote.pendingCount;
  }

  get pendingCount(): number {
    return this.pendingWriteCount + this.reads.pendingCount +
      this.transfers.pendingCount + this.memberships.pendingCount;
  }

  /** Fire and forget: the entry may be lost. */
  proposeControlEntry(entry: ControlEntry): void {
    const { clock, isStopped, settings } = this.#context;
    // The member may have stopped earlier in this turn.
    if (isStopped) return;
    const deadline = clock.now() + settings.timeoutMs;
    const wait = { deadline, forward: true, signal: undefined, ticket: EXEMPT };
    this.proposals.add(encodeControlEntry(entry), wait).catch(noop);
    this.#context.wake();
  }

  /** Continues or settles the calls that depend on who leads. */
  leaderChanged(): void {
    this.proposals.unblock();
    this.proposals.room.shedder.reset();
    this.reads.leaderChanged();
    this.transfers.leaderChanged();
    this.memberships.leaderChanged();
  }

  /** Retries unanswered requests, and rejects calls after their deadline. */
  tick(now: number): void {
    this.proposals.unblock();
    this.batches.expire(now);
    this.remote.expire(now);
    this.proposals.expire(now);
    this.proposals.room.shedder.sample(now);
    this.reads.tick(now);
    this.transfers.tick(now);
    this.memberships.tick(now);
  }

  /** Rejects all calls because the member is stopping. */
  rejectAll(): void {
    this.batches.stop();
    this.remote.stop();
    this.proposals.stop();
    this.reads.stop();
    this.transfers.stop();
    this.memberships.stop();
  }
}
