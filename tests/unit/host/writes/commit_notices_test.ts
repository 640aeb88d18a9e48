import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import type { AppendEntries, Message } from "../../../../src/core/message.ts";
import { CommitNotices } from "../../../../src/host/writes/commit_notices.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { memberContext } from "../../../support/host/member_context.ts";
import {
  type LedGroup,
  watch,
  withGroup,
} from "../../../support/host/world.ts";

function append(
  to: number,
  commitIndex: number,
  entryCount = 0,
): AppendEntries {
  return {
    type: "appendEntries",
    from: 1,
    to,
    term: 1,
    prevLogIndex: 9,
    prevLogTerm: 1,
    commitIndex,
    entries: Array.from({ length: entryCount }, (_, at) => ({
      type: "noop",
      term: 1,
      index: 10 + at,
    })),
  };
}

function setUp(core = { term: 2, commitIndex: 9 }) {
  const clock = new ManualClock();
  const sent: Message[] = [];
  const notices = new CommitNotices(memberContext({
    clock,
    core,
    send: (message) => sent.push(message),
  }));
  return { clock, notices, sent };
}

describe("CommitNotices.hold()", () => {
  it("holds back the newest notice for each follower, for at most a millisecond", () => {
    const { clock, notices, sent } = setUp();
    assertEquals(notices.hold(append(2, 4)), true);
    assertEquals(notices.hold(append(3, 4)), true);
    assertEquals(notices.hold(append(2, 5)), true);
    assertEquals(clock.timerCount, 1);
    assertEquals(sent, []);
    clock.fireNext(1);
    assertEquals(sent, [append(3, 4), append(2, 5)]);
    assertEquals(clock.timerCount, 0);
  });

  it("sends the current commit index while the term lasts", () => {
    const { clock, notices, sent } = setUp({ term: 1, commitIndex: 9 });
    notices.hold(append(2, 4));
    clock.fireNext(1);
    assertEquals(sent, [append(2, 9)]);
  });

  it("drops a held notice if an append with entries follows, because the append also has the commit index", () => {
    const { clock, notices, sent } = setUp();
    assertEquals(notices.hold(append(2, 4)), true);
    assertEquals(notices.hold(append(2, 4, 1)), false);
    clock.fireNext(1);
    assertEquals(sent, []);
  });

  it("holds a notice for 10 ms during a burst, and for 1 ms after it", () => {
    const { clock, notices, sent } = setUp();
    notices.hold(append(2, 4));
    clock.skip(0.5);
    notices.hold(append(2, 4, 1));
    notices.hold(append(2, 5));
    clock.fireNext(1);
    clock.fireNext(10);
    assertEquals(sent, []);
    clock.fireNext(10.5);
    assertEquals(sent, [append(2, 5)]);
    notices.hold(append(2, 6));
    clock.fireNext(11.5);
    assertEquals(sent, [append(2, 5), append(2, 6)]);
  });

  it("holds a notice that quiesces its follower only during a burst", () => {
    const { clock, notices, sent } = setUp();
    const last = (to: number, index: number) =>
      ({ ...append(to, index), quiesce: true }) as const;
    assertEquals(notices.hold(last(2, 4)), false);
    assertEquals(notices.hold(last(3, 4)), false);
    assertEquals(clock.timerCount, 0);
    clock.skip(5);
    assertEquals(notices.hold(last(2, 5)), true);
    clock.fireNext(15);
    assertEquals(sent, [last(2, 5)]);
    assertEquals(notices.hold(last(2, 6)), false);
  });

  it("does not starve a follower that gets only empty appends (H32)", () => {
    const { clock, notices, sent } = setUp();
    for (let index = 1; index <= 5; index++) {
      notices.hold(append(2, index));
      clock.fireNext(clock.now() + 3);
    }
    assertEquals(sent, [append(2, 1), append(2, 5)]);
  });

  it("does not hold back a probe long after the last commit", () => {
    const { clock, notices } = setUp();
    notices.hold(append(2, 4));
    clock.fireNext(1);
    assertEquals(notices.hold(append(2, 4)), false);
  });

  it("does not hold back heartbeats", () => {
    const { notices } = setUp();
    const type = "heartbeat";
    const heartbeat: Message = {
      type,
      from: 1,
      to: 2,
      term: 1,
      commitIndex: 4,
      round: 0,
      sentAt: 0,
    };
    assertEquals(notices.hold(heartbeat), false);
  });

  it("sends the held notice of a follower that asks for a read index", () => {
    const { notices, sent } = setUp();
    notices.hold(append(2, 4));
    notices.hold(append(3, 4));
    const header = { from: 2, to: 1, term: 0 };
    notices.stepped({ type: "readIndex", ...header, context: 1 }, 4);
    assertEquals(sent, [append(2, 4)]);
  });

  it("sends notices immediately to a follower that waits for a forwarded proposal", () => {
    const { clock, notices } = setUp();
    const header = { from: 2, to: 1, term: 0, requestId: 1 };
    notices.stepped(
      { type: "propose", ...header, commands: [], change: null },
      12,
    );
    assertEquals(notices.hold(append(2, 11)), false);
    assertEquals(notices.hold(append(3, 11)), true);
    assertEquals(notices.hold(append(2, 12)), false);
    assertEquals(notices.hold(append(2, 13)), true);
    assertEquals(clock.timerCount, 1);
  });
});

