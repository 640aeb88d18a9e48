import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import fs, { existsSync, readFileSync, writeFileSync } from "node:fs";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { isRaftError } from "@balsa/raft";
import {
  restore,
  type RestoreOptions,
  ToolError,
  verifyBackup,
} from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import { formatBackupName } from "../../../src/codec/backup_name.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { FeedReader } from "../../support/host/feeds.ts";
import { present } from "../../support/present.ts";
import {
  addressOf,
  contents,
  fill,
  initialMembers,
  type KvGroup,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { padded, samples } from "../../support/spellings.ts";
import { until, withTimeout } from "../../support/waiting.ts";

/** Writes a backup of a group to a file. */
async function backUp(group: KvGroup, file: string): Promise<void> {
  const { chunks } = await group.backup();
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks()) parts.push(chunk);
  writeFileSync(file, Buffer.concat(parts));
}

/**
 * Starts a single member, writes eleven keys and creates a backup. Then writes
 * five more keys, which the backup does not contain.
 */
async function makeBackup(site: Site): Promise<string> {
  const only = await site.start("old", "orders", {
    id: 1,
    members: initialMembers(1),
  });
  await fill(only.group, "old", 10);
  const session = only.group.session("client");
  const value = new Uint8Array(1);
  const key = "once";
  await session.propose({ type: "put", key, value }, { sequence: 1 });
  await backUp(only.group, site.path("backup"));
  await fill(only.group, "late", 5);
  return site.path("backup");
}

function options(site: Site, more: Partial<RestoreOptions>): RestoreOptions {
  return {
    file: site.path("backup"),
    directory: site.path("new"),
    deployment: "orders-2",
    id: 7,
    members: [{ id: 7, address: addressOf(7) }],
    ...more,
  };
}

