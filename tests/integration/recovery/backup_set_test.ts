import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { existsSync, writeFileSync } from "node:fs";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { combineBackups, type GroupBackup, isRaftError } from "@balsa/raft";
import { restore, verifyBackup } from "@balsa/raft/recovery";
import { backupChunks } from "../../../src/codec/backup_format.ts";
import { readBackup } from "../../../src/codec/backup_set.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { TOMBSTONE_GROUP } from "../../../src/codec/host_records.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { addressOf, withSite } from "../../support/recovery/support.ts";

/** Returns a backup whose state is `group` bytes long. */
function makeBackup(group: number, index = 5, released: number[] = []) {
  const manifest = {
    deployment: "orders",
    group,
    index,
    term: Math.min(index, 2),
    conf: { ...EMPTY_CONF, voters: [1] },
    takenAtMs: 0,
  };
  const chunks = () => backupChunks(manifest, toStream(new Uint8Array(group)));
  return { manifest, chunks, release: () => void released.push(group) };
}

/** Yields the bytes in small chunks. */
async function* toStream(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += 5) yield bytes.subarray(at, at + 5);
}

async function encodeBackups(...backups: GroupBackup[]): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  for await (const part of combineBackups(backups).chunks()) parts.push(part);
  return new Uint8Array(Buffer.concat(parts));
}

function read(bytes: Uint8Array) {
  return readBackup(toStream(bytes), async (reader) => {
    for await (const _ of reader.chunks());
  });
}

describe("a backup of several groups", () => {
  it("has a fixed format", async () => {
    const bytes = await encodeBackups(makeBackup(1), makeBackup(2));
    const start = Buffer.from(bytes.subarray(0, 51)).toString("hex");
    assertEquals(
      [start, (await read(bytes)).digest],
      [
        "42414c534153455400000007bc955f2a83637365740102000000138c694e2e8264646174614c42414c534142414b0000000100",
        "febdd5eb0989f33c569e75b212c3cce75a4da32421199f8f91fee2c083e04896",
      ],
    );
  });

  it("is rejected if it is truncated, modified or extended", async () => {
    const bytes = await encodeBackups(makeBackup(1), makeBackup(2));
    const damaged = [...bytes.keys()].flatMap((at) => [
      bytes.subarray(0, at),
      bytes.map((byte, position) => position === at ? byte ^ 1 : byte),
    ]);
    for (const one of [...damaged, Uint8Array.of(...bytes, 0)]) {
      assert(isRaftError(await assertRejects(() => read(one)), "corrupt"));
    }
  });

  it("is fully restored, even if a group has applied no entries", () =>
    withSite(async (site) => {
      const file = site.path("backup");
      const backups = [makeBackup(1), makeBackup(4, 0), makeBackup(9, 7)];
      writeFileSync(file, await encodeBackups(...backups));
      const { bytes, groups } = await verifyBackup(file);
      assertEquals([bytes, groups], [14, backups.map((one) => one.manifest)]);
      const directory = site.path("new");
      const members = [{ id: 7, address: addressOf(7) }];
      const options = { file, directory, deployment: "new", id: 7, members };
      await assertRejects(() => restore({ ...options, group: 1 }), RangeError);
      assertEquals(existsSync(directory), false);
      await restore(options);
      const found = (await inspect(directory)).groups
        .filter(({ group }) => group !== TOMBSTONE_GROUP);
      // Each log ends with the entry that skips revisions.
      assertEquals(
        found.map(({ group, lastIndex }) => [group, lastIndex]),
        [[1, 6], [4, 1], [9, 8]],
      );
      assertEquals((await verify(directory)).problems, []);
    }));

  it("releases all groups if the reader stops early", async () => {
    const released: number[] = [];
    const backups = [1, 2].map((group) => makeBackup(group, 5, released));
    for await (const _ of combineBackups(backups).chunks()) break;
    assertEquals(released, [1, 2]);
  });

  it("cannot contain a group twice", () => {
    assertThrows(
      () => combineBackups([makeBackup(1), makeBackup(1)]),
      RangeError,
    );
  });
});
