/**
 * Tests which survivors can start a new cluster, and which is the best choice.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import type { ConfState, Entry } from "@balsa/raft/core";
import { WalStorage } from "@balsa/raft/storage/wal";
import { forceNewClusterFrom, ToolError } from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import {
  hostRecordEntry,
  TOMBSTONE_GROUP,
} from "../../../src/codec/host_records.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import {
  forceNewCluster,
  planForceNewCluster,
} from "../../../src/recovery/force/force_new_cluster.ts";
import type { ForceOptions } from "../../../src/recovery/force/force_plan.ts";
import { installSnapshot } from "../../../src/rsm/restore_group.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import {
  addressOf,
  contents,
  fill,
  fingerprint,
  initialMembers,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";

const OLD = "orders";
const NEW = "orders-2";
const FIVE: ConfState = {
  ...EMPTY_CONF,
  voters: [1, 2, 3, 4, 5],
  addresses: initialMembers(5),
};

/** The log of a member of group 1. */
interface Log {
  readonly id: number;
  readonly entries: readonly Entry[];
  readonly conf?: ConfState | undefined;
  /** The logs of further groups. */
  readonly others?: ReadonlyMap<number, readonly Entry[]> | undefined;
  /** Groups that the member is joining. They have no configuration yet. */
  readonly joining?: readonly number[] | undefined;
}

function noops(count: number, term = 1): Entry[] {
  return Array.from(
    { length: count },
    (_, i) => ({ type: "noop", term, index: i + 1 }),
  );
}

async function write(site: Site, name: string, log: Log): Promise<void> {
  const { conf = FIVE, entries, joining = [], id, others = [] } = log;
  const storage = new WalStorage({ directory: site.path(name) });
  await storage.open({ deployment: OLD });
  const hardState = { term: 9, vote: null, commit: 1 };
  const create = { id, snapshot: { index: 0, term: 0, conf } };
  for (const [group, logged] of [[1, entries] as const, ...others]) {
    await storage.write([{ group, create, hardState, entries: logged }]);
  }
  for (const group of joining) {
    const snapshot = { index: 0, term: 0, conf: EMPTY_CONF };
    await storage.write([{
      group,
      create: { id, snapshot },
      entries: [],
    }]);
  }
  await storage.close();
}

function optionsFor(
  site: Site,
  name: string,
  more: Partial<ForceOptions> = {},
): ForceOptions {
  return { directory: site.path(name), id: 900, deployment: NEW, ...more };
}

/** Returns the error message and checks that nothing was changed. */
async function refusal(site: Site, options: ForceOptions): Promise<string> {
  const before = fingerprint(site.directory);
  const error = await assertRejects(() => forceNewCluster(options));
  assert(error instanceof ToolError || error instanceof RangeError);
  assertEquals(fingerprint(site.directory), before);
  return error.message;
}

/** Returns the member whose data each group would get. */
async function chosenIds(options: ForceOptions): Promise<number[]> {
  const { groups } = await planForceNewCluster(options);
  return groups.map(({ formerId }) => formerId);
}

/**
 * Starts the new cluster's only member, checks that it elects itself and
 * accepts writes, and returns all member ids.
 */
async function lives(site: Site, name: string): Promise<readonly number[]> {
  const address = addressOf(3);
  const members = [{ id: 900, address }];
  const alone = await site.start(name, NEW, { id: 900, address, members });
  await fill(alone.group, "new", 2);
  assertEquals((await contents(alone.group)).size, 2);
  const ids = alone.group.status().members.map(({ id }) => id);
  await site.stop(alone);
  return ids;
}

