/** Tests the production guide's rules for memory and disk, with scaled-down limits. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { KvStorage } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import type { Resource } from "../../../src/host/limits/shared_limits.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import {
  startTenants,
  type Tenant,
  type Tenants,
} from "../../support/catalog/tenants.ts";
import { MemoryDisk } from "../../support/host/memory_disk.ts";
import { Random } from "../../support/random.ts";
import { openSqlite } from "../../support/storage/kv/engines.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const LIMIT = 256 << 10;
const COUNT = 8;

function memberOf(group: object | undefined) {
  const member = group && LocalGroup.memberOf(group);
  assert(member);
  return member;
}

function lowerLimits(
  { servers }: Tenants,
  resources: Resource[],
  amount = LIMIT,
) {
  for (const { catalog } of servers) {
    const limits = memberOf(catalog.member).context.engine.limits.shared;
    for (const resource of resources) limits[resource].fix(amount);
  }
}

function sum<T>(items: T[], measure: (item: T) => number): number {
  return items.reduce((total, item) => total + measure(item), 0);
}

/** Yields rows of mixed sizes. The tenants become busy and idle one after another. */
function* generateWrites(tenants: Tenant[], count: number, random: Random) {
  for (let at = 0; at < count; at++) {
    const busy = Math.floor(at / count * COUNT);
    const tenant = tenants[Math.min(COUNT - 1, busy + random.below(3))];
    assert(tenant);
    yield { tenant, bytes: random.below(random.chance(0.8) ? 40_000 : 100) };
  }
}

describe("the groups of a host", () => {
  for (const quiesceTicks of [0, 20]) {
    it(`share their caches while a follower is down, with quiesceTicks ${quiesceTicks}`, () =>
      withHosts(3, async (hosts) => {
        const options = { groupOptions: { tuning: { quiesceTicks } } };
        const service = await startTenants(hosts, COUNT, options);
        const { servers, tenants } = service;
        lowerLimits(service, ["tails", "feeds", "results"]);
        await servers[2]?.host.stop();
        const cursors = new Map<Tenant, string[]>();
        const readers = tenants.map(async (tenant) => {
          cursors.set(tenant, []);
          for await (const { cursor, event } of tenant.watch()) {
            if (event === "end") return;
            cursors.get(tenant)?.push(cursor);
          }
        });
        for (
          const { bytes, tenant } of generateWrites(
            tenants,
            64,
            new Random(quiesceTicks),
          )
        ) {
          await tenant.commands.echo("x".repeat(bytes));
        }
        for (const tenant of tenants) await tenant.commands.echo("end");
        await Promise.all(readers);
        assertEquals(
          [...cursors.values()].flat().length,
          64,
          "live readers miss nothing",
        );
        const members = tenants.map(memberOf);
        const sizes = [
          sum(members, ({ core }) => core.tailBytes),
          sum(members, ({ runner }) => runner.results.bytes),
          memberOf(tenants[0]).context.engine.limits.shared.feeds.total,
        ];
        assert(
          sizes.every((bytes) => bytes > 0 && bytes <= LIMIT * 9 / 8),
          `${sizes}`,
        );
      }));
  }

  it("share the room for pending calls, of which a quiet group keeps its part", () =>
    withHosts(1, async (hosts) => {
      const service = await startTenants(hosts, COUNT);
      const [quiet, ...busy] = service.tenants;
      lowerLimits(service, ["proposals"]);
      lowerLimits(service, ["reads"], 20);
      const flood = (call: (tenant: Tenant) => Promise<unknown>) =>
        Promise.all(
          busy.flatMap((tenant) =>
            Array.from(
              { length: 20 },
              () => call(tenant).then(() => "ok", ({ code }) => code),
            )
          ),
        );
      const text = "x".repeat(LIMIT / 20);
      for (
        const call of [
          (it: Tenant) => it.commands.echo(text),
          (it: Tenant) => it.queries.size(0),
        ]
      ) {
        const [codes] = await Promise.all([flood(call), quiet && call(quiet)]);
        assertEquals(new Set(codes), new Set(["ok", "overloaded"]));
        assert(codes.filter((code) => code === "ok").length <= 40);
      }
    }));

  it("share the room for entries behind a stalled disk, and catch up afterwards", () =>
    withHosts(3, async (hosts) => {
      const disk = new MemoryDisk();
      const host = (id: number) => id === 3 ? { storage: disk.storage() } : {};
      const service = await startTenants(hosts, COUNT, { host });
      const { servers, tenants } = service;
      lowerLimits(service, ["tails", "unwritten", "loads"]);
      for (const tenant of tenants) await tenant.transferLeadership(1);
      const coreOf = ({ group }: Tenant) =>
        memberOf(servers[2]?.host.member(group)).core;
      await until(() =>
        tenants.every((it) => servers[2]?.host.member(it.group)?.status().ready)
      );
      disk.hold = true;
      for (
        const { bytes, tenant } of generateWrites(tenants, 100, new Random(2))
      ) {
        await tenant.commands.save({ key: 0, bytes });
      }
      // The burst comes last, because a queue that is not full admits all the
      // appends of one turn, however large they are.
      await Promise.all(
        [...generateWrites(tenants, 100, new Random(1))].map((
          { bytes, tenant },
        ) => tenant.commands.save({ key: 0, bytes })),
      );
      const bytes = sum(tenants, (it) => coreOf(it).tailBytes);
      disk.release();
      assert(bytes <= 2 * LIMIT, `${bytes}`);
      await until(() =>
        tenants.every((it) =>
          coreOf(it).appliedIndex >= it.status().commitIndex
        )
      );
    }));

  it("keep less history in an idle key-value store once others need the room", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1, {
        host: { limits: { maxStateBytes: LIMIT } },
      });
      memberOf(catalog.member).context.engine.limits.shared.histories.fix(
        LIMIT / 8,
      );
      const put = {
        type: "put",
        key: "a",
        value: new Uint8Array(5_000),
      } as const;
      const first = await catalog.create("0");
      for (let at = 0; at < COUNT; at++) {
        const group = at === 0 ? first : await catalog.create(`${at}`);
        for (let count = 0; count < 25; count++) await group.propose(put);
      }
      const { loggedQuota } = memberOf(first).runner.internals;
      const bytes = Number(loggedQuota?.historyBytes());
      assert(bytes <= LIMIT / 4, `${bytes}`);
    }));

  it("forget old automatic sessions, but no recent or numbered ones", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const [idle, busy] = [
        await catalog.create("a"),
        await catalog.create("b"),
      ];
      memberOf(idle).context.engine.limits.shared.sessions.fix(10_000);
      const put = { type: "put", key: "a", value: new Uint8Array() } as const;
      const fill = (group: typeof idle) =>
        Promise.all(
          Array.from({ length: 100 }, () => group.session().propose(put)),
        );
      const { commitIndex: afterIndex } = idle.status();
      const numbered = (name: string) =>
        idle.session(name).propose(put, { sequence: 1, afterIndex });
      const { result } = await numbered("known");
      const session = idle.session();
      await session.propose(put);
      await fill(idle);
      // A remote client may still begin a call with an index from before these.
      await new Promise((resolve) => setTimeout(resolve, 60_000));
      await fill(busy);
      await numbered("in time");
      await new Promise((resolve) => setTimeout(resolve, 41_000));
      await fill(busy);
      await until(() => memberOf(idle).runner.sessions.automaticBytes < 2_000);
      assert(memberOf(busy).runner.sessions.automaticBytes > 50_000);
      await session.propose(put);
      assertEquals((await numbered("known")).result, result);
      const error = await assertRejects(() => numbered("late"), RaftError);
      assertEquals(error.code, "sessionExpired");
    }));

  it("forget no session because of numbered ones, which they cannot free", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const group = await catalog.create("a");
      memberOf(group).context.engine.limits.shared.sessions.fix(10_000);
      const put = { type: "put", key: "a", value: new Uint8Array() } as const;
      await group.session().propose(put);
      await new Promise((resolve) => setTimeout(resolve, 101_000));
      // Forgetting the automatic session would invalidate this `afterIndex`.
      for (let key = 0; key < 100; key++) {
        await group.session(`${key}`)
          .propose(put, { sequence: 0, afterIndex: 0 });
      }
    }));
});

