/**
 * Tests snapshot transfers that resume across restarts. Stored data is verified
 * and skipped, and different snapshots are never mixed (H65, H66).
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { SnapshotStore } from "../../../../../storage/wal/snapshots/store.ts";
import { FakeFileSystem } from "../../../../support/storage/wal/fake_file_system.ts";
import {
  makeData,
  openOn,
  readContents,
  richMeta,
  storeOn,
  storeSnapshot,
  wholeAt,
} from "../snapshot_fixtures.ts";

const BYTES = 1_000_000;
const DATA = makeData(8, BYTES);

async function assertStored(
  disk: FakeFileSystem,
  data: Uint8Array,
): Promise<void> {
  const { store } = await openOn(disk);
  assertEquals(await readContents(store, wholeAt(store, 1, 8)), data);
  assertEquals(disk.paths().length, 1);
}

/** Writes `data` with a token and suspends the writer. */
async function suspend(
  store: SnapshotStore,
  data: Uint8Array,
  token = "t",
): Promise<void> {
  const writer = await store.writer(1, richMeta(8), { token });
  await writer.write(data);
  await writer.suspend();
}

/** Returns the path of the only temporary file. */
function findTemporaryFile(disk: FakeFileSystem): string {
  const [path, ...more] = disk.paths().filter((it) => it.endsWith(".part"));
  assert(
    path !== undefined && more.length === 0,
    "expected exactly one temporary",
  );
  return path;
}

describe("SnapshotStore writer", () => {
  it("accepts duplicated and overlapping chunks and refuses chunks after a gap", async () => {
    const disk = new FakeFileSystem();
    const writer = await storeOn(disk).writer(1, richMeta(8));
    let state = 7;
    const random = (below: number) => {
      state = Math.imul(state, 48_271) >>> 0;
      return state % below;
    };
    let refusals = 0;
    while (writer.offset < BYTES) {
      const { offset } = writer;
      const at = Math.max(0, offset + random(90_000) - 60_000);
      const chunk = DATA.subarray(at, at + random(120_000));
      const isTaken = await writer.write(chunk, at);
      assertEquals(isTaken, at <= offset);
      if (!isTaken) refusals++;
      const reached = isTaken ? Math.max(offset, at + chunk.length) : offset;
      assertEquals(writer.offset, reached);
    }
    assert(refusals > 3, "no chunk came after a gap");
    await writer.commit();
    await assertStored(disk, DATA);
  });
});

describe("SnapshotStore with a suspended snapshot", () => {
  it("resumes after the last stored byte, even after many interruptions and restarts", async () => {
    let disk = new FakeFileSystem();
    let offset = 0;
    for (let part = 0; offset < BYTES; part++) {
      if (part % 2 === 0) disk = disk.kill();
      const writer = await storeOn(disk).writer(1, richMeta(8), { token: "t" });
      assertEquals(writer.offset, offset);
      offset = Math.min(BYTES, offset + 77_777);
      await writer.write(DATA.subarray(writer.offset, offset));
      if (offset < BYTES) await writer.suspend();
      else await writer.commit();
    }
    await assertStored(disk, DATA);
  });

  it("does not list the suspended snapshot and keeps the older one", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await storeSnapshot(store, 1, richMeta(5), [makeData(5, 100)]);
    await suspend(store, DATA);
    const { store: again } = await openOn(disk);
    assertEquals(again.files(1), store.files(1));
  });

  it("discards the temporary file when a snapshot with another token begins, even at the same index (H65)", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await suspend(store, DATA.subarray(0, 400_000), "one leader");
    const other = makeData(9, BYTES);
    const token = "another leader";
    const writer = await store.writer(1, richMeta(8), { token });
    assertEquals(writer.offset, 0);
    await writer.write(other);
    await writer.commit();
    await assertStored(disk, other);
  });

  it("does not resume the temporary file for a snapshot with other metadata", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await suspend(store, DATA);
    const meta = richMeta(8);
    const conf = { ...meta.conf, removed: [77] };
    const options = { token: "t" };
    const writer = await store.writer(1, { ...meta, conf }, options);
    assertEquals(writer.offset, 0);
    await writer.abort();
    assertEquals(disk.paths(), []);
  });

  it("keeps the temporary file while the member stores its own older snapshot", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await suspend(store, DATA.subarray(0, 400_000));
    await storeSnapshot(store, 1, richMeta(5), [makeData(5, 100)]);
    const writer = await store.writer(1, richMeta(8), { token: "t" });
    assertEquals(writer.offset, 400_000);
    await writer.suspend();
    // A snapshot with the same or a higher index makes the temporary file
    // obsolete.
    await storeSnapshot(store, 1, richMeta(8), [makeData(8, 100)]);
    assertEquals(disk.paths().filter((it) => it.endsWith(".part")), []);
  });

  it("resumes before the first damaged byte", async () => {
    const whole = new FakeFileSystem();
    const parts = [0, 300, 600, 900].map((at) => DATA.subarray(at, at + 300));
    for (const [i, part] of parts.entries()) {
      const store = storeOn(whole);
      const writer = await store.writer(1, richMeta(8), { token: "t" });
      assertEquals(writer.offset, i * 300);
      await writer.write(part);
      await writer.suspend();
    }
    const path = findTemporaryFile(whole);
    const bytes = whole.get(path);
    const start = bytes.length - 4 * 308;
    for (let at = 0; at < bytes.length; at += 7) {
      for (const isCut of [true, false]) {
        const disk = whole.kill();
        const changed = isCut ? bytes.slice(0, at) : bytes.slice();
        if (!isCut) changed[at] = (changed[at] ?? 0) ^ 0x10;
        disk.put(path, changed);
        const store = storeOn(disk);
        const writer = await store.writer(1, richMeta(8), { token: "t" });
        const intact = Math.max(0, Math.floor((at - start) / 308)) * 300;
        assertEquals(writer.offset, intact, `damage at ${at}`);
        await writer.write(DATA.subarray(0, 1000), 0);
        await writer.commit();
        await assertStored(disk, DATA.subarray(0, 1000));
      }
    }
  });

  it("resumes a finished temporary file that was never renamed", async () => {
    const disk = new FakeFileSystem();
    const writer = await storeOn(disk).writer(1, richMeta(8), { token: "t" });
    await writer.write(DATA);
    const copy = new Promise<FakeFileSystem>((resolve) => {
      disk.onOperation = ({ type }) => {
        if (type === "rename") resolve(disk.kill());
      };
    });
    await writer.commit();
    const killed = await copy;
    const again = await storeOn(killed).writer(1, richMeta(8), { token: "t" });
    assertEquals(again.offset, BYTES);
    await again.commit();
    await assertStored(killed, DATA);
  });
});
