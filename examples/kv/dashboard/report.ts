/**
 * What a member reports about itself. The dashboards of all members show it.
 *
 * @module
 */
import type { Explanation, GroupEvent, GroupStatus } from "@balsa/raft";
import type { KvGroup } from "../http/store.ts";

/** Number of events that a member remembers, and that a dashboard shows. */
export const MAX_EVENTS = 100;
/**
 * A transfer without progress for this time has failed. Usually, there is an
 * event each second.
 */
const STALLED_MS = 10_000;
/**
 * Length of a time slot. A report contains the sum of the requests in each
 * slot.
 */
export const SLOT_MS = 2_000;
/** Number of time slots in a report. Together, they cover two minutes. */
export const SLOTS = 60;
/** Status of a response if the store is full. */
const STORE_FULL = 507;

/** The requests of one kind that ended in a time slot. */
export interface Slot {
  /** Requests that did not fail. */
  count: number;
  /** Duration of these requests together, in milliseconds. */
  totalMs: number;
  /** Requests that failed because of the cluster. */
  failed: number;
}

/** Counts the requests of one kind. */
class Traffic {
  /** The slots with requests, by their numbers. */
  readonly #slots = new Map<number, Slot>();

  /** Counts a request that took `ms` and ended at the time `now`. */
  add(status: number, ms: number, now: number = performance.now()): void {
    // A full store is not a failure of the cluster. The page shows it separately.
    if (status === STORE_FULL) return;
    const number = slotAt(now);
    let slot = this.#slots.get(number);
    if (slot === undefined) {
      slot = { count: 0, totalMs: 0, failed: 0 };
      this.#slots.set(number, slot);
      for (const old of this.#slots.keys()) {
        if (old < number - SLOTS) this.#slots.delete(old);
      }
    }
    if (status >= 500) slot.failed += 1;
    else {
      slot.count += 1;
      slot.totalMs += ms;
    }
  }

  /** Returns the latest complete slots, oldest first; `null` without requests. */
  latest(): (Slot | null)[] {
    const first = slotAt(performance.now()) - SLOTS;
    return Array.from(
      { length: SLOTS },
      (_, i) => this.#slots.get(first + i) ?? null,
    );
  }
}

function slotAt(time: number): number {
  return Math.floor(time / SLOT_MS);
}

/** A snapshot that a member takes, sends, receives or restores. */
type Transfer = Pick<
  Extract<GroupEvent, { readonly type: "snapshotProgress" }>,
  "kind" | "id" | "bytes" | "total"
>;

/** An event in words. */
export interface EventLine {
  /** Time by the clock of the member, in milliseconds since 1970. */
  readonly at: number;
  /** The member that reports the event. */
  readonly id: number;
  readonly text: string;
}

/** The state of one member. */
export interface Report extends
  Pick<
    GroupStatus,
    | "id"
    | "role"
    | "term"
    | "leader"
    | "commitIndex"
    | "lastIndex"
    | "snapshotBytes"
    | "members"
  >,
  Explanation {
  /** Version of this interface. Members ignore reports of other versions. */
  readonly format: 3;
  /** Time by the clock of the member, in milliseconds since 1970. */
  readonly at: number;
  /** Why the member has stopped, or `null` while it runs. */
  readonly stopped: string | null;
  /** Why the last snapshot of a group failed, or `null`. */
  readonly snapshotProblem: string | null;
  /** The first group in which the member is not ready, and the reasons. */
  readonly unready:
    | { readonly group: number; readonly reasons: readonly string[] }
    | null;
  readonly reads: readonly (Slot | null)[];
  readonly writes: readonly (Slot | null)[];
  readonly transfers: readonly Transfer[];
  readonly events: readonly EventLine[];
}

