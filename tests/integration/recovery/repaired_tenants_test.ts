/** Damages the log of a catalog whose tenants move, or are deleted or replaced. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { Buffer } from "node:buffer";
import {
  cpSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { isRaftError, RaftError } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import {
  runMover,
  type RunStep,
} from "../../../src/admin/client/move/mover.ts";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { planRepair, repair } from "../../../src/recovery/repair/repair.ts";
import { ToolError } from "../../../src/recovery/tool_error.ts";
import { encodeControlEntry } from "../../../src/rsm/control_entries.ts";
import {
  has,
  type KvGroup,
  put,
  type StartOptions,
  type TestHost,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { balsa } from "../../support/cli/run.ts";
import { scaled, STRIDE } from "../../support/effort.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

const REAL_IO = { realIo: true };
const SEGMENT_BYTES = 16_384;

function onDisk(directory: string, deployment = "catalog"): StartOptions {
  const options = { directory, segmentBytes: SEGMENT_BYTES };
  const storage = new WalStorage({ ...options, flush: "none" });
  return { host: { address: "host-1:1", deployment, storage } };
}

function withHost(
  options: StartOptions,
  test: (host: TestHost) => Promise<unknown>,
  id = 1,
): Promise<void> {
  return withHosts(1, async (hosts) => {
    const started = await hosts.start(id, options);
    await started.catalog.ready;
    await test(started);
  }, REAL_IO);
}

function copyOf(directory: string): string {
  const copy = temporaryDirectory();
  cpSync(directory, copy, { recursive: true });
  return copy;
}

function segmentsOf(directory: string): string[] {
  return readdirSync(directory).filter((name) => name.endsWith(".wal")).sort();
}

function edit(file: string, change: (bytes: Buffer) => unknown): void {
  const bytes = readFileSync(file);
  change(bytes);
  writeFileSync(file, bytes);
}

/** Zeroes the log from one text to the end of another. */
function erase(directory: string, from: string, through = from): void {
  edit(
    join(directory, present(segmentsOf(directory)[0])),
    (bytes) =>
      bytes.fill(
        0,
        bytes.indexOf(from),
        bytes.indexOf(through) + through.length,
      ),
  );
}

async function accepts(member: KvGroup | undefined): Promise<boolean> {
  const value = new Uint8Array();
  const command = { type: "put", key: "probe", value } as const;
  return await member?.propose(command, { timeoutMs: 1_000 }).then(
    () => true,
    (error) => isRaftError(error) ? false : Promise.reject(error),
  ) ?? false;
}

/** Runs random operations. Returns the keys of each group that still serves. */
async function writeHistory(directory: string, seed: number) {
  const draw = drawFrom(seed);
  const serving = new Map<number, string[]>();
  await withHost(onDisk(directory), async ({ catalog, host }) => {
    const names = ["a", "b", "c", "d", "e", "f"];
    for (const name of names) {
      serving.set((await catalog.create(name)).group, []);
    }
    const ends = [
      async (name: string) => await (await holdMove(host, name)).finish(),
      async (name: string) => await (await holdMove(host, name)).cancel(),
      (name: string) => catalog.delete(name),
      (name: string) => catalog.delete(name, { force: true }),
      async (name: string) => {
        const backup = await present(catalog.get(name)).backup();
        await catalog.create(name, { backup, replace: true });
      },
    ];
    for (let step = 0; step < 3 * ends.length; step++) {
      const { group, name } = present(
        catalog.list()[draw(catalog.list().length)],
      );
      const keys = present(serving.get(group));
      if (step % 3 !== 1) {
        await put(present(catalog.get(name)), `key ${step}`);
        keys.push(`key ${step}`);
        continue;
      }
      await present(ends[(seed + (step - 1) / 3) % ends.length])(name);
      await until(() => !host.groups().includes(group));
      serving.delete(group);
      const next = catalog.list().find((one) => one.name === name);
      if (next) serving.set(next.group, keys);
    }
  });
  return serving;
}

