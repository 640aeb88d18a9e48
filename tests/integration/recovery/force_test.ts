import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { ToolError } from "@balsa/raft/recovery";
import { readHostRecords } from "../../../src/recovery/groups/copy_group.ts";
import { openPath } from "../../../src/recovery/files/database_file.ts";
import {
  forceNewCluster,
  planForceNewCluster,
} from "../../../src/recovery/force/force_new_cluster.ts";
import type { ForceOptions } from "../../../src/recovery/force/force_plan.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { isRaftError } from "@balsa/raft";
import type { ConfChange, Entry } from "@balsa/raft/core";
import { WalStorage } from "@balsa/raft/storage/wal";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { Tombstones } from "../../../src/host/startup/tombstones.ts";
import {
  addressOf,
  contents,
  fill,
  fingerprint,
  initialMembers,
  type Running,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { until } from "../../support/waiting.ts";

const OLD = "orders";
const NEW = "orders-2";

/**
 * Starts three members and writes ten keys. Then calls `more` with the last
 * member and stops all members.
 */
async function stoppedTrio(
  site: Site,
  more?: (last: Running) => Promise<void>,
): Promise<void> {
  const members = initialMembers(3);
  const trio: Running[] = [];
  for (const { id } of members) {
    trio.push(await site.start(`${id}`, OLD, { id, members }));
  }
  const [first, , last] = trio;
  assert(first !== undefined && last !== undefined);
  await fill(first.group, "old", 10);
  // A linearizable read makes sure that every member has applied everything.
  for (const { group } of trio) assertEquals((await contents(group)).size, 10);
  await more?.(last);
  await site.stop(...trio);
}

/** Starts the member of the new cluster. */
function startAlone(site: Site, address = addressOf(4)): Promise<Running> {
  const members = [{ id: 4, address }];
  return site.start("3", NEW, { id: 4, address, members });
}

/** Writes a log for member 3. Its last entries are the given changes. */
async function writeLog(
  directory: string,
  changes: readonly ConfChange[],
): Promise<void> {
  const storage = new WalStorage({ directory });
  await storage.open({ deployment: OLD });
  const conf = {
    ...EMPTY_CONF,
    voters: [1, 2, 3],
    addresses: initialMembers(3),
  };
  const snapshot = { index: 0, term: 0, conf };
  const entries: Entry[] = [
    { type: "noop", term: 1, index: 1 },
    ...changes.map((change, i): Entry => ({
      type: "confChange",
      term: 1,
      index: 2 + i,
      change,
    })),
  ];
  const hardState = { term: 1, vote: 1, commit: 1 };
  const create = { id: 3, snapshot };
  await storage.write([{ group: 1, create, hardState, entries }]);
  await storage.close();
}

/**
 * Writes a tombstone to a data directory, for a destroyed member of another
 * group.
 */
async function writeTombstone(directory: string): Promise<void> {
  const storage = new WalStorage({ directory });
  await storage.open({ deployment: OLD });
  const tombstones = new Tombstones((write) => storage.write([write]));
  await tombstones.add(7, 3);
  await storage.close();
}

function options(site: Site, more: Partial<ForceOptions> = {}): ForceOptions {
  return {
    directory: site.path("3"),
    id: 4,
    address: addressOf(4),
    deployment: NEW,
    ...more,
  };
}

describe("force-new-cluster", () => {
  it("keeps every entry of the survivor, and new members can join", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      const before = fingerprint(site.path("3"));
      const { kept, storageId } = await forceNewCluster(
        options(site, { address: ` ${addressOf(4)}\r` }),
      );
      assertEquals(fingerprint(kept), before);
      assertEquals((await inspect(kept)).heldBy, null);
      const alone = await startAlone(site);
      assertEquals((await contents(alone.group)).size, 10);
      for (const id of [5, 6]) {
        await site.start(`fresh-${id}`, NEW, { id, join: true });
      }
      const add = [5, 6].map((id) => ({ id, address: addressOf(id) }));
      const { conf } = await alone.group.changeMembership({ add });
      assertEquals(conf.voters, [4, 5, 6]);
      assertEquals(conf.addresses[0]?.address, addressOf(4));
      assertEquals(conf.removed, [1, 2, 3]);
      assertEquals(conf.removedAddresses, undefined);
      assertEquals(
        conf.storageIds.find(({ id }) => id === 4)?.storageId,
        storageId,
      );
      await fill(alone.group, "new", 3);
      assertEquals((await contents(alone.group)).size, 13);
    }));

  it("accepts a survivor whose log still has entries from before its snapshot", () =>
    withSite(async (site) => {
      await stoppedTrio(site, async ({ group }) => {
        await group.snapshot();
        await fill(group, "more", 5);
        assertEquals((await contents(group)).size, 15);
      });
      await forceNewCluster(options(site));
      const alone = await startAlone(site);
      assertEquals((await contents(alone.group)).size, 15);
      // New members receive the snapshot.
      await site.start("fresh-5", NEW, { id: 5, join: true });
      const add = [{ id: 5, address: addressOf(5) }];
      const { conf } = await alone.group.changeMembership({ add });
      assertEquals(conf.voters, [4, 5]);
    }));

  it("drops the tombstones of destroyed members", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      await writeTombstone(site.path("3"));
      await forceNewCluster(options(site));
      const log = await openPath(site.path("3"));
      const records = await readHostRecords(log);
      await log.storage.close();
      assertEquals(records.filter((record) => "id" in record), []);
    }));

  it("removes all old members, whatever the last configuration was", () =>
    withSite(async (site) => {
      const step = (type: "addVoter" | "remove" | "addLearner", id: number) =>
        type === "remove" ? { type, id } : { type, id, address: addressOf(id) };
      const changes: readonly (readonly ConfChange[])[] = [
        // The log ends in a joint configuration.
        [{
          transition: "explicit",
          steps: [step("addVoter", 4), step("remove", 1)],
        }],
        // The survivor is a learner or was removed.
        [{ transition: "auto", steps: [step("addLearner", 3)] }],
        [{ transition: "simple", steps: [step("remove", 3)] }],
        // There are several changes, and the last one is invalid.
        [
          { transition: "simple", steps: [step("addLearner", 4)] },
          { transition: "simple", steps: [step("addVoter", 4)] },
          { transition: "auto", steps: [] },
        ],
      ];
      for (const [at, log] of changes.entries()) {
        const directory = site.path(`log-${at}`);
        await writeLog(directory, log);
        await forceNewCluster({
          directory,
          id: 9,
          address: addressOf(9),
          deployment: NEW,
        });
        const members = [{ id: 9, address: addressOf(9) }];
        const alone = await site.start(`log-${at}`, NEW, { id: 9, members });
        await fill(alone.group, "new", 1);
        assertEquals((await contents(alone.group)).size, 1);
        const ids = alone.group.status().members.map(({ id }) => id);
        assertEquals(ids, [9], `log ${at}`);
        const used = at === 0 || at === 3 ? [1, 2, 3, 4] : [1, 2, 3];
        for (const id of used) {
          const add = [{ id, address: addressOf(id) }];
          const error = await assertRejects(() =>
            alone.group.changeMembership({ add })
          );
          assert(isRaftError(error, "removedMember"), `log ${at}: ${error}`);
        }
        await site.stop(alone);
      }
    }));

  it("protects the new cluster from the old majority and its higher term (H87)", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      const survivor = addressOf(3);
      await forceNewCluster(options(site, {
        address: undefined,
      }));
      const alone = await startAlone(site, survivor);
      await fill(alone.group, "new", 3);
      const { term } = alone.group.status();
      for (const name of ["1", "2"]) {
        const storage = new WalStorage({ directory: site.path(name) });
        const { groups: [stored] } = await storage.open({ deployment: OLD });
        assert(stored?.group === 1);
        const hardState = { ...stored.hardState, term: term + 1, vote: null };
        await storage.write([{ group: 1, hardState, entries: [] }]);
        await storage.close();
      }
      // The two old members are a quorum of their cluster. They know the
      // survivor's address.
      const old = [
        await site.start("1", OLD, { id: 1, members: initialMembers(3) }),
        await site.start("2", OLD, { id: 2, members: initialMembers(3) }),
      ] as const;
      for (const { group } of old) {
        assertEquals((await contents(group)).size, 10);
      }
      await until(() =>
        alone.events.some(({ type }) => type === "refused") &&
        old.flatMap(({ events }) => events).some((event) =>
          event.type === "peer" && event.address === survivor &&
          event.state.type === "handshakeRefused"
        )
      );
      const refusal = alone.events.find(({ type }) => type === "refused");
      assert(refusal?.type === "refused");
      assertEquals(refusal.code, "wrongDeployment");
      assertMatch(refusal.reason, /belongs to "orders"/);
      // The old members must not have affected the new cluster.
      await fill(alone.group, "late", 1);
      assertEquals(alone.group.status().term, term);
      assertEquals((await contents(alone.group)).size, 14);
      assertEquals(alone.group.status().members.map(({ id }) => id), [4]);
    }));

  it("prevents an old member from starting in the new deployment", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      await forceNewCluster(options(site));
      const error = await assertRejects(() =>
        site.start("1", NEW, { id: 1, members: initialMembers(3) })
      );
      assert(isRaftError(error, "identityMismatch"), String(error));
      assertMatch(error.message, /belongs to deployment "orders", expected/);
    }));

  it("prevents new members from using the id of an old member (H80)", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      await forceNewCluster(options(site));
      const alone = await startAlone(site);
      assertEquals((await contents(alone.group)).size, 10);
      const add = [{ id: 2, address: addressOf(2) }];
      const error = await assertRejects(() =>
        alone.group.changeMembership({ add })
      );
      assert(isRaftError(error, "removedMember"), String(error));
    }));

  it("prevents the original directory from starting in the new deployment", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      const { kept } = await forceNewCluster(options(site));
      const name = kept.slice(site.directory.length + 1);
      const error = await assertRejects(() =>
        site.start(name, NEW, { id: 3, members: initialMembers(3) })
      );
      assert(isRaftError(error, "identityMismatch"), String(error));
    }));

  it("returns a plan without changing anything", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      const before = fingerprint(site.path("3"));
      const plan = await planForceNewCluster(options(site));
      assertEquals(fingerprint(site.path("3")), before);
      const { groups: [found] } = await inspect(site.path("3"));
      const [group] = plan.groups;
      assert(found !== undefined && group !== undefined);
      assertEquals(group.lastIndex, found.lastIndex);
      assertEquals(group.removed, [1, 2, 3]);
      assertEquals([group.formerId, group.id], [3, 4]);
      assertEquals([plan.formerDeployment, plan.deployment], [OLD, NEW]);
    }));
});

