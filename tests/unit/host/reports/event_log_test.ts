import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { GroupDirectory } from "../../../../src/host/group_directory.ts";
import { HostEventLog } from "../../../../src/host/reports/event_log.ts";
import type { Waiting } from "../../../../src/contracts/status.ts";
import { Log, toLogSink } from "../../../../src/util/log.ts";
import { RecordingLogger } from "../../../support/logger.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  addressOf,
  microtasks,
  withLoggedWorld,
} from "../../../support/host/world.ts";

describe("The log of a host", () => {
  it("has no warning while the members start, restart and stop normally", () =>
    withLoggedWorld(3, async (world, logger) => {
      const { follower, leader } = await world.ledGroup();
      await world.restart(follower.id);
      await world.advance(60_000);
      await world.value(leader.stop());
      assertEquals(logger.problems, []);
      const { id } = leader;
      assert(logger.lines.includes(`info member ${id} is leader in term 1`));
    }));

  it("warns once if another host stays unreachable, and again when it returns", () =>
    withLoggedWorld(3, async (world, logger) => {
      const [own, other] = [addressOf(1), addressOf(2)];
      for (const reason of ["refused", "timed out"]) {
        const state = { type: "unreachable", reason, refused: false } as const;
        world.network.peerState(own, other, state);
      }
      await world.advance(4_000);
      assertEquals(logger.problems, []);
      await world.advance(600_000);
      world.network.peerState(own, other, {
        type: "connected",
        clientAddress: null,
        storageId: null,
      });
      await world.settle();
      assertEquals(logger.problems, [
        `warn host ${own}: ${other} is unreachable: refused (for 5 s)`,
        `warn host ${own}: ${other} is connected again`,
      ]);
    }));

  it("warns about an unreachable member, but not about a removed one", () =>
    withLoggedWorld(3, async (world, logger) => {
      const { follower, leader } = await world.ledGroup();
      const others = [1, 2, 3].filter((id) => id !== follower.id);
      await world.value(leader.changeMembership({ remove: [follower.id] }));
      await world.advance(1_000);
      const state = {
        type: "unreachable",
        reason: "gone",
        refused: false,
      } as const;
      const outages = () => logger.problems.filter((it) => it.includes("gone"));
      for (const id of others) {
        world.network.peerState(addressOf(id), addressOf(follower.id), state);
      }
      await world.advance(60_000);
      assertEquals(outages(), []);
      const [own = "", other = ""] = others.map(addressOf);
      world.network.peerState(own, other, state);
      await world.advance(60_000);
      assertEquals(outages().length, 1);
    }));

  it("does not blame the other host for a failed handshake", () =>
    withLoggedWorld(2, async (world, logger) => {
      const [own, other] = [addressOf(1), addressOf(2)];
      const state = {
        type: "handshakeRefused",
        reason: "wrongSecret",
      } as const;
      world.network.peerState(own, other, state);
      await world.settle();
      assertEquals(logger.problems, [
        `warn host ${own}: the handshake with ${other} failed: wrongSecret`,
      ]);
    }));

  it("does not warn about messages for the member on a host's old disk", () =>
    withLoggedWorld(3, async (world, logger) => {
      const { follower } = await world.ledGroup();
      const { host } = world.place(follower.id);
      await world.value(follower.stop());
      await world.value(host.destroyGroup(1));
      await world.member(follower.id, undefined, {
        id: 4,
        join: true,
        members: undefined,
      });
      await world.advance(500);
      assert(logger.lines.some((line) => line.endsWith("wrongReceiver")));
      assertEquals(logger.problems, []);
    }));

  it("says why a member failed, with the stack of the machine's error", () =>
    withLoggedWorld(3, async (world, logger) => {
      const members = [{ id: 1, address: addressOf(1) }];
      const { leader } = await world.ledGroup({ group: 7, members });
      await world.error(leader.propose("throw"));
      assertEquals(logger.problems.length, 1);
      assertMatch(
        logger.problems.join(),
        /^error member 1 of group 7 failed: machineFailed: .*\n {2}Error.*\n +at /,
      );
    }));

  it("warns about waiting groups after a while, and repeats this until they start", async () => {
    const [clock, logger] = [new ManualClock(), new RecordingLogger()];
    const waiting = new Map<number, Waiting>();
    const log = new HostEventLog(
      {
        clock,
        directory: new GroupDirectory(),
        log: new Log(toLogSink(logger), "a"),
        hasLeft: () => false,
      },
      waiting,
    );
    const wait = (group: number, reason: string) => {
      waiting.set(group, { group, reason });
      log.write({ type: "waiting", group, reason });
    };
    const fire = async () => {
      assert(clock.fireNext(Infinity));
      await microtasks();
    };
    wait(1, "a normal start");
    waiting.clear();
    await fire();
    assertEquals(logger.problems, []);
    wait(1, "b and c are down");
    wait(1, "c is down");
    await fire();
    wait(2, "c is down");
    await fire();
    waiting.clear();
    await fire();
    assertEquals(logger.problems, [
      "warn a: group 1 cannot start yet: c is down",
      "warn a: group 1 cannot start yet: c is down (2 groups are waiting)",
    ]);
    assertEquals(clock.timerCount, 0);
  });
});