/** Repairs a directory, and checks its plan against what the tenants then do. */
async function checkRepair(
  directory: string,
  serving: ReadonlyMap<number, string[]>,
  label: string,
): Promise<number> {
  const plan = await repair(directory).catch((error) => {
    if (!(error instanceof ToolError)) throw error;
  });
  if (!plan?.groups.some(({ group }) => group === 1)) return 0;
  // A program gets each member before the catalog has replayed its log.
  const probes = new Map<number, Promise<boolean>>();
  await withHost({
    ...onDisk(directory),
    onStart: ({ member }) => probes.set(member.group, accepts(member)),
  }, async ({ catalog }) => {
    await sleep(500);
    for (const [group, probe] of probes) {
      assert(serving.has(group) || !await probe, `${label}: ${group} is back`);
    }
    for (const { group, name } of catalog.list()) {
      const keys = serving.get(group);
      const isKept = plan.groups.some((one) => one.group === group);
      if (!keys || !isKept) continue;
      const member = catalog.get(name);
      const isFenced = plan.fencedGroups.includes(group);
      assertEquals(await accepts(member), !isFenced, `${label}: ${name}`);
      if (isFenced || !plan.completeGroups.includes(group)) continue;
      for (const key of keys) {
        assert(await has(member, key), `${label}: ${key}`);
      }
    }
  });
  return plan.fencedGroups.length;
}

describe("A repair of a catalog's host", () => {
  for (let seed = 1; seed <= scaled(5); seed++) {
    it(`revives no tenant, whichever block is lost (seed ${seed})`, async () => {
      const original = temporaryDirectory();
      const serving = await writeHistory(original, seed);
      const draw = drawFrom(seed);
      let fencedCount = 0;
      for (const name of segmentsOf(original)) {
        const used = readFileSync(join(original, name)).findLastIndex(Boolean);
        for (let at = 0; at <= used; at += 512 * Math.ceil(STRIDE / 3)) {
          const directory = copyOf(original);
          const end = Math.min(at + (512 << draw(4)), SEGMENT_BYTES);
          edit(join(directory, name), (bytes) => bytes.fill(0, at, end));
          const label = `${name} from ${at} to ${end}`;
          fencedCount += await checkRepair(directory, serving, label);
          rmSync(directory, { recursive: true });
        }
      }
      assert(fencedCount > 0);
    });
  }

  /** Moves "gone" between the keys "before" and "after" of the tenant "busy". */
  async function writeMove(
    then: (host: TestHost) => Promise<unknown> = () => Promise.resolve(),
  ): Promise<string> {
    const directory = temporaryDirectory();
    await withHost(onDisk(directory), async (started) => {
      const { catalog, host } = started;
      const { group } = await catalog.create("gone");
      await catalog.create("idle");
      const busy = await catalog.create("busy");
      await put(catalog.member, "padding");
      await put(busy, "before");
      await (await holdMove(host, "gone")).finish();
      await until(() => !host.groups().includes(group));
      await put(busy, "after");
      await busy.snapshot();
      await put(busy, "last");
      await then(started);
    });
    return directory;
  }

  for (const isClosed of [true, false]) {
    it(`fences the tenants that may have moved, after a ${isClosed ? "shutdown" : "crash"}`, async () => {
      const directory = await writeMove();
      if (!isClosed) rmSync(join(directory, "closed"));
      erase(directory, "before", "after");
      const { out } = await balsa("repair", directory, "--yes");
      assertMentions(
        out,
        'would fence groups "gone", "idle"',
        'would keep all entries of group "busy"',
      );
      await withHost(onDisk(directory), async ({ catalog }) => {
        assert(await accepts(catalog.get("busy")));
        const gone = present(catalog.get("gone"));
        await assertRejects(() => put(gone, "key"), RaftError, "moving");
        assertMentions(present(gone.problems()[0]).message, "tenants.md");
        await catalog.delete("gone");
        const backup = await present(catalog.get("idle")).backup();
        const options = { backup, force: true, replace: true };
        assert(await accepts(await catalog.create("idle", options)));
      });
    });
  }

  it("keeps the fence of an earlier repair, if that is what is lost", async () => {
    const directory = await writeMove();
    erase(directory, "before", "after");
    const { fencedGroups } = await repair(directory);
    await withHost(
      onDisk(directory),
      ({ catalog }) => put(catalog.member, "end"),
    );
    const fence = encodeControlEntry({ type: "fence", fence: "move" });
    edit(join(directory, present(segmentsOf(directory)[0])), (bytes) => {
      for (const _ of fencedGroups) {
        const at = bytes.indexOf(fence);
        bytes.fill(0, at, at + fence.length);
      }
    });
    const plan = await repair(directory);
    assert(plan.completeGroups.includes(1));
    assertEquals(plan.fencedGroups, fencedGroups);
    await withHost(onDisk(directory), async ({ catalog }) => {
      assertEquals(await accepts(catalog.get("gone")), false);
      assert(await accepts(catalog.get("busy")));
    });
  });

  it("fences nothing if the catalog's log is complete", async () => {
    const directory = await writeMove(({ catalog }) =>
      put(catalog.member, "end")
    );
    erase(directory, "after", "last");
    assertEquals((await planRepair(directory)).fencedGroups, []);
  });

  it("leaves a canceled move to be canceled again, as its sequel may be lost", async () => {
    const directory = await writeMove(async ({ host }) => {
      const { plan } = await holdMove(host, "idle");
      await findCatalog(host)?.moves.cancel("idle", plan);
    });
    erase(directory, "after");
    await repair(directory);
    await withHost(onDisk(directory), async ({ catalog, host }) => {
      await sleep(5_000);
      assertEquals(await accepts(catalog.get("idle")), false);
      await (await holdMove(host, "idle")).cancel();
      assert(await accepts(await catalog.open("idle")));
    });
  });

  it("fences no idle tenant for one damaged frame", async () => {
    const directory = await writeMove();
    erase(directory, "after");
    const { completeGroups, fencedGroups } = await repair(directory);
    assertEquals([completeGroups.length, fencedGroups], [1, []]);
  });

  it("leaves the tenants serving if another survivor has their logs", async () => {
    const [damaged, intact] = [temporaryDirectory(), temporaryDirectory()];
    await withHosts(4, async (hosts) => {
      const [{ catalog }] = await hosts.startAll((id) => {
        const { storage } = onDisk(id === 1 ? damaged : intact).host ?? {};
        return id <= 2 && storage ? { host: { storage } } : {};
      });
      await catalog.create("idle");
      const busy = await catalog.create("busy");
      await sleep(1_000);
      for (const key of ["before", "after", "last"]) await put(busy, key);
      await sleep(1_000);
    }, REAL_IO);
    erase(damaged, "before", "after");
    assertEquals((await repair(damaged)).fencedGroups.length, 2);
    for (const others of [[], [intact]]) {
      const directory = copyOf(damaged);
      await forceNewCluster({ directory, deployment: "new", id: 9, others });
      await withHost(onDisk(directory, "new"), async ({ catalog }) => {
        for (const name of ["idle", "busy"]) {
          assertEquals(await accepts(catalog.get(name)), others.length > 0);
        }
      }, 9);
    }
  });
});