describe("restore", () => {
  it("stores each address as the member reads it", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const members = (await samples(padded("a:1"), 5))
        .map((address, id) => ({
          id: id + 7,
          address: address.replace("1", `${id + 1}`),
        }));
      const { conf } = await restore(options(site, { members }));
      assertEquals(
        conf.addresses.map(({ address }) => address),
        members.map(({ address }) => address.trim()),
      );
    }));

  it("starts a cluster with the state in the backup, including sessions (H70)", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const outcome = await restore(options(site, {}));
      assertEquals(outcome.conf.voters, [7]);
      assertEquals(outcome.digest, (await verifyBackup(outcome.file)).digest);
      const { groups: [found] } = await inspect(site.path("new"));
      assertEquals(found?.snapshot?.index, outcome.manifest.index);
      assertEquals((await verify(site.path("new"))).problems, []);
      const members = [{ id: 7, address: addressOf(7) }];
      const { group } = await site.start("new", "orders-2", {
        id: 7,
        members,
      });
      const items = await contents(group);
      assertEquals(items.size, 11);
      assertEquals(items.get("old3"), "value of old3");
      const session = group.session("client");
      const value = new Uint8Array(1);
      const command = { type: "put", key: "once", value } as const;
      // This command was already applied before the backup, so its first result
      // is returned.
      const repeated = await session.propose(command, { sequence: 1 });
      assertEquals(repeated.result, { type: "put", revision: 11 });
      // New revisions must differ from all revisions that members returned
      // after the backup.
      const next = await session.propose(command, { sequence: 2 });
      assert(next.result.type === "put" && next.result.revision > 10 ** 12);
    }));

  it("notices any change to the file after it was verified", () =>
    withSite(async (site) => {
      const file = await makeBackup(site);
      const bytes = readFileSync(file);
      const { group } = await site.start("other", "orders", {
        id: 2,
        members: [{ id: 2, address: addressOf(2) }],
      });
      await fill(group, "other", 1);
      await backUp(group, site.path("other.backup"));
      const other = readFileSync(site.path("other.backup"));
      // Only the hash detects valid frames that end in the original digest.
      const torn = Buffer.concat([other.subarray(0, -32), bytes.subarray(-32)]);
      const changes = [other, torn];
      for (let at = bytes.length - 1; at >= 0; at -= 13) {
        const flipped = Buffer.from(bytes);
        flipped[at] = ~present(bytes[at]);
        changes.push(flipped, bytes.subarray(0, at));
      }
      for (const changed of changes) {
        writeFileSync(file, bytes);
        const storage = new MemoryStorage();
        const open = storage.open.bind(storage);
        storage.open = (identity) => {
          writeFileSync(file, changed);
          return open(identity);
        };
        const restoring = restore(
          options(site, { directory: undefined, storage }),
        );
        const { message } = await assertRejects(() => restoring, Error);
        assertMatch(message, /Cannot read the backup|the file changed/);
      }
    }));

  it("creates one cluster from several restored members", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const groups: KvGroup[] = [];
      for (const { id } of members) {
        const directory = site.path(`${id}`);
        await restore(options(site, { directory, id, members }));
      }
      for (const { id } of members) {
        const started = await site.start(`${id}`, "orders-2", {
          id,
          members,
        });
        groups.push(started.group);
      }
      const [first] = groups;
      assert(first !== undefined);
      await fill(first, "new", 3);
      for (const group of groups) {
        assertEquals((await contents(group)).size, 14);
        assertEquals(
          group.status().historyId,
          present(first.status().historyId),
        );
      }
    }));

  it("begins a history at each restore and forced recovery, in which earlier cursors are a gap", () =>
    withSite(async (site) => {
      const cursors: string[] = [];
      async function run(name: string, deployment: string, id: number) {
        const members = [{ id, address: addressOf(id) }];
        const running = await site.start(name, deployment, { id, members });
        const { group } = running;
        const next = (after?: string) =>
          group.watch({ after })[Symbol.asyncIterator]().next();
        const [resumed, own] = [Promise.allSettled(cursors.map(next)), next()];
        assertEquals(
          (await withTimeout(resumed, 20_000, "report the gaps")).map((it) =>
            it.status === "rejected" && it.reason.code
          ),
          cursors.map(() => "compacted"),
        );
        await fill(group, name, 5);
        cursors.push((await own).value.cursor);
        assert((await next(cursors.at(-1))).value);
        if (name === "old") await backUp(group, site.path("backup"));
        if (name === "second" && id === 7) {
          // A recovery can be forced only if a voter is missing.
          const lost = await site.start("lost", deployment, {
            id: 9,
            join: true,
          });
          await group.changeMembership({
            add: [{ id: 9, address: addressOf(9) }],
          });
          await fill(group, "more", 2);
          await site.stop(lost);
        }
        await site.stop(running);
      }
      await run("old", "orders", 1);
      for (const name of ["first", "second"]) {
        await restore(options(site, { directory: site.path(name) }));
        await run(name, "orders-2", 7);
      }
      await forceNewCluster({
        directory: site.path("second"),
        deployment: "orders-3",
        id: 8,
        address: addressOf(8),
      });
      await run("second", "orders-3", 8);
    }));

  it("reports the gap to a watch that began before the first election, even if nothing is written", () =>
    withSite(async (site) => {
      const old = await site.start("old", "orders", {
        id: 1,
        members: initialMembers(1),
      });
      const lost = new FeedReader(old.group.watch());
      await fill(old.group, "old", 2);
      await backUp(old.group, site.path("backup"));
      await fill(old.group, "late", 2);
      await until(() => lost.items.length === 4);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const readers: FeedReader<unknown>[] = [];
      for (const { id } of members) {
        const directory = site.path(`${id}`);
        await restore(options(site, { directory, id, members }));
        const { group } = await site.start(`${id}`, "orders-2", {
          id,
          members,
        });
        for (const { cursor: after } of lost.items) {
          readers.push(new FeedReader(group.watch({ after })));
        }
      }
      await until(() => readers.every(({ state }) => state === "compacted"), {
        limitMs: 20_000,
      });
    }));

  it("refuses the latest backup if its cluster has replaced a lost one", () =>
    withSite(async (site) => {
      const backup = await makeBackup(site);
      const copy = (atMs: number, origin: number, index: number) => {
        const historyId = `${atMs}`.repeat(4);
        const name = formatBackupName({
          atMs,
          origin,
          historyId,
          schedule: "any",
          index,
        });
        fs.copyFileSync(backup, site.path(name));
        return name;
      };
      // Another deployment shares the directory.
      copy(1_000, 2, 900);
      const [lost, empty] = [copy(2_000, 1, 500), copy(3_000, 1, 2)];
      const from = (name: string) =>
        restore(options(site, { file: site.path(name) }));
      await assertRejects(() => from(empty), ToolError, lost);
      await from(lost);
    }));

  it("refuses to bootstrap with a member restored from another backup, and names it", () =>
    withSite(async (site) => {
      const { group: old } = await site.start("old", "orders", {
        id: 1,
        members: initialMembers(1),
      });
      await fill(old, "old", 10);
      await backUp(old, site.path("backup"));
      await fill(old, "late", 5);
      await backUp(old, site.path("later"));
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const restored = (id: number, more = {}) =>
        restore(options(site, {
          directory: site.path(`${id}`),
          id,
          members,
          ...more,
        }));
      await restored(4);
      await restored(5);
      await restored(6, { file: site.path("later") });
      const groups: KvGroup[] = [];
      for (const { id: id } of members) {
        const member = { id, members };
        groups.push((await site.start(`${id}`, "orders-2", member)).group);
      }
      const [first] = groups;
      assert(first !== undefined);
      const isNamed = () =>
        first.explain().reasons.some((it) => it.startsWith("member 6 at"));
      while (!isNamed()) {
        const error = await assertRejects(() =>
          first.read({ type: "get", key: "old0" }, { timeoutMs: 300 })
        );
        assert(isRaftError(error, "noLeader"), String(error));
      }
      for (const group of groups) assertEquals(group.status().leader, null);
    }));

  it("gives members the same revisions even if skipRevisions differs", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      for (const { id: id } of members) {
        const directory = site.path(`${id}`);
        const skipRevisions = id * 1_009 * 10 ** 9;
        const more = { directory, id, members, skipRevisions };
        await restore(options(site, more));
      }
      const groups: KvGroup[] = [];
      for (const { id: id } of members) {
        const member = { id, members };
        groups.push((await site.start(`${id}`, "orders-2", member)).group);
      }
      const [first] = groups;
      assert(first !== undefined);
      await fill(first, "new", 1);
      const answers = await Promise.all(
        groups.map((group) => group.read({ type: "get", key: "new0" })),
      );
      const [answer] = answers;
      assert(answer?.type === "get" && answer.item !== null);
      assert(answer.item.revision > 4_000 * 10 ** 9);
      assertEquals(answers, [answer, answer, answer]);
    }));

  it("keeps acknowledged writes if the members were restored with different skipRevisions", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const start = async (id: number, skipRevisions: number) => {
        const directory = site.path(`${id}`);
        const more = { directory, id, members, skipRevisions };
        await restore(options(site, more));
        return await site.start(`${id}`, "orders-2", { id, members });
      };
      const [first, second, third] = await Promise.all([
        start(4, 10 ** 12),
        start(5, 10 ** 12),
        start(6, 3 * 10 ** 12),
      ]);
      await fill(first.group, "new", 3);
      await site.stop(second);
      for (const { group } of [first, third]) {
        assertEquals((await contents(group)).size, 14);
      }
    }));

  it("rejects an invalid number of revisions to skip", () =>
    withSite(async (site) => {
      await makeBackup(site);
      for (const skipRevisions of [0, 1.5, 10 ** 14]) {
        const error = await assertRejects(
          () => restore(options(site, { skipRevisions })),
          RangeError,
        );
        assertMatch(
          error.message,
          /expected a whole number from 1 to 10000000000000$/,
        );
        assert(!existsSync(site.path("new")));
      }
    }));

  it("rejects a directory that is not empty", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const into = (directory: string) => restore(options(site, { directory }));
      await assertRejects(
        () => into(site.path("old")),
        ToolError,
        "move it aside",
      );
      await assertRejects(
        () => into(site.directory),
        ToolError,
        'contains "backup"',
      );
    }));

  it("rejects the old deployment's name unless sameDeployment is set (H87)", () =>
    withSite(async (site) => {
      await makeBackup(site);
      const deployment = "orders";
      const error = await assertRejects(() =>
        restore(options(site, { deployment }))
      );
      assert(error instanceof ToolError);
      assertMatch(error.message, /is from deployment "orders"/);
      const sameDeployment = true;
      const members = [{ id: 1, address: addressOf(1) }];
      await assertRejects(
        () =>
          restore(
            options(site, { deployment, sameDeployment, id: 1, members }),
          ),
        RangeError,
        "ids 1 belonged to members",
      );
      assert(!existsSync(site.path("new")));
      const { conf } = await restore(
        options(site, { deployment, sameDeployment }),
      );
      assertEquals([conf.voters, conf.removed], [[7], [1]]);
    }));

  it("leaves no usable data if the backup is replaced after its verification", () =>
    withSite(async (site) => {
      const { group } = await site.start("old", "orders", {
        id: 1,
        members: initialMembers(1),
      });
      for (const name of ["backup", "newer"]) {
        await fill(group, name, 1);
        await backUp(group, site.path(name));
      }
      const { createReadStream } = fs;
      let reads = 0;
      fs.createReadStream = (path, how) => {
        if (++reads === 2) fs.renameSync(site.path("newer"), path);
        return createReadStream(path, how);
      };
      try {
        await assertRejects(
          () => restore(options(site, {})),
          ToolError,
          "the file changed",
        );
      } finally {
        fs.createReadStream = createReadStream;
      }
      assert((await inspect(site.path("new"))).isIncomplete);
    }));

  it("changes nothing if any byte of the backup is damaged", () =>
    withSite(async (site) => {
      const file = await makeBackup(site);
      const bytes = readFileSync(file);
      for (let at = 0; at < bytes.length; at += 37) {
        const damaged = new Uint8Array(bytes);
        damaged[at] = (damaged[at] ?? 0) ^ 1;
        writeFileSync(file, damaged);
        const error = await assertRejects(() => restore(options(site, {})));
        assert(
          isRaftError(error, "corrupt") ||
            isRaftError(error, "unsupportedFormat"),
          `byte ${at}: ${error}`,
        );
        assert(!existsSync(site.path("new")));
      }
    }));
});