describe("force-new-cluster", () => {
  it("rejects a witness, because it has no data", () =>
    withSite(async (site) => {
      const conf = { ...FIVE, witnesses: [3] };
      await write(site, "3", { id: 3, entries: noops(3), conf });
      const omitted: Entry = { type: "omitted", term: 1, index: 4 };
      const entries = [...noops(3), omitted];
      await write(site, "was one", { id: 3, entries });
      await write(site, "removed", { id: 3, entries: noops(3), conf });
      const storage = new WalStorage({ directory: site.path("removed") });
      await storage.open({ deployment: OLD });
      const without = { ...FIVE, voters: [1, 2, 4, 5], removed: [3] };
      await installSnapshot(storage, {
        group: 1,
        meta: { index: 5, term: 1, conf: without },
        chunks: (async function* () {})(),
      });
      await storage.close();
      for (const name of ["3", "was one", "removed"]) {
        assertMatch(
          await refusal(site, optionsFor(site, name)),
          /member 3 of group 1 .*witness/,
        );
      }
    }));

  it("accepts the best member with data, even if a witness has a longer log", () =>
    withSite(async (site) => {
      const conf = { ...FIVE, witnesses: [2] };
      await write(site, "2", { id: 2, entries: noops(9), conf });
      await write(site, "3", { id: 3, entries: noops(4), conf });
      const others = [site.path("2")];
      await forceNewCluster(optionsFor(site, "3", { others }));
      assertEquals(await lives(site, "3"), [900]);
    }));

  it("counts a witness towards the quorum only if it can vote for a member with data", () =>
    withSite(async (site) => {
      const conf = {
        ...EMPTY_CONF,
        voters: [1, 2, 3],
        witnesses: [3],
        addresses: initialMembers(3),
      };
      await write(site, "2", { id: 2, entries: noops(4), conf });
      await write(site, "3", { id: 3, entries: noops(4), conf });
      await write(site, "3 ahead", { id: 3, entries: noops(5), conf });
      const optionsWith = (other: string) =>
        optionsFor(site, "2", { others: [site.path(other)] });
      assertMatch(
        await refusal(site, optionsWith("3")),
        /group 1 .*quorum .*voters: 1, 2, 3; survivors: 2, 3/,
      );
      await forceNewCluster(optionsWith("3 ahead"));
      assertEquals(await lives(site, "2"), [900]);
    }));

  it("renumbers a group with asGroup, and compares only that group", () =>
    withSite(async (site) => {
      const others = (count: number) =>
        new Map([[57, noops(count)], [80, noops(9 - count)]]);
      for (const id of [1, 2, 3]) {
        const log = { id, entries: noops(1), others: others(id) };
        await write(site, `${id}`, log);
        const storage = new WalStorage({ directory: site.path(`${id}`) });
        await storage.open({ deployment: OLD });
        await storage.destroyGroup(1);
        await storage.close();
      }
      const options = {
        only: { group: 57, asGroup: 1 },
        others: [site.path("1"), site.path("2")],
      };
      const only = { group: 58, asGroup: 1 };
      assertMatch(
        await refusal(site, optionsFor(site, "3", { only })),
        /no group 58/,
      );
      const older = { ...options, others: [site.path("3")] };
      assertEquals(await chosenIds(optionsFor(site, "2", older)), [3]);
      const outcome = await forceNewCluster(optionsFor(site, "3", options));
      assertEquals(outcome.leftOut, [{ group: 80 }]);
      assertEquals(await lives(site, "3"), [900]);
      // The old directory still contains the other group.
      const rest = {
        directory: outcome.kept,
        only: { group: 80, asGroup: 1 },
      };
      const { leftOut } = await forceNewCluster(
        optionsFor(site, "3", rest),
      );
      assertEquals(leftOut, [{ group: 57 }]);
    }));

  it("prefers a higher last term to a longer log (thesis §3.6.1)", () =>
    withSite(async (site) => {
      await write(site, "2", { id: 2, entries: noops(2, 5) });
      await write(site, "3", { id: 3, entries: noops(8, 4) });
      for (const [own, other] of [["2", "3"], ["3", "2"]] as const) {
        const others = [site.path(other)];
        assertEquals(await chosenIds(optionsFor(site, own, { others })), [2]);
      }
    }));

  it("takes each group from its best directory, and changes no other directory", () =>
    withSite(async (site) => {
      const others = (count: number) => new Map([[7, noops(count)]]);
      await write(site, "2", { id: 2, entries: noops(4), others: others(3) });
      await write(site, "3", { id: 3, entries: noops(3), others: others(4) });
      const before = fingerprint(site.path("2"));
      const options = optionsFor(site, "3", { others: [site.path("2")] });
      assertEquals(await chosenIds(options), [2, 3]);
      await forceNewCluster(options);
      assertEquals(fingerprint(site.path("2")), before);
      assertEquals(await lives(site, "3"), [900]);
    }));

  it("proceeds if only some groups have a quorum", () =>
    withSite(async (site) => {
      const [entries, others] = [noops(3), [site.path("1"), site.path("2")]];
      for (const id of [1, 2]) await write(site, `${id}`, { id, entries });
      await write(site, "3", {
        id: 3,
        entries,
        others: new Map([[7, entries]]),
      });
      const { groups } = await forceNewCluster(
        optionsFor(site, "3", { others }),
      );
      assertEquals(groups.map(({ hasQuorum }) => hasQuorum), [true, false]);
    }));

  it("takes nothing from another cluster with the same deployment name", () =>
    withSite(async (site) => {
      const conf = { ...FIVE, clusterId: 77 };
      await write(site, "2", { id: 2, entries: noops(9), conf });
      await write(site, "3", { id: 3, entries: noops(3) });
      const options = optionsFor(site, "3", { others: [site.path("2")] });
      assertMatch(await refusal(site, options), /different clusters/);
    }));

  it("does not force a cluster that was already forced from another survivor", () =>
    withSite(async (site) => {
      for (const id of [2, 3]) {
        await write(site, `${id}`, { id, entries: noops(id) });
      }
      const force = async (own: string, other: string, deployment: string) => {
        const directory = site.path(own);
        const { storageId } = await inspect(directory);
        const storage = new WalStorage({ directory });
        return await forceNewClusterFrom({
          from: { storage, storageId, deployment: OLD },
          storage: new MemoryStorage(),
          others: [site.path(other)],
          deployment,
          id: 900,
        });
      };
      await force("3", "2", NEW);
      await assertRejects(
        () => force("2", "3", NEW),
        ToolError,
        "already forced",
      );
      assertMatch(`${await force("2", "3", "third")}`, /warning: "orders-2"/);
    }));

  it("ignores tombstones", () =>
    withSite(async (site) => {
      const others = new Map([[TOMBSTONE_GROUP, [
        hostRecordEntry(1, { group: 9, id: 2 }),
      ]]]);
      await write(site, "2", { id: 2, entries: noops(3), others });
      await write(site, "3", {
        ...{ id: 3, entries: noops(4) },
        others: new Map([[TOMBSTONE_GROUP, []]]),
      });
      const all = [site.path("2")];
      await forceNewCluster(optionsFor(site, "3", { others: all }));
    }));

  it("rejects another survivor's directory that is in use", () =>
    withSite(async (site) => {
      await write(site, "2", { id: 2, entries: noops(2) });
      await write(site, "3", { id: 3, entries: noops(3) });
      const running = new WalStorage({ directory: site.path("2") });
      await running.open({ deployment: OLD });
      const options = optionsFor(site, "3", { others: [site.path("2")] });
      const message = await refusal(site, options);
      await running.close();
      assertMatch(
        message,
        /process \d+ is using ".*2"\. Stop that process first/,
      );
    }));

  it("omits groups that the survivor was still joining", () =>
    withSite(async (site) => {
      const log = { id: 3, entries: noops(3), joining: [2, 7] };
      await write(site, "3", log);
      const plan = await forceNewCluster(optionsFor(site, "3"));
      assertEquals(plan.leftOut, [{ group: 2 }, { group: 7 }]);
      const { groups } = await inspect(site.path("3"));
      assertEquals(groups.map(({ group }) => group), [1, TOMBSTONE_GROUP]);
      assertEquals(await lives(site, "3"), [900]);
    }));

  it("accepts a group with too many removed members for one membership change", () =>
    withSite(async (site) => {
      const removed = Array.from({ length: 500 }, (_, i) => 10 + i);
      const conf = { ...FIVE, removed };
      await write(site, "3", { id: 3, entries: noops(3), conf });
      const { groups: [forced] } = await forceNewCluster(
        optionsFor(site, "3"),
      );
      assertEquals(forced?.removed, [1, 2, 3, 4, 5, ...removed]);
      assertEquals(await lives(site, "3"), [900]);
      const { groups: [found] } = await inspect(site.path("3"));
      assertEquals(found?.conf.removed, [1, 2, 3, 4, 5, ...removed]);
    }));
});
