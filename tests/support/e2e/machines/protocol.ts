/**
 * The calls and the notifications of `service.ts`.
 *
 * @module
 */
import type { FeedItem, GroupEvent, GroupStatus } from "../../../../mod.ts";
import type { Problem } from "../../../../src/contracts/problems.ts";
import type { ServerMemberOptions } from "../../../../src/member/mod.ts";
import type { Claimed, QueueEvent } from "./queue.ts";

/** A line of the bank's ledger. */
export interface Booking {
  /** The id of its command. */
  readonly id: number;
  /** Chosen by the caller, and different for each call. */
  readonly ref: string;
  readonly amount: number;
  /** The release whose handler has run. */
  readonly by: string;
}

/** The input of the commands that book. */
export type Order = Pick<Booking, "amount" | "ref">;

/** The plain fields of the bank, and the number of its bookings. */
export interface Summary {
  readonly count: number;
  readonly total: number;
  readonly limit: number;
  /** Only the release `counting` has this field. */
  readonly payCount?: number;
}

/**
 * The commands of all releases. `releases.ts` compiles only if the compiler infers
 * these types for each command.
 */
export interface Commands {
  pay(order: Order): Promise<Booking>;
  refund(order: Order): Promise<Booking>;
  /** Books a random amount, or throws after it has done so. */
  gamble(order: Order): Promise<Booking>;
  /** Adds this many bookings of 1. */
  fill(count: number): Promise<void>;
  /** Changes nothing, but causes a state check. */
  touch(): Promise<void>;
  add(tags: Set<string> | string[]): Promise<number>;
  claim(visibleInMs: number): Promise<Claimed | null>;
}

/** The queries of all releases. */
export interface Queries {
  ledger(): Promise<Booking[]>;
  summary(): Promise<Summary>;
  tags(): Promise<Map<number, Set<string>>>;
}

/** The calls of the service that are not in its machine. */
export interface Operations {
  status(): Promise<GroupStatus>;
  problems(): Promise<readonly Problem[]>;
  snapshot(): Promise<number>;
  lead(): Promise<void>;
  backup(file: string): Promise<void>;
  /** Sends the change feed until the member stops. */
  watch(after: string): Promise<void>;
}

/** All calls. */
export interface Api extends Commands, Queries, Operations {}

/** The name of a program that a member can run. */
export type Release =
  | "first"
  | "refunding"
  | "counting"
  | "migrating"
  | "migrated"
  | "queue";

/** The options of `startMember` that the tests choose. */
export type StartOptions =
  & Pick<
    ServerMemberOptions<unknown, unknown, unknown, unknown>,
    "deployment" | "directory" | "members" | "recovery"
  >
  & { readonly id: number };

/** Identifies a command, so that its caller can retry it on any member. */
export interface Attempt {
  readonly idempotencyKey: string;
}

/** A notification from the service. */
export type Output<Event = QueueEvent> =
  | { readonly type: "event"; readonly event: GroupEvent }
  | { readonly type: "item"; readonly item: FeedItem<Event> }
  | { readonly type: "warning"; readonly code: string };
