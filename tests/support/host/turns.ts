/**
 * Observes single turns of a `World`.
 *
 * @module
 */
import { microtasks, type World } from "./world.ts";

/**
 * Runs the world until `isDone`, and returns the increase of `total` during the
 * busiest turn, including its continuations.
 */
export async function busiestTurn(
  { clock }: World,
  total: () => number,
  isDone: () => boolean,
): Promise<number> {
  const deadline = clock.now() + 50_000;
  let most = 0;
  while (!isDone()) {
    const before = total();
    await microtasks();
    const ran = clock.runScheduled();
    await microtasks();
    most = Math.max(most, total() - before);
    if (!ran && !clock.fireNext(deadline)) throw new Error("It never ends");
  }
  return most;
}
