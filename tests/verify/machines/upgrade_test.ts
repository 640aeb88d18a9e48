/** Upgrades and rolls back real members while clients call them. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { until } from "../../support/waiting.ts";
import { CallError } from "../../support/e2e/rpc.ts";
import {
  IDS,
  ignoring,
  type MachineProcessCluster,
  startCluster,
} from "../../support/e2e/machines/cluster.ts";
import { Load } from "../../support/e2e/machines/load.ts";
import type { Release } from "../../support/e2e/machines/protocol.ts";

/** Moves the leadership to a member until its release has booked under load. */
async function bookWith(
  { cluster, load }: { cluster: MachineProcessCluster; load: Load },
  id: number,
  release: Release,
): Promise<void> {
  await cluster.lead(id);
  await load.progress(release);
}

async function snapshotAll(cluster: MachineProcessCluster): Promise<void> {
  await Promise.all(IDS.map((id) => cluster.member(id).call("snapshot")));
}

describe("a release with a new command", () => {
  it("keeps all bookings correct through a rollout and a rollback, whichever release leads", async () => {
    await using cluster = await startCluster("first");
    await using load = new Load(cluster, ["pay", "pay"]);
    const scene = { cluster, load };
    await cluster.roll([1], "refunding");
    const order = { ref: "refund", amount: 30 };
    const refund = () =>
      cluster.member(1).call("refund", order, { idempotencyKey: "refund" });

    await bookWith(scene, 2, "first");
    const refusal = await assertRejects(refund, CallError);
    assertEquals(refusal.code, "unknownCommand");
    await bookWith(scene, 1, "refunding");
    const refunds = [await refund()];
    assertEquals(refunds.map(({ amount }) => amount), [-30]);
    // The old leader has no such command, but it has the result.
    await bookWith(scene, 3, "first");
    assertEquals([await refund()], refunds);
    await cluster.assertAgreement();

    await cluster.roll([2, 3], "refunding");
    for (const id of IDS) {
      const order = { ref: `refund on ${id}`, amount: id };
      refunds.push(await cluster.member(id).call("refund", order));
    }
    await cluster.roll([1, 2], "first");
    await bookWith(scene, 3, "refunding");
    await cluster.roll([3], "first");
    await load.progress("first");

    await load.assertLedger(refunds);
    assertEquals([[...load.errors], cluster.warnings], [[], []]);
  });
});

describe("a release with a new field and a changed default", () => {
  it("keeps both fields through an upgrade, a rollback and a second upgrade, across snapshots", async () => {
    await using cluster = await startCluster("first");
    await using load = new Load(cluster, ["pay", "pay"]);
    const scene = { cluster, load };
    await load.progress();
    await snapshotAll(cluster);
    await cluster.roll([1], "counting");
    await bookWith(scene, 1, "counting");
    await snapshotAll(cluster);
    await bookWith(scene, 2, "first");
    await cluster.assertAgreement();
    await cluster.roll([2, 3], "counting");
    await snapshotAll(cluster);

    // The old release gets the snapshot of a leader with the new one.
    await cluster.stop([1]);
    await load.progress("counting");
    for (const id of [2, 3]) await cluster.member(id).call("snapshot");
    await cluster.start([1], "first");
    assert(cluster.member(1).hasInstalledSnapshot);
    await cluster.roll([2, 3], "first");
    await load.progress("first");
    await snapshotAll(cluster);
    await cluster.roll([3], "counting");

    await load.assertLedger();
    const { limit, payCount } = await cluster.member(3).call("summary");
    const counted = load.acknowledged.filter(({ by }) => by === "counting");
    assertEquals({ limit, payCount }, { limit: 100, payCount: counted.length });
    assertEquals([...load.errors], []);
    assertEquals(cluster.warnings, ["undeclaredData"]);
  });
});

describe("a release with a new version", () => {
  it("can be rolled back until the last old voter stops, and needs its migration only until all rows are rewritten", async () => {
    await using cluster = await startCluster("first");
    const versionsOf = async (id: number) =>
      (await cluster.member(id).call("status")).versions;
    await cluster.member(1).call("fill", 3_000);
    const before = await cluster.member(1).call("ledger");
    await using load = new Load(cluster, ["pay", "pay"]);

    await cluster.roll([1, 2], "migrating");
    // The new leader hands over again.
    await cluster.member(1).call("lead").catch(ignoring("leadershipLost"));
    await load.progress("first");
    assertEquals(await versionsOf(1), { own: 2, stored: 1, oldest: 1 });
    await cluster.roll([1, 2], "first");
    await load.progress("first");

    await cluster.roll([3, 2], "migrating");
    await cluster.stop([1]);
    await load.progress("migrating");
    const old = cluster.spawn(1, "first");
    await until(async () => (await old.call("status")).versions?.stored === 2);
    const calls = [
      () => old.call("summary"),
      () => old.call("pay", { ref: "late", amount: 1 }),
    ];
    for (const call of calls) {
      assertEquals((await assertRejects(call, CallError)).code, "outdated");
    }
    await cluster.stop([1]);
    await cluster.start([1], "migrating");

    for (const id of IDS) {
      await until(async () => (await versionsOf(id))?.oldest === 2);
    }
    await cluster.roll(IDS, "migrated");
    await load.progress("migrated");
    await load.assertLedger(before);
    assertEquals([[...load.errors], cluster.warnings], [[], []]);
  });
});
