/** Tests a member whose oldest configuration lists only itself, as after a restore. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import {
  memberAt,
  withLoggedWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

const ALONE = { members: [memberAt(1)] };
const JOINING = { join: true, members: [] } as const;

/**
 * Grows the group of member 1, and restarts that member while another one leads.
 * The leader's first messages arrive before the member has read its log.
 */
async function restartSlowly(world: World, { isOldCopy = false } = {}) {
  const first = await world.member(1, new Journal(), ALONE);
  await write(world, await world.leader([first]), ["a", "b"]);
  const disk = world.disk(1);
  const putBack = disk.copy();
  const members = [first];
  for (const id of [2, 3]) {
    members.push(await world.member(id, new Journal(), JOINING));
    await world.value(first.changeMembership({ add: [memberAt(id)] }));
  }
  await world.value(first.transferLeadership(2));
  await write(world, await world.leader(members), ["c"]);
  await world.crash(1);
  if (isOldCopy) putBack();
  const reads = Promise.withResolvers<void>();
  const storage = disk.storage();
  disk.tailCount = 1;
  let isStarted = false;
  disk.storage = () => ({
    ...storage,
    async read(range) {
      if (isStarted) await reads.promise;
      return await storage.read(range);
    },
  });
  await world.restartHost(1);
  const group = { group: 1, id: 1, machine: new Journal(), ...JOINING };
  const member = await world.place(1).host.startGroup(group);
  isStarted = true;
  await world.until(
    "a message was ignored",
    () =>
      world.place(1).events.some((event) =>
        event.type === "ignored" && event.reason === "replaying"
      ),
  );
  reads.resolve();
  return member;
}

describe("a leader that is not in the configuration of a restarted member", () => {
  it("causes no warning if a later entry adds it", () =>
    withLoggedWorld(3, async (world, { lines }) => {
      const member = await restartSlowly(world);
      assertEquals(await world.value(member.read(null)), ["a", "b", "c"]);
      assertEquals(lines.filter((line) => line.includes("ignored")), []);
    }));

  it("is reported if no entry adds it (H87)", () =>
    withLoggedWorld(3, async (world, logger) => {
      const member = await restartSlowly(world, { isOldCopy: true });
      await world.until("it stops", () => member.status().stopped !== null);
      assertEquals(member.status().stopped?.code, "identityMismatch");
      assert(logger.problems.some((line) => line.includes("otherCluster")));
    }));
});
