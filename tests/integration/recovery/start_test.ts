/** Tests of the option `recovery.restore` of `startMember`. */
import { Buffer } from "node:buffer";
import { mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { KvMachine } from "@balsa/raft/machines/kv";
import { type ServerMemberOptions, startMember } from "@balsa/raft/member";
import { ToolError } from "@balsa/raft/recovery";
import { WalStorage } from "@balsa/raft/storage/wal";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import type {
  KvAnswer,
  KvCommand,
  KvQuery,
  KvResult,
} from "@balsa/raft/machines/kv";
import {
  addressOf,
  contents,
  fill,
  initialMembers,
  type KvGroup,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";

type Options = Partial<
  ServerMemberOptions<KvCommand, KvResult, KvQuery, KvAnswer>
>;

/** Starts member 4 of the deployment "orders-2" in the directory "data". */
function start(site: Site, options: Options): Promise<KvGroup> {
  return startMember({
    log: false,
    id: 4,
    members: [{ id: 4, address: addressOf(4) }],
    directory: site.path("data"),
    deployment: "orders-2",
    machine: new KvMachine(),
    transport: site.network.transport(),
    tuning: { tickMs: 10 },
    limits: { timeoutMs: 20_000 },
    ...options,
  });
}

/**
 * Starts the member and writes `count` keys. Returns the total number of keys.
 */
async function run(
  site: Site,
  options: Options,
  prefix = "",
  count = 0,
): Promise<number> {
  const group = await start(site, options);
  try {
    await fill(group, prefix, count);
    return (await contents(group)).size;
  } finally {
    await group.stop();
  }
}

/** Writes a backup with three keys, and returns the option for it. */
async function makeBackup(site: Site): Promise<Options> {
  const old = await site.start("old", "orders", {
    id: 1,
    members: initialMembers(1),
  });
  await fill(old.group, "old", 3);
  const { chunks } = await old.group.backup();
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks()) parts.push(chunk);
  writeFileSync(site.path("backup"), Buffer.concat(parts));
  await site.stop(old);
  return { recovery: { restore: { file: site.path("backup") } } };
}

/** Returns the names of the site's files that begin with "data". */
function dataNames(site: Site): string[] {
  return readdirSync(site.directory).sort()
    .filter((name) => name.startsWith("data"));
}

describe("startMember() with restore", () => {
  it("restores the backup only on the first start", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      assertEquals(await run(site, options, "new", 2), 5);
      const { storageId } = await inspect(site.path("data"));
      rmSync(site.path("backup"));
      assertEquals(await run(site, options), 5);
      assertEquals((await inspect(site.path("data"))).storageId, storageId);
    }));

  it("restores the servers, and lets their witness join", () =>
    withSite(async (site) => {
      const backup = await makeBackup(site);
      const members = [
        { address: addressOf(4), role: "witness" },
        addressOf(5),
        addressOf(6),
      ] as const;
      const startAt = (host: number, options: Options) =>
        start(site, {
          id: undefined,
          address: addressOf(host),
          members,
          directory: site.path(`data-${host}`),
          ...options,
        });
      await assertRejects(() => startAt(4, backup), RangeError, "witness");
      await assertRejects(
        () => startAt(5, { ...backup, id: 2 }),
        RangeError,
        "witness",
      );
      const groups = await Promise.all([
        startAt(4, { machine: undefined }),
        startAt(5, backup),
        startAt(6, backup),
      ]);
      try {
        const [witness, server] = groups;
        assertEquals((await contents(server)).size, 3);
        assertEquals(server.status().conf.witnesses, [witness.id]);
      } finally {
        await Promise.all(groups.map((group) => group.stop()));
      }
    }));

  it("starts a cluster of several members", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const groups = await Promise.all(members.map(({ id }) => {
        const directory = site.path(`data-${id}`);
        return start(site, { ...options, id, members, directory });
      }));
      try {
        const sizes = groups.map(async (group) => (await contents(group)).size);
        assertEquals(await Promise.all(sizes), [3, 3, 3]);
      } finally {
        await Promise.all(groups.map((group) => group.stop()));
      }
    }));

  it("does not let a member rejoin after it has lost its data", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const startOne = (id: number) => {
        const directory = site.path(`data-${id}`);
        return start(site, { ...options, id, members, directory });
      };
      const groups = await Promise.all([4, 5, 6].map(startOne));
      const [first, , last] = groups;
      assert(first !== undefined && last !== undefined);
      try {
        await fill(first, "new", 2);
        assertEquals((await contents(last)).size, 5);
        for await (const _ of first.events()) {
          // The group has recorded the directory of each member.
          if (first.status().conf.storageIds.length === 3) break;
        }
        await last.stop();
        site.destroy("data-6");
        const again = await startOne(6);
        groups.push(again);
        const reason = await again.closed;
        assertEquals(reason.code, "replacedDisk");
        assertEquals((await contents(first)).size, 5);
      } finally {
        await Promise.all(groups.map((group) => group.stop()));
      }
    }));

  it("prevents two members from forming a second group by restoring the backup again", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      const members = [4, 5, 6].map((id) => ({ id, address: addressOf(id) }));
      const startOne = (id: number) => {
        const directory = site.path(`data-${id}`);
        return start(site, { ...options, id, members, directory });
      };
      const groups = await Promise.all([4, 5, 6].map(startOne));
      await Promise.all(groups.map((group) => group.ready));
      await Promise.all(groups.map((group) => group.stop()));
      for (const id of [4, 5]) site.destroy(`data-${id}`);
      const again = await Promise.all([4, 5].map(startOne));
      try {
        for (const group of again) {
          const query = { type: "get", key: "any" } as const;
          await assertRejects(() => group.read(query, { timeoutMs: 500 }));
          assertEquals(group.status().leader, null);
          const [reason = ""] = group.explain().reasons;
          assertStringIncludes(reason, "cannot bootstrap without");
        }
      } finally {
        await Promise.all(again.map((group) => group.stop()));
      }
    }));

  it("never creates an empty group if its data is missing from the directory", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      const other = await start(site, { group: 2 });
      await other.ready;
      await other.stop();
      const error = await assertRejects(() => run(site, options), ToolError);
      assertStringIncludes(error.message, "data that is not from backup");
      site.destroy("data");
      await run(site, { ...options, group: 2 });
      await assertRejects(
        () => run(site, options),
        ToolError,
        "not contain group 1",
      );
      rmSync(site.path("data"), { recursive: true });
      mkdirSync(site.path("data"));
      writeFileSync(site.path("data/notes"), "mine");
      await assertRejects(() => run(site, options), ToolError, "notes");
      assertEquals(readdirSync(site.path("data")), ["notes"]);
    }));

  it("refuses data that is not from its backup", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      // This cluster was bootstrapped by mistake, before the option was set.
      assertEquals(await run(site, {}, "new", 1), 1);
      await assertRejects(() => run(site, options), ToolError, "overwrite");
      site.destroy("data");
      assertEquals(await run(site, options), 3);
      const moved = { restore: { file: site.path("moved") } };
      site.copy("backup", "moved");
      assertEquals(await run(site, { recovery: moved }), 3);
      site.destroy("old");
      await makeBackup(site);
      assertEquals(await run(site, options), 3, "its file is not read again");
      site.copy("backup", "other");
      const other = { recovery: { restore: { file: site.path("other") } } };
      await assertRejects(() => run(site, other), ToolError, "overwrite");
    }));

  it("lets the host restart with a group that it has yet to join", () =>
    withSite(async (site) => {
      await run(site, await makeBackup(site));
      const members = [{ id: 1, address: addressOf(1) }];
      const other = await site.start("other", "orders-2", { id: 1, members });
      const storage = new WalStorage({ directory: site.path("data") });
      await storage.open({ deployment: "orders-2" });
      const create = {
        id: 2,
        snapshot: { index: 0, term: 0, conf: EMPTY_CONF },
      };
      await storage.write([{ group: 2, create, entries: [] }]);
      await storage.close();
      await fill(
        await other.host.startGroup({
          group: 2,
          id: 1,
          members,
          ...GUARDED_BOOTSTRAP,
          machine: new KvMachine(),
        }),
        "a",
        1,
      );
      await using joined = await start(site, {
        group: 2,
        id: undefined,
        address: addressOf(4),
        members: [addressOf(1)],
        join: true,
      });
      assertEquals((await contents(joined)).size, 1);
    }));

  it("writes nothing if another option is invalid", () =>
    withSite(async (site) => {
      const options = await makeBackup(site);
      const { restore } = { ...options.recovery };
      const wrong: readonly (readonly [object, string])[] = [
        [{ tuning: { electionTicks: "10" } }, "electionTicks"],
        [{ join: true }, "`join` is true"],
        [{ members: undefined }, "not a list that contains member 4"],
        [{ members: [{ id: 4, address: "" }] }, "members[0].address"],
        [
          { recovery: { restore: { ...restore, files: 1 } } },
          'there is no option "recovery.restore.files"',
        ],
      ];
      for (const [more, message] of wrong) {
        const error = await assertRejects(
          () => start(site, { ...options, ...more }),
          Error,
        );
        assertStringIncludes(error.message, message);
        assertEquals(dataNames(site), []);
      }
    }));
});
