import { Buffer } from "node:buffer";
import process from "node:process";
import { describe, it } from "node:test";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
} from "node:fs";
import { join } from "node:path";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { ToolError } from "@balsa/raft/recovery";
import {
  hostRecordEntry,
  TOMBSTONE_GROUP,
} from "../../../src/codec/host_records.ts";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import {
  forceNewCluster,
  planForceNewCluster,
} from "../../../src/recovery/force/force_new_cluster.ts";
import { FrozenFileSystem } from "../../../src/recovery/files/frozen_file_system.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair/repair.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { STRIDE } from "../../support/effort.ts";
import {
  CONF,
  ENTRY_COUNT,
  entryAt,
  flip,
  keepSnapshot,
  makeLog,
  openLog,
} from "../../support/recovery/logs.ts";
import {
  addressOf,
  contents,
  fill,
  fingerprint,
  initialMembers,
  withSite,
} from "../../support/recovery/support.ts";
import { waitForIdle } from "../../support/storage/wal/steps.ts";

/** Returns the paths of all segments, oldest first. */
function segments(directory: string): string[] {
  return readdirSync(directory).filter((name) => name.endsWith(".wal")).sort()
    .map((name) => join(directory, name));
}

/** Creates a closed log and returns the path of its middle segment. */
async function closedLog(directory: string): Promise<string> {
  const storage = await makeLog(directory);
  await storage.close();
  const all = segments(directory);
  assert(all.length >= 4, `there are only ${all.length} segments`);
  return all[Math.floor(all.length / 2)] ?? "";
}

describe("verify", () => {
  it("finds no problems in an intact log, closed or in use, and changes nothing", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      const used = await verify(directory);
      assertEquals(used.problems, []);
      assertEquals(used.verdict.type, "opens");
      assertEquals(used.heldBy, process.pid);
      assertEquals(used.entries, 2 * ENTRY_COUNT);
      await storage.close();
      const before = fingerprint(directory);
      const closed = await verify(directory);
      assertEquals(fingerprint(directory), before);
      assertEquals(closed.problems, []);
      assertEquals([closed.verdict.type, closed.heldBy], ["opens", null]);
      assertEquals(closed.segments, segments(directory).length);
    }));

  it("sees a consistent state of a log that is being written", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      let isOver = false;
      const writing = (async () => {
        for (let index = ENTRY_COUNT + 1; !isOver; index++) {
          await storage.write([{ group: 1, entries: [entryAt(1, index)] }]);
        }
      })();
      for (let look = 0; look < 5; look++) {
        const { problems, verdict } = await verify(directory);
        const damage = problems.filter(({ type }) => type === "damage");
        assertEquals([damage, verdict.type], [[], "opens"]);
        const { groups: [one] } = await inspect(directory);
        assert((one?.lastIndex ?? 0) >= ENTRY_COUNT);
      }
      isOver = true;
      await writing;
      await storage.close();
    }));

  it("handles a log that is being compacted", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      let isOver = false;
      const writing = (async () => {
        for (let index = ENTRY_COUNT + 1; !isOver; index++) {
          const entries = [entryAt(1, index)];
          await storage.write([{ group: 1, entries }]);
          if (index % 50 !== 0) continue;
          await keepSnapshot(storage, 1, index);
          await storage.compact(1, index - 10);
        }
      })();
      for (let look = 0; look < 5; look++) {
        const { problems, verdict } = await verify(directory);
        const damage = problems.filter(({ type }) => type === "damage");
        assertEquals([damage, verdict.type], [[], "opens"]);
      }
      isOver = true;
      await writing;
      await storage.close();
      assertEquals((await verify(directory)).problems, []);
    }));

  it("lists all damage with file and offset, not only the first (H48)", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await closedLog(directory);
      const [first = "", , third = ""] = segments(directory);
      flip(first, 1_000);
      flip(third, 2_000);
      flip(third, 5_000);
      const { problems } = await verify(directory);
      const places = problems.map(({ file }) => file);
      assertEquals(new Set(places), new Set([first, third]));
      assert(places.filter((file) => file === third).length >= 2);
      for (const { offset, type } of problems) {
        assert(offset > 0);
        assertEquals(type, "damage");
      }
    }));

  it("detects each flipped byte of the written data", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const middle = await closedLog(directory);
      const bytes = readFileSync(middle);
      const end = bytes.findLastIndex((byte) => byte !== 0);
      for (let offset = 0; offset <= end; offset += 97 * STRIDE) {
        flip(middle, offset);
        const { problems } = await verify(directory);
        const damage = problems.filter(({ type }) => type === "damage");
        assert(damage.length > 0, `byte ${offset} was not noticed`);
        flip(middle, offset);
      }
    }));

  it("names missing files and rejects a path that is not a data directory", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const middle = await closedLog(directory);
      rmSync(middle);
      const { problems } = await verify(directory);
      assert(
        problems.some(({ file, what }) =>
          file === middle && what === "the segment is missing"
        ),
      );
      rmSync(join(directory, "identity"));
      const second = await verify(directory);
      assertMatch(second.problems[0]?.what ?? "", /identity.*is missing/);
      assertEquals(second.problems.slice(1), problems);
      await assertRejects(
        () => verify(site.path("none")),
        RangeError,
        "as a data directory: it does not exist",
      );
      mkdirSync(site.path("empty"));
      await assertRejects(
        () => verify(site.path("empty")),
        RangeError,
        "it has neither an identity file nor segments",
      );
    }));
});

