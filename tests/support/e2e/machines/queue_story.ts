/**
 * Uses each part of the queue once. The same calls must give the same results
 * wherever the member runs.
 *
 * @module
 */
import { type GroupOf, HandlerError } from "../../../../mod.ts";
import type { newQueue } from "./queue.ts";

/** What {@linkcode useQueue} must return. */
export const EXPECTED: unknown = {
  isRed: true,
  claimedTags: ["red", "blue"],
  refusal: ["lost", "Too late"],
  leftCount: 0,
  liveCounts: [0, 1],
  events: ["added", "claimed", "expired", "claimed", "done"],
};

/** Lets a claim expire, and then finishes its job. The result is valid JSON. */
export async function useQueue(
  member: GroupOf<typeof newQueue>,
): Promise<unknown> {
  const { commands, queries } = member;
  await member.ready;
  const feed = member.watch()[Symbol.asyncIterator]();
  const events: string[] = [];
  const see = async (type: string) => {
    while (events.at(-1) !== type) {
      const next = await feed.next();
      if (next.done) throw new Error("The feed has ended");
      events.push(next.value.event.type);
    }
  };
  const tags = member.live.tags()[Symbol.asyncIterator]();
  const liveCounts = [(await tags.next()).value.size];
  const id = await commands.add(new Set(["red", "blue"]));
  liveCounts.push((await tags.next()).value.size);
  await tags.return?.();
  const isRed = (await queries.tags()).get(id)?.has("red");
  const first = await commands.claim(100);
  await see("expired");
  const second = await commands.claim(3_600_000);
  if (first === null || second === null) throw new Error("There is no job");
  const refusal = await commands.ack({ id, token: first.token }).catch((
    error,
  ) => error instanceof HandlerError && [error.code, error.message]);
  const once = { idempotencyKey: `ack ${id}`, caller: "worker" };
  await commands.ack({ id, token: second.token }, once);
  // Without its key, this retry would be refused.
  await commands.ack({ id, token: second.token }, once);
  await see("done");
  await feed.return?.();
  const claimedTags = [...second.tags];
  const leftCount = (await queries.tags()).size;
  return { isRed, claimedTags, refusal, leftCount, liveCounts, events };
}
