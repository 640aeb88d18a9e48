/**
 * Sends the commands that have equal headers in the order of their calls. See
 * "Order" in `protocol.ts`.
 *
 * Each request waits in the context of its own callers, and with its own timer,
 * because a Worker cancels both when the incoming request ends.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import { getOrAdd } from "../../util/maps.ts";
import { uniqueInteger } from "../../util/random.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import type { SessionSource } from "./client_calls.ts";
import type { OldMembers } from "./old_members.ts";
import {
  MAX_CANCELS,
  type Order,
  type RequestSession,
  TIMEOUT_MS,
} from "../protocol.ts";
import {
  type LanePlace,
  msUntilAborted,
  notSentError,
  type RemoteCall,
  type RequestEnd,
} from "./shared_request.ts";

/** What a lane needs from its client. */
interface LaneContext {
  readonly clock: Clock;
  readonly oldMembers: OldMembers;
  readonly sessions: SessionSource;
  /** True if a call may join a request that other calls have begun. */
  readonly canJoin: boolean;
  /** Divides calls into requests, and drops the aborted ones. */
  readonly split: (calls: readonly RemoteCall[]) => RemoteCall[][];
  readonly send: (
    calls: readonly RemoteCall[],
    place: LanePlace,
  ) => Promise<RequestEnd>;
}

/** The calls of one request. */
interface LaneEntry {
  calls: readonly RemoteCall[];
  /** Set once the request is sent. */
  place?: LanePlace;
  wake: () => void;
  /** Called once the requests before it have ended. */
  onFirst?: () => void;
}

/** A request that has failed or was aborted, but that may still reach a member. */
interface AbandonedRequest {
  readonly headersKey: string;
  readonly session: RequestSession;
}

/** These two limits bound what a broken chain resends. One request always fits. */
const MAX_IN_FLIGHT = MAX_CANCELS;
const MAX_IN_FLIGHT_BYTES = 4 << 20;
/** A request ends within this time after its deadline, unless it was cancelled. */
const GRACE_MS = 1_000;
const FIRST_MARGIN_MS = 500;
const MAX_ABANDONED = 10_000;

/** The lanes of a client. A lane exists only while it has unsettled commands. */
export class CommandLanes {
  readonly #context: LaneContext;
  readonly #lanes = new Map<string, Lane>();
  readonly #abandoned = new AbandonedRequests();

  constructor(context: LaneContext) {
    this.#context = context;
  }

