import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import {
  groupSettings,
  parseGroupOptions,
} from "../../../../src/host/settings.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { Journal } from "../../../support/host/machines.ts";
import { isolate } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  type TestGroup,
  type TestMachine,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const LEASES = { tuning: { leaseReads: true } } as const;
const LEASE = { consistency: "lease" } as const;

/** Returns true if a read is answered without any messages. */
async function isAnsweredAtOnce(
  world: World,
  member: TestGroup,
  options: Parameters<TestGroup["read"]>[1],
): Promise<boolean> {
  await world.settle();
  world.network.drop = () => true;
  const state = watch(member.read(null, options));
  await world.settle();
  world.network.heal();
  const answered = state().type === "resolved";
  await world.outcome(state);
  return answered;
}

describe("a lease read (thesis §6.4.1)", () => {
  it("needs no heartbeat round while the leader has a lease", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup(LEASES);
      await world.value(leader.propose("a"));
      await world.advance(2 * TICK_MS);
      assert(await isAnsweredAtOnce(world, leader, LEASE));
      assert(!await isAnsweredAtOnce(world, leader, {}));
      assertEquals(await world.value(leader.read(null, LEASE)), ["a"]);
    }));

  it("waits for other members if `leaseReads` is off, if a follower reads, or if the lease has expired", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(2 * TICK_MS);
      assert(!await isAnsweredAtOnce(world, leader, LEASE));
    }).then(() =>
      withWorld(3, async (world) => {
        const { leader, follower } = await world.ledGroup(LEASES);
        await world.advance(2 * TICK_MS);
        assert(!await isAnsweredAtOnce(world, follower, LEASE));
        isolate(world, leader);
        const timeoutMs = 4_000;
        await world.advance(17 * TICK_MS);
        const state = watch(leader.read(null, { ...LEASE, timeoutMs }));
        await world.settle();
        assertEquals(state().type, "pending");
        await world.until(
          "the read is rejected",
          () => state().type === "rejected",
        );
      })
    ));

  it("never misses a write that another leader has acknowledged (H95)", () =>
    withWorld(3, async (world) => {
      const { members, leader, follower } = await world.ledGroup(LEASES);
      await world.value(leader.propose("old"));
      await world.advance(2 * TICK_MS);
      isolate(world, leader);
      const others = members.filter((member) => member !== leader);
      const timeoutMs = 15_000;
      const states: ReturnType<typeof watch<string[]>>[] = [];
      for (let step = 0; step < 60; step++) {
        states.push(watch(leader.read(null, { ...LEASE, timeoutMs: 100 })));
        await world.advance(TICK_MS / 2);
        const led = others.some((it) => it.status().role === "leader");
        if (led) break;
      }
      // Another member leads now, so the old leader must reject all further
      // reads.
      await world.value(follower.propose("new", { timeoutMs }));
      const late = watch(leader.read(null, { ...LEASE, timeoutMs: 2_000 }));
      await world.advance(3_000);
      assertEquals(late().type, "rejected");
      assert(states.some((state) => state().type === "resolved"));
    }));

  it("returns everything that the leader has committed (H101)", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember(LEASES);
      const second = member.propose("b");
      await world.settle();
      const read = watch(member.read(null, LEASE));
      machine.pass();
      await world.value(proposal);
      await world.settle();
      machine.pass();
      await world.value(second);
      await world.settle();
      assertEquals(read(), { type: "resolved", value: ["a", "b"] });
    }));

  it("does not use the lease after the server was suspended (H117)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup(LEASES);
      await world.value(leader.propose("a"));
      await world.advance(2 * TICK_MS);
      // The monotonic clock stopped for an hour, but the wall clock continued.
      world.clock.wallOffset += 3_600_000;
      assert(!await isAnsweredAtOnce(world, leader, LEASE));
      await world.advance(3 * TICK_MS);
      assert(await isAnsweredAtOnce(world, leader, LEASE));
    }));

  it("waits for a quorum after the server was suspended (H117)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup(LEASES);
      await world.value(leader.propose("a"));
      await world.advance(2 * TICK_MS);
      isolate(world, leader);
      await world.advance(TICK_MS);
      const before = watch(leader.read(null, LEASE));
      await world.settle();
      assertEquals(before().type, "resolved");
      world.clock.wallOffset += 3_600_000;
      await world.advance(TICK_MS);
      const after = watch(leader.read(null, LEASE));
      await world.settle();
      assertEquals(after().type, "pending");
    }));

  it("is not answered if the lease expires during the query (H95)", () =>
    withWorld(3, async (world) => {
      let finish = (): void => {};
      const slow = (): TestMachine => {
        const journal = new Journal();
        return {
          command: journal.command,
          apply: (entries) => journal.apply(entries),
          query: () =>
            new Promise((resolve) => {
              finish = () => resolve(journal.query(null));
            }),
          snapshot: () => journal.snapshot(),
          restore: (chunks) => journal.restore(chunks),
        };
      };
      const machines = [slow(), slow(), slow()];
      const { leader } = await world.ledGroup({ ...LEASES, machines });
      await world.value(leader.propose("a"));
      await world.advance(2 * TICK_MS);
      const state = watch(leader.read(null, LEASE));
      await world.settle();
      isolate(world, leader);
      await world.advance(17 * TICK_MS);
      finish();
      await world.settle();
      assertEquals(state().type, "pending");
    }));

  it("stays safe, because a fast failover waits until the lease has expired", () =>
    withWorld(3, async (world) => {
      const { members, leader, follower } = await world.ledGroup(LEASES);
      await world.advance(2 * TICK_MS);
      isolate(world, leader);
      const state = {
        type: "unreachable",
        reason: "refused",
        refused: true,
      } as const;
      const { address } = world.place(leader.id);
      for (const member of members) {
        if (member === leader) continue;
        world.network.peerState(addressOf(member.id), address, state);
      }
      await world.advance(5 * TICK_MS);
      assertEquals(follower.status().term, leader.status().term);
      await world.until(
        "the group has a new leader after the lease has expired",
        () => follower.status().term > leader.status().term,
      );
    }));

  it("requires checkQuorum and an election timeout of more than two ticks", () => {
    const settingsWith = (tuning: object) =>
      groupSettings(
        parseGroupOptions({
          group: 1,
          id: 1,
          machine: new Journal(),
          tuning: { leaseReads: true, ...tuning },
        }),
        {
          transport: new FakeNetwork().transport(),
          tuning: { tickMs: 50 },
        },
      );
    assertEquals(settingsWith({}).core.leaseMs, 810);
    for (const wrong of [{ checkQuorum: false }, { electionTicks: 2 }]) {
      assertThrows(
        () => settingsWith(wrong),
        RangeError,
        "leaseReads",
      );
    }
  });
});
