/**
 * Open-loop load in simulated time: calls arrive at a fixed average rate,
 * however long the earlier ones take.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { microtasks, watch, type World } from "./world.ts";

const GAVE_UP = new DOMException("The caller has given up", "TimeoutError");

export interface Load {
  /** The time that the bottleneck spends on one call. */
  readonly costMs: number;
  /** The arrival rate, as a multiple of the capacity. */
  readonly factor: number;
  readonly durationMs: number;
  readonly call: (number: number) => Promise<unknown>;
}

export interface Tally {
  /** Successes while the load lasted, as a share of the capacity. */
  goodput: number;
  refused: number;
  failed: number;
}

/** Unlike `World.value`, fires timers even while slow work keeps the hosts busy. */
export async function run<T>(world: World, work: Promise<T>): Promise<T> {
  const { clock, network } = world;
  const state = watch(work);
  const deadline = clock.now() + 600_000;
  while (state().type === "pending") {
    const now = clock.now();
    assert(now < deadline, "The work has not ended");
    do await microtasks(); while (clock.fireNext(now));
    const hasDelivered = network.deliver();
    if (!clock.runScheduled() && !hasDelivered) clock.fireNext(now + 50);
  }
  return await work;
}

/** Resolves when all calls are settled. */
export async function offer(world: World, load: Load): Promise<Tally> {
  const { clock } = world;
  const { call, costMs, durationMs, factor } = load;
  const tally = { goodput: 0, refused: 0, failed: 0 };
  const endsAt = clock.now() + durationMs;
  const succeed = () => {
    if (clock.now() <= endsAt) tally.goodput += costMs / durationMs;
  };
  const fail = (error: unknown) => {
    if (error === GAVE_UP) return void tally.failed++;
    if (!isRaftError(error)) throw error;
    const { code, outcome } = error;
    if (code === "overloaded" && outcome !== "unknown") tally.refused++;
    else tally.failed++;
  };
  const calls: Promise<void>[] = [];
  for (let at = clock.now(); at < endsAt;) {
    if (at > clock.now()) await delay(world, at - clock.now());
    calls.push(call(calls.length).then(succeed, fail));
    at += 2 * clock.random() * costMs / factor;
  }
  await Promise.all(calls);
  return tally;
}

export function delay({ clock }: World, ms: number): Promise<void> {
  return new Promise((resolve) => clock.setTimer(resolve, ms));
}

/** Like `AbortSignal.timeout`, with the world's clock. */
export function abortAfter({ clock }: World, ms: number): AbortSignal {
  const controller = new AbortController();
  clock.setTimer(() => controller.abort(GAVE_UP), ms);
  return controller.signal;
}

/** Asserts that the excess is refused, and that a normal load then passes. */
export async function assertSheds(world: World, load: Load): Promise<void> {
  const tally = await run(world, offer(world, load));
  const { failed, goodput, refused } = tally;
  assert(goodput > 0.8 && failed < refused / 5, JSON.stringify(tally));
  const normal = { ...load, factor: 0.5, durationMs: load.durationMs / 5 };
  const after = await run(world, offer(world, normal));
  assertEquals([after.refused, after.failed], [0, 0]);
}