describe("force-new-cluster", () => {
  it("keeps a snapshot and the entries after it", () =>
    withSite(async (site) => {
      const members = initialMembers(3);
      const trio = [];
      for (const { id } of members) {
        trio.push(
          await site.start(`${id}`, "orders", {
            id,
            members,
            snapshots: { trailing: 0 },
          }),
        );
      }
      const [, , third] = trio;
      assert(third !== undefined);
      await fill(third.group, "old", 10);
      await contents(third.group);
      await third.group.snapshot();
      await fill(third.group, "more", 5);
      for (const { group } of trio) {
        assertEquals((await contents(group)).size, 15);
      }
      await site.stop(...trio);
      const before = await inspect(site.path("3"));
      const snapshot = before.groups[0]?.snapshot;
      assert(snapshot !== null && snapshot !== undefined);
      await forceNewCluster({
        directory: site.path("3"),
        id: 4,
        deployment: "orders-2",
      });
      const { groups: [after] } = await inspect(site.path("3"));
      assertEquals(after?.snapshot, snapshot);
      assertEquals((await verify(site.path("3"))).problems, []);
      const address = addressOf(3);
      const alone = await site.start("3", "orders-2", {
        id: 4,
        address,
        members: [{ id: 4, address }],
        snapshots: { trailing: 0 },
      });
      assertEquals((await contents(alone.group)).size, 15);
      // Compact the log, so that the new member receives a snapshot.
      await alone.group.snapshot();
      await site.start("5", "orders-2", { id: 5, join: true });
      const { conf } = await alone.group.changeMembership({
        add: [{ id: 5, address: addressOf(5) }],
      });
      assertEquals([conf.voters, conf.removed], [[4, 5], [1, 2, 3]]);
    }));
});
