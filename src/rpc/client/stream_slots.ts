/**
 * Keeps streams from using up the connections that calls need. If there are too
 * many streams, each holds a slot only for a time. They resume where they have
 * ended, so nothing is lost.
 *
 * Over HTTP/1.1, a browser opens six connections to a server for all its tabs, so
 * a hidden tab holds no stream. For the other runtimes, see `stream_pools.ts`.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import { joinSignals, untilAborted } from "../../util/aborts.ts";
import { sleep, within } from "../../util/timers.ts";
import type { HttpContext } from "./http.ts";
import { TIMEOUT_MS } from "../protocol.ts";
import { StreamPool } from "./stream_pools.ts";

/** The permission to hold one stream, for a time. */
export interface StreamSlot {
  /** Aborts when the slot is over. */
  readonly signal: AbortSignal;
  /** True while ending the slot would waste a connection or a download. */
  isBusy: boolean;
  /** Waits for room in the pools, and holds it until `attempt` aborts. */
  admit?: (attempt: AbortSignal) => Promise<unknown>;
  /** Replaces the client's `fetch` for the requests of this slot. */
  fetch?: HttpContext["fetch"];
  end(): void;
}

/** The Web Locks API, which needs HTTPS or localhost. */
interface Locks {
  request(
    name: string,
    options: { signal: AbortSignal },
    hold: () => unknown,
  ): Promise<unknown>;
  query(): Promise<{ pending: { name: string }[] }>;
}

interface BrowserPage {
  readonly document?: EventTarget & { readonly visibilityState: string };
  readonly navigator: { readonly locks: Locks };
}

/** A browser opens six connections to a server, so this leaves two for calls. */
const MAX_STREAMS = 4;
const SLOT_MS = 1_000;
/**
 * After this many times `SLOT_MS`, even a busy slot ends. That is long enough
 * for a connection attempt to fail.
 */
const MAX_BUSY_PERIODS = 15;

const page = globalThis as unknown as BrowserPage;

export function isBrowserPage(): boolean {
  return page.document !== undefined;
}

function isHidden(): boolean {
  return page.document?.visibilityState === "hidden";
}

/** Also resolves when the signal aborts. */
export async function untilVisible(signal: AbortSignal): Promise<void> {
  if (isHidden()) await untilAborted(startSlot(signal).signal);
}

/**
 * Waits for a free connection, or until the signal aborts.
 *
 * @throws {RaftError} `overloaded` if a pool has had no room for `timeoutMs`.
 */
export async function takeSlot(
  http: HttpContext,
  ended: AbortSignal,
  timeoutMs: number = TIMEOUT_MS,
): Promise<StreamSlot> {
  const slot = startSlot(ended);
  if (isBrowserPage()) {
    const { signal } = slot;
    const name = `balsa ${new URL(`${http.addresses[0]}`).origin} `;
    const hasWaiters = await holdLock(name, signal).catch(() =>
      announce(name, signal)
    );
    endWhenDue(http, slot, signal, hasWaiters);
    return slot;
  }
  try {
    await holdPools(http, slot, timeoutMs);
  } catch (error) {
    slot.end();
    if (!ended.aborted) throw error;
  }
  return slot;
}

/** Holds room in each pool until the slot ends, or turns out to need none. */
async function holdPools(
  http: HttpContext,
  slot: StreamSlot,
  timeoutMs: number,
) {
  const { clock, fetch } = http;
  const pools = http.findPools?.() ?? [];
  const [first] = pools;
  if (first === undefined) return;
  const { client, remedy, size } = first.options;
  const { abort: leavePools, signal } = joinSignals(slot.signal);
  const hold = async (held: AbortSignal) => {
    for (const pool of pools) await pool.hold(held);
  };
  await within(hold(signal), timeoutMs, { clock, signal }, () =>
    new RaftError(
      "overloaded",
      `Cannot open a stream: too many live queries and feeds are waiting for the ${size} streams that this process can hold without blocking its calls; ${remedy}`,
    ));
  slot.fetch = (url, given) =>
    Promise.resolve(fetch(url, { ...given, ...client?.select(url) })).then(
      (response) => {
        if (response.ok && !first.isUsedBy(response)) leavePools();
        return response;
      },
    );
  // A pool for streams alone has no waiters, and no calls to protect.
  if (client !== undefined) return;
  // While a member is silent, the failover sends requests to other members too.
  // Each extra request borrows room in the pools until the slot is free.
  const own = new StreamPool({ size: 1 });
  slot.admit = (attempt) => {
    const mustBorrow = own.isFull && !signal.aborted;
    const inherited = own.hold(attempt);
    if (!mustBorrow) return Promise.resolve();
    const loan = joinSignals(attempt);
    return Promise.race([inherited.then(loan.abort), hold(loan.signal)]);
  };
  endWhenDue(http, slot, signal, () => pools.some((pool) => pool.hasWaiters));
}

/** Ends the slot in favor of another stream, unless the signal aborts first. */
function endWhenDue(
  { clock }: HttpContext,
  slot: StreamSlot,
  signal: AbortSignal,
  hasWaiters: () => boolean | Promise<boolean>,
): void {
  const watch = async () => {
    for (let periods = 1;; periods++) {
      await sleep(SLOT_MS, { clock, signal });
      if (signal.aborted) return;
      const mustEnd = await hasWaiters() || isHidden();
      if (mustEnd && (!slot.isBusy || periods >= MAX_BUSY_PERIODS)) slot.end();
    }
  };
  watch().catch(slot.end);
}

/** Starts a slot that also ends when the page is hidden or shown. */
function startSlot(ended: AbortSignal): StreamSlot {
  const { abort, signal } = joinSignals(ended);
  const end = () => abort();
  page.document?.addEventListener("visibilitychange", end, { signal });
  return { signal, isBusy: true, end };
}

/**
 * Acquires one of `MAX_STREAMS` locks, and holds it until the signal aborts.
 * Returns a function that tells whether another stream is waiting for a lock.
 */
async function holdLock(name: string, held: AbortSignal) {
  const { locks } = page.navigator;
  const { abort: withdrawOthers, signal } = joinSignals(held);
  await new Promise<void>((resolve, reject) => {
    for (let at = 0; at < MAX_STREAMS; at++) {
      locks.request(name + at, { signal }, () => {
        if (signal.aborted) return;
        withdrawOthers();
        resolve();
        return untilAborted(held);
      }).catch(reject);
    }
  });
  return async () =>
    (await locks.query()).pending.some((lock) => lock.name.startsWith(name));
}

/**
 * The fallback without Web Locks: streams count each other over a
 * `BroadcastChannel`. If there are too many, each one keeps reconnecting, which
 * lets the browser's own request queue advance.
 */
function announce(name: string, held: AbortSignal): () => boolean {
  if (typeof BroadcastChannel === "undefined") return () => false;
  const channel = new BroadcastChannel(name);
  let otherCount = 0;
  channel.onmessage = () => otherCount++;
  untilAborted(held).then(() => channel.close());
  return () => {
    if (!held.aborted) channel.postMessage(null);
    const isCrowded = otherCount >= MAX_STREAMS;
    otherCount = 0;
    return isCrowded;
  };
}
