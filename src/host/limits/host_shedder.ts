/**
 * Admission control for calls that are scattered over many groups. Such calls
 * can overload a host although no single group has a queue. More calls to a
 * group that is already busy share its batches and cost little, so the host's
 * queue counts groups instead of calls.
 *
 * @module
 */
import type { ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import type { Clock } from "../../util/clock.ts";
import type { RawNode } from "../../core/raw_node.ts";
import { LoadShedder } from "./load_shedder.ts";

/**
 * The host sheds calls only while at least this many groups are waiting. A few
 * slow groups do not mean that the host is overloaded, and must not affect
 * other groups.
 */
const MIN_WAITING_GROUPS = 16;

/**
 * The queue of groups with waiting calls. A host has one for writes and one for
 * reads.
 */
export class HostShedder extends LoadShedder {
  readonly tickets: Map<MemberShedder, number>;

  constructor(clock: Pick<Clock, "now">) {
    const tickets = new Map<MemberShedder, number>();
    super(clock, Infinity, () => tickets.size);
    this.tickets = tickets;
  }

  override sample(now: number): void {
    for (const member of this.tickets.keys()) {
      if (!member.waitsForHost) member.leaveHost();
    }
    // The throughput of a few slow groups says nothing about the host's capacity.
    if (this.tickets.size >= MIN_WAITING_GROUPS || this.isStanding) {
      super.sample(now);
    } else this.reset();
  }
}

/**
 * The load shedder of one member. It joins the host's queue when a call
 * arrives, and leaves it as soon as any call has been served.
 */
export class MemberShedder extends LoadShedder {
  readonly #host: HostShedder;
  readonly #core: Pick<RawNode, "leader">;
  /** True from a call's timeout until the group makes progress again. */
  #isStuck = false;

  constructor(
    host: HostShedder,
    core: Pick<RawNode, "leader">,
    clock: Pick<Clock, "now">,
    timeoutMs: number,
    countWaiting: () => number,
  ) {
    super(clock, timeoutMs, countWaiting);
    this.#host = host;
    this.#core = core;
  }

  /**
   * False if the calls wait for a quorum or a hung machine. Such groups would look
   * like a queue that never moves, and the host would refuse all healthy ones.
   */
  get waitsForHost(): boolean {
    return this.#core.leader !== null && !this.#isStuck &&
      this.countWaiting() > 0;
  }

  override check(
    deadline: number,
    action: string,
    outcome?: ProposalOutcome,
  ): RaftError | null {
    const refusal = super.check(deadline, action, outcome);
    const { tickets } = this.#host;
    if (tickets.size < MIN_WAITING_GROUPS || tickets.has(this)) return refusal;
    return refusal ??
      this.#host.check(deadline, `${action} on this busy host`, outcome);
  }

  override admit(deadline: number): number {
    const { tickets } = this.#host;
    if (!tickets.has(this)) {
      const latest = this.clock.now() + this.timeoutMs;
      tickets.set(this, this.#host.admit(Math.min(deadline, latest)));
    }
    return super.admit(deadline);
  }

  override served(ticket: number): void {
    super.served(ticket);
    this.#isStuck = false;
    const hostTicket = this.#host.tickets.get(this);
    if (hostTicket === undefined) return;
    this.leaveHost();
    this.#host.served(hostTicket);
  }

  override expired(): void {
    super.expired();
    this.#isStuck = true;
    this.#host.expired();
  }

  override progressed(): void {
    super.progressed();
    this.#isStuck = false;
    this.#host.progressed();
  }

  leaveHost(): void {
    this.#host.tickets.delete(this);
  }
}
