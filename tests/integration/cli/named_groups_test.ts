/** Tests the offline commands on the data of a catalog. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { cpSync, createReadStream, readFileSync, writeFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { combineBackups, RaftError } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import {
  addressOf,
  has,
  type Hosts,
  type KvGroup,
  put,
  type TestHost,
  untilMembers,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { operate } from "../../support/cli/operator.ts";
import { balsa } from "../../support/cli/run.ts";
import { filesWith } from "../../support/file_search.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

/** The first tenant gets the number that is the name of the second. */
const NAMES = [
  "acme",
  "1000001",
  ...Array.from({ length: 12 }, (_, n) => `t${n}`),
];
const REAL_IO = { realIo: true };

describe("the offline commands with a catalog", () => {
  const root = temporaryDirectory();
  const path = (name: string) => join(root, name);
  const onDisk = (name: string) =>
    new WalStorage({ directory: path(name), flush: "none" });
  const copy = (from: string, to: string) => {
    cpSync(path(from), path(to), { recursive: true });
    return path(to);
  };

  async function backUp(file: string, groups: readonly KvGroup[]) {
    const backups = await Promise.all(groups.map((group) => group.backup()));
    await writeFile(path(file), combineBackups(backups).chunks());
  }

  function withRecovered(name: string, test: (of: TestHost) => Promise<void>) {
    return withHosts(1, async (hosts) => {
      const host = {
        address: addressOf(1),
        deployment: "new",
        storage: onDisk(name),
      };
      await test(await hosts.start(9, { host }));
    }, REAL_IO);
  }

  /** Starts a recovered directory, and looks for one key in each of some tenants. */
  function assertKeys(name: string, keys: Record<string, string>) {
    return withRecovered(name, async ({ catalog }) => {
      for (const [tenant, key] of Object.entries(keys)) {
        assert(await has(await catalog.open(tenant), key), tenant);
      }
    });
  }

  /** Confirms the plan with the flags that a first run prints. */
  async function forceNewCluster(name: string, ...options: string[]) {
    const force = ["force-new-cluster", path(name), ...options];
    const { out } = await balsa(...force);
    const [, flags = ""] = /add (--storage-id .*)/.exec(out) ?? [];
    const { code, err } = await balsa(...force, ...flags.split(" "));
    assertEquals(code, 0, err);
  }

  /** Damages the record that contains a text. */
  function damage(directory: string, text: string): void {
    const file = present(filesWith(directory, text)[0]);
    const bytes = readFileSync(file);
    bytes.write("?", bytes.indexOf(text));
    writeFileSync(file, bytes);
  }

  // Hosts 1 and 2 of four survive. Host 1 has missed the last changes.
  before(() =>
    withHosts(4, async (hosts) => {
      const [first, second] = await hosts.startAll((id) => ({
        host: id <= 2 ? { storage: onDisk(`${id}`) } : {},
      }));
      const { catalog } = present(second);
      const acme = await catalog.create("acme");
      await catalog.member.snapshot();
      await backUp("early", [catalog.member]);
      const tenants = await Promise.all(NAMES.map(async (name) => {
        const tenant = await catalog.create(name, { ifMissing: true });
        await put(tenant, `of ${name}`);
        return tenant;
      }));
      await backUp("complete", [catalog.member, ...tenants]);
      await backUp("bare", [catalog.member]);
      await first.host.stop();
      await put(acme, "newer");
      await backUp("partial", [catalog.member, ...tenants.slice(0, -1)]);
      await put(await catalog.create("late"), "of late");
    }, REAL_IO)
  );

  it("inspect gives each tenant one line", async () => {
    const { out } = await balsa("inspect", path("2"));
    assertMatch(out, /^acme +1000001 /m);
    assert(out.split("\n").length < NAMES.length + 20, out);
  });

  it("dump never mistakes a name for a number", async () => {
    const dump = (group: string) => balsa("dump", path("2"), "--group", group);
    assertMentions((await dump("1000001")).out, "of 1000001");
    assertMentions((await dump("number:1000001")).out, "of acme");
    assertMentions((await dump("1")).err, 'no group "1"', "number:1");
  });

  it("force-new-cluster recovers the newest data of all tenants in one step", async () => {
    const force = [
      "force-new-cluster",
      copy("1", "forced"),
      "--id=9",
      "--deployment=new",
      `--other=${path("2")}`,
    ];
    const { out } = await balsa(...force);
    assertMatch(out, /"acme".* which has the best copy/);
    assert(out.split("\n").length <= 9, out);
    assertMentions(out, "has moved", "tenants.md");
    const [, flags = ""] = /add (--storage-id .*)/.exec(out) ?? [];
    assertEquals((await balsa(...force, ...flags.split(" "))).code, 0);
    await assertKeys("forced", { acme: "newer", late: "of late", t0: "of t0" });
  });

  it("force-new-cluster names a tenant of which nothing has survived", async () => {
    const directory = copy("2", "incomplete");
    const storage = onDisk("incomplete");
    await storage.open({ deployment: "catalog" });
    await storage.destroyGroup(1_000_001);
    await storage.close();
    const { out } = await balsa(
      "force-new-cluster",
      directory,
      "--id=9",
      "--deployment=new",
    );
    assertMatch(out, /^warning: group "acme": no data/m);
  });

  it("force-new-cluster refuses a quorum, even if one survivor has missed a deletion", async () => {
    await withHosts(3, async (hosts) => {
      const [first, second] = await hosts.startAll((id) => ({
        host: id <= 2 ? { storage: onDisk(`quorum-${id}`) } : {},
      }));
      await put(await first.catalog.create("deleted"), "key");
      await first.host.stop();
      await second?.catalog.delete("deleted");
    }, REAL_IO);
    const { err, out } = await balsa(
      ...["force-new-cluster", path("quorum-2"), "--id=9", "--deployment=new"],
      ...["--other", path("quorum-1")],
    );
    assertMentions(out + err, "Start the survivors without this command");
  });

  it("force-new-cluster reuses no group number, however few revisions it is told to skip", async () => {
    let lastIssued = 0;
    await withHosts(3, async (hosts) => {
      const [first, second] = await hosts.startAll((id) => ({
        host: id === 1 ? { storage: onDisk("behind") } : {},
      }));
      await put(await first.catalog.create("kept"), "key");
      await first.host.stop();
      for (const name of "abc") {
        lastIssued = (await present(second).catalog.create(name)).group;
      }
    }, REAL_IO);
    await forceNewCluster(
      "behind",
      "--id=9",
      "--deployment=new",
      "--skip-revisions=1",
    );
    await withRecovered("behind", async ({ catalog }) => {
      const { group } = await catalog.create("next");
      assert(group > lastIssued, `${group} after ${lastIssued}`);
    });
  });

  it("force-new-cluster reuses no member id that only a tenant remembers", async () => {
    const change = {
      add: [{ id: 7, address: addressOf(7), role: "learner" as const }],
    };
    await withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll((id) => ({
        host: id === 1 ? { storage: onDisk("ids") } : {},
      }));
      // The same state results if the catalog's log has lost a host's addition.
      await (await catalog.create("kept")).changeMembership(change);
    }, REAL_IO);
    await forceNewCluster("ids", "--id=9", "--deployment=new");
    await withRecovered("ids", async ({ catalog }) => {
      await catalog.ready;
      const add = () => catalog.member.changeMembership(change);
      assertEquals((await assertRejects(add, RaftError)).code, "removedMember");
    });
  });

  it("force-new-cluster removes a member whose removal a repair has lost", async () => {
    await withHosts(4, async (hosts) => {
      const [{ catalog }] = await hosts.startAll((id) => ({
        host: id === 1 ? { storage: onDisk("removal") } : {},
      }));
      await put(catalog.member, "before the removal");
      await catalog.member.changeMembership({ remove: [4] });
      await put(catalog.member, "after the removal");
    }, REAL_IO);
    damage(path("removal"), "before the removal");
    await balsa("repair", path("removal"), "--yes");
    await forceNewCluster("removal", "--id=9", "--deployment=new");
    await withRecovered("removal", async ({ catalog }) => {
      await untilMembers(catalog.member, [9]);
    });
  });

  /** Forces a cluster, runs it, and recovers it again without the catalog's first skip. */
  async function loseSkip(
    name: string,
    flags: readonly string[],
    between: (of: TestHost) => Promise<void>,
  ) {
    await withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll((id) => ({
        host: id === 1 ? { storage: onDisk(name) } : {},
      }));
      const kept = await catalog.create("kept");
      await put(kept, "key");
      await backUp(`${name}.backup`, [kept]);
      // A recovery copies the log in batches, and the first must stay intact.
      for (const key of "abcdef") {
        const value = new Uint8Array(900_000);
        await catalog.member.propose({ type: "put", key, value });
      }
      await put(catalog.member, "before the skip");
    }, REAL_IO);
    await forceNewCluster(name, "--id=8", "--deployment=between", ...flags);
    await withHosts(1, async (hosts) => {
      const storage = onDisk(name);
      const host = { address: addressOf(1), deployment: "between", storage };
      await between(await hosts.start(8, { host }));
    }, REAL_IO);
    damage(path(name), "before the skip");
    await balsa("repair", path(name), "--yes");
    await forceNewCluster(name, "--id=9", "--deployment=new");
  }

  it("force-new-cluster reuses no group number after a repair has lost an earlier skip", async () => {
    let lastIssued = 0;
    const flags = ["--skip-revisions=5000000000000"];
    await loseSkip("twice", flags, async ({ catalog }) => {
      for (const name of "abcde") {
        lastIssued = (await catalog.create(name)).group;
      }
    });
    await withRecovered("twice", async ({ catalog }) => {
      const { group } = await catalog.create("next");
      assert(group > lastIssued, `${group} after ${lastIssued}`);
    });
  });

  it("a restore reuses no revision after a repair has lost an earlier skip", async () => {
    const write = async (group: KvGroup) => {
      const value = new Uint8Array();
      const { result } = await group.propose({ type: "put", key: "k", value });
      return result.type === "put" ? result.revision : NaN;
    };
    await loseSkip("revisions", [], ({ catalog }) => catalog.ready);
    await withRecovered("revisions", async ({ catalog }) => {
      const before = await write(present(await catalog.open("kept")));
      const backup = createReadStream(path("revisions.backup"));
      const after = await write(
        await catalog.create("kept", { backup, replace: true }),
      );
      assert(after > before, `${after} after ${before}`);
    });
  });

  it("repair keeps the tenants that a truncated catalog has lost as unclaimed", async () => {
    const start = (hosts: Hosts) =>
      hosts.start(1, { host: { storage: onDisk("single") } });
    const numbers = new Map<string, number>();
    await withHosts(1, async (hosts) => {
      const { catalog } = await start(hosts);
      await put(catalog.member, "the first entry");
      for (const name of ["in-log", "in-snapshot"]) {
        const tenant = await catalog.create(name);
        await put(tenant, `of ${name}`);
        if (name === "in-snapshot") await tenant.snapshot();
        numbers.set(name, tenant.group);
      }
    }, REAL_IO);
    damage(path("single"), "the first entry");
    const { code, err } = await balsa("repair", path("single"), "--yes");
    assertEquals(code, 0, err);

    await withHosts(1, async (hosts) => {
      const { catalog, host } = await start(hosts);
      await catalog.ready;
      assertEquals(catalog.list(), []);
      for (const [name, group] of numbers) {
        const selector = `number:${group}`;
        const create = () => catalog.create(name, { ifMissing: true });
        await assertRejects(create, RaftError, `kept it as ${selector}`);
        await until(() => host.member(group) !== undefined);
        assert(await has(host.member(group) as KvGroup, `of ${name}`));
        assertMatch(
          await operate(catalog, "groups"),
          new RegExp(`^${selector} .*found a copy of group "${name}"`, "m"),
        );
        await operate(catalog, "groups", "delete", selector, "--yes");
        await until(() => !host.groups().includes(group));
        assertEquals(await has(await create(), `of ${name}`), false);
      }
    }, REAL_IO);
  });

  for (const stage of ["bootstrapping", "active"]) {
    it(`repair does not restart a creation that has lost the stage "${stage}"`, async () => {
      const start = (hosts: Hosts) =>
        hosts.start(1, { host: { storage: onDisk(stage) } });
      await withHosts(1, async (hosts) => {
        const { catalog } = await start(hosts);
        await put(await catalog.create("acme"), "key");
      }, REAL_IO);
      damage(path(stage), stage);
      const { code, err } = await balsa("repair", path(stage), "--yes");
      assertEquals(code, 0, err);

      await withHosts(1, async (hosts) => {
        const { catalog } = await start(hosts);
        await catalog.ready;
        // Long enough for a creation to finish, which would give an empty tenant.
        await sleep(1_000);
        assertEquals(catalog.list(), []);
        const create = () => catalog.create("acme", { ifMissing: true });
        await assertRejects(create, RaftError, "kept it as number:");
      }, REAL_IO);
    });
  }

  it("repair singles out the damaged tenant", async () => {
    const directory = copy("2", "damaged");
    damage(directory, "of acme");
    const { out } = await balsa("repair", directory);
    assertMatch(out, /would keep group "acme", member 2/);
    assertMatch(out, /(would keep all|may lose the last) entries of groups "/);
  });

  it("restore takes a partial backup's missing tenant from an earlier one", async () => {
    const last = present(NAMES.at(-1));
    const verified = await balsa("verify-backup", path("partial"));
    assertMentions(verified.out, '"acme"', `not include group "${last}"`);
    const { code, err, out } = await balsa(
      ...["restore", path("partial"), "--other", path("complete"), "--id=9"],
      ...[
        "--data",
        path("restored"),
        "--deployment=new",
        "--address",
        addressOf(1),
      ],
    );
    assertEquals([code, out.includes("not include")], [0, false], err);
    assertMentions(out, "has moved", "tenants.md");
    await assertKeys("restored", { acme: "newer", [last]: `of ${last}` });
  });

  it("restore leaves out the tenants of another backup that its catalog does not list", async () => {
    const { code, err } = await balsa(
      ...["restore", path("early"), "--other", path("complete"), "--id=9"],
      ...["--data", path("listed"), "--deployment=new"],
      ...["--address", addressOf(1)],
    );
    assertEquals(code, 0, err);
    await withRecovered("listed", async ({ catalog, host, problems }) => {
      assert(await has(await catalog.open("acme"), "of acme"));
      assertEquals([host.groups(), problems], [[1, 1_000_001], []]);
    });
  });

  it("verify-backup warns of a backup without any tenants", async () => {
    const { out } = await balsa("verify-backup", path("bare"));
    assertMatch(out, /^warning: the backup does not include .*"acme"/m);
  });

  it("restore does not mix the tenants of two clusters", async () => {
    await withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      await backUp("foreign", [catalog.member, await catalog.create("other")]);
    }, REAL_IO);
    const { err } = await balsa(
      ...["restore", path("partial"), "--other", path("foreign")],
      ...["--data", path("mixed"), "--deployment=new", "--address=a:1"],
    );
    assertMentions(err, "different clusters");
  });
});
