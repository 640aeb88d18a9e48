/**
 * Helpers for tests of outcomes.
 *
 * @module
 */
import { assertInstanceOf } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import type { Message } from "../../../src/core/message.ts";
import { followerOf, type TestGroup, type World } from "./world.ts";

/** Returns the code and the outcome of an error. */
export function codeAndOutcome(
  error: unknown,
): readonly [string, string | undefined] {
  assertInstanceOf(error, RaftError);
  return [error.code, error.outcome];
}

/** Returns the leader and one of its followers. */
export async function leaderAndFollower(
  world: World,
  members: readonly TestGroup[],
): Promise<readonly [TestGroup, TestGroup]> {
  const leader = await world.leader(members);
  return [leader, followerOf(members, leader)];
}

/** Cuts off a member's host. */
export function isolate(world: World, member: TestGroup): void {
  world.network.isolate(world.place(member.id).address);
}

/**
 * Drops all messages to a leader as soon as it sends a membership change, so
 * the followers have the change, but the leader cannot commit it.
 */
export function loseResponsesToChange(world: World, leader: TestGroup): void {
  const { address } = world.place(leader.id);
  let isCut = false;
  world.network.drop = ({ envelopes, from, to }) => {
    isCut ||= from === address &&
      envelopes.some(({ message }) =>
        message.type === "appendEntries" &&
        message.entries.some(({ type }) => type === "confChange")
      );
    return isCut && to === address;
  };
}

/** Drops all messages of one type from one member. */
export function lose(
  world: World,
  from: TestGroup,
  type: Message["type"],
): void {
  world.network.drop = ({ envelopes }) =>
    envelopes.some(({ message }) =>
      message.from === from.id && message.type === type
    );
}

/** Returns the results of `proposeAll`, or throws its first error. */
export async function fulfilled<T>(
  outcomes: Promise<PromiseSettledResult<T>[]>,
): Promise<T[]> {
  return (await outcomes).map((outcome) => {
    if (outcome.status === "rejected") throw outcome.reason;
    return outcome.value;
  });
}
