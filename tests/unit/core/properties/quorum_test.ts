/**
 * Compares majorities with a second implementation that examines every subset
 * of the voters (H30).
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import {
  jointIndex,
  jointVote,
  majority,
  majorityIndex,
  majorityVote,
  type VoteResult,
} from "../../../../src/core/tracker.ts";
import { listOf, property } from "../../../support/core/properties/property.ts";

const MAX_VOTERS = 7;
const voterIds = fc.uniqueArray(fc.integer({ min: 1, max: 9 }), {
  maxLength: MAX_VOTERS,
});

/** Returns all subsets with more than half of the voters. */
function quorums(voters: readonly number[]): number[][] {
  const subsets: number[][] = [];
  for (let bits = 0; bits < 1 << voters.length; bits++) {
    const subset = voters.filter((_, i) => (bits >> i & 1) === 1);
    if (2 * subset.length > voters.length) subsets.push(subset);
  }
  return subsets;
}

/**
 * Returns the largest index that all members of some quorum have acknowledged.
 */
function bruteIndex(
  voters: readonly number[],
  acked: ReadonlyMap<number, number>,
): number {
  if (voters.length === 0) return Infinity;
  return Math.max(
    ...quorums(voters).map((quorum) =>
      Math.min(...quorum.map((id) => acked.get(id) ?? 0))
    ),
  );
}

/**
 * Returns `won` if a quorum agrees, and `lost` if no quorum can agree any more.
 */
function bruteVote(
  voters: readonly number[],
  votes: ReadonlyMap<number, boolean>,
): VoteResult {
  if (voters.length === 0) return "won";
  const all = quorums(voters);
  if (all.some((quorum) => quorum.every((id) => votes.get(id) === true))) {
    return "won";
  }
  return all.some((quorum) => quorum.every((id) => votes.get(id) !== false))
    ? "pending"
    : "lost";
}

const ackedIndexes = listOf(
  fc.tuple(fc.integer({ min: 1, max: 9 }), fc.integer({ min: 0, max: 6 })),
  12,
).map((pairs) => new Map(pairs));
const voteMap = listOf(
  fc.tuple(fc.integer({ min: 1, max: 9 }), fc.boolean()),
  12,
).map((pairs) => new Map(pairs));

describe("quorums of up to 7 + 7 voters", () => {
  it("majority() returns the smallest size for which any two subsets overlap", () => {
    for (let count = 1; count <= 15; count++) {
      const size = majority(count);
      assertEquals(2 * size > count && 2 * (size - 1) <= count, true);
    }
  });

  it("majorityIndex() returns the largest index that a quorum has acknowledged", async () => {
    await property(fc.property(voterIds, ackedIndexes, (voters, acked) => {
      assertEquals(
        majorityIndex(voters, (id) => acked.get(id)),
        bruteIndex(voters, acked),
      );
    }));
  });

  it("jointIndex() returns the largest index that quorums of both halves have acknowledged (§4.3)", async () => {
    await property(
      fc.property(voterIds, voterIds, ackedIndexes, (left, right, acked) => {
        const index = jointIndex(left, right, (id) => acked.get(id));
        assertEquals(
          index,
          Math.min(bruteIndex(left, acked), bruteIndex(right, acked)),
        );
      }),
    );
  });

  it("majorityVote() returns `won` if a quorum agrees, and `lost` if no quorum can agree any more", async () => {
    await property(fc.property(voterIds, voteMap, (voters, votes) => {
      assertEquals(
        majorityVote(voters, (id) => votes.get(id)),
        bruteVote(voters, votes),
      );
    }));
  });

  it("jointVote() returns `won` if both halves agree, and `lost` if one half cannot agree any more (§4.3)", async () => {
    await property(
      fc.property(voterIds, voterIds, voteMap, (left, right, votes) => {
        const results = [bruteVote(left, votes), bruteVote(right, votes)];
        const wanted = results.includes("lost")
          ? "lost"
          : results.includes("pending")
          ? "pending"
          : "won";
        assertEquals(jointVote(left, right, (id) => votes.get(id)), wanted);
      }),
    );
  });

  it("majorityIndex() ignores the order of the voters and equals jointIndex() with two equal halves", async () => {
    await property(fc.property(voterIds, ackedIndexes, (voters, acked) => {
      const of = (id: number) => acked.get(id);
      const reversed = [...voters].reverse();
      assertEquals(majorityIndex(reversed, of), majorityIndex(voters, of));
      assertEquals(jointIndex(voters, voters, of), majorityIndex(voters, of));
    }));
  });
});
