/**
 * Symptom: the only voter of a group promoted its only learner and crashed.
 * After the restart, the voter campaigned forever, but never got the vote of
 * the promoted member (simulator seed 226, with groups that may quiesce).
 *
 * Cause: the learner pinged its leader after each random election timeout, in
 * case the leader was quiesced. Each ping reset the learner's timer. A member
 * that knows a leader responds to candidates only if its timer has reached the
 * minimum election timeout. If the random timeout was equal to the minimum, the
 * ping always reset the timer first. So the learner ignored all candidates.
 *
 * Why no test found it: the tests for quiesced groups have no learners, or the
 * leader responds to the ping.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  type Message,
  RawNode,
} from "../../../src/core/mod.ts";
import { restored } from "../../support/core/cluster.ts";

const ELECTION_TICKS = 10;

function newLearner(): RawNode {
  const conf = { ...EMPTY_CONF, voters: [1], learners: [2] };
  const disk = { hardState: INITIAL_HARD_STATE, entries: [] };
  return new RawNode({
    id: 2,
    config: {
      electionTicks: ELECTION_TICKS,
      quiesceTicks: 20,
    },
    // Use the shortest possible timeout.
    random: () => 0,
    restored: restored(disk, conf),
  });
}

/**
 * Returns the messages that the learner sends after it stored its term and
 * vote.
 */
function sent(core: RawNode): Message[] {
  const messages: Message[] = [];
  while (core.hasReady()) {
    const ready = core.ready();
    core.persisted(ready.number);
    messages.push(...ready.messages, ...ready.messagesAfterPersist);
  }
  return messages;
}

describe("a learner in a group that may quiesce", () => {
  it("responds to candidates if it has had no leader for an election timeout", () => {
    const core = newLearner();
    core.step({
      type: "heartbeat",
      from: 1,
      to: 2,
      term: 1,
      commitIndex: 0,
      round: 0,
      sentAt: 0,
    });
    sent(core);
    const pings: number[] = [];
    for (let tick = 1; tick <= 3 * ELECTION_TICKS; tick++) {
      core.tick();
      if (sent(core).length > 0) pings.push(tick);
    }
    assertEquals(pings, [5, 10, 20, 30]);
    core.step({
      type: "requestVote",
      from: 1,
      to: 2,
      term: 5,
      lastLogIndex: 0,
      lastLogTerm: 0,
      transfer: false,
    });
    const votes = sent(core).filter(({ type }) =>
      type === "requestVoteResponse"
    );
    assertEquals(votes, [{
      type: "requestVoteResponse",
      from: 2,
      to: 1,
      term: 5,
      reject: false,
    }]);
  });
});
