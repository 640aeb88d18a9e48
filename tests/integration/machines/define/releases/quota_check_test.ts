import process from "node:process";
import { describe, it } from "node:test";
import {
  assert,
  assertAlmostEquals,
  assertEquals,
  assertRejects,
} from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  type GroupOf,
  RaftHost,
  Table,
} from "../../../../../mod.ts";
import {
  checkRelease,
  MemoryNetwork,
  MemoryStorage,
  startTestCluster,
  type TestCluster,
} from "../../../../../src/testing/mod.ts";
import { formatBytes } from "../../../../../src/util/format_bytes.ts";
import { withVirtualTime } from "../../../../support/host/virtual_time.ts";
import { assertMentions } from "../../../../support/messages.ts";

const QUOTA = 200_000;
const LIMITS = { limits: { maxStateBytes: QUOTA } };

interface Changes {
  /** Version 2 adds this many bytes to each row. */
  readonly padding?: number;
  readonly indexes?: readonly string[];
  readonly fields?: object;
  /** Changes nothing but the schema. */
  readonly maxLength?: number;
}

function release(
  { fields, indexes = ["first"], maxLength = 1e6, padding }: Changes = {},
) {
  const pad = (row: { tag: string; text: string }) => ({
    ...row,
    text: row.text + "x".repeat(padding ?? 0),
  });
  return defineMachine({
    state: {
      ...fields,
      rows: new Table({
        key: z.int(),
        row: z.object({ tag: z.string(), text: z.string().max(maxLength) }),
        indexes: Object.fromEntries(
          indexes.map((name) => [name, { on: ["tag"] } as const]),
        ),
      }),
    },
    ...padding !== undefined &&
      { version: 2, migrations: { 2: { rows: pad } } },
    commands: {
      add: {
        run({ rows }) {
          const row = { tag: "t".repeat(200), text: "" };
          for (let i = 0; i < 10; i++) rows.set(rows.size, row);
        },
      },
      put: {
        input: z.object({ key: z.int(), length: z.int() }),
        run({ rows }, { key, length }) {
          rows.set(key, { tag: "", text: "x".repeat(length) });
        },
      },
      edit: {
        input: z.object({
          key: z.int(),
          tag: z.string(),
          drop: z.int().optional(),
        }),
        run({ rows }, { drop, key, tag }) {
          if (drop !== undefined) rows.delete(drop);
          const row = rows.get(key);
          if (row !== undefined) row.tag = tag;
        },
      },
      keep: {
        input: z.int(),
        run: ({ rows }, from) => rows.deleteRange({ from }),
      },
    },
  });
}

type Release = ReturnType<typeof release>;
type Cluster = TestCluster<Release>;
type Member = GroupOf<Release>;

const bytesOf = (member: Member) => Number(member.status().stateBytes);
const refusalOf = (member: Member) => member.status().versions?.problem ?? "";
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

async function fill(cluster: Cluster, share: number): Promise<void> {
  const leader = await cluster.leader();
  while (bytesOf(leader) < share * QUOTA) await leader.commands.add();
  await cluster.advance(0);
}

function withCluster(share: number, test: (cluster: Cluster) => Promise<void>) {
  return withVirtualTime(async () => {
    await using cluster = await startTestCluster(release(), LIMITS);
    await fill(cluster, share);
    await test(cluster);
  });
}

/** Asserts that each member passes, and gives the group time to switch. */
async function deploy(cluster: Cluster, changes: Changes, ids = [1, 2, 3]) {
  for (const id of ids) {
    assertEquals(refusalOf(await cluster.restart(id, release(changes))), "");
  }
  await sleep(1_000);
}

async function startHost(storage: MemoryStorage, releases: Changes[]) {
  const address = "host:1";
  const host = await RaftHost.start({
    address,
    deployment: "test",
    log: false,
    storage: storage.attach(),
    transport: new MemoryNetwork().transport(),
  });
  const groups = await Promise.all(releases.map((changes, at) => {
    const machine = release(changes)();
    // Long enough for the other groups to elect a leader and quiesce.
    const restore = machine.restore.bind(machine);
    machine.restore = (...args) => sleep(10_000).then(() => restore(...args));
    return host.startGroup({
      group: at + 1,
      id: 1,
      members: [address],
      machine,
      tuning: { quiesceTicks: 20 },
    });
  }));
  await sleep(30_000);
  return { groups, [Symbol.asyncDispose]: () => host.stop() };
}

type Start = (...releases: Changes[]) => ReturnType<typeof startHost>;

async function withSharedQuota(test: (start: Start) => Promise<void>) {
  const { constrainedMemory } = process;
  // This gives the smallest quota, 16 MiB.
  process.constrainedMemory = () => 1;
  try {
    await withVirtualTime(() => {
      const storage = new MemoryStorage();
      return test((...releases) => startHost(storage, releases));
    });
  } finally {
    process.constrainedMemory = constrainedMemory;
  }
}

