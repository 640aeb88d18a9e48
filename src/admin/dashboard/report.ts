/**
 * What a member reports about itself. The dashboards of all members show it.
 *
 * @module
 */
import * as z from "zod";
import { formatStop } from "../../contracts/problem_list.ts";
import type { GroupEvent } from "../../contracts/status.ts";
import { accessOf, explainWithFields } from "../../host/access.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { type HostView, releaseProblem } from "../cluster/host_view.ts";
import { abbreviate } from "../../util/log.ts";
import { partsOf, phrase, type Words } from "../../util/phrase.ts";
import { SLOTS, type Traffic } from "./traffic.ts";

/** Number of events that a member remembers, and that a dashboard shows. */
export const MAX_EVENTS = 100;
/**
 * A transfer counts as failed after this long without progress, which is
 * normally reported every second.
 */
const STALLED_MS = 10_000;
/** A reason can quote user data, and travels in every report. */
const MAX_TEXT_LENGTH = 2_500;

const text = z.string();
const number = z.number();
const slots = z.array(
  z.object({ count: number, totalMs: number, failed: number }).nullable(),
).max(SLOTS);

/** The state of one member, which may run another release. */
export const reportSchema = z.object({
  id: number,
  term: number,
  leader: number.nullable(),
  /** The member's wall-clock time, in epoch milliseconds. */
  at: number,
  commitIndex: number,
  lastIndex: number,
  snapshotBytes: number,
  /** True if `stateBytes` and `maxStateBytes` cover all groups of the host. */
  isQuotaShared: z.boolean().optional(),
  stateBytes: number.nullable(),
  maxStateBytes: number.nullable(),
  serving: z.boolean(),
  reasons: z.array(text),
  /** Why the member has stopped, or `null` while it runs. */
  stopped: text.nullable(),
  /** See `HostView.describeProblems`. */
  problems: z.array(text),
  reads: slots,
  writes: slots,
  role: z.enum(["follower", "preCandidate", "candidate", "leader"]),
  members: z.array(z.object({
    id: number,
    address: text,
    clientAddress: text.nullable(),
    matchIndex: number.nullable(),
    lastContactMs: number.nullable(),
    lostLog: z.boolean(),
    lagging: z.boolean(),
    role: z.enum(["voter", "learner", "staging", "witness"]),
    state: z.enum(["probe", "replicate", "snapshot"]).nullable(),
  })),
  /** The version of the member's machine, if it has one. */
  version: number.optional(),
  /** True if the member's release cannot use the state of the `unready` group. */
  isIncompatible: z.boolean().optional(),
  /** The first group in which the member is not ready, and the reasons. */
  unready: z.object({
    group: number,
    name: text.optional(),
    reasons: z.array(text),
  }).nullable(),
  /** The snapshots that the member takes, sends, receives or restores. */
  transfers: z.array(z.object({
    kind: z.enum(["taking", "sending", "receiving", "restoring"]),
    id: number.nullable(),
    bytes: number,
    total: number.nullable(),
  })),
  /** Human-readable events, with the wall-clock time and id of this member. */
  events: z.array(z.object({ at: number, id: number, text })).max(MAX_EVENTS),
});
export type Report = z.infer<typeof reportSchema>;
export type EventLine = Report["events"][number];
type ReportedTransfer = Report["transfers"][number];

/** Collects a member's events and builds its reports. */
export class Reporter {
  readonly #view: HostView;
  readonly #traffic: Traffic;
  readonly #events: EventLine[] = [];
  readonly #transfers = new Map<
    string,
    ReportedTransfer & { readonly at: number }
  >();
  /** The last text for each type of event. */
  readonly #last = new Map<string, string>();
  /** The members to which this member has a connection. */
  readonly #connected = new Set<number>();

  constructor(view: HostView, traffic: Traffic) {
    this.#view = view;
    this.#traffic = traffic;
  }

  /** Describes the current state of the member, and problems of all groups. */
  report(group: AnyGroup): Report {
    const { commitIndex, lastIndex, leader, members, stopped, ...status } =
      group.status();
    const { id, role, snapshotBytes, term } = status;
    const usage = this.#view.usage();
    const { maxStateBytes, stateBytes } = usage ?? status;
    const { reasons, serving } = explainWithFields(group);
    // The members of a quiesced group send nothing, so a long silence is not a
    // failure, even just after the group has woken.
    const isAlive = (other: number) =>
      (role === "leader" || other === leader) &&
      accessOf(group)?.isAlive(other);
    const [unready] = this.#view.unready();
    const now = performance.now();
    return {
      id,
      role,
      term,
      leader,
      commitIndex,
      lastIndex,
      snapshotBytes,
      isQuotaShared: usage !== undefined,
      stateBytes,
      maxStateBytes,
      members: members.map((one) =>
        isAlive(one.id) ? { ...one, lastContactMs: 0 } : one
      ),
      serving,
      reasons: reasons.map(formatPublicly),
      stopped: stopped === null ? null : formatPublicly(formatStop(stopped)),
      problems: this.#view.describeProblems().map(formatPublicly),
      at: Date.now(),
      reads: this.#traffic.latest("read"),
      writes: this.#traffic.latest("write"),
      transfers: [...this.#transfers.values()]
        .filter(({ at }) => now - at < STALLED_MS),
      events: this.#events,
      version: status.versions?.own,
      isIncompatible: unready?.member
        ? releaseProblem(unready.member) !== null
        : false,
      unready: unready === undefined ? null : {
        group: unready.group,
        name: unready.selector,
        reasons: unready.member
          ? explainWithFields(unready.member).reasons.map(formatPublicly)
          : [],
      },
    };
  }

  /** Remembers the events of a group until the group stops. */
  async follow(group: Pick<AnyGroup, "events" | "id">): Promise<void> {
    const { id } = group;
    this.#add(id, "start", `Member ${id} started`);
    // Until it has caught up, a member replays old membership changes.
    let isReplaying = true;
    for await (const event of group.events()) {
      const { type } = event;
      if (type === "ready") isReplaying = false;
      const text = formatPublicly(this.#describe(event, `Member ${id}`) ?? "");
      if (isReplaying && type === "membership") this.#last.set(type, text);
      else if (text !== "") this.#add(id, type, text);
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
  #describe(event: GroupEvent, me: string): Words | undefined {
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
        const { id, state } = event;
        if (state === "connected") {
          this.#connected.add(id);
          // Report the next outage even if it has the same text.
          this.#last.delete(event.type);
        } else if (this.#connected.delete(id)) {
          return `Warning: ${me} cannot reach member ${id}`;
        }
        return undefined;
      }
      case "ready":
        return `${me} has caught up`;
      case "snapshot":
        this.#last.delete("snapshotProblem");
        return `${me} has ${event.kind} a snapshot at entry ${event.index}`;
      case "snapshotProblem":
        // The reason may name a file.
        return `Warning: ${me} has no new snapshot: ${event.code}`;
      case "snapshotProgress": {
        const { bytes, kind, id, total } = event;
        const transfer = { kind, id, bytes, total, at: performance.now() };
        if (bytes === total) this.#transfers.delete(`${kind} ${id}`);
        else this.#transfers.set(`${kind} ${id}`, transfer);
        return undefined;
      }
      case "stopped":
        return phrase`Warning: ${me} stopped: ${formatStop(event.reason)}`;
      default:
        return undefined;
    }
  }
}

/** Read access must not reveal where the server stores its data. */
function formatPublicly(words: Words): string {
  const texts = partsOf(words).map((part) => part.publicText ?? part.text);
  return abbreviate(texts.join(""), MAX_TEXT_LENGTH);
}
