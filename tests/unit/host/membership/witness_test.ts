import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  followerOf,
  lines,
  memberAt,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";

/** A journal that counts its commands, restores and snapshots. */
class Watched extends Journal {
  given = 0;

  override apply(
    entries: Parameters<Journal["apply"]>[0],
  ): ReturnType<Journal["apply"]> {
    this.given += entries.length;
    return super.apply(entries);
  }

  override restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.given++;
    return super.restore(chunks);
  }

  override snapshot(): SnapshotSource {
    this.given++;
    return super.snapshot();
  }
}

interface Scene {
  readonly data: readonly TestGroup[];
  readonly witness: TestGroup;
  readonly machine: Watched;
  readonly leader: TestGroup;
}

/** Starts two members with data. */
async function withData(
  world: World,
  before: readonly string[],
  options: object = NOTHING_TRAILS,
): Promise<readonly TestGroup[]> {
  const members = [1, 2].map(memberAt);
  const data = await world.group({ ...options, members });
  await write(world, await world.leader(data), before);
  return data;
}

/** Adds member 3 as a witness. */
function addWitness(leader: TestGroup): Promise<unknown> {
  const witness = { id: 3, address: addressOf(3), role: "witness" } as const;
  // `force` is needed because a witness that has just started cannot prove that
  // it has caught up.
  return leader.changeMembership({ add: [witness] }, { force: true });
}

/** Starts two members with data and a witness. */
async function withWitness(world: World): Promise<Scene> {
  const data = await withData(world, lines("before", 5));
  const leader = await world.leader(data);
  const machine = new Watched();
  const joining = { ...NOTHING_TRAILS, join: true, members: [] };
  const witness = await world.member(3, machine, joining);
  await world.value(addWitness(leader));
  return { data, witness, machine, leader };
}

describe("a witness (thesis §11.7.2)", () => {
  it("stores no payloads and passes nothing to its machine (H89)", () =>
    withWorld(3, async (world) => {
      const { leader, machine, witness } = await withWitness(world);
      await write(world, leader, lines("after", 20));
      await world.until(
        "the witness has the log",
        () => witness.status().commitIndex === leader.status().commitIndex,
      );
      const stored = await closedDisk(world, 3);
      const types = new Set(stored.map(({ type }) => type));
      assert(!types.has("command") && types.has("omitted"));
      assertEquals(machine.given, 0);
    }));

  it("keeps the quorum when a data member is lost", () =>
    withWorld(3, async (world) => {
      const { data, leader } = await withWitness(world);
      await write(world, leader, ["both"]);
      const survivor = followerOf(data, leader);
      await world.until(
        "both data members have the entry",
        () => survivor.status().lastIndex === leader.status().lastIndex,
      );
      await world.crash(leader.id);
      await world.until(
        "the other data member leads",
        () => survivor.status().role === "leader",
      );
      await write(world, survivor, ["alone"]);
      const answer = await world.value(survivor.read(null));
      assertEquals(answer.slice(-2), ["both", "alone"]);
    }));

  it("never becomes leader", () =>
    withWorld(3, async (world) => {
      const { leader, witness } = await withWitness(world);
      assertEquals(
        codeAndOutcome(await world.error(leader.transferLeadership(3)))[0],
        "notVoter",
      );
      await world.crash(1);
      await world.crash(2);
      await world.advance(20_000);
      assertEquals(witness.status().role, "follower");
    }));

  it("refuses reads and proposals", () =>
    withWorld(3, async (world) => {
      const { witness } = await withWitness(world);
      await world.until(
        "the witness has its configuration",
        () => witness.status().conf.witnesses.includes(3),
      );
      for (const consistency of ["linearizable", "lease", "stale"] as const) {
        const error = await world.error(witness.read(null, { consistency }));
        assertEquals(codeAndOutcome(error), ["noState", undefined]);
      }
      assertEquals(
        codeAndOutcome(await world.error(witness.propose("x"))),
        ["noState", "notAppended"],
      );
    }));

  it("refuses stale reads even before it has applied the change that made it a witness", () =>
    withWorld(3, async (world) => {
      // These entries do not fit in one message, so the membership change
      // arrives in a later message than the first entries. No snapshot may
      // replace them.
      const data = await withData(world, lines("x".repeat(100_000), 12), {});
      const leader = await world.leader(data);
      const joining = { join: true, members: [] };
      const machine = new Watched();
      const witness = await world.member(3, machine, joining);
      const change = leader.status().lastIndex + 1;
      world.network.dropEntries(addressOf(3), change);
      const added = addWitness(leader);
      await world.until(
        "the witness has applied a part of the log",
        () => witness.status().appliedIndex > 1,
      );
      assert(!witness.status().conf.witnesses.includes(3));
      const error = await world.error(
        witness.read(null, { consistency: "stale" }),
      );
      assertEquals(codeAndOutcome(error), ["noState", undefined]);
      await world.value(witness.snapshot());
      assertEquals(machine.given, 0);
      world.network.drop = () => false;
      await world.value(added);
    }));

  it("receives snapshots without their data, and can restart from them", () =>
    withWorld(3, async (world) => {
      const { leader, witness } = await withWitness(world);
      const machines = [new Watched(), new Watched()];
      await world.crash(3);
      await write(world, leader, lines("more", 20));
      const index = await world.value(leader.snapshot());
      let again = await world.restart(3, machines[0], NOTHING_TRAILS);
      await world.until(
        "the witness has the snapshot",
        () => again.status().snapshotIndex >= index,
      );
      await write(world, leader, ["last"]);
      await world.until(
        "the witness has the log",
        () => again.status().lastIndex === leader.status().lastIndex,
      );
      await world.crash(3);
      again = await world.restart(3, machines[1], NOTHING_TRAILS);
      await world.until("the witness is ready", () => again.status().ready);
      assertEquals(machines.map(({ given }) => given), [0, 0]);
      assertEquals(witness.status().stopped !== null, true);
    }));

  it("stays in the configuration when a data member is replaced", () =>
    withWorld(4, async (world) => {
      const { leader } = await withWitness(world);
      await world.member(4, new Journal(), { join: true, members: [] });
      const [gone] = [1, 2].filter((id) => id !== leader.id);
      await world.value(
        leader.changeMembership({ add: [memberAt(4)] }),
      );
      const { conf } = await world.value(
        leader.changeMembership({ remove: [gone ?? 0] }),
      );
      assertEquals(conf.voters, [leader.id, 3, 4].sort());
      assertEquals(conf.votersOutgoing, []);
    }));

  it("cannot form a majority with another witness", () =>
    withWorld(4, async (world) => {
      const { leader } = await withWitness(world);
      const role = "witness" as const;
      const add = [{ id: 4, address: addressOf(4), role }];
      assertEquals(
        codeAndOutcome(
          await world.error(
            leader.changeMembership({
              add,
              remove: [leader.id === 1 ? 2 : 1],
            }),
          ),
        ),
        ["invalidChange", "notAppended"],
      );
    }));
});

/** Returns the entries on a disk after its host has stopped. */
async function closedDisk(
  world: World,
  id: number,
): Promise<readonly { readonly type: string }[]> {
  await world.value(world.place(id).host.stop());
  const stored = await world.value(world.disk(id).stored());
  assert(stored !== undefined);
  return stored.tail;
}
