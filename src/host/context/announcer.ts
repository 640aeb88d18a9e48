/**
 * Decides which changes of a member are announced to subscribers.
 *
 * @module
 */
import type { RaftError } from "../../contracts/errors.ts";
import type { GroupEvent, StopReason } from "../../contracts/status.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type {
  ConfState,
  Entry,
  LogIndex,
  MemberId,
  Role,
  SnapshotMeta,
  Term,
} from "../../core/types.ts";
import { EventStream } from "../reports/event_stream.ts";

/** The event that reports the progress of a snapshot. */
export type SnapshotProgress = Extract<
  GroupEvent,
  { readonly type: "snapshotProgress" }
>;

/**
 * Announces every change of a member's role, leader, membership and snapshots
 * once, and remembers what it has announced.
 */
export class Announcer {
  readonly events: EventStream<GroupEvent>;
  readonly #core: RawNode;
  // The last announced values of this and the next four fields.
  #role: Role;
  #leader: MemberId | null;
  #term: Term;
  #conf: ConfState;
  #confIndex: LogIndex;
  /** The last term in which this member was announced as leading. */
  #leadingTerm: Term = 0;
  #isReady = false;
  #stopped: StopReason | null = null;
  #snapshotProblem: string | null = null;
  #snapshotProgress: SnapshotProgress | null = null;

  constructor(core: RawNode) {
    this.#core = core;
    this.#role = core.role;
    this.#leader = core.liveLeader;
    this.#term = core.term;
    this.#conf = core.conf;
    this.#confIndex = core.appliedIndex;
    this.events = new EventStream(() => this.#current(), isLeadership);
  }

  /** Why the member stopped, or `null` while it runs. */
  get stopped(): StopReason | null {
    return this.#stopped;
  }

  /**
   * Announces the role and the leader if they have changed. In a new term,
   * announces a leader again even if it is the same member, because it may have
   * lost and regained the leadership between two calls.
   *
   * @returns True if the role or the leader was announced.
   */
  announceLeadership(): boolean {
    if (this.isCurrent) return false;
    const { role, liveLeader: leader, term } = this.#core;
    const newTerm = term !== this.#term;
    const roleChanged = role !== this.#role || (newTerm && role !== "follower");
    const leaderChanged = leader !== this.#leader ||
      (newTerm && leader !== null);
    this.#role = role;
    this.#leader = leader;
    this.#term = term;
    if (roleChanged) this.events.emit({ type: "role", role, term });
    if (leaderChanged) this.events.emit({ type: "leader", leader, term });
    return roleChanged || leaderChanged;
  }

  /** False if {@linkcode announceLeadership} has something to do. */
  get isCurrent(): boolean {
    const { role, liveLeader, term } = this.#core;
    return role === this.#role && liveLeader === this.#leader &&
      term === this.#term;
  }

  /** Announces that this leader has applied the first entry of its own term. */
  applied(last: Entry): void {
    const { role, term } = this.#core;
    if (role !== "leader" || last.term !== term) return;
    if (this.#leadingTerm === term) return;
    this.#leadingTerm = term;
    this.events.emit({ type: "leading", term });
  }

  get isReady(): boolean {
    return this.#isReady;
  }

  /** Announces that the member has caught up for the first time. */
  caughtUp(): void {
    this.#isReady = true;
    this.events.emit({ type: "ready" });
  }

  /** Announces a configuration that took effect. */
  membership(conf: ConfState, index: LogIndex): void {
    this.#conf = conf;
    this.#confIndex = index;
    this.events.emit({ type: "membership", conf, index });
  }

  /**
   * Announces the configuration of a restored snapshot, unless it was the last
   * one announced.
   */
  restored(conf: ConfState, index: LogIndex): void {
    if (JSON.stringify(conf) === JSON.stringify(this.#conf)) return;
    this.membership(conf, index);
  }

  /** Why the last snapshot failed, or `null` if it succeeded. */
  get snapshotProblem(): string | null {
    return this.#snapshotProblem;
  }

  /** The latest progress event, or `null` if there was none. */
  get snapshotProgress(): SnapshotProgress | null {
    return this.#snapshotProgress;
  }

  /** Unlike the other announcements, this one may happen outside of turns. */
  snapshotProgressed(progress: SnapshotProgress): void {
    this.#snapshotProgress = progress;
    this.events.emit(progress);
  }

  /**
   * Announces a durable snapshot that this member has `taken`, or has received
   * and `installed`. The machine has already restored a received one (H75).
   */
  snapshotStored(
    { index, term }: SnapshotMeta,
    kind: "taken" | "installed",
  ): void {
    this.#snapshotProblem = null;
    this.events.emit({ type: "snapshot", index, term, kind });
  }

  /** Announces that a snapshot could not be taken, stored or read. */
  snapshotFailed(index: LogIndex, error: RaftError): void {
    const { cause, code, message: reason } = error;
    const type = "snapshotProblem";
    this.#snapshotProblem = reason;
    this.events.emit({ type, index, code, reason, cause });
  }

  /** Announces that the member stopped. This is the last event. */
  stop(reason: StopReason): void {
    this.#stopped = reason;
    this.events.end({ type: "stopped", reason });
  }

  #current(): readonly GroupEvent[] {
    const term = this.#term;
    const events: GroupEvent[] = [
      { type: "role", role: this.#role, term },
      { type: "leader", leader: this.#leader, term },
    ];
    const isLeading = this.#role === "leader" && this.#leadingTerm === term;
    if (isLeading && this.#stopped === null) {
      events.push({ type: "leading", term });
    }
    events.push({
      type: "membership",
      conf: this.#conf,
      index: this.#confIndex,
    });
    if (this.#isReady) events.push({ type: "ready" });
    if (this.#stopped !== null) {
      events.push({ type: "stopped", reason: this.#stopped });
    }
    return events;
  }
}

/** Leadership events are never dropped, which is safe because they are rare. */
export function isLeadership({ type }: GroupEvent): boolean {
  return type === "role" || type === "leader" || type === "leading";
}
