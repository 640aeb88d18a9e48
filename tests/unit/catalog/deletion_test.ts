/** Tests that a name is free only when its group can accept no more writes. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { deletion } from "../../../src/catalog/list/changes.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { MIN_SKIP } from "../../../src/codec/recovery_term.ts";
import { skipEntry } from "../../../src/rsm/restore_group.ts";
import { present } from "../../support/present.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  addressOf,
  has,
  type Hosts,
  put,
  untilMembers,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";

const SOON = { timeoutMs: 2_000 };

/**
 * Cuts off host 1, the only voter of the group "a", from the catalog's
 * majority. Returns that group, and the catalog of host 2.
 */
async function cutOffGroup(hosts: Hosts) {
  const first = await hosts.start(1);
  const old = await first.catalog.create("a");
  // The group lags behind the growth of the cluster.
  old.changeMembership = () => new Promise(() => {});
  const [{ catalog }] = await Promise.all([hosts.start(2), hosts.start(3)]);
  const add = [2, 3].map((id) => ({
    id,
    address: addressOf(id),
    role: "voter" as const,
  }));
  await first.catalog.member.changeMembership({ add });
  await untilMembers(catalog.member, [1, 2, 3]);
  await catalog.open("a");
  hosts.network.partition([addressOf(1)], [2, 3].map(addressOf));
  await put(catalog.member, "has a leader");
  return { catalog, host: first.host, old };
}

describe("a deletion", () => {
  it("cannot be blocked by full groups, as the catalog does not share their quota", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const { maxStateBytes } = catalog.member.status();
      await put(await catalog.create("a"), "key");
      assertEquals(catalog.member.status().maxStateBytes, maxStateBytes);
    }));

  it("does not wait to hand over to members that are being deleted too", () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll();
      await put(await all[0].catalog.create("a"), "key");
      const members = all.map(({ catalog }) => catalog.get("a"));
      const deleting = all[0].catalog.delete("a");
      await until(() => {
        assert(members.every((it) => it?.status().transferTarget === null));
        return members.every((it) => it?.status().stopped);
      }, { everyMs: 1 });
      await deleting;
    }));

  it("keeps the name reserved during a partition, and completes afterwards", () =>
    withHosts(1, async (hosts) => {
      const { catalog, old } = await cutOffGroup(hosts);
      await assertRejects(
        () => catalog.delete("a", SOON),
        RaftError,
        "in time",
      );
      assertEquals(await catalog.open("a"), undefined);
      await assertRejects(
        () => catalog.create("a", SOON),
        RaftError,
        "in time",
      );
      await put(old, "old");
      hosts.network.heal();
      assertEquals(await has(await catalog.create("a"), "old"), false);
      await assertRejects(() => put(old, "late"), RaftError);
    }));

  it("is listed as a problem while it waits for the group's quorum", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await cutOffGroup(hosts);
      await catalog.member.propose(deletion("a", false));
      const isListed = () =>
        catalog.member.problems().some(({ message }) =>
          message.includes('Group "a" is being deleted, which needs its quorum')
        );
      assertEquals(isListed(), false);
      // The catalog reports a change after 15 seconds at one stage.
      await sleep(15_000);
      await until(isListed);
      hosts.network.heal();
      await until(() => !isListed());
    }));

  it("waits for all current hosts when forced", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await cutOffGroup(hosts);
      const force = true;
      await assertRejects(
        () => catalog.delete("a", { ...SOON, force }),
        RaftError,
        "in time",
      );
      await host.stop();
      await catalog.member.changeMembership({ remove: [1] });
      assertEquals(await catalog.delete("a", { force }), true);
      await put(await catalog.create("a"), "new");
    }));

  it("stops the group on a removed host that returns after it was forced", () =>
    withHosts(1, async (hosts) => {
      const { catalog, old } = await cutOffGroup(hosts);
      await catalog.member.changeMembership({ remove: [1] });
      await catalog.delete("a", { force: true });
      await put(old, "cut off");
      const watching = assertRejects(
        () => Array.fromAsync(old.watch()),
        RaftError,
      );
      hosts.network.heal();
      assertEquals((await watching).code, "groupDeleted");
      await until(() => old.status().stopped !== null);
      await assertRejects(() => put(old, "late"), RaftError);
    }));

  it("frees the name while a minority is down", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }, , third] = await hosts.startAll();
      const old = await catalog.create("a");
      await untilMembers(old, [1, 2, 3]);
      await put(old, "old");
      await third?.host.stop();
      assertEquals(await catalog.delete("a"), true);
      assertEquals(await has(await catalog.create("a"), "old"), false);
    }));

  it("skips fencing the group if the cluster was restored midway", () =>
    withHosts(1, async (hosts) => {
      const machine = new KvMachine();
      const { catalog } = await hosts.start(1, { machine });
      const member = await catalog.create("a");
      const { group } = member;
      await member.stop();
      await catalog.member.propose(deletion("a", false));
      const entries = new Entries(machine);
      assertEquals(entries.all.get("a")?.stage, "deleting");
      await hosts.stop();
      const storage = present(hosts.disks.get(1)).attach();
      const { groups } = await storage.open({ deployment: "catalog" });
      const { hardState: { term }, lastIndex: index } = present(
        groups.find(({ group }) => group === 1),
      );
      const skip = skipEntry({ index, term }, MIN_SKIP);
      await storage.write([{ group: 1, entries: [skip] }]);
      await storage.close();

      // The group cannot start, so it cannot be fenced either.
      const list = new KvMachine();
      const again = await hosts.start(1, {
        machine: list,
        newMachine: () => {
          throw new Error("The machine is broken");
        },
      });
      await again.catalog.ready;
      const recovered = new Entries(list);
      await until(() => recovered.all.size === 0);
      assertEquals(recovered.endReasonOf(group), "deleted");
      await until(() => !again.host.groups().includes(group));
    }));
});

describe("a fenced group", () => {
  it("refuses writes, reads and moves, also after a snapshot and a restart", () =>
    withHosts(1, async (hosts) => {
      const group = await (await hosts.start(1)).catalog.create("a");
      assert(group instanceof LocalGroup);
      await group.fence();
      await group.snapshot();
      await hosts.stop();
      const { catalog, host } = await hosts.start(1);
      const again = await catalog.open("a");
      assert(again !== undefined);
      const calls = [
        () => holdMove(host, "a"),
        () => put(again, "a"),
        () => has(again, "a"),
      ];
      for (const call of calls) {
        await assertRejects(call, RaftError, "is being deleted");
      }
    }));
});

describe("a replacement", () => {
  it("is refused while the old group cannot commit its fence", () =>
    withHosts(1, async (hosts) => {
      const { catalog, old } = await cutOffGroup(hosts);
      const backup = await old.backup();
      const error = await assertRejects(
        () => catalog.create("a", { backup, replace: true, timeoutMs: 30_000 }),
        RaftError,
      );
      assertEquals(error.outcome, "notAppended");
      hosts.network.heal();
      await sleep(10_000);
      assertEquals(catalog.list(), [{ name: "a", group: old.group }]);
    }));
});
