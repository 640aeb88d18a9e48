/** Tests two servers and a witness on a transport that closes idle connections. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Reporter } from "../../../../src/admin/dashboard/report.ts";
import { Traffic } from "../../../../src/admin/dashboard/traffic.ts";
import { HostView } from "../../../../src/admin/cluster/host_view.ts";
import { adminApp } from "../../../../src/admin/mod.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { call, TOKEN } from "../../../support/admin/cluster.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  followerOf,
  type LedGroup,
  memberAt,
  TICK_MS,
  watch,
  World,
  write,
} from "../../../support/host/world.ts";

const IDLE_MS = 2_000;
const members = [memberAt(1), memberAt(2), {
  ...memberAt(3),
  role: "witness",
}] as const;
const WITNESS = { members, machine: undefined };

/** Runs a test with a group that has been idle for a long time. */
async function withIdleGroup(test: (group: LedGroup) => Promise<void>) {
  const world = new World();
  world.network.idleMs = IDLE_MS;
  await world.start(3);
  try {
    const all = [
      await world.member(1, new Journal(), { members }),
      await world.member(2, new Journal(), { members }),
      await world.member(3, undefined, WITNESS),
    ];
    const leader = await world.leader(all);
    await write(world, leader, ["a"]);
    await world.advance(25_000);
    world.network.sent.length = 0;
    await test({
      world,
      members: all,
      leader,
      follower: followerOf(all, leader),
    });
  } finally {
    await world.stop();
  }
}

function framesTo({ network }: World, id: number) {
  return network.sent.filter(({ to }) => to === addressOf(id));
}

function reportLoss(
  world: World,
  from: number,
  to: number,
  { refused = false } = {},
) {
  const state = { type: "unreachable", reason: "failed", refused } as const;
  world.network.peerState(addressOf(from), addressOf(to), state);
}

describe("A group whose transport has `idleMs` (H107)", () => {
  it("quiesces by default and leaves no timer, also after a host has returned", () =>
    withIdleGroup(async ({ world, leader }) => {
      assertEquals(world.clock.timerCount, 0);
      world.network.breakLink(addressOf(leader.id), addressOf(3));
      world.network.heal();
      await world.advance(25_000);
      assertEquals(world.clock.timerCount, 0);
    }));

  for (const victim of ["leader", "follower"] as const) {
    for (const witness of ["hibernated", "quiesced"]) {
      for (const dial of ["is refused", "fails", "hangs"]) {
        it(`commits within 45 ticks if the ${victim} is dead, the dial ${dial} and the witness has ${witness}`, () =>
          withIdleGroup(async (group) => {
            const { world, [victim]: { id } } = group;
            const survivor = group[victim === "leader" ? "follower" : "leader"];
            await world.crash(id);
            if (witness === "hibernated") await world.crash(3);
            // From now on, each election timeout is the longest possible.
            world.clock.random = () => 0.99;
            world.network.sent.length = 0;
            const state = watch(survivor.propose("b"));
            await world.advance(2 * TICK_MS);
            if (dial !== "hangs") {
              reportLoss(world, survivor.id, id, {
                refused: dial === "is refused",
              });
            }
            assert(framesTo(world, 3).length > 0, "nothing wakes the witness");
            if (witness === "hibernated") {
              await world.restart(3, undefined, WITNESS);
            }
            await world.advance(43 * TICK_MS);
            assertEquals(state().type, "resolved");
          }));
      }
    }
  }

  it("gives a waking leader four election timeouts to reconnect", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      await world.crash(follower.id);
      await world.crash(3);
      watch(leader.propose("b"));
      await world.advance(75 * TICK_MS);
      assertEquals(leader.status().role, "leader");
      await world.advance(5 * TICK_MS);
      assertEquals(leader.status().leader, null);
    }));

  it("gives a leader as long if a follower wakes it", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      await world.crash(3);
      world.network.drop = ({ from }) => from === addressOf(leader.id);
      watch(follower.propose("b"));
      await world.advance(2 * TICK_MS);
      assert(!leader.status().quiesced);
      await world.crash(follower.id);
      await world.advance(73 * TICK_MS);
      assertEquals(leader.status().role, "leader");
    }));

  it("forwards a write without waiting for a tick if the leader is alive", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      const { lastIndex } = leader.status();
      watch(follower.propose("b"));
      await world.settle();
      assertEquals(leader.status().lastIndex, lastIndex + 1);
    }));

  it("knows that a write was not appended if no leader responds", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      await world.crash(leader.id);
      await world.crash(3);
      const error = await world.error(
        follower.propose("b", { timeoutMs: 3_000 }),
      );
      assertEquals(codeAndOutcome(error)[1], "notAppended");
    }));

  it("keeps the servers connected while whileLeading() waits, but not the witness", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      const ending = new AbortController();
      const waiting = follower.whileLeading(() => {}, {
        signal: ending.signal,
      });
      for (let round = 0; round < 5; round++) {
        await world.advance(IDLE_MS - 1);
        assert(framesTo(world, leader.id).length > 0);
        assertEquals(framesTo(world, 3), []);
        world.network.sent.length = 0;
      }
      ending.abort();
      await world.value(waiting);
      assertEquals(world.clock.timerCount, 0);
    }));

  it("lets the witness hibernate during a live query", () =>
    withIdleGroup(async ({ world, follower }) => {
      assert(follower instanceof LocalGroup);
      const ending = new AbortController();
      const reading = watch(
        follower.liveQueries.follow(() => {}, ending.signal, () => {}).next(),
      );
      await world.advance(10_000);
      world.network.sent.length = 0;
      await world.advance(10_000);
      assertEquals([reading().type, framesTo(world, 3)], ["pending", []]);
      ending.abort();
    }));

  it("lets /readyz find a dead leader", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      const app = adminApp(follower, { token: TOKEN });
      await world.crash(leader.id);
      await world.crash(3);
      world.network.onSend = () => reportLoss(world, follower.id, leader.id);
      assert(follower.status().ready);
      assertEquals((await call(app, "GET /readyz")).status, 503);
      await world.advance(25 * TICK_MS);
      assertEquals((await call(app, "GET /readyz")).status, 503);
    }));

  it("does not show quiesced members as silent on the dashboard", () =>
    withIdleGroup(async ({ world, leader }) => {
      await world.advance(60_000);
      const reporter = new Reporter(
        new HostView(leader.host, leader.group),
        new Traffic(),
      );
      const { members } = reporter.report(leader);
      assertEquals(members.map((it) => it.lastContactMs), [0, 0, 0]);
    }));

  it("lets explain() find a dead leader", () =>
    withIdleGroup(async ({ world, follower, leader }) => {
      await world.crash(leader.id);
      await world.crash(3);
      world.network.onSend = () => reportLoss(world, follower.id, leader.id);
      await world.until("it does not serve", () => !follower.explain().serving);
    }));
});
