/**
 * Performs the steps of the catalog's calls: commits changes to the list, and waits
 * for the hosts, all within the deadline of the whole call.
 *
 * @module
 */
import * as z from "zod/mini";
import { IDEMPOTENCY_KEY } from "../../codec/idempotency_key.ts";
import {
  type CallShape,
  checkOptions,
  parseOptions,
} from "../../codec/options.ts";
import {
  actionError,
  actionOf,
  isRaftError,
  type RaftError,
  toClause,
  withAction,
} from "../../contracts/errors.ts";
import { checkTextOption } from "../../contracts/named_calls.ts";
import type { MemberStatus } from "../../contracts/status.ts";
import { WAIT_OPTIONS } from "../../host/calls/call_options.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { NAME } from "../../host/settings.ts";
import type { Session } from "../../host/writes/session.ts";
import type { KvCommand, KvResult, KvTxn } from "../../machines/kv/types.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import {
  type CallRefusal,
  type CallState,
  type CallStep,
  type Commit,
  refuse,
  waitWhile,
} from "../decisions/step.ts";
import { once } from "../list/changes.ts";
import {
  type CatalogReceipt,
  DRAFT_PREFIX,
  type KeyedCall,
} from "../list/entries.ts";
import type { LocalGroups } from "../reconcile/local_groups.ts";
import { pollDelayMs } from "../reconcile/pacing.ts";
import type { CatalogChangeOptions } from "../types.ts";
import { phrase, type Words } from "../../util/phrase.ts";
import { ChangeQueue, type QueuedCall } from "./change_queue.ts";

/** Asks a host for the latest list revision that it has reconciled for a name. */
export const FOLLOWED = "balsa.catalog.followed";
/** How long a host may take to respond before it counts as down. */
const RESPONSE_MS = 1_000;
const MAX_POLL_MS = 25;

const NAMED = z.object({ name: NAME });
export const CHANGE_OPTIONS = {
  ...WAIT_OPTIONS,
  idempotencyKey: IDEMPOTENCY_KEY,
};

/** Follows the action of a call that has timed out. */
const IN_TIME = " in time";

/** The deadline, abort signal and error context of one call. */
export interface CatalogWait extends QueuedCall {
  /** `unknown` if the call has changed the list. */
  readonly outcome?: "notAppended" | "unknown";
}

export class CallSteps {
  readonly groups: LocalGroups;
  readonly queue: ChangeQueue;
  readonly #host: LocalHost;
  readonly #session: Session<KvCommand, KvResult>;
  readonly #timeoutMs: number;

  /** @param timeoutMs The default timeout of a call. */
  constructor(groups: LocalGroups, timeoutMs: number) {
    const { catalog, host } = groups.options;
    this.groups = groups;
    const countHosts = () => catalog.status().members.length;
    this.queue = new ChangeQueue(host.clock, countHosts);
    this.#host = host;
    this.#session = catalog.session();
    this.#timeoutMs = timeoutMs;
  }

  /** Validates a call's arguments and computes its deadline. */
  begin(
    verb: string,
    name: string,
    options: WaitOptions = {},
    shape: CallShape<WaitOptions> = WAIT_OPTIONS,
    defaultMs = this.#timeoutMs,
  ): CatalogWait {
    parseOptions(`Cannot ${verb} a group`, NAMED, { name });
    const action = `Cannot ${verb} group ${JSON.stringify(name)}`;
    options = checkOptions(action, options, shape);
    if (name.startsWith(DRAFT_PREFIX)) {
      throw new RangeError(`${action}: a name must not begin with U+0000`);
    }
    return { action, ...this.resolveLimits(options, defaultMs) };
  }

  resolveLimits(
    { signal, timeoutMs }: WaitOptions,
    defaultMs = this.#timeoutMs,
  ): Omit<CatalogWait, "action"> {
    const now = this.#host.clock.now();
    return { signal, deadline: now + (timeoutMs ?? defaultMs) };
  }

  /** Performs the steps of a decision, which gets `facts` after the call's state. */
  async run<T, Facts extends unknown[]>(
    wait: CatalogWait,
    decide: (state: CallState, ...facts: Facts) => CallStep<T>,
    ...facts: Facts
  ): Promise<T> {
    const { clock } = this.#host;
    const { ended, list } = this.groups;
    let committed: Commit | undefined;
    let confirmed: number | undefined;
    const begunAt = clock.now();
    for (;;) {
      wait.signal?.throwIfAborted();
      const isLate = clock.now() >= wait.deadline;
      const step = decide({ list, committed, confirmed, isLate }, ...facts);
      switch (step.type) {
        case "done":
          return step.result;
        case "refuse":
          throw toError(wait, step);
        case "commit":
          committed = await this.transact(step.change, wait);
          break;
        case "confirm": {
          const { name, revision } = step.entry;
          await this.untilFollowed(name, revision, wait, { needsAll: true });
          confirmed = revision;
          break;
        }
        case "wait":
          if (ended.aborted) throw stopped(wait);
          if (isLate) throw timedOut(wait, step.reason);
          await this.#pause(begunAt, wait.signal);
      }
    }
  }

