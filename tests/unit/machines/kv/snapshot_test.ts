import { machineWith } from "../../../support/machines/kv/support.ts";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  KV_LIMITS,
  type KvCommand,
  KvMachine,
} from "../../../../src/machines/kv/mod.ts";
import { readSnapshot } from "../../../../src/machines/kv/snapshot.ts";
import { Leases } from "../../../../src/machines/kv/leases.ts";
import { RevisionStore } from "../../../../src/machines/kv/store.ts";
import { SnapshotFrameWriter } from "../../../../src/codec/snapshot_frames.ts";
import { joinBytes } from "../../../../src/util/bytes.ts";
import { inChunks, readAll, utf8 } from "../../../support/rsm/support.ts";

function put(key: string, value: Uint8Array): KvCommand {
  return { type: "put", key, value };
}

function run(machine: KvMachine, ...commands: KvCommand[]): void {
  machine.apply(
    commands.map((command, index) => ({ index: index + 1, term: 1, command })),
  );
}

function filled(): KvMachine {
  const machine = new KvMachine();
  run(
    machine,
    put("b", utf8("two")),
    put("a", utf8("one")),
    { type: "delete", key: "a" },
    put("a", utf8("one")),
  );
  return machine;
}

async function restored(bytes: Uint8Array, size?: number): Promise<KvMachine> {
  const machine = new KvMachine();
  await machine.restore(inChunks(bytes, size));
  return machine;
}

function framed(contents: readonly (readonly unknown[])[]): Uint8Array {
  const writer = new SnapshotFrameWriter();
  return joinBytes(contents.map((content) => writer.frame(content)));
}

async function assertRefused(
  bytes: Uint8Array,
  code: string = "corrupt",
): Promise<RaftError> {
  const machine = filled();
  const before = await readAll(machine.snapshot());
  const error = await assertRejects(
    () => machine.restore(inChunks(bytes)),
    RaftError,
  );
  assertEquals(error.code, code);
  assertEquals(await readAll(machine.snapshot()), before);
  return error;
}

describe("KvMachine.snapshot()", () => {
  it("supports a lock with thousands of waiters", async () => {
    const machine = new KvMachine();
    const owner = "o".repeat(1_000);
    const wait: KvCommand = {
      type: "lock",
      name: "l",
      owner,
      ttlMs: 60_000,
      wait: true,
    };
    run(machine, ...new Array<KvCommand>(3_000).fill(wait));
    const bytes = await readAll(machine.snapshot());
    const copy = await restored(bytes);
    assertEquals(copy.checksum(), machine.checksum());
    assertEquals(await readAll(copy.snapshot()), bytes);
  });

  it("contains binary keys, the longest keys and values, and leases with any id", async () => {
    const machine = new KvMachine();
    const leases = [-(2n ** 63n), -1, 2 ** 53 - 1, 2n ** 53n, 2n ** 63n - 1n];
    const keys = ["\0", "e\udcff", "é", "\ufeff", "\udcff".repeat(32_768)];
    for (const [at, lease] of leases.entries()) {
      const key = keys[at] ?? "";
      const value = new Uint8Array(at === 1 ? KV_LIMITS.maxValueBytes : 1);
      run(machine, { type: "grant", lease, ttlMs: 5_000 });
      run(machine, { type: "put", key, value, lease });
    }
    run(machine, { type: "compact", revision: 3 });
    const copy = await restored(await readAll(machine.snapshot()));
    assertEquals(copy.checksum(), machine.checksum());
    assertEquals(
      [...copy.entries()].map(({ key, lease }) => [key, lease]),
      keys.map((key, at) => [key, leases[at]]),
    );
    assertEquals(copy.query({ type: "leaseIds" }), {
      type: "leaseIds",
      leases,
    });
    run(copy, ...leases.map((lease) => ({ type: "revoke", lease } as const)));
    assertEquals(copy.size, 0);
  });

  it("includes the revision counter, which can be higher than all stored revisions", async () => {
    const machine = filled();
    machine.skipRevisions(10 ** 12);
    const copy = await restored(await readAll(machine.snapshot()));
    assertEquals(copy.checksum(), machine.checksum());
    for (const each of [machine, copy]) {
      run(each, put("d", utf8("new")));
      assertEquals(each.revision, 4 + 10 ** 12 + 1);
    }
  });

  it("writes exactly the expected bytes", async () => {
    const machine = machineWith({ history: 2 });
    run(
      machine,
      { type: "grant", ttlMs: 5_000 },
      put("b", utf8("two")),
      { type: "put", key: "a", value: utf8("one"), lease: 1 },
      { type: "lock", name: "l", owner: "me", ttlMs: 2_000 },
      { type: "lock", name: "l", owner: "you", ttlMs: 3_000, wait: true },
      { type: "renew", lease: 1 },
      { type: "identify", id: 7 },
      put("b", utf8("2")),
      { type: "delete", key: "a" },
    );
    const bytes = await readAll(machine.snapshot());
    assertEquals(
      bytes.toHex(),
      framed([
        ["balsa.kv", 1, 3, 3, false, 2, 1 << 28, 7],
        [1, [
          ...["a", utf8("one"), 2, 2, 1, 1],
          ...["b", utf8("two"), 1, 1, 1, 0],
          ...["\u0100locks/l", utf8("me"), 3, 3, 1, 2],
        ]],
        [2, [4, "b", utf8("2"), 0, 5, "a", null, 0]],
        [3, [1, 5_000, 1, 2, 2_000, 0, 3, 3_000, 0]],
        [4, "l", 3, [2, "me", 3, "you"]],
        [5, 5, 2, 1_620_860_556, 3_919_604_452],
      ]).toHex(),
    );
    const copy = await restored(bytes);
    assertEquals(await readAll(copy.snapshot()), bytes);
  });

  it("yields chunks of at most 256 KiB, even if a value is larger", async () => {
    const machine = new KvMachine();
    for (const [at, bytes] of [1 << 20, 1 << 20, 300_000, 0, 50].entries()) {
      run(machine, put(`${at}`, new Uint8Array(bytes).fill(at)));
    }
    for (let at = 0; at < 3_000; at++) {
      run(machine, put(`small ${at}`, new Uint8Array(200).fill(at)));
    }
    let chunks = 0;
    for await (const { length } of machine.snapshot().chunks()) {
      assert(length > 0 && length <= 256 * 1024);
      chunks += 1;
    }
    assert(chunks > 10);
    const copy = await restored(await readAll(machine.snapshot()), 99_991);
    assertEquals(copy.checksum(), machine.checksum());
    assertEquals(copy.size, machine.size);
  });

  it("can be read more than once, even after a later snapshot was taken", async () => {
    const machine = filled();
    const first = machine.snapshot();
    const wanted = await readAll(filled().snapshot());
    run(machine, put("z", utf8("last")));
    const second = await readAll(machine.snapshot());
    assertEquals(await readAll(first), wanted);
    assertEquals(await readAll(first), wanted);
    assert(second.toHex() !== wanted.toHex());
  });
});

