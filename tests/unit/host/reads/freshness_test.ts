import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Heartbeat } from "../../../../src/core/message.ts";
import { Freshness } from "../../../../src/host/reads/freshness.ts";
import {
  INITIAL_MEMBERS,
  memberAt,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const STARTED_AT = 1_000;
const FIRST_TIMESTAMP = 700;

function heartbeat(fields: Partial<Heartbeat>): Heartbeat {
  return {
    type: "heartbeat",
    from: 2,
    to: 1,
    term: 1,
    commitIndex: 0,
    round: 0,
    sentAt: 1,
    ...fields,
  };
}

function preventCommits({ network }: World): void {
  network.drop = ({ envelopes }) =>
    envelopes.some((it) => it.message.type === "appendEntriesResponse");
}

function started(): Freshness {
  return new Freshness({ now: STARTED_AT, firstTimestamp: FIRST_TIMESTAMP });
}

describe("the check that a follower has caught up", () => {
  it("keeps a new leader's highest commit index when an older heartbeat arrives late", () => {
    const freshness = started();
    const timestamp = freshness.timestamp(1_100);
    freshness.heard(
      heartbeat({ leaderCommit: 34, echoedTimestamp: 0 }),
      33,
      1_200,
    );
    freshness.heard(
      heartbeat({ leaderCommit: 33, echoedTimestamp: timestamp }),
      33,
      1_210,
    );
    assertEquals(freshness.caughtUp(33), false);
    assertEquals(freshness.caughtUp(34), true);
  });
});

describe("the reported age of stale reads", () => {
  it("includes the delay of the leader's heartbeat", () => {
    const freshness = started();
    const timestamp = freshness.timestamp(1_200);
    assertEquals(freshness.staleMs(1_200), null);
    // The heartbeat waited in a socket buffer while this process was suspended.
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: timestamp }),
      5,
      9_000,
    );
    assertEquals(freshness.staleMs(9_010), 7_810);
  });

  it("decreases only after newly committed entries are applied", () => {
    const freshness = started();
    const [first, second] = [
      freshness.timestamp(1_100),
      freshness.timestamp(2_000),
    ];
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: first }),
      5,
      1_110,
    );
    freshness.heard(
      heartbeat({ leaderCommit: 9, echoedTimestamp: second }),
      5,
      2_010,
    );
    assertEquals(freshness.staleMs(2_100), 1_000);
    assertEquals(freshness.caughtUp(8), false);
    freshness.applied(9);
    assertEquals(freshness.staleMs(2_100), 100);
  });

  it("stays low when new entries keep arriving before earlier ones are applied", () => {
    const freshness = started();
    for (let now = 1_100; now <= 3_000; now += 100) {
      const timestamp = freshness.timestamp(now - 100);
      freshness.heard(
        heartbeat({ leaderCommit: now, echoedTimestamp: timestamp }),
        now - 100,
        now,
      );
    }
    assertEquals(freshness.staleMs(3_000), 200);
  });

  it("does not increase when heartbeats arrive out of order", () => {
    const freshness = started();
    const [first, second] = [
      freshness.timestamp(1_100),
      freshness.timestamp(1_200),
    ];
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: second }),
      5,
      1_300,
    );
    freshness.heard(
      heartbeat({ leaderCommit: 4, echoedTimestamp: first }),
      5,
      1_310,
    );
    assertEquals(freshness.staleMs(1_310), 110);
  });

  it("recovers from a wrong commit index once a new leader is elected", () => {
    const freshness = started();
    const wrong = { leaderCommit: Number.MAX_SAFE_INTEGER };
    const [first, second] = [
      freshness.timestamp(1_100),
      freshness.timestamp(1_200),
    ];
    freshness.heard(heartbeat({ ...wrong, echoedTimestamp: first }), 5, 1_110);
    // A new leader returns no timestamp before it knows the latest commit index.
    freshness.heard(
      heartbeat({ term: 2, leaderCommit: 4, echoedTimestamp: 0 }),
      5,
      1_150,
    );
    assertEquals(freshness.caughtUp(5), false);
    const next = heartbeat({
      term: 2,
      leaderCommit: 5,
      echoedTimestamp: second,
    });
    freshness.heard(next, 5, 1_210);
    assertEquals(freshness.caughtUp(5), true);
    assertEquals(freshness.staleMs(1_210), 10);
  });

  it("is unknown until a heartbeat echoes a timestamp sent since the restart (H96)", () => {
    const freshness = started();
    for (
      const timestamp of [
        undefined,
        0,
        FIRST_TIMESTAMP - 1,
        FIRST_TIMESTAMP + 600,
      ]
    ) {
      freshness.heard(
        heartbeat({ leaderCommit: 5, echoedTimestamp: timestamp }),
        5,
        1_500,
      );
      assertEquals(freshness.staleMs(1_500), null);
    }
  });

  it("is unknown after a clock jump, until the leader echoes a new timestamp (H117)", () => {
    const freshness = started();
    const [before, after] = [
      freshness.timestamp(1_200),
      freshness.timestamp(1_310),
    ];
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: before }),
      5,
      1_250,
    );
    freshness.clockJumped(1_300);
    assertEquals(freshness.staleMs(1_300), null);
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: before }),
      5,
      1_305,
    );
    assertEquals(freshness.staleMs(1_305), null);
    freshness.heard(
      heartbeat({ leaderCommit: 5, echoedTimestamp: after }),
      5,
      1_350,
    );
    assertEquals(freshness.staleMs(1_350), 40);
  });
});

