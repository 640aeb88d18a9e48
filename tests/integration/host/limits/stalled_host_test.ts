/** Tests that a host does not take a stall that is over for an overload. */
import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { delay, run } from "../../../support/host/overload.ts";
import {
  addressOf,
  type TestGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";
import { seededRandom } from "../../../support/random.ts";

const GROUP_COUNT = 60;

/** Returns the members on host 1 of groups whose leaders are spread evenly. */
async function startGroups(world: World): Promise<TestGroup[]> {
  const members: TestGroup[] = [];
  for (let group = 1; group <= GROUP_COUNT; group++) {
    const all = await world.group({ group, tuning: { quiesceTicks: 20 } });
    const [leader, to] = [await world.leader(all), group % 3 + 1];
    if (leader.id !== to) await world.value(leader.transferLeadership(to));
    members.push(present(all[0]));
  }
  await world.advance(3_000);
  return members;
}

async function stall(world: World): Promise<void> {
  await delay(world, 1_000);
  world.network.isolate(addressOf(1));
  await delay(world, 500);
  world.clock.skip(2_500);
  world.network.heal();
}

/** Makes 100 writes per second, which cost the host nothing. */
async function countRefusals(world: World, members: TestGroup[]) {
  const { clock } = world;
  const calls: Promise<boolean>[] = [];
  for (const endsAt = clock.now() + 9_000; clock.now() < endsAt;) {
    const member = present(members[Math.floor(GROUP_COUNT * clock.random())]);
    const timeoutMs = clock.random() < 0.1 ? 1_000 : 5_000;
    calls.push(
      member.propose("a", { timeoutMs })
        .then(() => false, (error) => isRaftError(error, "overloaded")),
    );
    await delay(world, 20 * clock.random());
  }
  return (await Promise.all(calls)).filter(Boolean).length;
}

describe("A host with many groups that has lost requests in a stall", () => {
  for (const seed of [1, 2, 3, 4]) {
    it(`serves the next calls (seed ${seed})`, () =>
      withWorld(3, async (world) => {
        world.clock.random = seededRandom(seed);
        const members = await startGroups(world);
        const [refused] = await run(
          world,
          Promise.all([countRefusals(world, members), stall(world)]),
        );
        assert(refused < 5, `${refused} calls were refused`);
      }));
  }
});