const STORAGES = {
  wal: (directory: string) =>
    new WalStorage({ directory, segmentBytes: LIMIT / 2, flush: "none" }),
  sqlite: (directory: string) =>
    new KvStorage({ open: () => openSqlite(directory) }),
};

/** Leaves out SQLite's journal, whose fixed size cannot be scaled down. */
function measureFiles(directory: string): number {
  const names = readdirSync(directory, { recursive: true }).map(String);
  return sum(
    names.filter((name) => !name.endsWith("-wal")),
    (name) =>
      statSync(join(directory, name), { throwIfNoEntry: false })?.size ?? 0,
  );
}

describe("the disk of a host", () => {
  for (const [name, open] of Object.entries(STORAGES)) {
    it(`stays within the rule through restarts, on ${name}`, () =>
      withHosts(1, async (hosts) => {
        const directory = temporaryDirectory();
        const host = () => ({ storage: open(directory) });
        const random = new Random(1);
        const saved = new Map<number, number | undefined>();
        for (let start = 0; start < 3; start++) {
          const service = await startTenants(hosts, COUNT, { host });
          const { tenants } = service;
          lowerLimits(service, ["logs"]);
          for (const { group, queries } of tenants) {
            assertEquals(await queries.size(0), saved.get(group));
          }
          for (
            const { bytes, tenant } of generateWrites(tenants, 140, random)
          ) {
            await tenant.commands.save({ key: 0, bytes });
            saved.set(tenant.group, await tenant.queries.size(0));
          }
          // The guide's 1 GiB is eight times the limit of the logs.
          await until(() =>
            measureFiles(directory) <=
            8 * LIMIT +
              sum(tenants, (it) => 10 * it.status().snapshotBytes + 20_000)
          );
          await hosts.stop();
        }
      }, { realIo: true }));
  }
});
