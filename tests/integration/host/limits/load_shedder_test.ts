import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import { createDurableClient } from "../../../../src/durable_object/durable_client.ts";
import { serveCall } from "../../../../src/durable_object/encoding.ts";
import { defineMachine } from "../../../../src/machines/define/define_machine.ts";
import type { Call } from "../../../../src/rpc/server/calls.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  assertSheds,
  delay,
  offer,
  run,
} from "../../../support/host/overload.ts";
import {
  type LedGroup,
  lines,
  memberAt,
  type TestMachine,
  withWorld,
} from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";

const limits = { timeoutMs: 4_000 };
const LOAD = { costMs: 20, factor: 2, durationMs: 16_000 };

/** Each command and each query takes `LOAD.costMs`. */
function withSlowGroup(
  test: (group: LedGroup) => Promise<void>,
): Promise<void> {
  return withWorld(3, async (world) => {
    const machines = world.places.map((): TestMachine => {
      const journal = new Journal();
      const apply = journal.apply.bind(journal);
      let queue = Promise.resolve();
      const work = (count: number) =>
        queue = queue.then(() => delay(world, count * LOAD.costMs));
      return Object.assign(journal, {
        apply: (...args: Parameters<typeof apply>) =>
          work(args[0].length).then(() => apply(...args)),
        query: () => work(1).then(() => []),
      });
    });
    await test(
      await world.ledGroup({
        limits,
        machines,
        sessions: { maxResultsPerClient: 8 },
      }),
    );
  });
}

describe("Sustained overload is shed", () => {
  it("for proposals on all members", () =>
    withSlowGroup(({ members, world }) =>
      assertSheds(world, {
        ...LOAD,
        call: (at) => present(members[at % 3]).propose("a"),
      })
    ));

  it("for commands that wait for their session's window", () =>
    withSlowGroup(({ follower, world }) => {
      const session = follower.session();
      return assertSheds(world, { ...LOAD, call: () => session.propose("a") });
    }));

  for (const timeoutMs of [1, Infinity]) {
    it(`although some calls have a timeout of ${timeoutMs} ms`, () =>
      withSlowGroup(({ leader, world }) =>
        assertSheds(world, {
          ...LOAD,
          call: () => {
            const answer = leader.read(null);
            // It waits for an index, so it adds no work.
            leader.read(null, {
              consistency: "stale",
              minIndex: 1e9,
              timeoutMs,
            }).catch(() => {});
            return answer;
          },
        })
      ));
  }

  it("for queries", () =>
    withSlowGroup(({ leader, world }) =>
      assertSheds(world, { ...LOAD, call: () => leader.read(null) })
    ));

  it("for named calls on a follower", () =>
    withWorld(3, async (world) => {
      const newMachine = defineMachine({
        state: {},
        commands: { work: { run: () => world.clock.skip(5) } },
      });
      const members = [1, 2, 3].map(memberAt);
      const all = await world.value(
        Promise.all(members.map(({ id }) =>
          world.place(id).host.startGroup({
            group: 1,
            id,
            members,
            machine: newMachine(),
          })
        )),
      );
      await world.until(
        "all are ready",
        () => all.every((it) => it.status().ready),
      );
      const follower = present(all.find((it) => it.status().role !== "leader"));
      const call = () =>
        follower.commands.work(undefined, { timeoutMs: 2_000 });
      // The leader ends a batch by this clock, so it must see the handlers' cost.
      const { now } = performance;
      performance.now = () => world.clock.now();
      await assertSheds(world, {
        costMs: 5,
        factor: 2,
        durationMs: 8_000,
        call,
      }).finally(() => performance.now = now);
    }));

  it("for a remote client, which asks each member only once", () =>
    withSlowGroup(async ({ leader, world }) => {
      let spare = 0;
      const client = createDurableClient({
        ...limits,
        clock: world.clock,
        addresses: ["a", "b", "c"],
        names: undefined,
        maxInputBytes: 100,
        send(_, call) {
          spare--;
          return serveCall(leader, decodeOwnCbor(call) as Call);
        },
      });
      const call = () => {
        spare += 3;
        return client.propose("a");
      };
      await assertSheds(world, { ...LOAD, call });
      assert(spare >= 0);
    }));
});

describe("Nothing is shed", () => {
  it("from barriers while queries are", () =>
    withSlowGroup(async ({ leader, world }) => {
      const queries = offer(world, { ...LOAD, call: () => leader.read(null) });
      const call = () => leader.barrier();
      const barriers = await run(
        world,
        offer(world, { ...LOAD, factor: 0.1, call }),
      );
      assert((await run(world, queries)).refused > 0);
      assertEquals([barriers.refused, barriers.failed], [0, 0]);
    }));

  it("from loops whose calls take most of their timeout", () =>
    withSlowGroup(async ({ leader, world }) => {
      const loop = async () => {
        for (let count = 0; count < 4; count++) await leader.read(null);
      };
      await run(world, Promise.all(Array.from({ length: 160 }, loop)));
    }));

  it("from a burst behind a few slow calls", () =>
    withWorld(3, async (world) => {
      const query = () => delay(world, 600).then(() => []);
      const machines = world.places.map(() =>
        Object.assign(new Journal(), { query })
      );
      const { leader } = await world.ledGroup({ limits, machines });
      const call = () => leader.read(null, { consistency: "stale" });
      const trickle = offer(world, {
        costMs: 600,
        factor: 6,
        durationMs: 4_000,
        call,
      });
      await run(world, delay(world, 3_000));
      await run(world, Promise.all([trickle, ...lines("a", 100).map(call)]));
    }));

  it("from consecutive bursts that fit their deadline", () =>
    withSlowGroup(async ({ leader, world }) => {
      const burst = () =>
        Promise.all(lines("a", 180).map((it) => leader.propose(it)));
      await run(world, burst().then(burst));
    }));

  for (const pause of ["an election", "a stall of the disks"]) {
    it(`because of ${pause}`, () =>
      withWorld(3, async (world) => {
        const { follower, leader } = await world.ledGroup({ limits });
        const session = follower.session();
        const call = () => session.propose("a");
        const tally = offer(world, { ...LOAD, durationMs: 4_000, call });
        await world.advance(500);
        if (pause === "an election") await world.crash(leader.id);
        else {
          for (const { disk } of world.places) disk.hold = true;
          await world.advance(2_000);
          for (const { disk } of world.places) disk.release();
        }
        const { failed, refused } = await run(world, tally);
        assertEquals([failed, refused], [0, 0]);
      }));
  }
});
