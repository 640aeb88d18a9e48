/**
 * Symptoms:
 * - A new member stopped with a broken invariant after it had twice received an
 *   empty initial configuration.
 * - A new member had to store both an initial configuration and a snapshot that
 *   replaced this configuration.
 * - A message raised a member's term to `Number.MAX_SAFE_INTEGER`. Above it,
 *   two consecutive terms can be the same number, so the member voted twice in
 *   one term.
 *
 * Cause: members trusted messages that a correct member never sends, or never
 * sends in this order.
 *
 * Found by: review, with random messages.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { type ConfState, EMPTY_CONF, RawNode } from "../../../src/core/mod.ts";

const VOTERS: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3] };

/** Creates a member with an empty log. */
function member(
  id: number,
  { conf = EMPTY_CONF, preVote = true, term = 0 } = {},
): RawNode {
  return new RawNode({
    id,
    config: { preVote },
    restored: {
      hardState: { term, vote: null, commit: 0 },
      snapshot: { index: 0, term: 0, conf },
      firstIndex: 1,
      lastIndex: 0,
      prevTerm: 0,
      termRuns: [],
      tail: [],
      appliedIndex: 0,
    },
    random: () => 0,
  });
}

/** Sends a new member the initial configuration of its group. */
function tellBootstrapConf(newcomer: RawNode, bootstrapConf: ConfState): void {
  newcomer.step({
    type: "appendEntries",
    from: 1,
    to: newcomer.id,
    term: 1,
    prevLogIndex: 0,
    prevLogTerm: 0,
    commitIndex: 0,
    entries: [],
    bootstrapConf,
  });
}

describe("a new member", () => {
  it("ignores an empty initial configuration", () => {
    const newcomer = member(4);
    tellBootstrapConf(newcomer, EMPTY_CONF);
    tellBootstrapConf(newcomer, EMPTY_CONF);
    assertEquals(newcomer.ready().bootstrapConf, undefined);
    tellBootstrapConf(newcomer, VOTERS);
    assertEquals(newcomer.ready().bootstrapConf, VOTERS);
  });

  it("does not store the initial configuration after a snapshot has replaced it", () => {
    const newcomer = member(4);
    tellBootstrapConf(newcomer, VOTERS);
    const conf = { ...VOTERS, version: 1, learners: [4] };
    const snapshot = { index: 7, term: 1, conf };
    newcomer.step({
      type: "installSnapshot",
      from: 1,
      to: 4,
      term: 1,
      snapshot,
    });
    const ready = newcomer.ready();
    assertEquals(ready.bootstrapConf, undefined);
    assertEquals(ready.snapshot, snapshot);
  });
});

describe("the highest possible term", () => {
  it("is never incremented", () => {
    for (const preVote of [true, false]) {
      const term = Number.MAX_SAFE_INTEGER;
      const node = member(1, { conf: VOTERS, preVote, term });
      for (let i = 0; i < 50; i++) node.tick();
      node.campaign();
      const state = [node.role, node.term, node.status().vote];
      assertEquals(state, ["follower", term, null]);
    }
  });
});
