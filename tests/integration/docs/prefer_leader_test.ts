import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Message } from "../../../src/core/message.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { Journal } from "../../support/host/machines.ts";
import {
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../support/host/world.ts";

const PREFERRED = 3;

/** Loads the recipe, with its globals bound to the world's clock. */
async function loadRecipe(
  { clock }: World,
): Promise<(member: TestGroup, id: number) => Promise<void>> {
  const source = `${
    tutorialFile("prefer_leader.ts", "docs/guides/leader-jobs.md")
  }
    let performance, setInterval, clearInterval, console;
    export const bind = (globals) =>
      ({ performance, setInterval, clearInterval, console } = globals);`;
  const { bind, preferLeader } = await import(
    `data:application/typescript,${encodeURIComponent(source)}`
  );
  bind({
    performance: clock,
    console: { warn() {} },
    clearInterval: (cancel: () => void) => cancel(),
    setInterval(callback: () => void, ms: number) {
      let timer = clock.setTimer(function repeat() {
        timer = clock.setTimer(repeat, ms);
        callback();
      }, ms);
      return () => clock.clearTimer(timer);
    },
  });
  return preferLeader;
}

/** Runs the recipe on three members, of which member 1 leads. */
function withRecipe(
  test: (world: World, first: TestGroup) => Promise<void>,
): Promise<void> {
  return withGroup(3, async ({ world, members, leader }) => {
    await world.value(leader.transferLeadership(1));
    const first = await world.leader(members);
    const preferLeader = await loadRecipe(world);
    const jobs = members.map((member) => preferLeader(member, PREFERRED));
    await test(world, first);
    await world.stop();
    await Promise.all(jobs);
  });
}

/** Writes for 100 seconds, and counts the writes that take more than a tick. */
async function countStalls(world: World, member: TestGroup): Promise<number> {
  let stalls = 0;
  for (const end = world.clock.now() + 100_000; world.clock.now() < end;) {
    const write = watch(member.propose("a"));
    await world.advance(TICK_MS);
    if (write().type === "pending") stalls++;
    await world.value(write);
    await world.advance(3 * TICK_MS);
  }
  return stalls;
}

function dropToPreferred(world: World, type: Message["type"]): void {
  world.network.drop = ({ envelopes }) =>
    envelopes.some(({ message }) =>
      message.to === PREFERRED && message.type === type
    );
}

describe("preferLeader() in docs/guides/leader-jobs.md", () => {
  it("moves leadership to the preferred member once", () =>
    withRecipe(async (world, first) => {
      const { term } = first.status();
      await countStalls(world, first);
      assertEquals(first.status().leader, PREFERRED);
      assertEquals(first.status().term, term + 1);
    }));

  it("stalls no write while the member is down, and transfers when it returns", () =>
    withRecipe(async (world, first) => {
      await world.crash(PREFERRED);
      // Without writes, the member does not lag, so the recipe tries a transfer.
      await world.advance(2_000);
      assertEquals(await countStalls(world, first), 0);
      await world.restart(PREFERRED);
      await world.until("it leads", () => first.status().leader === PREFERRED);
    }));

  it("stalls no write while the member lags, and transfers when it catches up", () =>
    withRecipe(async (world, first) => {
      dropToPreferred(world, "appendEntries");
      assertEquals(await countStalls(world, first), 0);
      world.network.drop = () => false;
      await world.until("it leads", () => first.status().leader === PREFERRED);
    }));

  it("waits until the member runs the leader's version", () =>
    withWorld(3, async (world) => {
      const start = (id: number, commandVersion: number) =>
        world.member(id, Object.assign(new Journal(), { commandVersion }));
      const first = await start(1, 2);
      const old = await start(PREFERRED, 1);
      const members = [first, await start(2, 2), old];
      await world.value((await world.leader(members)).transferLeadership(1));
      const leader = await world.leader(members);
      const job = (await loadRecipe(world))(leader, PREFERRED);
      await world.advance(10_000);
      assertEquals(old.status().leader, leader.id);
      await world.value(old.stop());
      await start(PREFERRED, 2);
      await world.until("it leads", () => first.status().leader === PREFERRED);
      await world.stop();
      await job;
    }));

  it("retries a failed transfer once a minute", () =>
    withRecipe(async (world, first) => {
      dropToPreferred(world, "timeoutNow");
      assertEquals(await countStalls(world, first), 2);
    }));
});
