import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { DEFAULT_CONFIG } from "../../../src/core/config.ts";
import type { EntryId, RawNode } from "../../../src/core/mod.ts";
import { RaftLog } from "../../../src/core/raft_log.ts";
import {
  bytes,
  FakeHostCluster,
  restored,
} from "../../support/core/cluster.ts";

/** Returns a cluster in term 1 whose members have applied four entries. */
function withFourEntries(): FakeHostCluster {
  const cluster = new FakeHostCluster(3);
  cluster.elect(1);
  cluster.node(1).propose(["a", "b", "c"].map(bytes));
  cluster.settle();
  return cluster;
}

/** Returns the responses of a follower to an empty append after `prev`. */
function respond(follower: RawNode, prev: EntryId) {
  follower.step({
    type: "appendEntries",
    from: 1,
    to: follower.id,
    term: 1,
    prevLogIndex: prev.index,
    prevLogTerm: prev.term,
    commitIndex: 0,
    entries: [],
  });
  return follower.ready().messagesAfterPersist.flatMap((message) =>
    message.type === "appendEntriesResponse"
      ? [{ reject: message.reject, index: message.index }]
      : []
  );
}

describe("a follower", () => {
  it("answers an append that starts in its compacted entries with its commit index (H25)", () => {
    const follower = withFourEntries().node(2);
    follower.compact({ index: 3, term: 1, conf: follower.conf }, 3);
    assertEquals(respond(follower, { index: 1, term: 1 }), [
      { reject: false, index: 4 },
    ]);
  });

  it("does not take a missing entry for an entry of term 0 (H29)", () => {
    const { conf, disk } = withFourEntries().member(2);
    const log = new RaftLog(restored(disk, conf), DEFAULT_CONFIG);
    assertEquals(log.maybeAppend({ index: 9, term: 0 }, []), undefined);
  });
});

describe("a leader", () => {
  it("sends no second probe before the follower responds (H36)", () => {
    const cluster = withFourEntries();
    cluster.node(1).reportUnreachable(3);
    for (const text of ["d", "e", "f"]) cluster.node(1).propose([bytes(text)]);
    cluster.process(1);
    assertEquals(cluster.network.filter(({ to }) => to === 3).length, 1);
  });

  it("keeps the progress of the other members when it adds one (H85)", () => {
    const cluster = withFourEntries();
    cluster.drop = ({ to }) => to === 3;
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 4 }],
    });
    cluster.settle();
    assertEquals(cluster.node(1).conf.learners, [4]);
    const { progress } = cluster.node(1).status();
    assertEquals(progress.find(({ id }) => id === 3)?.matchIndex, 4);
  });
});
