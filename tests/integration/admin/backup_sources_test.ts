/** Every group of a host is in a scheduled backup, or a problem names it. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import type { RaftHost } from "@balsa/raft";
import { type BackupStore, scheduleBackups } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { readBackup } from "../../../src/codec/backup_set.ts";
import {
  addressOf,
  type Hosts,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { scaled } from "../../support/effort.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { sleep, until } from "../../support/waiting.ts";

const everyMs = 1_000;
const keep = 2;
const HOSTS = [1, 2, 3, 4];

/** Verifies each backup, and keeps the numbers of its groups. */
class Bucket implements BackupStore {
  readonly files = new Map<string, number[]>();

  async write(name: string, stream: ReadableStream<Uint8Array>) {
    const { groups } = await readBackup(stream, async (reader) => {
      for await (const _ of reader.chunks());
    });
    this.files.set(name, groups.map(({ group }) => group));
  }

  list() {
    return Promise.resolve([...this.files.keys()]);
  }

  delete(name: string) {
    return Promise.resolve(this.files.delete(name));
  }

  count(group: number): number {
    return [...this.files.values()].filter((all) => all.includes(group)).length;
  }
}

/** Runs group `n + 1` on the hosts `placements[n]`, and schedules backups on all. */
async function place(hosts: Hosts, placements: readonly number[][]) {
  const all = await Promise.all(HOSTS.map((id) => hosts.startHost(id)));
  const at = (id: number) => present(all[id - 1]);
  await Promise.all(placements.flatMap((ids, n) =>
    ids.map(async (id) => {
      const member = await at(id).startGroup({
        group: n + 1,
        id,
        members: ids.map((id) => ({ id, address: addressOf(id) })),
        machine: new KvMachine(),
        tuning: { quiesceTicks: 20 },
      });
      await member.ready;
    })
  ));
  const to = new Bucket();
  for (const host of all) void scheduleBackups(host, { to, everyMs, keep });
  return { all, at, to };
}

function describeOverdue(hosts: readonly RaftHost[]): string {
  return hosts.flatMap((host) =>
    host.groups().flatMap((group) => host.member(group)?.problems() ?? [])
  ).filter(({ code }) => code === "backupOverdue").map(({ message }) => message)
    .join();
}

/** Waits for some periods, and until the backups of the last one are stored. */
function passPeriods(count: number): Promise<void> {
  return sleep((count + 0.9) * everyMs - Date.now() % everyMs);
}

describe("scheduled backups of several groups", () => {
  for (let seed = 1; seed <= scaled(20); seed++) {
    it(`keep each group equally often, wherever it runs (seed ${seed})`, () =>
      withHosts(4, async (hosts) => {
        const draw = drawFrom(seed);
        const drawn = Array.from({ length: 5 }, () => 1 + draw(15))
          .map((bits) => HOSTS.filter((id) => bits >> id - 1 & 1));
        const placements = [[1, 2, 3], [2, 3, 4], ...drawn];
        const { all, to } = await place(hosts, placements);
        await passPeriods(keep + 1);
        assertEquals(
          placements.map((_, n) => to.count(n + 1)),
          placements.map(() => keep),
        );
        assertEquals(
          to.files.size,
          keep * new Set(placements.map(String)).size,
        );
        assertEquals(describeOverdue(all), "");
      }));
  }

  it("expire the files from a group's earlier hosts", () =>
    withHosts(4, async (hosts) => {
      const { at, to } = await place(hosts, [[1, 2], [1, 2, 3]]);
      await until(() => to.count(2) > 0);
      await at(1).member(2)?.changeMembership({ remove: [3] });
      await passPeriods(keep + 1);
      assertEquals([...to.files.values()], [[1, 2], [1, 2]]);
    }));

  it("name a group without a leader, and continue for the others", () =>
    withHosts(4, async (hosts) => {
      const { at, to } = await place(hosts, [[1, 2], [2, 3]]);
      await at(2).member(1)?.transferLeadership(1);
      await at(1).stop();
      assertMentions(
        await until(() => describeOverdue([at(2)]) || false),
        "group 1:",
      );
      await until(() => to.count(2) === keep);
    }));

  it("name a group that is missing on the host that takes its backups", () =>
    withHosts(4, async (hosts) => {
      const { all, at } = await place(hosts, [[1, 2, 3], [1, 2, 3]]);
      await at(1).member(1)?.transferLeadership(1);
      await at(2).member(2)?.transferLeadership(2);
      await at(1).member(2)?.stop();
      await at(1).destroyGroup(2, { wholeGroup: true });
      await at(2).member(2)?.propose({ type: "delete", key: "a" });
      assertMentions(
        await until(() => describeOverdue(all) || false),
        "group 2:",
      );
    }));

  it("keep the partial backups of earlier periods through repeated restarts", () =>
    withHosts(1, async (hosts) => {
      const options = { to: new Bucket(), everyMs: 60_000, keep };
      const runBriefly = async () => {
        const { catalog, host } = await hosts.start(1);
        await (await catalog.create("a", { ifMissing: true })).stop();
        void scheduleBackups(catalog, options);
        await until(() =>
          describeOverdue([host]).includes('not include group "a"')
        );
        await host.stop();
        return await options.to.list();
      };
      await runBriefly();
      await sleep(options.everyMs - Date.now() % options.everyMs);
      const names = await runBriefly();
      assertEquals(names.length, keep);
      assertEquals(await runBriefly(), names);
    }));

  it("continue without a failed tenant, and keep its last backups until it recovers", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      const [failed, later] = [
        await catalog.create("a"),
        await catalog.create("b"),
      ];
      const to = new Bucket();
      void scheduleBackups(catalog, { to, everyMs, keep });
      await passPeriods(keep);
      await failed.stop();
      await passPeriods(keep + 1);
      assertMentions(describeOverdue([host]), 'not include group "a"');
      const counts = () => [
        to.count(failed.group),
        to.count(later.group),
        to.files.size,
      ];
      assertEquals(counts(), [keep, 2 * keep, 2 * keep]);
      // The newest data of the second tenant is only in partial backups.
      await later.stop();
      await passPeriods(keep + 2);
      assertEquals(counts(), [keep, 2 * keep, 3 * keep]);
      await host.stop();
      const again = await hosts.start(1);
      void scheduleBackups(again.catalog, { to, everyMs, keep });
      await passPeriods(keep + 2);
      assertEquals([to.count(failed.group), to.files.size], [keep, keep]);
      assert(describeOverdue([again.host]) === "");
    }));
});