/** Moves "acme". Unless `finishes`, the mover dies once the group has arrived. */
function move(
  from: TestHost,
  to: TestHost,
  { cancel = false, finishes = true, force = false } = {},
): Promise<string> {
  const movesOf = ({ host }: TestHost) => present(findCatalog(host)).moves;
  const stepsOf = (host: TestHost): RunStep => (step, input) =>
    step === "finish" && !finishes
      ? Promise.reject(new Error("killed"))
      : movesOf(host)[step]("acme", input as never) as never;
  return runMover({
    ...{ name: "acme", id: "move", urls: "URL", cancel, force, lost: [] },
    source: stepsOf(from),
    destination: stepsOf(to),
    findResponder: () => Promise.resolve(undefined),
    async copy(plan) {
      const backup = await present(from.catalog.get("acme")).backup();
      await movesOf(to).receive("acme", plan, { backup: backup.chunks() });
    },
    progress() {},
    sleep: () => sleep(10),
  });
}

describe("A move whose arrival is lost in a repair", () => {
  for (const keeps of [true, false]) {
    it(`stops, and lets the operator ${keeps ? "keep" : "discard"} the unclaimed copy`, () =>
      withHost(onDisk(temporaryDirectory()), async (source) => {
        const directory = temporaryDirectory();
        await put(await source.catalog.create("acme"), "old");
        let group = 0;
        await withHost(onDisk(directory, "west"), async (west) => {
          await put(west.catalog.member, "padding");
          await assertRejects(() => move(source, west, { finishes: false }));
          const arrived = present(await west.catalog.open("acme"));
          await put(arrived, "new");
          ({ group } = arrived);
        });
        erase(directory, "padding");
        await repair(directory);
        await withHost(onDisk(directory, "west"), async (west) => {
          const { catalog, host } = west;
          const stops = async (reason: string) => {
            for (const cancel of [false, true]) {
              const run = () => move(source, west, { cancel });
              await assertRejects(run, RaftError, reason);
            }
          };
          await stops(`kept it as number:${group}`);
          const restore = async (from: unknown) =>
            catalog.create("acme", {
              backup: await (from as KvGroup).backup(),
            });
          const stale = () => restore(source.catalog.get("acme"));
          await assertRejects(stale, RaftError, `kept it as number:${group}`);
          if (keeps) await restore(host.member(group));
          await catalog.delete(`number:${group}`);
          await stops("cannot confirm whether it has arrived");
          await move(source, west, { cancel: !keeps, force: true });
          // The repair must not hinder a move that begins after it.
          if (!keeps) await move(source, west);
          const member = await catalog.open("acme");
          assertEquals(await has(member, "old"), true);
          assertEquals(await has(member, "new"), keeps);
        });
      }));
  }
});
