/**
 * Symptom: a leader told a healthy member that its disk was replaced, and the
 * member stopped.
 *
 * Cause: the member had rejected an append before it received the entry. The
 * network duplicated this rejection later, and the leader took each copy for
 * the response to its latest probe. Three copies counted as proof of a lost
 * log.
 *
 * Why no test found it: the copies must arrive while the responses to three
 * consecutive probes are delayed or lost.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Message } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";
import { Timeline } from "./timeline.ts";

/** Member 1 leads. Returns helpers that observe member 3. */
function watched() {
  const cluster = new FakeHostCluster(3);
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  const leader = cluster.node(1);
  const rejections: Message[] = [];
  const record = (message: Message): boolean => {
    const isRejection = message.type === "appendEntriesResponse" &&
      message.reject;
    if (isRejection) rejections.push(message);
    return false;
  };
  /** Repeats the rejections while all new responses to appends get lost. */
  const replay = (): void => {
    assert(rejections.length > 0);
    cluster.drop = ({ from, type }) =>
      from === 3 && type === "appendEntriesResponse";
    leader.reportUnreachable(3);
    for (let round = 0; round < 8; round++) {
      for (const rejection of rejections) leader.step(rejection);
      time.pass(1);
      assert(!third().lostLog, `reported as lost in round ${round}`);
    }
    cluster.drop = () => false;
  };
  const third = () => {
    const found = leader.status().progress.find(({ id }) => id === 3);
    assert(found !== undefined);
    return found;
  };
  return { cluster, leader, record, replay, third, time };
}

describe("a rejection that the network duplicates (H26, H142)", () => {
  it("is not taken as proof that a healthy member has lost its log", () => {
    const { cluster, leader, record, replay, third, time } = watched();
    cluster.drop = ({ to }) => to === 3;
    leader.propose([bytes("a")]);
    cluster.settle();
    // Member 3 rejects the append that follows entry 2, and then catches up.
    cluster.drop = record;
    time.until(() => third().matchIndex === 2, 4);
    replay();
    time.until(() => third().state === "replicate", 4);
  });

  it("is not taken for a second log loss after the member's disk is reattached", () => {
    const { cluster, leader, record, replay, third, time } = watched();
    const member = cluster.member(3);
    const disk = { ...member.disk };
    member.wipe();
    cluster.drop = record;
    leader.propose([bytes("a")]);
    time.until(() => third().lostLog, 8);
    Object.assign(member.disk, disk);
    member.restart();
    time.until(() => !third().lostLog, 8);
    replay();
    time.pass(2);
    assertEquals(third().matchIndex, leader.lastIndex);
  });
});
