import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  append,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import { DEPLOYMENT, walOn } from "../../../support/storage/wal/fixtures.ts";

/** Returns the size of a segment in MiB. The first has 4. */
async function sizeOf(sequence: number, entryBytes: number): Promise<number> {
  const disk = new FakeFileSystem();
  const storage = walOn(disk, { segmentBytes: 64 << 20, flush: "none" });
  await storage.open({ deployment: DEPLOYMENT });
  await storage.write([createGroup(1)]);
  const data = new Uint8Array(entryBytes);
  for (let index = 1;; index++) {
    await storage.write([
      append(1, [{ type: "command", term: 1, index, data }]),
    ]);
    const path = disk.paths().find((it) => it.endsWith(`${sequence}.wal`));
    if (path === undefined) continue;
    await storage.close();
    return disk.get(path).length / 2 ** 20;
  }
}

describe("The next segment", () => {
  it("grows if the frames are large", async () => {
    assertEquals(await sizeOf(2, 10_000), 16);
  });

  it("stops growing at 16 MiB, because a spare segment takes disk space", async () => {
    assertEquals(await sizeOf(3, 1_000_000), 16);
  });

  it("stays small if the frames are, because a restart scans each one", async () => {
    assertEquals(await sizeOf(2, 150), 4);
  });
});