describe("KvMachine.restore()", () => {
  it("copies the chunks that it keeps (H121)", async () => {
    const bytes = await readAll(filled().snapshot());
    for (const size of [1, 10, bytes.length]) {
      const copy = await restored(bytes, size);
      assertEquals(await readAll(copy.snapshot()), bytes);
    }
  });

  it("does not keep whole frames in memory", async () => {
    const machine = new KvMachine();
    for (let at = 0; at < 500; at++) {
      run(machine, put(`${at}`, new Uint8Array(300).fill(at)));
    }
    const { store } = await readSnapshot(machine.snapshot().chunks());
    for (const [, { value }] of store.from("")) {
      assert(value.buffer.byteLength < 32_768);
    }
    assertEquals(store.size, 500);
  });

  it("rejects every flipped bit and every truncation without changing the store", async () => {
    const machine = new KvMachine();
    run(machine, put("k", utf8("v")), put("\u{1f600}", utf8("w")));
    const bytes = await readAll(machine.snapshot());
    for (let bit = 0; bit < 8 * bytes.length; bit++) {
      const flipped = bytes.slice();
      flipped[bit >> 3] = (flipped[bit >> 3] ?? 0) ^ (1 << (bit & 7));
      await assertRefused(flipped);
    }
    for (let length = 0; length < bytes.length; length++) {
      await assertRefused(bytes.subarray(0, length));
    }
    await assertRefused(joinBytes([bytes, new Uint8Array(1)]));
    await assertRefused(joinBytes([bytes, bytes]));
  });

  it("rejects frames with valid checksums and wrong content", async () => {
    const header = ["balsa.kv", 1, 5, 0, false, 10, 1_000, 0];
    const value = utf8("v");
    const shape = "a frame has an unexpected structure";
    const numbers = "the snapshot's end frame has the numbers";
    const row = (key: unknown, revision: unknown = 1, lease = 0) => [
      ...[key, value, revision, 1, 1, lease],
    ];
    const { digest } = new RevisionStore(5);
    const noLeases = new Leases().digest;
    const end = [5, 5, 0, digest, noLeases];
    const long = new Uint8Array(KV_LIMITS.maxValueBytes + 1);
    const wrong: [contents: (readonly unknown[])[], message: string][] = [
      [[["balsa.sessions", 2, 5, 0], end], "the header is missing"],
      [[["balsa.kv", 1, -1, 0, false, 10, 1_000, 0], end], shape],
      [[["balsa.kv", 1, 5, 0], end], shape],
      [[header, [0, []], end], shape],
      [[header, [1, ["a", value]], end], shape],
      [[header, [1, row("a", 0)], end], shape],
      [[header, [1, row("")], end], shape],
      [[header, [1, row("a\u0100")], end], shape],
      [[header, [1, ["a", "v", 1, 1, 1, 0]], end], shape],
      [[header, [1, ["a", long, 1, 1, 1, 0]], end], shape],
      [
        [header, [1, row("a", 6)], end],
        'key "a" has revision 6, but the store has revision 5',
      ],
      [[header, [1, [...row("b"), ...row("a")]]], 'key "a" is not in order'],
      [[header, [1, row("a")], [1, row("a")]], 'key "a" is not in order'],
      [[header, [1, row("a", 1, 7)], end], "the snapshot is missing lease 7"],
      [[header, [2, [5, "a", value, 0]]], "revision 5 of its history"],
      [[header, [2, [7, "a", value, 0]]], "revision 7 of its history"],
      [[header, [2, [6, "a", value, 0, 8, "a", value, 0]]], "revision 8"],
      [[header, [3, [1, 999, 0]], end], shape],
      [[header, [4, "l", 3, [1, "me"]], end], 'the lock "l" has a wrong lease'],
      [
        [header, [3, [1, 1_000, 0]], [4, "l", 3, [1, "me", 1, "you"]]],
        'the lock "l" has a wrong lease',
      ],
      [[header, [1, row("a")], end], numbers],
      [[header, [3, [1, 1_000, 0]], end], numbers],
      [[header, [5, 5, 1, digest, noLeases]], numbers],
      [[header, [5, 6, 0, digest, noLeases]], numbers],
    ];
    for (const [contents, message] of wrong) {
      const error = await assertRefused(framed(contents));
      assertStringIncludes(error.message, message);
    }
    assertEquals((await restored(framed([header, end]))).revision, 5);
  });

  it("rejects other formats with unsupportedFormat", async () => {
    for (const version of [0, 2]) {
      await assertRefused(
        framed([["balsa.kv", version, "and more"]]),
        "unsupportedFormat",
      );
    }
  });

  it("rejects frame types from a newer release with unsupportedFormat", async () => {
    const error = await assertRefused(
      framed([["balsa.kv", 1, 5, 0, false, 10, 1_000, 0], [7, "and more"]]),
      "unsupportedFormat",
    );
    assertStringIncludes(error.message, "a later version of Balsa wrote it");
  });
});

