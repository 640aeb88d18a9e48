import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isolate } from "../../../support/host/outcomes.ts";
import {
  type TestGroup,
  type TestOptions,
  TICK_MS,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const LONG_LEASES = { tuning: { leaseReads: true, electionTicks: 60 } };

/** Restarts all members except the leader. */
async function restartFollowers(
  world: World,
  leader: TestGroup,
  options: TestOptions,
): Promise<TestGroup[]> {
  const followers: TestGroup[] = [];
  for (const id of [1, 2, 3].filter((id) => id !== leader.id)) {
    followers.push(await world.restart(id, undefined, options));
  }
  return followers;
}

describe("a restart with other lease settings (H95)", () => {
  for (const leaseReads of [false, true]) {
    for (const restarts of [1, 2]) {
      it(`causes no stale read if leases are ${leaseReads ? "shortened" : "disabled"} (restarts: ${restarts})`, () =>
        withWorld(3, async (world) => {
          const { leader } = await world.ledGroup(LONG_LEASES);
          await world.advance(2 * TICK_MS);
          // The followers get heartbeats, but the leader never learns of the change.
          world.network.drop = ({ envelopes }) =>
            envelopes.some(({ message }) => message.to === leader.id);
          let followers: TestGroup[] = [];
          for (let count = 0; count < restarts; count++) {
            followers = await restartFollowers(world, leader, {
              tuning: { leaseReads },
            });
            await world.advance(2 * TICK_MS);
          }
          isolate(world, leader);
          const read = async () => {
            const state = watch(leader.read(null, { consistency: "lease" }));
            await world.settle();
            return state().type;
          };
          assertEquals(await read(), "resolved");
          const successor = await world.leader(followers);
          await world.value(successor.propose("new"));
          assertEquals(await read(), "pending");
        }));
    }
  }

  it("delays no election once the earlier lease has expired", () =>
    withWorld(1, async (world) => {
      await world.ledGroup(LONG_LEASES);
      await world.leader([await world.restart(1)]);
      const member = await world.restart(1);
      await world.advance(20 * TICK_MS);
      assertEquals(member.status().role, "leader");
    }));
});

describe("followers whose election timeout is shorter than the heartbeat interval", () => {
  it("keep their leader while it lives, and replace it when it fails", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        tuning: { electionTicks: 60, heartbeatTicks: 20 },
      });
      const followers = await restartFollowers(world, leader, {
        tuning: { electionTicks: 5 },
      });
      // A read triggers the first heartbeat.
      await world.value(leader.read(null));
      for (let tick = 0; tick < 60; tick++) {
        await world.advance(TICK_MS);
        assert(followers.every((it) => it.status().leader === leader.id));
      }
      const codes = () =>
        followers.flatMap((it) => it.problems().map(({ code }) => code));
      assertEquals(codes(), ["timeoutTooShort", "timeoutTooShort"]);
      isolate(world, leader);
      await world.leader(followers);
      assertEquals(codes(), []);
    }));
});
