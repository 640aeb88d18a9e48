/**
 * A frame is an immutable picture of the cluster, and all that the view sees.
 *
 * @module
 */
import type { Envelope, Role } from "../../../mod.ts";

export interface LogEntry {
  readonly index: number;
  readonly term: number;
  /** A write such as `x=1`, or `no-op`, or `config`. */
  readonly label: string;
}

/** A crashed member keeps the values that it had last. */
export interface MemberFrame {
  readonly id: number;
  readonly role: Role | "learner" | "joining" | "crashed";
  readonly term: number;
  readonly vote: number | null;
  readonly commitIndex: number;
  readonly log: readonly LogEntry[];
  /** The applied state, such as `x=1 y=2`. */
  readonly state: string;
  /** The part of the election timeout that remains, from 0 to 1. */
  readonly timeLeft: number;
  /** On a leader, the last index that each member has acknowledged. */
  readonly matched: Readonly<Record<number, number>>;
}

/** A message on its way. */
export interface Flight {
  readonly id: number;
  readonly message: Envelope["message"];
  readonly sentAt: number;
  readonly arrivesAt: number;
  /** `Infinity` unless the message is dropped or runs into a cut. */
  readonly lostAt: number;
}

/** A write or a membership change, as its client sees it. */
export interface ClientRequest {
  readonly label: string;
  readonly via: number;
  readonly outcome: "pending" | "committed" | "refused" | "unknown";
  /** The log index or the error code. */
  readonly detail: string;
}

export interface Frame {
  readonly time: number;
  readonly members: readonly MemberFrame[];
  readonly flights: readonly Flight[];
  /** The {@linkcode linkName} of each link that is cut. */
  readonly cuts: readonly string[];
  readonly requests: readonly ClientRequest[];
}

export function linkName(a: number, b: number): string {
  return `S${Math.min(a, b)}–S${Math.max(a, b)}`;
}

export function memberOf({ members }: Frame, id: number): MemberFrame {
  const member = members[id - 1];
  if (member === undefined) throw new RangeError(`There is no member S${id}`);
  return member;
}

/** Returns the newest leader. A deposed one may still believe that it leads. */
export function leaderOf({ members }: Frame): MemberFrame | undefined {
  return members.filter(({ role }) => role === "leader")
    .sort((a, b) => b.term - a.term)[0];
}
