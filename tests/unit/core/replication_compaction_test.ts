/**
 * Symptom: a leader read old entries from storage for a slow follower.
 * Meanwhile its log was compacted. The leader then stopped with "storage
 * returned entry 1 of term 1 for 1". If the read failed because the entries
 * were gone, the leader stepped down.
 *
 * Cause: the loaded entries were compared with a log that no longer contained
 * them. A read that failed because of the compaction was treated as a disk
 * failure (H42).
 *
 * Why no test found it: in the tests of the core, entries are loaded
 * immediately.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Load } from "../../../src/core/mod.ts";
import { EMPTY_CONF } from "../../../src/core/mod.ts";
import {
  bytes,
  FakeHostCluster,
  type Member,
} from "../../support/core/cluster.ts";

/**
 * Creates a leader that compacts its log while it loads entries for follower 3.
 */
function compactedWhileLoading(): {
  readonly cluster: FakeHostCluster;
  readonly leader: Member;
  readonly load: Load;
} {
  const cluster = new FakeHostCluster(3, { config: { maxTailBytes: 0 } });
  const leader = cluster.member(1);
  cluster.drop = ({ from, to }) => from === 3 || to === 3;
  cluster.elect(1);
  for (const text of ["a", "b", "c"]) leader.node.propose([bytes(text)]);
  cluster.settle();
  const loads: Load[] = [];
  leader.load = (load) => loads.push(load);
  cluster.drop = () => false;
  cluster.tick(1, 1);
  cluster.settle();
  const [load] = loads;
  assert(load !== undefined && load.purpose === 3);
  const index = leader.node.appliedIndex;
  const term = leader.node.termAt(index) ?? 0;
  const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
  leader.node.compact({ index, term, conf }, index);
  return { cluster, leader, load };
}

describe("a leader that compacts its log while it loads old entries for a follower", () => {
  const responses = {
    "returns the entries": ({ node, disk }: Member, load: Load) =>
      node.entriesLoaded(
        load,
        disk.entries.slice(load.from - 1, load.through),
      ),
    "fails": ({ node }: Member, load: Load) => node.loadFailed(load),
  };
  for (const [what, answer] of Object.entries(responses)) {
    it(`sends a snapshot if the load ${what}`, () => {
      const { cluster, leader, load } = compactedWhileLoading();
      answer(leader, load);
      const sent: string[] = [];
      cluster.drop = ({ type, to }) => {
        if (to === 3) sent.push(type);
        return to === 3;
      };
      cluster.process(1);
      assertEquals(leader.node.role, "leader");
      assertEquals(sent, ["installSnapshot"]);
    });
  }
});