describe("GroupStatus.ready", () => {
  it("is false in every role after a crash of all members, until the last write is applied", () =>
    withWorld(5, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const joining = { members: undefined, join: true };
      for (const [id, role] of [[4, "learner"], [5, "witness"]] as const) {
        await world.member(id, undefined, joining);
        const add = [{ ...memberAt(id), role }];
        await world.value(leader.changeMembership({ add }));
        await world.advance(1_000);
      }
      // The entry reaches the disks, but its commit index does not.
      preventCommits(world);
      const written = leader.propose("a");
      await world.advance(TICK_MS);
      for (const { disk } of world.places) disk.hold = true;
      world.network.drop = () => false;
      const { index } = await world.value(written);
      preventCommits(world);
      const ids = [1, 2, 3, 4, 5];
      await Promise.all(ids.map((id) => world.crash(id)));
      const members: TestGroup[] = [];
      for (const id of ids) {
        world.disk(id).hold = false;
        const options = id > 3 ? joining : { members: INITIAL_MEMBERS };
        members.push(await world.restart(id, undefined, options));
      }
      const promises = members.map(({ ready }) => watch(ready));
      const observe = () =>
        members.map((member, at) => {
          const { appliedIndex, ready } = member.status();
          return [appliedIndex >= index, ready, promises[at]?.().type];
        });
      await world.until(
        "all members know a leader",
        () => members.every((it) => it.status().leader !== null),
      );
      await world.advance(6 * TICK_MS);
      assertEquals(observe(), ids.map(() => [false, false, "pending"]));
      world.network.drop = () => false;
      await world.leader(members);
      assertEquals(observe(), ids.map(() => [true, true, "resolved"]));
    }));

  it("stays true on a current follower while a new leader has yet to commit", () =>
    withGroup(3, async ({ follower, leader, members, world }) => {
      await world.advance(1_000);
      preventCommits(world);
      watch(leader.transferLeadership(follower.id));
      const third = members.find((it) => it !== leader && it !== follower);
      await world.until(
        "the leader has changed",
        () => third?.status().leader === follower.id,
      );
      assertEquals(
        [follower.status().ready, third?.status().ready],
        [false, true],
      );
      world.network.drop = () => false;
    }));

  it("stays true on a follower that is slightly behind, and becomes false if its disk keeps hanging", () =>
    withGroup(3, async ({ follower, leader, world }) => {
      const { disk } = world.place(follower.id);
      await world.advance(1_000);
      disk.hold = true;
      await world.value(leader.propose("a"));
      await world.advance(2 * TICK_MS);
      const { appliedIndex, ready } = follower.status();
      assertEquals(appliedIndex < leader.status().commitIndex, true);
      assertEquals(ready, true);
      await world.until(
        "the member is not ready",
        () => !follower.status().ready,
      );
      disk.release();
      await world.until("the member is ready", () => follower.status().ready);
    }));

  it("stays true on a leader that is applying many commands", () =>
    withGroup(3, async ({ leader, world }) => {
      await world.advance(1_000);
      const seen: boolean[] = [];
      const commands = Array.from({ length: 500 }, async (_, number) => {
        await leader.propose(`${number}`);
        const { appliedIndex, commitIndex, ready } = leader.status();
        if (appliedIndex < commitIndex) seen.push(ready);
      });
      await world.value(Promise.all(commands));
      assertEquals(seen.length > 0, true);
      assertEquals(seen.includes(false), false);
    }));
});
