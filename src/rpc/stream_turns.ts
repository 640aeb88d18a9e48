/**
 * Shares a browser's connections among the streams of all its tabs.
 *
 * Over HTTP/1.1, a browser opens six connections to a server, and queues all other
 * requests. So a hidden tab holds no stream, and the visible ones take turns if
 * there are too many. Streams resume where they have ended, so nothing is lost.
 *
 * @module
 */
import { joinSignals, untilAborted } from "../util/aborts.ts";
import { sleep } from "../util/timers.ts";
import type { HttpContext } from "./http.ts";

/** The permission to hold one stream. */
export interface Turn {
  /** Aborts when the turn is over. */
  readonly signal: AbortSignal;
  /** True while ending the turn would waste a connection or a download. */
  isBusy: boolean;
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

/** Leaves two connections for calls. */
const MAX_STREAMS = 4;
const TURN_MS = 1_000;
/** Even a busy turn ends. It lasts long enough for a connection attempt to fail. */
const MAX_BUSY_TURNS = 15;

const page = globalThis as unknown as BrowserPage;

export function isBrowserPage(): boolean {
  return page.document !== undefined;
}

function isHidden(): boolean {
  return page.document?.visibilityState === "hidden";
}

/** Also resolves when the signal aborts. */
export async function untilVisible(signal: AbortSignal): Promise<void> {
  if (isHidden()) await untilAborted(startTurn(signal).signal);
}

/** Waits for a free connection, or until the signal aborts. */
export async function takeTurn(
  { addresses, clock }: HttpContext,
  ended: AbortSignal,
): Promise<Turn> {
  const turn = startTurn(ended);
  if (!isBrowserPage()) return turn;
  const { signal } = turn;
  const name = `balsa ${new URL(`${addresses[0]}`).origin} `;
  const hasWaiters = await holdLock(name, signal).catch(() =>
    announce(name, signal)
  );
  const watch = async () => {
    for (let turns = 1; !signal.aborted; turns++) {
      await sleep(TURN_MS, { clock, signal });
      const mustEnd = await hasWaiters() || isHidden();
      if (mustEnd && (!turn.isBusy || turns >= MAX_BUSY_TURNS)) turn.end();
    }
  };
  watch().catch(turn.end);
  return turn;
}

/** The turn ends when the page is hidden or shown. */
function startTurn(ended: AbortSignal): Turn {
  const ending = new AbortController();
  const end = () => ending.abort();
  const { release, signal } = joinSignals(ending.signal, ended);
  page.document?.addEventListener("visibilitychange", end);
  untilAborted(signal).then(() => {
    page.document?.removeEventListener("visibilitychange", end);
    release();
  });
  return { signal, isBusy: true, end };
}

/**
 * Holds the first free one of `MAX_STREAMS` locks until the signal aborts. The
 * result tells whether another stream is waiting for it.
 */
async function holdLock(name: string, held: AbortSignal) {
  const { locks } = page.navigator;
  const granted = new AbortController();
  const { signal } = joinSignals(granted.signal, held);
  await new Promise<void>((resolve, reject) => {
    for (let slot = 0; slot < MAX_STREAMS; slot++) {
      locks.request(name + slot, { signal }, () => {
        if (signal.aborted) return;
        granted.abort();
        resolve();
        return untilAborted(held);
      }).catch(reject);
    }
  });
  return async () =>
    (await locks.query()).pending.some((lock) => lock.name.startsWith(name));
}

/**
 * Without locks, the streams announce themselves. If there are too many, each one
 * keeps reconnecting, which lets the browser's own queue advance.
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
