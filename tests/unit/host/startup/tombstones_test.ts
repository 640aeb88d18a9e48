import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { EMPTY_CONF } from "../../../../src/core/types.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import { Tombstones } from "../../../../src/host/startup/tombstones.ts";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { TOMBSTONE_GROUP } from "../../../../src/codec/host_records.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";

async function openStorage(): Promise<Storage> {
  const storage = new MemoryStorage();
  await storage.open({ deployment: "tests" });
  return storage;
}

async function load(storage: Storage): Promise<Tombstones> {
  const tombstones = new Tombstones((write) => storage.write([write]));
  const stored = await storage.readGroup(TOMBSTONE_GROUP);
  if (stored !== undefined) await tombstones.load(storage, stored);
  return tombstones;
}

describe("Tombstones", () => {
  it("remembers every destroyed member, also after a restart", async () => {
    const storage = await openStorage();
    const first = await load(storage);
    await first.add(7, 2);
    await first.add(7, 4);
    await first.add(8, 2);
    await first.clear(8);
    for (const tombstones of [first, await load(storage)]) {
      assertEquals([1, 2, 3, 4].map((id) => tombstones.has(7, id)), [
        false,
        true,
        false,
        true,
      ]);
      assert(!tombstones.has(8, 2), "a cleared tombstone still exists");
    }
    await (await load(storage)).add(8, 3);
    const last = await load(storage);
    assert(last.has(7, 2) && last.has(8, 3) && !last.has(8, 2));
  });

  it("allows any upgrade, but refuses a rollback that skips a minor release", async () => {
    const storage = await openStorage();
    for (const release of [1, 2, 3, 2, 1, 9]) {
      const before = await load(storage);
      before.refuseLongRollback(release);
      await before.recordRelease(release);
      const after = await load(storage);
      after.refuseLongRollback(release + 2);
      const skipBack = () => after.refuseLongRollback(release - 2);
      assertEquals(assertThrows(skipBack, RaftError).code, "unsupportedFormat");
    }
  });

  it("records the second release only after a rollback to it", async () => {
    const storage = await openStorage();
    await (await load(storage)).recordRelease(2);
    assertEquals(await storage.readGroup(TOMBSTONE_GROUP), undefined);
    await (await load(storage)).recordRelease(3);
    const upgraded = await load(storage);
    assertThrows(() => upgraded.refuseLongRollback(1), RaftError);
    await upgraded.recordRelease(2);
    (await load(storage)).refuseLongRollback(1);
  });

  it("stores each destroyed member as the CBOR array [group, id]", async () => {
    const storage = await openStorage();
    const tombstones = await load(storage);
    await tombstones.add(7, 2);
    await tombstones.add(2 ** 40, 300);
    await tombstones.add(2 ** 40, 300);
    const range = { from: 1, through: 9, maxBytes: 1 << 20 };
    const entries = await storage.read({ group: TOMBSTONE_GROUP, ...range });
    const found = entries.map((entry) => [
      entry.type,
      entry.term,
      entry.type === "command" ? entry.data.toHex() : "",
    ]);
    assertEquals(found, [
      ["command", 1, "820702"],
      ["command", 1, "821b000001000000000019012c"],
    ]);
  });

  it("rewrites the log when most of its entries are obsolete", async () => {
    const storage = await openStorage();
    const tombstones = await load(storage);
    await tombstones.add(7, 2);
    await tombstones.add(7, 4);
    await tombstones.recordRelease(5);
    for (let round = 0; round < 3_000; round++) {
      await Promise.all([
        tombstones.add(8, 2 * round + 1),
        tombstones.add(9, 2 * round + 1),
      ]);
      await tombstones.clear(8);
      await tombstones.clear(9);
    }
    await tombstones.add(10, 1);
    const stored = await storage.readGroup(TOMBSTONE_GROUP);
    const length = stored?.lastIndex ?? 0;
    assert(length < 1_100, `${length} entries for 3`);
    const again = await load(storage);
    assertThrows(() => again.refuseLongRollback(3), RaftError);
    assert(again.has(7, 2) && again.has(7, 4) && again.has(10, 1));
    assert(!again.has(8, 5_999) && !again.has(9, 5_999));
  });

  it("refuses to load records that it does not know", async () => {
    // No untagged form may match a new tag, whatever follows it.
    const values = [1, "a", true, null, [], ["a"]];
    const tagged = values.flatMap((first) => [
      ["pin", first],
      ...values.map((second) => ["pin", first, second]),
    ]);
    const wrong = [
      [0x01],
      [0x82, 0x07],
      [0x82, 0x07, 0xf6],
      ...[...tagged, ["lease", 1, 2, 3]].map((record) => encodeCbor(record)),
    ];
    for (const bytes of wrong) {
      const storage = await openStorage();
      const data = new Uint8Array(bytes);
      const snapshot = { index: 0, term: 0, conf: EMPTY_CONF };
      await storage.write([{
        group: TOMBSTONE_GROUP,
        create: { id: 1, snapshot },
        entries: [{ type: "command", term: 1, index: 1, data }],
      }]);
      const error = await assertRejects(() => load(storage), RaftError);
      assertEquals(error.code, "unsupportedFormat");
    }
  });
});
