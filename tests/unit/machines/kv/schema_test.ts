import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { KV_LIMITS } from "../../../../src/machines/kv/mod.ts";
import {
  parseKvCommand,
  parseKvQuery,
} from "../../../../src/machines/kv/schema.ts";

const put = { type: "put", key: "a", value: new Uint8Array(1) } as const;
const WRONG_KEYS = [
  "",
  "k".repeat(KV_LIMITS.maxKeyBytes + 1),
  "\ud800",
  // The escaped UTF-8 bytes of "é", whose canonical form is "é" itself.
  "\udcc3\udca9",
  1,
];

describe("parseKvCommand()", () => {
  it("returns a new object for a plain put", () => {
    const parsed = parseKvCommand(put);
    assertEquals(parsed, put);
    assert(parsed !== put);
  });

  it("keeps the other fields of a put", () => {
    const commands = [put, { ...put, lease: 7 }];
    const batch = { type: "batch", commands } as const;
    assertEquals(parseKvCommand(batch), batch);
  });

  it("refuses an invalid put, alone and in a batch", () => {
    const wrong = [
      ...WRONG_KEYS.map((key) => ({ ...put, key })),
      { ...put, value: "text" },
      { ...put, value: new Uint8Array(KV_LIMITS.maxValueBytes + 1) },
      { ...put, other: 1 },
      { type: "put", key: "a", other: 1 },
      Object.defineProperty({ ...put }, "lease", { value: 0 }),
      Object.assign(Object.create({ lease: 0 }), put),
    ];
    for (const command of wrong) {
      assertThrows(() => parseKvCommand(command));
      const commands = [put, command];
      assertThrows(() => parseKvCommand({ type: "batch", commands }));
    }
  });

  it("refuses an invalid batch even if its puts are valid", () => {
    const most = new Array(KV_LIMITS.maxBatchCount).fill(put);
    parseKvCommand({ type: "batch", commands: most });
    for (
      const fields of [
        { commands: [...most, put] },
        { commands: new Set([put]) },
        { commands: new Array(1) },
        { commands: [put], other: 1 },
      ]
    ) assertThrows(() => parseKvCommand({ type: "batch", ...fields }));
  });
});

describe("parseKvQuery()", () => {
  it("keeps the revision of a get", () => {
    const get = { type: "get", key: "a", revision: 3 } as const;
    assertEquals(parseKvQuery(get), get);
  });

  it("refuses a get with an invalid key or an unknown field", () => {
    for (const key of WRONG_KEYS) {
      assertThrows(() => parseKvQuery({ type: "get", key }));
    }
    assertThrows(() => parseKvQuery({ type: "get", key: "a", other: 1 }));
  });
});
