/**
 * The host's event loop. Each turn delivers messages and ticks to the members,
 * flushes their messages and writes in one batch, and then applies committed
 * entries.
 *
 * @module
 */
import { isForMember } from "../../contracts/envelopes.ts";
import type { Envelope } from "../../contracts/transport.ts";
import type { Message } from "../../core/message.ts";
import type { GroupId } from "../../core/types.ts";
import type { Clock } from "../../util/clock.ts";
import type { HostLimits } from "../limits/host_limits.ts";
import type { TurnBudget } from "../limits/turn_budget.ts";
import type { HostEvents } from "../reports/host_events.ts";
import { AbsenceProbes } from "./absence_probes.ts";
import type { HostRequests } from "./host_requests.ts";
import type { Participant } from "./participant.ts";
import type { PeerConnections, Sender } from "./peer_connections.ts";
import type { Ticks } from "./ticks.ts";

/**
 * A turn stops applying after it has settled this many calls. Their
 * continuations, such as writing responses, can take much longer than the
 * entries, and would hold up new requests.
 *
 * The limit rises to the number of members active in the turn. Otherwise, one
 * call to each of N groups would take N / 64 turns, each with O(N) heartbeats.
 */
export const MAX_SETTLED_PER_TURN = 64;

/** What the turns borrow from their host. */
interface TurnHost {
  readonly clock: Clock;
  readonly budget: TurnBudget;
  readonly ticks: Ticks;
  readonly connections: PeerConnections;
  readonly limits: Pick<HostLimits, "reclaim">;
  readonly events: Pick<HostEvents, "ignored">;
  readonly requests: Pick<HostRequests, "receive">;
  readonly outbox: { flush(): void };
  readonly pipeline: { flush(): void };
}

/** Messages that arrived together and wait for the next turn. */
interface InboundFrame {
  readonly sender: Sender;
  readonly envelopes: readonly Envelope[];
}

export class TurnLoop {
  readonly #members = new Map<GroupId, Participant>();
  /** All running members. */
  readonly members: ReadonlyMap<GroupId, Participant> = this.#members;
  /** Set by the simulator, which checks that no member has missed a mark. */
  onUnmarkedWork: ((group: GroupId, work: string) => void) | undefined;
  readonly #host: TurnHost;
  readonly #onWork: ((group: GroupId) => void) | undefined;
  readonly #probes: AbsenceProbes;
  /** Messages that arrived since the last turn. */
  #inbox: InboundFrame[] = [];
  /** Members with writes that have become durable since the last turn. */
  #written: Participant[] = [];
  /** Members to process in the next turn. Their `marked` is true. */
  #marked: Participant[] = [];
  /**
   * Members whose `applying` is true, in the order in which they apply slices.
   */
  #applying: Participant[] = [];
  /** Reads and writes that were settled since a turn last began to apply. */
  #settledCount = 0;
  /** Members that have worked in this turn, and needed no `collect`. */
  #skippedCount = 0;
  #count = 0;
  /** True if other work has used up the budget while entries were waiting. */
  #isApplyOverdue = false;
  #isScheduled = false;
  #isClosed = false;

  /** @param onWork Called before a member works in a turn. */
  constructor(host: TurnHost, onWork?: (group: GroupId) => void) {
    this.#host = host;
    this.#onWork = onWork;
    this.#probes = new AbsenceProbes(host.clock, host.connections);
  }

  /** Number of turns so far. */
  get count(): number {
    return this.#count;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  add(member: Participant): void {
    this.#members.set(member.group, member);
    this.wake(member);
  }

  delete(member: Participant): void {
    this.#members.delete(member.group);
    this.#probes.delete(member);
    this.#host.ticks.delete(member);
  }

  /** Requests a turn that calls the member's `collect`. */
  wake(member: Participant): void {
    this.#mark(member);
    this.request();
  }

  /** Requests a turn that calls the member's `acknowledge`. */
  wakeAfterWrite(member: Participant): void {
    this.#written.push(member);
    this.request();
  }

  /** Requests a turn that delivers these messages. */
  enqueue(frame: InboundFrame): void {
    this.#inbox.push(frame);
    this.request();
  }