describe("inspect", () => {
  it("retries if the member deletes a segment concurrently", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      const third = segments(directory).at(-3) ?? "";
      const { hold } = FrozenFileSystem.prototype;
      // The tool copies the newest segment first and the third newest last.
      FrozenFileSystem.prototype.hold = async function (path) {
        FrozenFileSystem.prototype.hold = hold;
        await this.hold(path);
        for (const group of [1, 2]) {
          await keepSnapshot(storage, group, ENTRY_COUNT);
          await storage.compact(group, ENTRY_COUNT);
        }
        while (existsSync(third)) await waitForIdle();
      };
      try {
        const { groups } = await inspect(directory);
        const first = ENTRY_COUNT + 1;
        assertEquals(groups.map((it) => it.firstIndex), [first, first]);
      } finally {
        FrozenFileSystem.prototype.hold = hold;
        await storage.close();
      }
    }));
});

describe("repair", () => {
  it("returns a plan without changing anything", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const middle = await closedLog(directory);
      flip(middle, 2_000);
      const before = fingerprint(directory);
      const plan = await planRepair(directory);
      assertEquals(fingerprint(directory), before);
      assert(plan.isNeeded);
      const [cut] = plan.dropped;
      assertEquals(cut?.file, middle);
      assert((cut?.offset ?? 0) > 0 && (cut?.offset ?? 0) <= 2_000);
      assertEquals(plan.groups.map(({ others }) => others), [[2], [2]]);
    }));

  it("recovers everything before the damage, keeps the original and writes a report", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const middle = await closedLog(directory);
      flip(middle, 2_000);
      const before = fingerprint(directory);
      const outcome = await repair(directory);
      assertEquals(fingerprint(outcome.kept), before);
      const report = JSON.parse(readFileSync(outcome.report, "utf8"));
      assertEquals(report.dropped[0].file, middle);
      const found = await inspect(directory);
      assertEquals(found.storageId, outcome.storageId);
      const ends = found.groups.map(({ lastIndex }) => lastIndex);
      assert(Math.min(...ends) > 10 && Math.min(...ends) < ENTRY_COUNT);
      for (const { group, lastIndex, hardState } of found.groups) {
        assertEquals(hardState.term, 2);
        assert(hardState.commit <= lastIndex);
        let index = 0;
        for await (const entry of dump(directory, { group })) {
          index++;
          const wanted = entryAt(group, index);
          assertEquals([entry.index, entry.term], [index, wanted.term]);
        }
        assertEquals(index, lastIndex);
      }
      await (await openLog(directory)).close();
      assertEquals((await verify(directory)).problems, []);
    }));

  it("can run several times within a second", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      flip(await closedLog(directory), 2_000);
      const reports = new Set<string>();
      for (let count = 0; count < 3; count++) {
        const { kept, report } = await repair(directory);
        reports.add(report);
        // Try again with the damaged directory.
        renameSync(kept, site.path("damaged"));
        rmSync(directory, { recursive: true });
        renameSync(site.path("damaged"), directory);
      }
      assertEquals(reports.size, 3);
    }));

  it("gives the directory a new storage id, so that the group notices the loss of data (H48, H80)", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      flip(await closedLog(directory), 2_000);
      const storage = await makeLog(site.path("other"));
      await storage.close();
      const { kept, storageId } = await repair(directory);
      const header = readFileSync(join(kept, "identity"));
      const former = header.subarray(16, 32).toString("hex");
      assert(former !== storageId);
    }));

  it("handles every kind of damage and never recovers wrong data", () =>
    withSite(async (site) => {
      await closedLog(site.path("log"));
      const spoil: readonly ((directory: string) => void)[] = [
        (it) => rmSync(join(it, "identity")),
        (it) => flip(join(it, "identity"), 20),
        (it) => flip(join(it, "closed"), 40),
        (it) => rmSync(segments(it)[2] ?? ""),
        (it) => flip(segments(it)[2] ?? "", 3),
        (it) => flip(segments(it).at(-2) ?? "", 300),
      ];
      for (const [at, damage] of spoil.entries()) {
        site.copy("log", `copy-${at}`);
        const directory = site.path(`copy-${at}`);
        damage(directory);
        const plan = await planRepair(directory);
        assertEquals(plan.groups.length, 2, `damage ${at}`);
        // Some damage does not matter, for example in a checkpoint whose
        // segment has an index file.
        if (plan.isNeeded) await repair(directory);
        else assertEquals(plan.groups.map((it) => it.lastIndex), [100, 100]);
        for (const { group } of plan.groups) {
          for await (const entry of dump(directory, { group })) {
            const wanted = entryAt(group, entry.index);
            const data = wanted.type === "command"
              ? Buffer.from(wanted.data).toString("base64")
              : undefined;
            assertEquals(entry.payload, data);
          }
        }
      }
    }));

  it("recovers the other groups if the snapshot of one is damaged", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = await makeLog(directory);
      await keepSnapshot(storage, 1, 90);
      await storage.compact(1, 80);
      await storage.close();
      const { snapshots: [snapshot] } = await inspect(directory);
      assert(snapshot !== undefined);
      flip(snapshot.file, snapshot.bytes - 30);
      const { groups, lostGroups, dropped } = await repair(directory);
      assertEquals(lostGroups, [1]);
      assertEquals(dropped[0]?.file, snapshot.file);
      const saved = groups.map((it) => [it.group, it.lastIndex]);
      assertEquals(saved, [[2, ENTRY_COUNT]]);
      const found = await inspect(directory);
      assertEquals(
        found.groups.map(({ group }) => group),
        [2, TOMBSTONE_GROUP],
      );
      // Without its data, the member must not start again (H80).
      const start = () =>
        site.start("log", "orders", { id: 1, members: initialMembers(2) });
      const error = await assertRejects(start, RaftError);
      assertEquals(error.code, "removedMember");
    }));

  it("makes a single-member cluster skip the revisions that lost entries may have used", () =>
    withSite(async (site) => {
      const options = { id: 1, members: initialMembers(1) };
      const only = await site.start("member", "orders", options);
      await fill(only.group, "key", 10);
      await site.stop(only);
      const [segment = ""] = segments(site.path("member"));
      flip(segment, readFileSync(segment).indexOf("value of key5"));
      const { groups: [saved] } = await repair(site.path("member"));
      assert(saved !== undefined && saved.lastIndex > 0);
      const { group } = await site.start("member", "orders", options);
      const put = {
        type: "put",
        key: "new",
        value: new Uint8Array(1),
      } as const;
      const { result } = await group.propose(put);
      assert(result.type === "put" && result.revision > 10 ** 12);
    }));

  it("does not create a single-member cluster after losing the entry that added the peers (H80)", () =>
    withSite(async (site) => {
      const first = await site.start("1", "orders", {
        id: 1,
        members: initialMembers(1),
      });
      await fill(first.group, "key", 10);
      const [segment = ""] = segments(site.path("1"));
      const rest = await Promise.all(
        [2, 3].map((id) => site.start(`${id}`, "orders", { id, join: true })),
      );
      const add = [2, 3].map((id) => ({ id, address: addressOf(id) }));
      await first.group.changeMembership({ add });
      await fill(first.group, "more", 10);
      await site.stop(first, ...rest);
      flip(segment, readFileSync(segment).indexOf("value of key5"));
      const { groups: [saved] } = await repair(site.path("1"));
      assertEquals(saved?.others, [2, 3]);
      assertEquals(saved?.needsNewCluster, true);
      // The repair adds no entry, because the log would look newer than others.
      const { groups: [found] } = await inspect(site.path("1"));
      assertEquals(found?.lastIndex, saved?.lastIndex);
      const start = () => site.start("1", "orders", { id: 1 });
      const error = await assertRejects(start, RaftError, "directory");
      assertEquals(error.code, "replacedDisk");
      const directory = site.path("1");
      await forceNewCluster({ directory, id: 4, deployment: "orders-2" });
      const { group } = await site.start("1", "orders-2", {
        id: 4,
        address: addressOf(1),
      });
      const { size } = await contents(group);
      assert(size > 0 && size < 10, `there are ${size} keys`);
    }));

  it("does not start the sole voter if learners may hold entries that it lost (H80)", () =>
    withSite(async (site) => {
      const voter = await site.start("1", "orders", {
        id: 1,
        members: initialMembers(1),
      });
      const learner = await site.start("2", "orders", { id: 2, join: true });
      const added = { id: 2, address: addressOf(2), role: "learner" } as const;
      await voter.group.changeMembership({ add: [added] });
      await fill(voter.group, "key", 20);
      await site.stop(voter, learner);
      const [segment = ""] = segments(site.path("1"));
      flip(segment, readFileSync(segment).indexOf("value of key10"));
      const { groups: [saved] } = await repair(site.path("1"));
      assertEquals([saved?.others, saved?.needsNewCluster], [[2], true]);
      const start = () => site.start("1", "orders", { id: 1 });
      const error = await assertRejects(start, RaftError, "new cluster");
      assertEquals(error.code, "replacedDisk");
      const directory = site.path("1");
      await forceNewCluster({ directory, id: 3, deployment: "orders-2" });
      const { group } = await site.start("1", "orders-2", {
        id: 3,
        address: addressOf(1),
      });
      assert((await contents(group)).size > 0);
    }));

  it("requires a new cluster if the configuration binds the only member to the damaged directory", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = new WalStorage({ directory, segmentBytes: 8_192 });
      const { storageId } = await storage.open({ deployment: "orders" });
      const conf = {
        ...CONF,
        voters: [1],
        storageIds: [{ id: 1, storageId }],
      };
      const snapshot = { index: 0, term: 0, conf };
      const create = { id: 1, snapshot };
      await storage.write([{ group: 1, create, entries: [] }]);
      for (let index = 1; index <= ENTRY_COUNT; index++) {
        const entries = [entryAt(1, index)];
        const hardState = { term: 2, vote: 1, commit: index };
        await storage.write([{ group: 1, hardState, entries }]);
      }
      await storage.close();
      flip(segments(directory)[1] ?? "", 2_000);
      const force = { directory, id: 2, deployment: "orders-2" };
      const { groups: [saved] } = await repair(directory);
      assertEquals([saved?.others, saved?.needsNewCluster], [[], true]);
      const plan = await planForceNewCluster(force);
      assertEquals(plan.groups[0]?.formerId, 1);
    }));

  it("rejects a log whose only snapshot is damaged, and names the snapshot (H54)", () =>
    withSite(async (site) => {
      const directory = site.path("member");
      const only = await site.start("member", "orders", {
        id: 1,
        members: initialMembers(1),
        snapshots: { trailing: 0 },
      });
      await fill(only.group, "key", 5);
      await only.group.snapshot();
      await fill(only.group, "more", 5);
      await site.stop(only);
      // The tombstone group must not count as data.
      const storage = await openLog(directory);
      await storage.write([{
        group: TOMBSTONE_GROUP,
        create: { id: 1, snapshot: { index: 0, term: 0, conf: CONF } },
        entries: [hostRecordEntry(1, { group: 7, id: 3 })],
      }]);
      await storage.close();
      const { snapshots: [snapshot] } = await inspect(directory);
      assert(snapshot !== undefined);
      flip(snapshot.file, snapshot.bytes - 30);
      const { problems } = await verify(directory);
      const refusal = /^group 1 does not start: /;
      assert(
        problems.some(({ file, what }) =>
          file === snapshot.file && refusal.test(what)
        ),
      );
      const error = await assertRejects(() => repair(directory));
      assert(error instanceof ToolError, String(error));
      assertMatch(
        error.message,
        /it has no usable data: .*\.snap/,
      );
    }));

  it("rejects a directory that is intact, in use or damaged beyond recovery (H49)", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await closedLog(directory);
      const whole = await assertRejects(() => repair(directory));
      assert(whole instanceof ToolError);
      assertMatch(whole.message, /it needs no repair/);
      const storage = await openLog(directory);
      const used = await assertRejects(() => repair(directory));
      assert(used instanceof ToolError);
      assertMatch(used.message, /process \d+ is using it/);
      await storage.close();
      // All groups lose their first entries, and none has a snapshot.
      rmSync(segments(directory)[0] ?? "");
      const before = fingerprint(directory);
      const unrepairable = await assertRejects(() => repair(directory));
      assert(unrepairable instanceof ToolError, String(unrepairable));
      assertEquals(fingerprint(directory), before);
      assert(!existsSync(`${directory}.new`));
    }));
});
