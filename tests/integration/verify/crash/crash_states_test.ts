/**
 * Opens every disk that a crash during a run can leave. Recovery must succeed
 * with all acknowledged steps and no partial ones, and new writes must survive
 * the next crash (H44, H45, H47, H50 to H53). `deno task verify crash` tests
 * more disks.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RECORD } from "../../../../storage/wal/format.ts";
import { typesIn } from "../../../support/storage/wal/fixtures.ts";
import { runCampaign } from "../../../support/crash/campaign.ts";
import { PossibleDisks } from "../../../support/crash/possible_disks.ts";
import { type Image, Recorder } from "../../../support/crash/recorder.ts";
import { recordRun } from "../../../support/crash/run.ts";
import { EMPTY_DISK, fingerprint } from "../../../support/crash/trial.ts";
import { Random } from "../../../support/random.ts";

/** Number of cases to test. `deno task verify crash` can test more. */
const STATES = 500;
/** Enough runs to write records of all types. */
const RUNS = 8;

describe("WalStorage in every possible disk state after a crash", () => {
  it(`keeps all acknowledged data (${STATES} cases)`, async () => {
    const { failures, states, runs } = await runCampaign({
      seed: 1,
      states: STATES,
      disksPerMoment: 8,
      momentShare: 0.01,
    });
    assertEquals(
      failures.map(({ seed, moment, error }) => ({
        seed,
        moment,
        error: `${error}`.slice(0, 500),
      })),
      [],
    );
    assertEquals(states, STATES);
    assert(runs >= RUNS, `only ${runs} runs`);
  });

  it("opens after a kill and then a power loss while it is created (H45)", async () => {
    const { failures } = await runCampaign({
      seed: 528136783,
      states: 30,
      disksPerMoment: 16,
      momentShare: 0.25,
    });
    assertEquals(failures, []);
  });

  it("covers all types of records", async () => {
    const types = new Set<number>();
    for (let seed = 1; seed <= RUNS; seed++) {
      const disks = new PossibleDisks(EMPTY_DISK);
      for (const event of (await recordRun(seed)).events) disks.add(event);
      for (const [path, content] of disks.live().files) {
        if (!path.endsWith(".wal")) continue;
        for (const type of typesIn(content)) types.add(type);
      }
    }
    assertEquals([...types].sort(), Object.values(RECORD));
  });

  for (const lie of ["sync", "syncDirectory"] as const) {
    it(`loses data if the disk ignores ${lie}()`, async () => {
      const { failures } = await runCampaign({ seed: 1, states: 150, lie });
      assert(failures.length > 0);
    });
  }
});

/** Returns all disks that a crash after some operations can leave. */
async function disksAfter(
  work: (disk: Recorder) => Promise<void> | void,
): Promise<Map<string, Image>> {
  const nothing: Image = { files: new Map(), folders: new Set(["/d"]) };
  const random = new Random(1);
  const disk = new Recorder(nothing, random);
  await work(disk);
  const possible = new PossibleDisks(nothing);
  for (const event of disk.events) possible.add(event);
  const images = [...possible.images(1_000, random)];
  return new Map(images.map((image) => [fingerprint(image), image]));
}

/** Describes each disk by the names and lengths of its files. */
function listed(disks: Map<string, Image>): string[] {
  const lists = [...disks.values()].map(({ files }) =>
    [...files].map(([path, { length }]) => `${path}=${length}`).sort().join()
  );
  return [...new Set(lists)].sort();
}

describe("PossibleDisks", () => {
  it("can lose the name of a flushed file if the directory was not flushed", async () => {
    const disks = await disksAfter(async (disk) => {
      const file = disk.open("/d/a", "create");
      disk.write(file, new Uint8Array(3).fill(1), 0);
      await disk.sync(file);
    });
    assertEquals(listed(disks), ["", "/d/a=3"]);
  });

  it("applies a rename atomically, and only if the file exists", async () => {
    const disks = await disksAfter(async (disk) => {
      const file = disk.open("/d/a", "create");
      await disk.syncDirectory("/d");
      disk.rename("/d/a", "/d/b");
      disk.close(file);
    });
    assertEquals(listed(disks), ["/d/a=0", "/d/b=0"]);
    const early = await disksAfter((disk) => {
      disk.close(disk.open("/d/a", "create"));
      disk.rename("/d/a", "/d/b");
    });
    assertEquals(listed(early), ["", "/d/a=0", "/d/b=0"]);
  });

  it("shows no old files in a directory that was durably removed and recreated", async () => {
    const disks = await disksAfter(async (disk) => {
      disk.makeDirectory("/d/f");
      disk.close(disk.open("/d/f/a", "create"));
      await disk.syncDirectory("/d/f");
      await disk.syncDirectory("/d");
      disk.unlink("/d/f/a");
      disk.removeDirectory("/d/f");
      await disk.syncDirectory("/d");
      disk.makeDirectory("/d/f");
    });
    assertEquals(listed(disks), [""]);
  });

  it("can apply the removals of two files in any order", async () => {
    const disks = await disksAfter(async (disk) => {
      for (const path of ["/d/a", "/d/b"]) {
        disk.close(disk.open(path, "create"));
      }
      await disk.syncDirectory("/d");
      disk.unlink("/d/a");
      disk.unlink("/d/b");
    });
    assertEquals(listed(disks), ["", "/d/a=0", "/d/a=0,/d/b=0", "/d/b=0"]);
  });

  it("can keep, lose or tear each unflushed sector independently", async () => {
    const disks = await disksAfter(async (disk) => {
      const file = disk.open("/d/a", "create");
      disk.write(file, new Uint8Array(1_024), 0);
      await disk.sync(file);
      await disk.syncDirectory("/d");
      disk.write(file, new Uint8Array(1_024).fill(1), 0);
    });
    const seen = [...disks.values()].map(({ files }) => {
      const content = files.get("/d/a") ?? new Uint8Array(0);
      return [content.subarray(0, 512), content.subarray(512)].map((sector) =>
        sector.every((byte) => byte === 0)
          ? "old"
          : sector.every((byte) => byte === 1)
          ? "new"
          : "torn"
      ).join("/");
    });
    const ways = ["old", "new", "torn"];
    assertEquals(
      [...new Set(seen)].sort(),
      ways.flatMap((one) => ways.map((two) => `${one}/${two}`)).sort(),
    );
  });

  it("never changes flushed data", async () => {
    const disks = await disksAfter(async (disk) => {
      const made = disk.open("/d/a", "create");
      disk.write(made, new Uint8Array(512), 0);
      await disk.sync(made);
      await disk.syncDirectory("/d");
    });
    assertEquals(disks.size, 1);
    assertEquals(listed(disks), ["/d/a=512"]);
  });
});
