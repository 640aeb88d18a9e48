/**
 * The vocabulary of the catalog's decisions. A decision is a synchronous function
 * without side effects, from the state of a call to its next step. `CallSteps.run`
 * performs that step, and asks again until the call is done or refused.
 *
 * A decision sees only this host's view of the list, which may be stale. So every
 * change that it commits is conditional on what it has read.
 *
 * @module
 */
import type { RaftError } from "../../contracts/errors.ts";
import type { KvCommand, KvTxnResult } from "../../machines/kv/types.ts";
import type { CatalogEntry } from "../list/entries.ts";
import { describeMove } from "../list/pending.ts";
import type { Entries } from "../list/view.ts";
import { nameOption, phrase, type Words } from "../../util/phrase.ts";

/** The result of a change to the list. */
export type Commit = Pick<KvTxnResult, "revision" | "succeeded">;

/** The list, and the results of the steps that a decision has asked for. */
export interface CallState {
  readonly list: Entries;
  /** The result of the latest `commit` step. The list already includes it. */
  readonly committed?: Commit | undefined;
  /** The revision of the entry in the latest `confirm` step. */
  readonly confirmed?: number | undefined;
  /** True if a `wait` step would fail the call, because its deadline has passed. */
  readonly isLate?: boolean;
}

export type CallStep<T> =
  /** Propose a change to the list. */
  | { readonly type: "commit"; readonly change: KvCommand }
  /** Wait until every host has acted on an entry. */
  | { readonly type: "confirm"; readonly entry: CatalogEntry }
  /** Pause. If the call times out, its error gives this reason. */
  | { readonly type: "wait"; readonly reason: Words }
  | { readonly type: "done"; readonly result: T }
  | CallRefusal;

/** Fails a call that has had no effect. */
export interface CallRefusal {
  readonly type: "refuse";
  readonly code: RaftError["code"];
  readonly reason: Words;
  readonly movedTo?: string;
}

export function commit(change: KvCommand): CallStep<never> {
  return { type: "commit", change };
}

export function waitFor(reason: Words): CallStep<never> {
  return { type: "wait", reason };
}

/** Waits, unless `obstacle` is `null`. */
export function waitWhile(obstacle: Words | null): CallStep<null> {
  return obstacle === null ? done(null) : waitFor(obstacle);
}

export function done<T>(result: T): CallStep<T> {
  return { type: "done", result };
}

export function refuse(code: CallRefusal["code"], reason: Words): CallRefusal {
  return { type: "refuse", code, reason };
}

export function refuseExisting(hint: Words = ""): CallRefusal {
  return refuse("groupExists", phrase`it already exists${hint}`);
}

/** Returns a refusal if the group is moving. */
export function refuseIfMoving(entry?: CatalogEntry): CallRefusal | undefined {
  if (entry?.stage !== "active" || !entry.move || entry.isCanceled) return;
  return refuse("groupMoving", describeMove(entry.name, entry.move));
}

/** Returns a refusal if the name has moved to another cluster. */
export function refuseIfMoved(
  movedTo: string | undefined,
  hint: Words = phrase`. With ${
    nameOption("force")
  }, both clusters would serve a group with this name`,
): CallRefusal | undefined {
  if (movedTo === undefined) return;
  const reason = phrase`it has moved to ${JSON.stringify(movedTo)}${hint}`;
  return { ...refuse("groupMoved", reason), movedTo };
}