  /**
   * Polls until `findObstacle`, which describes what the call still waits for,
   * returns `null`.
   */
  until(
    wait: CatalogWait,
    findObstacle: (state: CallState) => Words | null,
  ): Promise<null> {
    return this.run(wait, (state) => waitWhile(findObstacle(state)));
  }

  /** Waits until the list contains all acknowledged changes. */
  catchUp(wait: CatalogWait): Promise<void> {
    return runStep(wait, this.groups.catchUp(this.remaining(wait)));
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
    wait: CatalogWait,
    options: CatalogChangeOptions,
  ): Promise<Commit> {
    const keyed = this.identify(call, options);
    if (keyed === undefined) return await this.#propose(change, wait);
    const expired = this.groups.list.expiredReceipts(keyed.now);
    await this.#propose(once(keyed, change, expired), wait);
    const receipt = this.findReceipt(keyed, wait);
    if (!receipt) throw new Error("Cannot find the receipt of a change");
    return receipt;
  }

  identify(
    call: string,
    options: CatalogChangeOptions,
  ): KeyedCall | undefined {
    const [method = ""] = call.split(" ");
    checkTextOption({ name: method }, options, "idempotencyKey", "notAppended");
    const { idempotencyKey: key } = options;
    if (key === undefined) return undefined;
    return { key, call, now: this.#host.clock.wallNow() };
  }

  findReceipt(
    keyed: KeyedCall,
    wait: CatalogWait,
  ): CatalogReceipt | undefined {
    const receipt = this.groups.list.receiptOf(keyed);
    if (receipt === undefined || receipt.call === keyed.call) return receipt;
    const reason = "its idempotency key was already used for another call";
    throw toError(wait, refuse("keyReused", reason));
  }

  /** Proposes a change. Its errors name the call. */
  transact(change: KvCommand, wait: CatalogWait): Promise<Commit> {
    return runStep(wait, this.#propose(change, wait));
  }

  /** The cast is safe, because every change to the list is a transaction. */
  async #propose(change: KvCommand, wait: CatalogWait): Promise<Commit> {
    try {
      const options = this.remaining(wait);
      return (await this.#session.propose(change, options)).result as Commit;
    } catch (error) {
      if (!isRaftError(error, "storeFull")) throw error;
    }
    const reason = `the catalog is full in "${this.#host.deployment}"`;
    throw toError(wait, refuse("storeFull", reason));
  }

  /**
   * Waits until all responsive hosts have reconciled a revision for one name, or
   * until the deadline. With `needsAll`, fails unless every host has done so.
   */
  async untilFollowed(
    name: string,
    revision: number,
    wait: CatalogWait,
    { needsAll = false } = {},
  ): Promise<void> {
    const begunAt = this.#host.clock.now();
    const hosts = this.groups.options.catalog.status().members
      .filter(({ role }) => role !== "witness");
    const states = new Map<MemberStatus, "behind" | "done" | "silent">();
    const end = new AbortController();
    const { signal } = end;
    const limits = { signal, timeoutMs: RESPONSE_MS };
    // Poll hosts independently, so that a dead one does not delay the others.
    const poll = async (host: MemberStatus) => {
      while (!signal.aborted) {
        const followed = await this.#host
          .request(host.address, FOLLOWED, name, limits).catch(noop);
        if (typeof followed === "number" && followed >= revision) {
          states.set(host, "done");
          return;
        }
        states.set(host, followed === undefined ? "silent" : "behind");
        await this.#pause(begunAt, signal);
      }
    };
    for (const host of hosts) void poll(host);
    await this.until(wait, ({ isLate }) => {
      const unconfirmed = hosts.find((host) => states.get(host) !== "done");
      if (needsAll && unconfirmed !== undefined) {
        return `member ${unconfirmed.id} has not confirmed the deletion. Start or remove this member, and retry the call`;
      }
      const isBehind = hosts.some((host) =>
        (states.get(host) ?? "behind") === "behind"
      );
      return isBehind && !isLate ? "a host is behind" : null;
    }).finally(() => end.abort());
  }

  /** Sleeps until the next check of a wait that has begun at `begunAt`. */
  #pause(begunAt: number, signal: AbortSignal | undefined): Promise<void> {
    const { clock } = this.#host;
    const delayMs = pollDelayMs(clock.now() - begunAt, MAX_POLL_MS);
    return sleep(delayMs, { clock, signal });
  }
}

function stopped({ action, outcome }: CatalogWait): RaftError {
  return actionError("stopped", action, "the catalog has stopped", { outcome });
}

function timedOut({ action, outcome }: CatalogWait, reason: Words): RaftError {
  const sequel = outcome === "notAppended"
    ? ""
    : ". The hosts continue in the background";
  const why = phrase`${reason}${sequel}`;
  return actionError("timeout", action + IN_TIME, why, { outcome });
}

export function toError(
  { action }: CatalogWait,
  refusal: CallRefusal,
): RaftError {
  const { code, movedTo, reason } = refusal;
  return actionError(code, action, reason, { movedTo, outcome: "notAppended" });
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
