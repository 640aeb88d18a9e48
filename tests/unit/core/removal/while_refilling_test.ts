/**
 * Symptom: an initial member lost its disk and received a part of its log
 * again. Then it was disconnected and the others removed it. It kept following
 * its old leader forever, and its host never stopped it.
 *
 * Cause: a member that is refilling an empty disk does not campaign, because
 * its partial log may contain an old configuration in which it was the only
 * voter (H80). The other members report a removal only in response to a
 * request, and this member sent none. Members that never campaign ask for this
 * report when they have no leader. But the code treated this member as one that
 * campaigns, so it did not ask.
 *
 * Found by: the simulator, seed 8947.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { FakeHostCluster, log } from "../../../support/core/cluster.ts";
import { Timeline } from "../timeline.ts";

/**
 * Creates a cluster in which member 3 has lost its disk and received the first
 * of three entries again.
 */
function withHalfFilled(): { cluster: FakeHostCluster; time: Timeline } {
  const cluster = new FakeHostCluster(3, {
    logs: { 1: log(1, 1), 2: log(1, 1), 3: log(1, 1) },
    terms: { 1: 1, 2: 1, 3: 1 },
  });
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  const { term, commitIndex } = cluster.node(1);
  assertEquals({ term, commitIndex }, { term: 2, commitIndex: 3 });
  cluster.drop = ({ from, to }) => from === 3 || to === 3;
  cluster.member(3).wipe();
  cluster.node(3).step({
    type: "appendEntries",
    from: 1,
    to: 3,
    term,
    prevLogIndex: 0,
    prevLogTerm: 0,
    commitIndex,
    entries: log(1),
  });
  cluster.settle();
  assertEquals(cluster.node(3).lastIndex, 1);
  assert(cluster.node(3).status().fresh);
  return { cluster, time };
}

describe("a member that has recovered only part of its lost log and has no leader (H80)", () => {
  it("learns of its removal without campaigning (§4.2.3, H79)", () => {
    const { cluster, time } = withHalfFilled();
    cluster.node(1).proposeConfChange(
      { transition: "auto", steps: [{ type: "remove", id: 3 }] },
      { force: true },
    );
    time.pass(5);
    assertEquals(cluster.node(2).conf.voters, [1, 2]);
    cluster.network = [];
    cluster.drop = () => false;
    time.until(() => cluster.node(3).removal !== null, 40);
    assertEquals(cluster.node(3).removal, { reason: "removed", version: 1 });
    assertEquals(cluster.node(1).term, 2);
  });

  it("does not disturb the group by asking whether it was removed", () => {
    const { cluster, time } = withHalfFilled();
    const asked: boolean[] = [];
    cluster.drop = ({ from, to, type }) => {
      if (from === 3 && type === "requestPreVote") asked.push(true);
      return to === 3;
    };
    time.pass(60);
    assert(asked.length > 0);
    assertEquals(cluster.node(3).role, "follower");
    assertEquals(cluster.node(1).role, "leader");
    for (const id of [1, 2, 3]) assertEquals(cluster.node(id).term, 2);
  });
});