/** Collects what the reports of a member contain. */
export class Reporter {
  readonly reads: Traffic = new Traffic();
  readonly writes: Traffic = new Traffic();
  readonly #events: EventLine[] = [];
  readonly #transfers = new Map<string, Transfer & { readonly at: number }>();
  /** The last text for each type of event. */
  readonly #last = new Map<string, string>();
  /** The members to which this member has a connection. */
  readonly #connected = new Set<number>();

  /** Describes the current state of the member, and problems of all `groups`. */
  report(group: KvGroup, groups: readonly KvGroup[]): Omit<Report, "unready"> {
    const { commitIndex, lastIndex, leader, members, stopped, ...status } =
      group.status();
    const { id, role, snapshotBytes, term } = status;
    const { reasons, serving } = group.explain();
    const [problem = null] = groups.flatMap((one) =>
      one.status().snapshotProblem ?? []
    );
    const now = performance.now();
    return {
      format: 3,
      ...{ id, role, term, leader, commitIndex, lastIndex, snapshotBytes },
      ...{ members, serving },
      reasons: reasons.map(withoutFolders),
      stopped: stopped === null ? null : withoutFolders(stopped.message),
      snapshotProblem: problem === null ? null : withoutFolders(problem),
      at: Date.now(),
      reads: this.reads.latest(),
      writes: this.writes.latest(),
      transfers: [...this.#transfers.values()]
        .filter(({ at }) => now - at < STALLED_MS),
      events: this.#events,
    };
  }

  /** Remembers the events of a group until the group stops. */
  async follow(group: KvGroup): Promise<void> {
    const { id } = group;
    this.#add(id, "start", `Member ${id} started`);
    for await (const event of group.events()) {
      const text = this.#describe(event, `Member ${id}`);
      if (text !== undefined) this.#add(id, event.type, withoutFolders(text));
    }
  }

  /** Adds a line, unless the last event of this type had the same text. */
  #add(id: number, type: string, text: string): void {
    if (this.#last.get(type) === text) return;
    this.#last.set(type, text);
    this.#events.push({ at: Date.now(), id, text });
    if (this.#events.length > MAX_EVENTS) this.#events.shift();
  }

  /** Returns `undefined` for an event that is not useful to most readers. */
  #describe(event: GroupEvent, me: string): string | undefined {
    switch (event.type) {
      case "leader":
        // Each member starts without a leader.
        if (event.leader === null) {
          return this.#last.has("leader") ? `${me} has no leader` : undefined;
        }
        return `Member ${event.leader} is the leader of term ${event.term}`;
      case "membership":
        return `The voters are ${event.conf.voters.join(", ")}`;
      case "peer": {
        const { id, reason, state } = event;
        if (state === "connected") {
          this.#connected.add(id);
          // The next outage may have the same text, but it is a new one.
          this.#last.delete(event.type);
        } else if (this.#connected.delete(id)) {
          return `Problem: ${me} cannot reach member ${id}: ${reason}`;
        }
        return undefined;
      }
      case "ready":
        return `${me} has caught up`;
      case "snapshot":
        this.#last.delete("snapshotProblem");
        return `${me} has ${event.kind} a snapshot at entry ${event.index}`;
      case "snapshotProblem":
        // The reason can contain the name of the file, which is always new.
        if (this.#last.has(event.type)) return undefined;
        return `Problem: ${me} has no new snapshot: ${event.reason}`;
      case "snapshotProgress": {
        const { bytes, kind, id, total } = event;
        const transfer = { kind, id, bytes, total, at: performance.now() };
        if (bytes === total) this.#transfers.delete(`${kind} ${id}`);
        else this.#transfers.set(`${kind} ${id}`, transfer);
        return undefined;
      }
      case "stopped":
        return `Problem: ${me} stopped: ${event.reason.message}`;
      default:
        return undefined;
    }
  }
}

/**
 * Removes the folders from the names of files in a message. Clients may see the
 * dashboard, but not where the server stores its data.
 */
export function withoutFolders(message: string): string {
  return message.replace(/[^\s"']*\/(?=[^\s"'/])/g, "");
}