  add(headersKey: string, calls: readonly RemoteCall[]): void {
    const onIdle = () => this.#lanes.delete(headersKey);
    const create = () =>
      new Lane(this.#context, this.#abandoned, headersKey, onIdle);
    getOrAdd(this.#lanes, headersKey, create).add(calls);
  }
}

/** Outlives a lane, because the next lane with its headers must cancel these. */
class AbandonedRequests {
  #requests: AbandonedRequest[] = [];

  add(request: AbandonedRequest): void {
    if (this.#requests.push(request) > MAX_ABANDONED) this.#requests.shift();
  }

  /** Returns the newest ones, because older requests are unlikely to arrive. */
  list(headersKey: string): RequestSession[] {
    return this.#requests.filter((request) => request.headersKey === headersKey)
      .slice(-MAX_CANCELS).map(({ session }) => session);
  }

  delete(sessions: readonly RequestSession[]): void {
    this.#requests = this.#requests.filter(({ session }) =>
      !sessions.includes(session)
    );
  }
}

class Lane {
  readonly #context: LaneContext;
  readonly #abandoned: AbandonedRequests;
  readonly #headersKey: string;
  readonly #onIdle: () => void;
  readonly #id: number;
  /** The requests that later ones must not overtake, oldest first. */
  readonly #entries: LaneEntry[] = [];
  /** The request that was sent last. Only it can get a successor. */
  #newest: LaneEntry | undefined;
  #sequence = 0;
  /**
   * The limit on requests in flight. It shrinks when the chain breaks, because
   * resent requests could keep an overloaded member from recovering.
   */
  #window = MAX_IN_FLIGHT;
  /** The number of consecutive failures at the head of the lane. */
  #failureCount = 0;

  constructor(
    context: LaneContext,
    abandoned: AbandonedRequests,
    headersKey: string,
    onIdle: () => void,
  ) {
    this.#context = context;
    this.#abandoned = abandoned;
    this.#headersKey = headersKey;
    this.#onIdle = onIdle;
    this.#id = uniqueInteger(() => context.clock.random());
  }

  add(calls: readonly RemoteCall[]): void {
    const { canJoin, split } = this.#context;
    const last = this.#entries.at(-1);
    const isJoining = canJoin && last !== undefined && !last.place;
    const requests = split(isJoining ? [...last.calls, ...calls] : calls);
    if (isJoining) {
      const [first] = last.calls;
      last.calls = requests.shift() ?? last.calls;
      // If the first call was aborted, the request has a new deadline.
      if (last.calls[0] !== first) last.wake();
    }
    this.#splice(this.#entries.length, 0, requests);
  }

  /** Replaces some entries with new requests, and lets the next one go. */
  #splice(at: number, count: number, requests: RemoteCall[][]): void {
    const added = requests.map((calls) => ({ calls, wake: noop }));
    const removed = this.#entries.splice(at, count, ...added);
    if (removed.includes(this.#newest as LaneEntry)) this.#newest = undefined;
    for (const entry of added) void this.#run(entry);
    this.#entries[0]?.onFirst?.();
    if (this.#entries.length === 0) this.#onIdle();
    else this.#findNext()?.wake();
  }

  /** Returns the request that may be sent now. */
  #findNext(): LaneEntry | undefined {
    const entries = this.#entries;
    if (!entries[0]?.place) return entries[0];
    if (this.#context.oldMembers.isAnyKnown) return;
    const at = this.#newest ? entries.indexOf(this.#newest) + 1 : Infinity;
    const next = entries[at];
    if (next === undefined || next.place || at >= this.#window) return;
    let bytes = 0;
    for (const { calls } of entries.slice(0, at)) {
      for (const call of calls) bytes += call.length;
    }
    return bytes < MAX_IN_FLIGHT_BYTES ? next : undefined;
  }

  async #run(entry: LaneEntry): Promise<void> {
    const { clock } = this.#context;
    while (this.#findNext() !== entry) {
      const [first = entry] = this.#entries;
      const expiresAt = deadlineOf(first) + GRACE_MS;
      const now = clock.now();
      if (now >= expiresAt && first !== entry) {
        this.#abandon(first);
        continue;
      }
      const ms = Math.ceil(Math.min(deadlineOf(entry), expiresAt) - now);
      const woken = new Promise<void>((wake) => entry.wake = wake);
      await within(woken, Math.max(0, ms), { clock }).catch(noop);
      const leftMs = Math.min(
        deadlineOf(entry) - clock.now(),
        msUntilAborted(entry.calls, clock.now()),
      );
      if (leftMs <= this.#marginOf(entry)) return this.#expire(entry);
    }
    await this.#send(entry);
  }

  /**
   * A queued request expires if it has less time left. The margin grows with each
   * failure. Otherwise, a long queue would send only requests that are about to expire.
   * It leaves each call at least half of its time.
   */
  #marginOf({ calls }: LaneEntry): number {
    const { timeoutMs } = calls[0] as RemoteCall;
    const ms = FIRST_MARGIN_MS * (2 ** (this.#failureCount - 1) - 1);
    return Math.max(0, Math.min(ms, TIMEOUT_MS / 2, timeoutMs / 2));
  }

  async #send(entry: LaneEntry): Promise<void> {
    const { send, sessions } = this.#context;
    const calls = entry.calls.filter(({ signal }) => !signal?.aborted);
    if (calls.length === 0) return this.#replace(entry);
    const isFirst = this.#entries[0] === entry;
    const cancels = isFirst ? this.#abandoned.list(this.#headersKey) : [];
    const order = {
      lane: this.#id,
      sequence: this.#sequence++,
      after: isFirst ? undefined : this.#newest?.place?.nonce,
      cancels: cancels.length > 0 ? cancels : undefined,
    };
    const untilFirst = isFirst
      ? undefined
      : new Promise<void>((resolve) => entry.onFirst = resolve);
    entry.place = { nonce: sessions.newName(), order, untilFirst };
    this.#newest = entry;
    this.#findNext()?.wake();
    this.#finish(entry, order, await send(calls, entry.place));
  }

  #finish(entry: LaneEntry, { after, cancels }: Order, end: RequestEnd): void {
    const { hasRun, isServed, mayRunLater, returned, servedCount } = end;
    if (hasRun) {
      // Its predecessors have run too, even if their responses are late.
      const count = Math.max(0, this.#entries.indexOf(entry));
      for (const { onFirst } of this.#entries.splice(0, count)) onFirst?.();
      this.#window = Math.min(this.#window + 1, MAX_IN_FLIGHT);
      this.#failureCount = 0;
    } else if (mayRunLater || returned.length > 0) {
      const usedCount = Math.min(this.#window, this.#entries.length);
      this.#window = Math.max(1, Math.ceil(usedCount / 2));
    }
    if (mayRunLater) {
      if (after === undefined) this.#failureCount++;
      // The session of another identity may have returned some of the calls.
      return this.#abandon(entry, this.#context.split(returned));
    }
    if (isServed && cancels) this.#abandoned.delete(cancels);
    // If an unchained request ran nothing, the member has refused its first call.
    // Resend that call alone, so that it gets its own error.
    const aloneCount = servedCount === 0 && after === undefined ? 1 : 0;
    const { split } = this.#context;
    this.#replace(entry, [
      ...split(returned.slice(0, aloneCount)),
      ...split(returned.slice(aloneCount)),
    ]);
  }

  #expire(entry: LaneEntry): void {
    const why = "its time has run out while it waited for an earlier command";
    for (const call of entry.calls) call.reject(notSentError(call.sent, why));
    this.#replace(entry);
  }

  #abandon(entry: LaneEntry, requests?: RemoteCall[][]): void {
    const session = entry.place?.session;
    if (session) this.#abandoned.add({ headersKey: this.#headersKey, session });
    this.#replace(entry, requests);
  }

  #replace(entry: LaneEntry, requests: RemoteCall[][] = []): void {
    const at = this.#entries.indexOf(entry);
    if (at >= 0) return this.#splice(at, 1, requests);
    // It was overdue, and has lost its place.
    for (const calls of requests) this.#expire({ calls, wake: noop });
  }
}

function deadlineOf({ calls }: LaneEntry): number {
  return (calls[0] as RemoteCall).deadline;
}