describe("CommitNotices.stop()", () => {
  it("drops all held notices and leaves no timer", () => {
    const { clock, notices, sent } = setUp();
    notices.hold(append(2, 4));
    notices.stop();
    assertEquals(clock.timerCount, 0);
    assertEquals(clock.fireNext(1), false);
    assertEquals(sent, []);
  });
});

describe("a follower during a burst", () => {
  /** Returns the result of a call that must not need any timer. */
  async function withoutDelay<T>({ world }: LedGroup, call: Promise<T>) {
    const state = watch(call);
    await world.settle();
    assertEquals(state().type, "resolved");
    return await call;
  }

  /** Returns the index of the last write, whose notice is being held. */
  async function writeBurst(group: LedGroup): Promise<number> {
    await withoutDelay(group, group.leader.propose("a"));
    const { index } = await withoutDelay(group, group.leader.propose("b"));
    assertEquals(group.follower.status().commitIndex, index - 1);
    return index;
  }

  for (const consistency of ["linearizable", "lease", "stale"] as const) {
    it(`answers a ${consistency} read of the last write at once`, () =>
      withGroup(3, async (group) => {
        const { follower, world } = group;
        // Heartbeats commit only what the follower has acknowledged.
        world.network.drop = ({ envelopes }) =>
          envelopes.some(({ message: { from, type } }) =>
            from === follower.id && type === "appendEntriesResponse"
          );
        const index = await writeBurst(group);
        const minIndex = consistency === "stale" ? index : 0;
        const read = follower.read(null, { consistency, minIndex });
        assertEquals(await withoutDelay(group, read), ["a", "b"]);
      }));

    it(`answers a ${consistency} read as soon as its future minIndex commits`, () =>
      withGroup(3, async (group) => {
        const minIndex = await writeBurst(group) + 1;
        const read = group.follower.read(null, { consistency, minIndex });
        await group.world.settle();
        await withoutDelay(group, group.leader.propose("c"));
        assertEquals(await withoutDelay(group, read), ["a", "b", "c"]);
      }));
  }

  it("learns the last commit without waiting for a tick", () =>
    withGroup(3, async (group) => {
      const index = await writeBurst(group);
      await group.world.advance(10);
      assertEquals(group.follower.status().commitIndex, index);
    }));

  it("asks the leader only once for the same commit", () =>
    withGroup(3, async (group) => {
      const { follower, world } = group;
      const minIndex = await writeBurst(group);
      let count = 0;
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) => message.type === "readIndex") &&
        ++count > 0;
      const reads = [];
      for (let at = 0; at < 3; at++) {
        reads.push(follower.read(null, { consistency: "stale", minIndex }));
        await world.settle();
      }
      await world.value(Promise.all(reads));
      assertEquals(count, 1);
    }));

  it("completes a forwarded write at once", () =>
    withGroup(3, async (group) => {
      await writeBurst(group);
      await withoutDelay(group, group.follower.propose("c"));
    }));
});
