import { readdirSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertThrows } from "@std/assert";
import { type BackupStore, scheduleBackups } from "@balsa/raft/admin";
import { RaftMetrics } from "@balsa/raft/metrics";
import { verifyBackup } from "@balsa/raft/recovery";
import { BackupDirectory } from "../../../src/recovery/backup/backup_directory.ts";
import { sleep } from "../../../src/util/timers.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import {
  addressOf,
  lines,
  type TestGroup,
  withLoggedWorld,
  write,
} from "../../support/host/world.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

/** The virtual clock starts on a period boundary. */
const everyMs = 20_000;
const ALONE = { members: [{ id: 1, address: addressOf(1) }] };

class Bucket implements BackupStore {
  readonly names = new Set<string>();
  writeCount = 0;
  isBroken = false;

  async write(name: string, stream: ReadableStream<Uint8Array>) {
    if (this.isBroken) throw new Error("the bucket is down");
    for await (const _ of stream);
    this.writeCount++;
    this.names.add(name);
  }

  list() {
    return Promise.resolve([...this.names]);
  }

  delete(name: string) {
    return Promise.resolve(this.names.delete(name));
  }
}

describe("scheduleBackups()", () => {
  it("takes one backup per period despite frequent leader restarts", () =>
    withLoggedWorld(3, async (world) => {
      const to = new Bucket();
      const schedule = (member: TestGroup) =>
        void scheduleBackups(member, {
          to,
          everyMs,
          keep: 2,
          clock: world.clock,
        });
      const members = await world.group();
      members.forEach(schedule);
      while (world.clock.now() < 3.5 * everyMs) {
        await world.advance(6_000);
        const { id } = await world.leader(members);
        schedule(members[id - 1] = await world.restart(id));
      }
      assertEquals([to.writeCount, to.names.size], [4, 2]);
    }));

  const setups = [
    ["a destination for each member", { isShared: false }, 15],
    ["a leader without a schedule", { skipsLeader: true }, 5],
    ["a slow, shared destination", { writeMs: 0.7 * everyMs }, 5],
  ] as const;
  for (const [setup, options, expected] of setups) {
    it(`gives each destination one backup per period with ${setup}`, () =>
      withLoggedWorld(3, async (world) => {
        const { isShared, skipsLeader, writeMs } = {
          isShared: true,
          skipsLeader: false,
          writeMs: 0,
          ...options,
        };
        const { clock } = world;
        const members = await world.group();
        const leader = await world.leader(members);
        const shared = new Bucket();
        const buckets = new Set<Bucket>();
        for (const member of members) {
          if (skipsLeader && member === leader) continue;
          const to = isShared ? shared : new Bucket();
          const write: BackupStore["write"] = async (name, stream, signal) => {
            await sleep(writeMs, { clock, signal });
            await Bucket.prototype.write.call(to, name, stream);
          };
          Object.assign(to, { write });
          buckets.add(to);
          void scheduleBackups(member, { to, everyMs, keep: 2, clock });
        }
        const count = () =>
          [...buckets].reduce((sum, { writeCount }) => sum + writeCount, 0);
        await world.advance(4.5 * everyMs);
        const before = count();
        await world.advance(5 * everyMs);
        assertEquals(count() - before, expected);
        for (const { names } of buckets) assertEquals(names.size, 2);
        assertEquals(members.flatMap((member) => member.problems()), []);
      }));
  }

  it("keeps and reports the backups of a lost cluster with the same options", async () => {
    const to = new Bucket();
    for (const isLost of [true, false]) {
      await withLoggedWorld(2, async (world, logger) => {
        if (!isLost) await world.advance(2 * everyMs);
        const { leader } = await world.ledGroup();
        const before = [...to.names];
        void scheduleBackups(leader, {
          to,
          everyMs,
          keep: 1,
          clock: world.clock,
        });
        await world.advance(everyMs / 2);
        assertEquals(
          leader.problems().map(({ code }) => code),
          isLost ? [] : ["historyLost"],
        );
        await write(world, leader, lines("line", isLost ? 5 : 10));
        await world.advance(everyMs);
        assertEquals([...to.names].slice(0, -1), before);
        for (const name of before) assertMentions(logger.problems.join(), name);
      });
    }
  });

  it("lists a failed deletion as a problem until one succeeds", () =>
    withLoggedWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      const to = new Bucket();
      to.delete = () => Promise.reject(new Error("access denied"));
      void scheduleBackups(leader, {
        to,
        everyMs,
        keep: 1,
        clock: world.clock,
      });
      await world.advance(2.5 * everyMs);
      assertEquals(leader.problems().map(({ code }) => code), [
        "retentionFailed",
      ]);
      to.delete = Bucket.prototype.delete;
      await world.advance(everyMs);
      assertEquals([leader.problems(), to.names.size], [[], 1]);
    }));

  for (const method of ["list", "write", "delete"] as const) {
    it(`hides the credentials in a URL that a failed ${method} quotes`, () =>
      withLoggedWorld(1, async (world, logger) => {
        const { leader } = await world.ledGroup();
        const to = new Bucket();
        const url = "https://me:s3cret@bucket.example/a?signature=s3cret";
        const fail = () => Promise.reject(new Error(`No route to ${url}`));
        Object.assign(to, { [method]: fail });
        void scheduleBackups(leader, {
          to,
          everyMs,
          keep: 1,
          clock: world.clock,
        });
        await world.advance(2.5 * everyMs);
        const text = JSON.stringify([leader.problems(), logger.lines]);
        assertMentions(text, "bucket.example");
        assert(!text.includes("s3cret"), text);
      }));
  }

  it("exports the time of the last success, also after a restart", () =>
    withLoggedWorld(1, async (world) => {
      const [to, metrics] = [new Bucket(), new RaftMetrics()];
      const schedule = (member: TestGroup) => {
        metrics.add(member);
        void scheduleBackups(member, { to, everyMs, clock: world.clock });
      };
      const read = () =>
        Number(
          /last_backup_timestamp_seconds\{.*\} (\d+)/.exec(metrics.text())?.[1],
        );
      const isRecent = () =>
        Math.abs(world.clock.wallNow() - 1_000 * read()) < everyMs;
      schedule((await world.ledGroup()).leader);
      assertEquals(read(), 0);
      await world.advance(everyMs / 2);
      assert(isRecent());
      const first = read();
      to.isBroken = true;
      schedule(await world.restart(1));
      await world.advance(2 * everyMs);
      assertEquals(read(), first);
      to.isBroken = false;
      await world.advance(everyMs);
      assert(isRecent());
    }));

  it("shares a destination with other schedules", () =>
    withLoggedWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      const shared = { to: new Bucket(), everyMs, clock: world.clock };
      void scheduleBackups(leader, { ...shared, keep: 1 });
      void scheduleBackups(leader, { ...shared, keep: 2 });
      void scheduleBackups(leader, {
        ...shared,
        keep: 2,
        everyMs: everyMs / 2,
      });
      await world.advance(3.5 * everyMs);
      assertEquals(shared.to.names.size, 5);
    }));

  it("keeps the newest backups, and deletes only older ones of this cluster", () =>
    withLoggedWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      const to = new Bucket();
      void scheduleBackups(leader, {
        to,
        everyMs,
        keep: 2,
        clock: world.clock,
      });
      await world.advance(everyMs / 2);
      const first = present([...to.names][0]);
      assertMatch(
        first,
        /^1970-01-01T0016\d\dZ-[\da-f]{8}-[\da-f]{16}-group20000x2-\d+\.backup$/,
      );
      const others = [
        "notes.txt",
        `${first}.copy`,
        first.replace(/[\da-f]{16}/, "0".repeat(16)),
        first.replace("1970", "2070"),
        first.replace("group", "host"),
        first.replace(/\d+\.backup/, "1000.backup"),
      ];
      for (const name of others) to.names.add(name);
      await world.advance(3 * everyMs);
      assertEquals(to.writeCount, 4);
      assertEquals([...to.names].slice(0, -2), others);
    }));

  it("logs a failure, deletes nothing, and retries in the same period", () =>
    withLoggedWorld(1, async (world, logger) => {
      const { leader } = await world.ledGroup();
      const to = new Bucket();
      void scheduleBackups(leader, {
        to,
        everyMs,
        keep: 1,
        clock: world.clock,
      });
      await world.advance(everyMs / 2);
      const before = [...to.names];
      to.isBroken = true;
      while (logger.problems.length === 0) await world.advance(500);
      assertEquals(logger.problems, [
        "warn member 1: backupOverdue: a backup is overdue, so check its destination: the bucket is down",
      ]);
      assertEquals([...to.names], before);
      assertEquals(leader.problems()[0]?.code, "backupOverdue");
      to.isBroken = false;
      await world.advance(everyMs / 2);
      assertEquals([to.writeCount, to.names.size], [2, 1]);
      assertEquals(leader.problems(), []);
    }));

  it("reports a write function that hangs or ignores the stream, and stops with the member", () =>
    withLoggedWorld(1, async (world, logger) => {
      const { leader } = await world.ledGroup({ tuning: { quiesceTicks: 20 } });
      const signals: AbortSignal[] = [];
      const ended = scheduleBackups(leader, {
        to: (_name, _stream, signal) =>
          signals.push(signal) === 1
            ? Promise.resolve()
            : new Promise(() => {}),
        everyMs,
        clock: world.clock,
      });
      await world.advance(3_700_000);
      assertMatch(logger.problems.join(), /whole stream,.* more than 3600 s$/);
      await world.value(leader.stop());
      await world.value(ended);
      assertEquals(signals.map(({ aborted }) => aborted), [false, true, true]);
    }));

  it("writes all groups of a host into one file", () =>
    withLoggedWorld(1, async (world, logger) => {
      for (const group of [3, 5]) await world.ledGroup({ ...ALONE, group });
      const to = join(temporaryDirectory(), "new", "backups");
      const { clock } = world;
      void scheduleBackups(world.place(1).host, { to, clock });
      await until(async () => {
        await world.advance(500);
        return logger.lines.some((line) => line.includes("stored the backup"));
      });
      const [name, ...rest] = readdirSync(to);
      assertEquals(rest, []);
      const { groups } = await verifyBackup(join(to, present(name)));
      assertEquals(groups.map(({ group }) => group), [3, 5]);
    }));

  it("writes the groups of a catalog into one file, even if given only the catalog's member", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const { group } = await catalog.create("orders");
      for (const target of [catalog, catalog.member]) {
        const to = temporaryDirectory();
        const end = new AbortController();
        const { signal } = end;
        const ended = scheduleBackups(target, { to, everyMs: 1_000, signal });
        const find = () => readdirSync(to).find((it) => it.endsWith(".backup"));
        await until(() => find() !== undefined);
        end.abort();
        await ended;
        const { groups } = await verifyBackup(join(to, present(find())));
        assertEquals(groups.map((one) => one.group), [1, group]);
      }
    }, { realIo: true }));

  it("reports a group whose member has stopped on the leader, until another host leads", () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll(() => ({
        host: { tuning: { tickMs: 100 } },
      }));
      const [{ catalog }] = all;
      const orders = await catalog.create("orders");
      await catalog.member.transferLeadership(1);
      await orders.stop();
      const to = new Bucket();
      for (const host of all) {
        void scheduleBackups(host.catalog, { to, everyMs });
      }
      const overdue = () =>
        catalog.member.problems().find(({ code }) => code === "backupOverdue");
      await until(() => overdue() !== undefined, { everyMs: 500 });
      assertMentions(overdue()?.message, "orders");
      assertEquals([...to.names].map((it) => it.includes("_partial")), [true]);
      await catalog.member.transferLeadership(2);
      const hasComplete = () =>
        [...to.names].some((name) => !name.includes("_partial"));
      await until(() => hasComplete() && !overdue(), { everyMs: 500 });
    }));

  it("refuses a missing destination, a URL, and `keep` if the destination is a function", () =>
    withLoggedWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      const to = () => Promise.resolve();
      const wrong = () => scheduleBackups(leader, { to, keep: 3 });
      assertThrows(wrong, RangeError, "`keep` cannot delete old backups");
      const missing = () => scheduleBackups(leader, Object({}));
      assertThrows(missing, TypeError, "to is missing");
      const url = () => scheduleBackups(leader, { to: "s3://bucket/shop" });
      assertThrows(url, RangeError, "is a URL");
    }));
});

describe("BackupDirectory", () => {
  it("discards a damaged backup, and removes temporary files only if abandoned", async () => {
    const path = temporaryDirectory();
    const temporary = () => `.balsa-${crypto.randomUUID()}.part`;
    const [abandoned, active] = [temporary(), temporary()];
    for (const name of [abandoned, active, "old.part"]) {
      writeFileSync(join(path, name), "");
      if (name !== active) utimesSync(join(path, name), 0, 0);
    }
    async function* damaged() {
      yield new Uint8Array(100);
    }
    const error = await new BackupDirectory(path).write("a", damaged())
      .catch((error) => error);
    assert(error?.code === "corrupt", `${error}`);
    assertEquals(readdirSync(path).sort(), [active, "old.part"]);
  });
});