  request(): void {
    const { budget, clock } = this.#host;
    if (this.#isScheduled || this.#isClosed || budget.isCoolingDown) return;
    this.#isScheduled = true;
    clock.schedule(() => this.#turn());
  }

  /** Counts a call toward {@linkcode MAX_SETTLED_PER_TURN}. */
  countSettled(): void {
    this.#settledCount++;
  }

  /** Tells a worker thread of a change outside of turns. */
  reportChange({ group }: Participant): void {
    this.#onWork?.(group);
  }

  /** Returns the messages of a dropped frame to their senders. */
  undelivered(envelopes: readonly Envelope[]): void {
    for (const { group, message } of envelopes) {
      const member = this.#members.get(group);
      if (member === undefined || message.type === "host") continue;
      try {
        member.undelivered(message);
      } catch (error) {
        member.fail(error);
      }
      this.wake(member);
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#probes.close();
    this.#inbox = [];
    this.#written = [];
  }

  #turn(): void {
    this.#isScheduled = false;
    if (this.#isClosed) return;
    this.#count++;
    this.#skippedCount = 0;
    const { budget, clock, limits, outbox, pipeline, ticks } = this.#host;
    const now = clock.now();
    budget.startTurn(now, ticks.isTicking);
    limits.reclaim();
    // Messages come first, so that a late tick does not mistake unread messages
    // for silence (H116).
    this.#deliver(now);
    if (ticks.run(now, this.#tick)) this.request();
    this.#acknowledge(now);
    const activeCount = this.#marked.length + this.#skippedCount;
    const maxSettled = Math.max(MAX_SETTLED_PER_TURN, activeCount);
    // Each group has its own budget queue for new commands, but all groups share
    // one queue for applying. If that queue has missed a turn, it goes first.
    // Otherwise, new commands would use up the budget and few would finish.
    const appliesFirst = this.#isApplyOverdue && ticks.isCrowded;
    if (appliesFirst) {
      budget.prefer(this);
      this.#apply(now, maxSettled);
    }
    this.#collect(now);
    outbox.flush();
    pipeline.flush();
    const wasAdmitted = this.#apply(now, maxSettled);
    if (!budget.isCoolingDown) {
      this.#isApplyOverdue = !appliesFirst && !wasAdmitted;
    }
    budget.endTurn();
    if (this.onUnmarkedWork === undefined) return;
    for (const member of this.#members.values()) this.#check(member, "turn");
  }

  #check(member: Participant, after: "skip" | "turn"): void {
    if (this.onUnmarkedWork === undefined || member.marked) return;
    const work = member.findUnmarkedWork(after === "skip");
    if (work !== undefined) this.onUnmarkedWork(member.group, work);
  }

  #deliver(now: number): void {
    if (this.#inbox.length === 0) return;
    const frames = this.#inbox;
    this.#inbox = [];
    for (const { sender, envelopes } of frames) {
      for (const envelope of envelopes) {
        if (isForMember(envelope)) this.#receive(sender, envelope, now);
        else this.#host.requests.receive(sender.address, envelope);
      }
    }
  }

  #receive(sender: Sender, envelope: Envelope<Message>, now: number): void {
    const { events } = this.#host;
    const { group, message } = envelope;
    const member = this.#members.get(group);
    if (member === undefined) {
      return events.ignored(sender, group, message.from, "unknownGroup");
    }
    try {
      const ignored = member.receive(sender, envelope, now);
      if (ignored === null) this.#mark(member);
      else events.ignored(sender, group, message.from, ignored);
    } catch (error) {
      member.fail(error);
    }
  }

  readonly #tick = (member: Participant, now: number): void => {
    try {
      member.tick(now);
      this.#markIfNeeded(member, now);
    } catch (error) {
      member.fail(error);
    }
  };

  #acknowledge(now: number): void {
    if (this.#written.length === 0) return;
    const members = this.#written;
    this.#written = [];
    for (const member of members) {
      if (member.isStopped) continue;
      try {
        member.acknowledge();
        this.#markIfNeeded(member, now);
      } catch (error) {
        member.fail(error);
      }
    }
  }

  #markIfNeeded(member: Participant, now: number): void {
    if (member.marked || member.isStopped) return;
    if (!member.tryEndTurn(now)) return this.#mark(member);
    this.#check(member, "skip");
    this.#skippedCount++;
    this.#onWork?.(member.group);
  }

  /** Wakes a member. The current or the next turn then calls its `collect`. */
  #mark(member: Participant): void {
    if (this.#members.get(member.group) !== member) return;
    if (member.marked) return;
    this.#host.ticks.add(member);
    member.marked = true;
    this.#marked.push(member);
  }

  #collect(now: number): void {
    const members = this.#marked;
    this.#marked = [];
    for (const member of members) {
      member.marked = false;
      this.#onWork?.(member.group);
      if (member.isStopped) continue;
      try {
        member.collect(now);
        this.#planNext(member, now);
      } catch (error) {
        member.fail(error);
      }
    }
  }

  /**
   * Applies slices round-robin, until the turn's budget is spent or enough calls
   * are settled (H110).
   *
   * @returns False if the budget has refused even the first slice.
   */
  #apply(now: number, maxSettled: number): boolean {
    if (this.#applying.length === 0) return true;
    let next = 0;
    this.#settledCount = 0;
    while (next < this.#applying.length && this.#host.budget.admit(this)) {
      const member = this.#applying[next++];
      if (member === undefined) break;
      member.applying = false;
      this.#onWork?.(member.group);
      if (member.isStopped) continue;
      try {
        member.applySlice(now);
        this.#planNext(member, now);
      } catch (error) {
        member.fail(error);
      }
      if (this.#settledCount >= maxSettled) break;
    }
    this.#applying = this.#applying.slice(next);
    if (this.#applying.length > 0) this.request();
    return next > 0;
  }

  /** Schedules the slices, probes and ticks of a member that has just worked. */
  #planNext(member: Participant, now: number): void {
    if (member.isStopped) return;
    if (!member.applying && member.hasApplies) {
      member.applying = true;
      this.#applying.push(member);
    }
    this.#probes.track(member);
    this.#host.ticks.plan(member, now);
  }
}
