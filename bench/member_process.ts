/**
 * The process of one member with a write-ahead log and TCP. It gets one request
 * per line on standard input, see `member_cluster.ts`.
 *
 * @module
 */
import process from "node:process";
import { createInterface } from "node:readline";
import type { GroupStatus, RaftGroup } from "@balsa/raft";
import * as z from "zod";
// `startMember` would load these on demand, which is no pause of a member.
import "../storage/wal/mod.ts";
import "../transports/tcp/mod.ts";

/** The options of `startMember` that differ between the processes. */
export interface Place {
  readonly id: number;
  readonly members: readonly string[];
  readonly directory: string;
  /** Needed if the member is behind a relay. */
  readonly tcp?: { readonly listen: string };
}

/** What a member does on request, by name. Inputs and results are JSON. */
export type Actions = Readonly<Record<string, (input: unknown) => unknown>>;

/** A running member, and the requests that its benchmark adds. */
export interface Served {
  readonly member: Pick<
    RaftGroup<never, unknown, never, unknown>,
    "ready" | "snapshot" | "status" | "stop"
  >;
  readonly actions: Actions;
}

const REQUEST = z.object({ action: z.string(), input: z.unknown().optional() });

/** Starts a member, and answers requests until standard input ends. */
export async function serveMember(
  start: () => Promise<Served>,
  reply: (result: unknown) => void,
): Promise<void> {
  // This comes first, so that it also measures the start.
  const pauses = watchPauses();
  const { actions, member } = await start();
  process.once("SIGTERM", () => member.stop().then(() => process.exit(0)));
  const all: Actions = {
    ready: () => member.ready,
    status: (): GroupStatus => member.status(),
    snapshot: () => member.snapshot({ timeoutMs: 120_000 }),
    pause: pauses.take,
    stopProbe: pauses.stop,
    memory: usedBytes,
    ...actions,
  };
  await serveActions(all, reply);
}

/** Answers requests, and exits when standard input ends. */
export async function serveActions(
  actions: Actions,
  reply: (result: unknown) => void,
): Promise<void> {
  for await (const line of createInterface({ input: process.stdin })) {
    const { action, input } = REQUEST.parse(JSON.parse(line));
    const run = actions[action];
    if (run === undefined) throw new Error(`There is no action "${action}"`);
    reply(await run(input) ?? null);
  }
  process.exit(0);
}

/** Short enough to measure a pause. */
const PROBE_MS = 5;

/**
 * `take` returns the longest time between two runs of a timer
 * since its last call, in milliseconds.
 */
function watchPauses(): { take(): number; stop(): void } {
  let last = performance.now();
  let longest = 0;
  const probe = () => {
    const now = performance.now();
    longest = Math.max(longest, now - last);
    last = now;
  };
  const timer = setInterval(probe, PROBE_MS);
  const take = () => {
    probe();
    const result = longest;
    longest = 0;
    return result;
  };
  return { take, stop: () => clearInterval(timer) };
}

/** Returns the size of all reachable objects and buffers. */
function usedBytes(): number {
  const collect: unknown = Reflect.get(globalThis, "gc");
  if (typeof collect !== "function") {
    throw new Error("Cannot measure the memory: --expose-gc is missing");
  }
  // A collection may free its buffers only when the next one begins.
  collect();
  collect();
  const { external, heapUsed } = process.memoryUsage();
  return heapUsed + external;
}