describe("a release that would grow the state past the quota", () => {
  const growing: Record<string, Changes> = {
    "a migration": { padding: 300 },
    "a field": { fields: { motto: "x".repeat(70_000) } },
    "indexes": { indexes: ["first", "second", "third"] },
  };
  for (const [cause, changes] of Object.entries(growing)) {
    it(`with ${cause} is refused until rows are deleted`, () =>
      withCluster(0.7, async (cluster) => {
        const before = formatBytes(bytesOf(cluster.member(1)));
        const member = await cluster.restart(1, release(changes));
        assertMentions(refusalOf(member), `from ${before}`, formatBytes(QUOTA));
        assert(!member.status().ready);
        await cluster.member(2).commands.keep(160);
        await cluster.advance(0);
        assert(member.status().ready, refusalOf(member));
        await deploy(cluster, changes, [2, 3]);
        await member.commands.add();
      }));

    it(`with ${cause} is refused by a member that was behind`, () =>
      withCluster(0.1, async (cluster) => {
        await cluster.stop(3);
        await fill(cluster, 0.7);
        const member = await cluster.restart(3, release(changes));
        assertMentions(refusalOf(member), "would grow");
      }));

    it(`with ${cause} reaches the predicted size under a larger quota`, () =>
      withCluster(0.7, async (cluster) => {
        const refusal = refusalOf(await cluster.restart(1, release(changes)));
        const backup = async () => (await cluster.member(2).backup()).chunks();
        // A backup does not know the quota.
        await checkRelease(release(changes), await backup());
        await using larger = await startTestCluster(release(changes), {
          backup: await backup(),
          limits: { maxStateBytes: 2 * QUOTA },
        });
        await sleep(1_000);
        const predicted = Number(/to ([\d.]+) KiB/.exec(refusal)?.[1]);
        assertAlmostEquals(bytesOf(larger.member(1)) / 1_024, predicted, 1);
        await larger.member(1).commands.add();
      }));
  }

  it("can be rolled back after it was deployed to all members at once", () =>
    withCluster(0.7, async (cluster) => {
      await cluster.stop();
      for (const id of [1, 2, 3]) {
        await cluster.restart(id, release({ padding: 300 }));
      }
      await assertRejects(
        () => cluster.member(1).commands.add(),
        Error,
        "quota",
      );
      await deploy(cluster, {});
      await cluster.member(1).commands.add();
    }));

  it("cannot count on space that another group of the host will need", () =>
    withSharedQuota(async (start) => {
      {
        await using old = await start({}, {});
        for (const member of old.groups) await member.commands.add();
      }
      await using next = await start(
        { padding: 900_000 },
        { padding: 900_000 },
      );
      assertEquals(next.groups.filter(refusalOf).length, 1);
      await next.groups.find((it) => !refusalOf(it))?.commands.keep(0);
      await sleep(5_000);
      assertEquals(next.groups.map((it) => it.status().versions?.oldest), [
        2,
        2,
      ]);
    }));

  for (const source of ["log", "snapshot"]) {
    it(`waits for a group that is loading its ${source}`, () =>
      withSharedQuota(async (start) => {
        {
          await using old = await start({}, {});
          const [small, large] = old.groups;
          await small?.commands.add();
          for (let key = 0; key < 20; key++) {
            await large?.commands.put({ key, length: 500_000 });
          }
          if (source === "snapshot") await large?.snapshot();
        }
        await using next = await start({ padding: 900_000 }, {});
        assertMentions(next.groups.map(refusalOf).join(), "would grow");
        for (const member of next.groups.slice(1)) await member.commands.add();
      }));
  }
});

describe("a growing release that fits", () => {
  it("passes if all members restart together", () =>
    withCluster(0.1, async (cluster) => {
      await cluster.stop();
      await deploy(cluster, { padding: 300 });
      await cluster.member(1).commands.add();
      assertEquals(cluster.member(1).status().versions?.stored, 2);
    }));
});

describe("a full store", () => {
  const harmless: Record<string, Changes> = {
    "a restart": {},
    "a new schema": { maxLength: 999 },
    "a renamed index": { indexes: ["renamed"] },
    "a migration that keeps the size": { padding: 0 },
    "a migration that a dropped index pays for": { padding: 210, indexes: [] },
  };
  for (const [name, changes] of Object.entries(harmless)) {
    it(`admits ${name}`, () =>
      withCluster(1, (cluster) => deploy(cluster, changes)));
  }

  it("admits a rollback that brings back an index", () =>
    withCluster(0.1, async (cluster) => {
      await deploy(cluster, { indexes: [] });
      await fill(cluster, 1);
      await deploy(cluster, {});
    }));

  it("keeps the members that have passed, and admits a restart or a fix during their migration", () =>
    withCluster(0.1, async (cluster) => {
      await deploy(cluster, { padding: 300 }, [1, 2]);
      await fill(cluster, 1);
      assertEquals(cluster.members.map(refusalOf), ["", "", ""]);
      await cluster.stop(3);
      await sleep(1_000);
      await deploy(cluster, { padding: 300 }, [3, 2, 1]);
      await deploy(cluster, { padding: 300, maxLength: 999 });
      const { oldest, stored } = cluster.member(1).status().versions ?? {};
      assertEquals([oldest, stored], [1, 2]);
    }));

  it("lets only a delete convert rows once the reserve is used up", () =>
    withCluster(0.1, async (cluster) => {
      await deploy(cluster, { padding: 600 }, [1, 2]);
      await fill(cluster, 1);
      await cluster.stop(3);
      await sleep(1_000);
      const { commands } = await cluster.leader();
      const tag = "u".repeat(200);
      await assertRejects(
        async () => {
          for (let key = 0; key < 200; key++) await commands.edit({ key, tag });
        },
        Error,
        "quota",
      );
      await commands.edit({ key: 200, tag, drop: 201 });
      await assertRejects(
        () => commands.edit({ key: 202, tag: tag.repeat(4), drop: 203 }),
        Error,
        "quota",
      );
    }));

  it("does not result from a migration of indexed rows that just fits", () =>
    withCluster(0.9, async (cluster) => {
      await deploy(cluster, { padding: 10 });
      assertEquals(cluster.member(1).status().versions?.oldest, 2);
      await cluster.member(1).commands.add();
    }));
});