describe("KvMachine.checksum()", () => {
  it("depends only on the current content, not on deleted keys or the history", () => {
    const value = utf8("v");
    const straight = machineWith({ history: 1 });
    run(straight, put("x", value), put("x", value), put("b", value));
    run(straight, { type: "delete", key: "x" }, put("a", value));
    const same = new KvMachine();
    run(same, put("y", utf8("w")), put("y", utf8("u")), put("b", value));
    run(same, { type: "delete", key: "y" }, put("a", value));
    assertEquals(same.checksum(), straight.checksum());
  });

  it("differs for different keys, values, revisions and revision counters", () => {
    const histories: KvCommand[][] = [
      [],
      [{ type: "grant", ttlMs: 1_000 }],
      [{ type: "grant", ttlMs: 2_000 }],
      [{ type: "grant", ttlMs: 1_000 }, { type: "renew", lease: 1 }],
      [{ type: "grant", ttlMs: 1_000 }, { type: "revoke", lease: 1 }],
      [
        { type: "grant", ttlMs: 1_000 },
        { type: "put", key: "a", value: utf8("v"), lease: 1 },
      ],
      [put("a", utf8("v"))],
      [put("a", utf8("w"))],
      [put("b", utf8("v"))],
      [put("a", utf8("v")), put("a", utf8("v"))],
      [put("a", utf8("v")), { type: "delete", key: "a" }, put("a", utf8("v"))],
      [put("a", utf8("")), put("b", utf8("v"))],
      [put("b", utf8("v")), put("a", utf8(""))],
    ];
    const checksums = histories.map((history) => {
      const machine = new KvMachine();
      run(machine, ...history);
      return machine.checksum();
    });
    assertEquals(new Set(checksums).size, histories.length);
  });
});
