import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { measured } from "../../../../src/host/snapshots/chunk_streams.ts";
import type { SnapshotProgress } from "../../../../src/host/context/announcer.ts";
import { behind, caughtUp, transfers } from "../../../support/host/behind.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  collectEvents,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { memberContext } from "../../../support/host/member_context.ts";

/** Progress events of one kind, and the times at which they were emitted. */
interface Log {
  readonly events: SnapshotProgress[];
  readonly times: number[];
}

/** Records the progress events of a member until the member stops. */
function record(
  world: World,
  member: TestGroup,
  kind: SnapshotProgress["kind"],
): Log {
  const log: Log = { events: [], times: [] };
  const run = async () => {
    for await (const event of member.events()) {
      if (event.type !== "snapshotProgress" || event.kind !== kind) continue;
      log.events.push(event);
      log.times.push(world.clock.now());
    }
  };
  run();
  return log;
}

/** Checks that the events describe one snapshot from its start to its end. */
function assertWhole({ events, times }: Log, total: number): void {
  assert(events.length > 2, `there were ${events.length} events`);
  assertEquals(events.map((event) => event.total), events.map(() => total));
  const bytes = events.map((event) => event.bytes);
  assertEquals(bytes, [...new Set(bytes)].sort((a, b) => a - b));
  assertEquals(bytes.at(-1), total);
  for (let at = 1; at < times.length - 1; at++) {
    assert((times[at] ?? 0) - (times[at - 1] ?? 0) >= 1_000);
  }
}

describe("snapshotProgress", () => {
  it("reports the size of a local snapshot before the `snapshot` event", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      const collected = collectEvents(member);
      await write(world, member, lines("a", 10, 1_000));
      const index = await world.value(member.snapshot());
      const { snapshotBytes: bytes, term } = member.status();
      assert(bytes > 10_000);
      const progress = { kind: "taking", index, id: null, bytes };
      assertEquals(
        collected.events.filter(({ type }) => type.startsWith("snapshot")),
        [
          { type: "snapshotProgress", ...progress, total: bytes },
          { type: "snapshot", index, term, kind: "taken" },
        ] as unknown[],
      );
      collected.stop();
    }));

  it("reports a transfer at most once per second, on the leader and on the follower", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const sent = record(world, leader, "sending");
      const received = record(world, follower, "receiving");
      const restored = record(world, follower, "restoring");
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      const [transfer] = await transfers(world);
      assert(transfer !== undefined);
      while (transfer.state === "running") {
        await world.advance(400);
        bulk.step();
      }
      await caughtUp(world, leader, follower);
      const { snapshotBytes, snapshotIndex: index } = leader.status();
      assertEquals(follower.status().snapshotBytes, snapshotBytes);
      assertWhole(sent, snapshotBytes);
      assertWhole(received, snapshotBytes);
      for (const event of sent.events) {
        assertEquals([event.index, event.id], [index, follower.id]);
      }
      for (const event of received.events) {
        assertEquals([event.index, event.id], [index, leader.id]);
      }
      assertEquals(restored.events, [{
        type: "snapshotProgress",
        kind: "restoring",
        index,
        id: null,
        bytes: snapshotBytes,
        total: snapshotBytes,
      }]);
    }));

  it("counts the bytes of an interrupted transfer when it resumes", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const sent = record(world, leader, "sending");
      const received = record(world, follower, "receiving");
      const { bulk } = world.network;
      bulk.breaks = ({ chunkCount }) =>
        chunkCount === 2 && bulk.transfers.length === 1;
      world.network.heal();
      await caughtUp(world, leader, follower);
      assertEquals(bulk.transfers.map(({ state }) => state), [
        "failed",
        "taken",
      ]);
      assert((bulk.transfers[1]?.fromOffset ?? 0) > 0);
      const { snapshotBytes } = leader.status();
      for (const { events } of [sent, received]) {
        assertEquals(events.map(({ bytes }) => bytes), [snapshotBytes]);
      }
    }));
});

describe("measured()", () => {
  const start = { kind: "taking", index: 7, id: null, bytes: 5 } as const;

  async function* slow(
    clock: ManualClock,
    end: () => void,
  ): AsyncGenerator<Uint8Array> {
    for (let count = 0; count < 5; count++) {
      clock.skip(600);
      yield new Uint8Array(10);
    }
    end();
  }

  it("reports an unknown total as null until the last event", async () => {
    const clock = new ManualClock();
    const told: (readonly [number, number | null])[] = [];
    const chunks = measured(
      slow(clock, () => {}),
      { ...start, total: null },
      memberContext({
        clock,
        announcer: {
          snapshotProgressed: ({ bytes, total }) => told.push([bytes, total]),
        },
      }),
    );
    let count = 0;
    for await (const chunk of chunks) count += chunk.length;
    assertEquals(count, 50);
    assertEquals(told, [[15, null], [35, null], [55, 55]]);
  });

  it("emits no last event if the chunks end with an error", async () => {
    const clock = new ManualClock();
    const told: number[] = [];
    const fail = () => {
      throw new Error("The connection broke");
    };
    const chunks = measured(
      slow(clock, fail),
      { ...start, total: 90 },
      memberContext({
        clock,
        announcer: { snapshotProgressed: ({ bytes }) => told.push(bytes) },
      }),
    );
    await assertRejects(async () => {
      for await (const chunk of chunks) assertEquals(chunk.length, 10);
    }, "The connection broke");
    assertEquals(told, [15, 35]);
  });
});