describe("force-new-cluster", () => {
  async function refusal(
    site: Site,
    more: Partial<ForceOptions>,
  ): Promise<string> {
    const before = fingerprint(site.path("3"));
    const error = await assertRejects(() =>
      forceNewCluster(options(site, more))
    );
    assert(error instanceof ToolError || error instanceof RangeError);
    assertEquals(fingerprint(site.path("3")), before);
    return error.message;
  }

  it("counts a survivor that is behind toward the quorum", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      site.copy("3", "behind");
      const members = initialMembers(3);
      const ahead = [
        await site.start("1", OLD, { id: 1, members }),
        await site.start("2", OLD, { id: 2, members }),
      ];
      const [first] = ahead;
      assert(first !== undefined);
      await fill(first.group, "more", 5);
      await site.stop(...ahead);
      assertMatch(
        await refusal(site, { others: [site.path("1")] }),
        /group 1 still has a quorum .* survivors: 1, 3/,
      );
    }));

  it("refuses to run if the given directories contain a quorum of the group", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      site.copy("1", "behind");
      const { groups: [one] } = await inspect(site.path("1"));
      const { groups: [three] } = await inspect(site.path("3"));
      // Start from the longer log, which can be either: the latest leader's
      // no-op may have reached only one of the two members.
      const others = (one?.lastIndex ?? 0) > (three?.lastIndex ?? 0)
        ? { directory: site.path("1"), others: [site.path("3")] }
        : { others: [site.path("1")] };
      assertMatch(
        await refusal(site, others),
        /group 1 still has a quorum \(voters: 1, 2, 3; survivors: 1, 3\)/,
      );
    }));

  it("rejects the name of the old deployment, and member ids that were already used", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      assertMatch(
        await refusal(site, { deployment: OLD }),
        /"orders" is the name/,
      );
      assertMatch(await refusal(site, { id: 2 }), /other than 1, 2, 3/);
    }));

  it("rejects a directory in use", () =>
    withSite(async (site) => {
      await stoppedTrio(site);
      const members = initialMembers(3);
      await site.start("3", OLD, { id: 3, members });
      const error = await assertRejects(() => forceNewCluster(options(site)));
      assert(error instanceof ToolError);
      assertMatch(error.message, /process \d+ is using/);
    }));
});
