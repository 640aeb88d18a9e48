/** Tests rare combinations in the log, such as a crash during a rotation. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  HEADER_BYTES,
  inspect,
  segmentFile,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import {
  dropThrough,
  ENTRY_BYTES,
  fill,
  newLog,
  openOn,
  waitForIdle,
} from "../../../support/storage/wal/steps.ts";

describe("WalStorage after a crash between two segments", () => {
  it("still deletes obsolete segments after a second restart", async () => {
    const before = new FakeFileSystem();
    const killed: FakeFileSystem[] = [];
    before.onOperation = ({ type, path }) => {
      const isFirst = type === "write" && path.startsWith(segmentFile(3)) &&
        before.paths().includes(segmentFile(3));
      if (isFirst && killed.length === 0) killed.push(before.kill());
    };
    const first = await openOn(before);
    await first.write([createGroup(1)]);
    await fill(first, 1, 1, 12);
    await first.close();

    const [disk] = killed;
    assert(disk !== undefined);
    // The disk has full segments and an empty one after them.
    const { opened } = await inspect(disk);
    const last = opened.groups[0]?.lastIndex ?? 0;
    const storage = await openOn(disk);
    await fill(storage, 1, last + 1, last + 30);
    await dropThrough(storage, 1, last + 30);
    await waitForIdle();
    const left = disk.paths().filter((path) => path.endsWith(".wal"));
    assert(!left.includes(segmentFile(2)), `${left}`);
    assert(left.length <= 2, `${left}`);
    await fill(storage, 1, last + 31, last + 32);
    await storage.close();
    const after = await inspect(disk);
    assertEquals(
      after.opened.groups[0]?.tail,
      commands(1, last + 31, last + 32, ENTRY_BYTES),
    );
    assertEquals(disk.openCount, 0);
  });
});

describe("A configuration that changed between two checkpoints", () => {
  it("is found after the earlier checkpoint has been deleted (H69)", async () => {
    const { disk, storage } = await newLog({ entries: 20 });
    const { conf } = metaAt(20, 1);
    const applied = { index: 20, conf: { ...conf, version: 7 } };
    await storage.write([{ group: 1, entries: [], conf: applied }]);
    await fill(storage, 1, 21, 60);
    await dropThrough(storage, 1, 60);
    await waitForIdle();
    assert(!disk.paths().includes(segmentFile(2)));
    await storage.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.conf, applied);
  });
});

describe("an entry that replaces an entry of a higher term", () => {
  it("removes the higher term from the log (H53)", async () => {
    const { disk, storage } = await newLog();
    await storage.write([append(1, [command(1, 1), command(3, 2)])]);
    await storage.write([append(1, [command(2, 2)])]);
    await storage.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.termRuns, [
      { term: 1, firstIndex: 1 },
      { term: 2, firstIndex: 2 },
    ]);
  });
});

describe("An empty log of another deployment", () => {
  const claim = async (disk: FakeFileSystem, deployment: string) => {
    const storage = walOn(disk);
    try {
      return await storage.open({ deployment });
    } finally {
      await storage.close();
    }
  };

  it("can be taken over by any deployment, even after a crash during a takeover", async () => {
    let stepCount = 0;
    for (let isCut = true; isCut; stepCount++) {
      const disk = new FakeFileSystem();
      await claim(disk, "former");
      let left = stepCount;
      isCut = false;
      disk.onOperation = () => {
        if (left-- > 0) return;
        isCut = true;
        throw new SystemError("EIO", "The power failed");
      };
      await claim(disk, DEPLOYMENT).catch(() => {});
      for (const keep of [0, 0.5, 1]) {
        for (const deployment of ["former", DEPLOYMENT, "a third"]) {
          const after = disk.crash({
            keepBytes: (count) => Math.floor(keep * count),
            keepNames: (count) => Math.floor(keep * count),
          });
          assertEquals((await claim(after, deployment)).groups, []);
        }
      }
    }
    assert(stepCount > 10, `${stepCount} steps`);
  });

  it("is distinguished from a log that has lost its frames", async () => {
    const { disk, storage } = await newLog();
    await storage.close();
    disk.get(segmentFile(1)).fill(0, HEADER_BYTES);
    const before = disk.fingerprint();
    const error = await assertRejects(() => claim(disk, "other"), RaftError);
    assertEquals(error.code, "identityMismatch");
    assertEquals(disk.fingerprint(), before);
  });
});
