/**
 * Keeps one member running while a development server reloads the module that
 * starts it.
 *
 * @module
 */
import { ownProcess } from "../util/signals.ts";
import { noop } from "../util/tasks.ts";

/** One call of {@linkcode reloadable}. */
interface Evaluation {
  readonly start: () => Promise<AsyncDisposable>;
  /** Undefined until its member is needed, and after a failed start. */
  started?: Promise<AsyncDisposable> | undefined;
}

/** What all evaluations with one name share. */
interface Slot {
  newest: Evaluation;
  /** The last start, which waits for all earlier members to stop. */
  last?: Promise<AsyncDisposable>;
}

/** Global, because a development server may also reload this module. */
const SLOTS = Symbol.for("@balsa/raft/reloadable");

/**
 * Shares one member among all evaluations of a module, and restarts it with the
 * new code after each edit. Use it with Vite, Next.js and `bun --hot`.
 *
 * If `NODE_ENV` is `production`, the member never restarts, although Next.js
 * still evaluates a module separately for pages and routes.
 *
 * See `docs/guides/development.md`.
 *
 * @typeParam Started A member, a host or a database.
 * @param name Identifies it within the process. Each member needs its own name.
 * @param start Starts it, once its predecessor has stopped.
 * @returns A function that resolves with the member of the newest evaluation, and
 * starts it if necessary. If the start fails, the next call tries again.
 * @throws {TypeError} If an argument is invalid.
 *
 * @example
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { reloadable, startMember } from "@balsa/raft/member";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * const getMember = reloadable("store", () =>
 *   startMember({
 *     address: "127.0.0.1:7186",
 *     members: ["127.0.0.1:7186"],
 *     machine: new KvMachine(),
 *     directory: mkdtempSync(`${tmpdir()}/balsa-`),
 *   }));
 * await using member = await getMember();
 * ```
 */
export function reloadable<Started extends AsyncDisposable>(
  name: string,
  start: () => Promise<Started>,
): () => Promise<Started> {
  if (typeof name !== "string" || typeof start !== "function") {
    throw new TypeError(
      'Cannot share a member across reloads: expected a name and a function, as in reloadable("links", () => startMember(options))',
    );
  }
  const shared = globalThis as { [SLOTS]?: Map<string, Slot> };
  const slots = shared[SLOTS] ??= new Map<string, Slot>();
  const isReload = slots.has(name);
  const slot = slots.getOrInsert(name, { newest: { start } });
  if (isReload && ownProcess().env.NODE_ENV !== "production") {
    slot.newest = { start };
  }
  return () => untilNewest(slot) as Promise<Started>;
}

async function untilNewest(slot: Slot): Promise<AsyncDisposable> {
  for (;;) {
    const { newest } = slot;
    const started = newest.started ??= restart(slot, newest);
    await started.catch(noop);
    // After another reload, this member is about to stop.
    if (newest === slot.newest) return await started;
  }
}

function restart(slot: Slot, evaluation: Evaluation): Promise<AsyncDisposable> {
  const stopped = slot.last?.then((old) => old[Symbol.asyncDispose]());
  // If a failed stop has left anything open, the start reports that.
  slot.last = Promise.allSettled([stopped]).then(() => evaluation.start());
  slot.last.catch(() => evaluation.started = undefined);
  return slot.last;
}
