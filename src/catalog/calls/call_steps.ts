/**
 * The steps that the catalog's calls share: committing a change to the list, and
 * waiting for a condition, both within the deadline of the whole call.
 *
 * @module
 */
import {
  actionError,
  actionOf,
  isRaftError,
  type RaftError,
  toClause,
  withAction,
} from "../../contracts/errors.ts";
import { refuseUndefined } from "../../contracts/named_calls.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { LocalHost } from "../../host/local_host.ts";
import type { Session } from "../../host/writes/session.ts";
import type {
  KvCommand,
  KvResult,
  KvTxn,
  KvTxnResult,
} from "../../machines/kv/types.ts";
import { sleep } from "../../util/timers.ts";
import type { QueuedCall } from "./change_queue.ts";
import { once } from "../list/changes.ts";
import type {
  CatalogEntry,
  CatalogReceipt,
  KeyedCall,
} from "../list/entries.ts";
import type { Entries } from "../list/view.ts";
import { describeMove } from "../list/pending.ts";
import type { CatalogChangeOptions } from "../types.ts";

export const POLL_MS = 25;

/** Follows the action of a call that has timed out. */
const IN_TIME = " in time";

/** The deadline, abort signal and error context of one call. */
export interface CatalogWait extends QueuedCall {
  /** `unknown` if the call has changed the list. */
  readonly outcome?: "notAppended" | "unknown";
}

interface FollowedList {
  readonly entries: Entries;
  readonly ended: AbortSignal;
}

export class CallSteps {
  readonly #host: LocalHost;
  readonly #groups: FollowedList;
  readonly #session: Session<KvCommand, KvResult>;

  constructor(
    host: LocalHost,
    groups: FollowedList,
    session: Session<KvCommand, KvResult>,
  ) {
    this.#host = host;
    this.#groups = groups;
    this.#session = session;
  }

  /** Returns the options for one step of a call. */
  remaining({ deadline, signal }: CatalogWait): WaitOptions {
    const leftMs = Math.ceil(deadline - this.#host.clock.now());
    return { signal, timeoutMs: Math.max(1, leftMs) };
  }

  /** Proposes the change of a call. A retry gets the first call's result. */
  async change(
    call: string,
    change: KvTxn,
    { wait, options }: { wait: CatalogWait; options: CatalogChangeOptions },
  ): Promise<Pick<KvTxnResult, "revision" | "succeeded">> {
    const keyed = this.identify(call, options);
    if (keyed === undefined) {
      return await this.propose(change, wait) as KvTxnResult;
    }
    const expired = this.#groups.entries.expiredReceipts(keyed.now);
    await this.propose(once(keyed, change, expired), wait);
    const receipt = this.findReceipt(keyed, wait);
    if (!receipt) throw new Error("Cannot find the receipt of a change");
    return receipt;
  }

  identify(
    call: string,
    options: CatalogChangeOptions,
  ): KeyedCall | undefined {
    const [method = ""] = call.split(" ");
    refuseUndefined({ name: method }, options, "idempotencyKey", "notAppended");
    const { idempotencyKey: key } = options;
    if (key === undefined) return undefined;
    return { key, call, now: this.#host.clock.wallNow() };
  }

  findReceipt(
    keyed: KeyedCall,
    wait: CatalogWait,
  ): CatalogReceipt | undefined {
    const receipt = this.#groups.entries.receiptOf(keyed);
    if (receipt === undefined || receipt.call === keyed.call) return receipt;
    const reason = "its idempotency key was already used for another call";
    throw callRefused(wait, "keyReused", reason);
  }

  /**
   * Proposes a transaction. The cast is safe, because the catalog's
   * transactions read nothing, and so have no other kind of result.
   */
  async transact(command: KvTxn, wait: CatalogWait): Promise<KvTxnResult> {
    return await runStep(wait, this.propose(command, wait)) as KvTxnResult;
  }

  async propose(command: KvCommand, wait: CatalogWait): Promise<KvResult> {
    try {
      const options = this.remaining(wait);
      return (await this.#session.propose(command, options)).result;
    } catch (error) {
      if (!isRaftError(error, "storeFull")) throw error;
    }
    const reason = `the catalog is full in "${this.#host.deployment}"`;
    throw callRefused(wait, "storeFull", reason);
  }

  /**
   * Polls until `findObstacle`, which describes what the call still waits for,
   * returns `null`.
   */
  async until(
    { action, deadline, outcome, signal }: CatalogWait,
    findObstacle: (isLate: boolean) => string | null,
  ): Promise<void> {
    const { clock } = this.#host;
    for (;;) {
      signal?.throwIfAborted();
      const isLate = clock.now() >= deadline;
      const reason = findObstacle(isLate);
      if (reason === null) return;
      if (this.#groups.ended.aborted) {
        const reason = "the catalog has stopped";
        throw actionError("stopped", action, reason, { outcome });
      }
      if (isLate) {
        const sequel = outcome === "notAppended"
          ? ""
          : ". The hosts continue in the background";
        const late = action + IN_TIME;
        throw actionError("timeout", late, reason + sequel, { outcome });
      }
      await sleep(POLL_MS, { clock, signal });
    }
  }
}

/** Creates the error for a call that has had no effect. */
export function callRefused(
  { action }: CatalogWait,
  code: RaftError["code"],
  reason: string,
): RaftError {
  return actionError(code, action, reason, { outcome: "notAppended" });
}

export function groupExists(wait: CatalogWait, hint = ""): RaftError {
  return callRefused(wait, "groupExists", `it already exists${hint}`);
}

/** @throws {RaftError} `groupMoving` if the group is moving. */
export function refuseMoving(
  wait: CatalogWait,
  entry: CatalogEntry | undefined,
): void {
  if (entry?.stage !== "active" || !entry.move || entry.isCanceled) return;
  throw callRefused(wait, "groupMoving", describeMove(entry.name, entry.move));
}

/** @throws {RaftError} `groupMoved` if a name has moved to another cluster. */
export function refuseMoved(
  { action }: CatalogWait,
  movedTo: string | undefined,
  hint =
    ". With the option `force`, both clusters would serve a group with this name",
): void {
  if (movedTo === undefined) return;
  const reason = `it has moved to ${JSON.stringify(movedTo)}${hint}`;
  throw actionError("groupMoved", action, reason, {
    movedTo,
    outcome: "notAppended",
  });
}

/** Rethrows a step's error with the action and outcome of the whole call. */
export function runStep<T>(wait: CatalogWait, step: Promise<T>): Promise<T> {
  const { action, outcome, signal } = wait;
  return step.catch((cause) => {
    signal?.throwIfAborted();
    if (!isRaftError(cause)) throw cause;
    // Keep an error that already names the action. It comes from an inner step,
    // whose outcome is more precise.
    const failed = actionOf(cause);
    if (failed === action || failed === action + IN_TIME) throw cause;
    throw withAction(cause, action, { outcome, reason: toClause(cause) });
  });
}
