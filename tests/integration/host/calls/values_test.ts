/**
 * Values from applications arrive unchanged, or are refused before they enter
 * the log.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import { RaftError, type RaftGroup } from "../../../../mod.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Echo } from "../../../support/host/machines.ts";
import { assertMentions } from "../../../support/messages.ts";
import {
  assertSameData,
  plainData,
  plainSamples,
} from "../../../support/plain_data.ts";

const RUNS = { seed: 20_261_218, numRuns: 1_000 };

type EchoGroup = RaftGroup<unknown, unknown, unknown, unknown>;

/** Runs `work` with a group of one member. */
async function withEcho(
  machine: Echo,
  work: (group: EchoGroup) => Promise<void>,
): Promise<void> {
  const group = await startCustomMember({
    log: false,
    deployment: "values",
    address: "host:1",
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    group: 1,
    id: 1,
    members: [{ id: 1, address: "host:1" }],
    machine,
  });
  try {
    await work(group);
  } finally {
    await group.stop();
  }
}

const anything = fc.anything({
  withBigInt: true,
  withDate: true,
  withMap: true,
  withSet: true,
  withSparseArray: true,
  withTypedArray: true,
  withBoxedValues: true,
  withObjectString: true,
});

/** Values that are difficult to encode. */
const SUSPECTS: readonly unknown[] = [
  5n,
  -(2n ** 64n),
  2 ** 53,
  -(2 ** 32),
  -(2 ** 32) - 1,
  Number.MIN_SAFE_INTEGER,
  -0,
  NaN,
  -Infinity,
  5e-324,
  new Date(1_700_000_000_123),
  new Date(-1),
  new Date(8.64e15),
  new Date(NaN),
  new Map([["a", 1]]),
  new Set([1]),
  new (class Index extends Map<string, number> {})(),
  new Float32Array(2),
  new ArrayBuffer(3),
  new Error("none"),
  /a/g,
  new URL("https://example.org/"),
  { optional: undefined },
  [undefined],
  [, 1], // deno-lint-ignore-line no-sparse-arrays
  JSON.parse('{"__proto__":{"a":1}}'),
  { constructor: 1, toString: 2 },
  { [Symbol("key")]: 1 },
  { toJSON: () => 1 },
  Symbol("value"),
  "\ud800",
  "\ufeffbegins with a byte order mark".repeat(4),
  "ä€😀".repeat(30),
  "x".repeat(100_000),
  Promise.resolve(1),
  new (class Point {
    x = 1;
  })(),
  new (class Items extends Array<number> {})(),
  new Uint8Array(70_000).fill(3),
];

class Digest extends Uint8Array {}

/** Values that the encoder could write, but only as something else. */
const lossy: fc.Arbitrary<object> = fc.oneof(
  fc.uint8Array().map((bytes) => Buffer.from(bytes)),
  fc.uint8Array().map((bytes) => new Digest(bytes)),
  fc.string().map((text) => /(?<all>.*)/s.exec(text) ?? []),
  fc.oneof(
    fc.uint8Array({ maxLength: 200, size: "max" }),
    fc.array(plainData),
    fc.date({ min: new Date(0), max: new Date(4e12), noInvalidDate: true }),
    fc.array(plainData).map((items) => new Set(items)),
    fc.array(fc.tuple(plainData, plainData)).map((pairs) => new Map(pairs)),
  ).map((value) => Object.assign(value, { unit: "kg" })),
);

const WRAPPERS: readonly ((inner: unknown) => unknown)[] = [
  (inner) => [1, inner],
  (inner) => ({ inner }),
  (inner) => new Set([inner]),
  (inner) => new Map([["key", inner]]),
  (inner) => new Map([[inner, "value"]]),
];

/** Proposes a value. Returns true if the machine received it. */
async function arrives(
  value: unknown,
  group: EchoGroup,
  { applied }: Echo,
): Promise<boolean> {
  const count = applied.length;
  try {
    const { result } = await group.propose(value);
    assertEquals(applied.length, count + 1);
    assertSameData(applied.at(-1), value);
    assertSameData(result, value);
    return true;
  } catch (error) {
    assertRefused(error);
    assertEquals(applied.length, count);
    return false;
  }
}

describe("commands, queries and results", () => {
  it("arrive unchanged, or are refused before they enter the log", () => {
    const machine = new Echo();
    return withEcho(machine, async (group) => {
      const found = new Set<boolean>();
      for (const value of SUSPECTS) {
        found.add(await arrives(value, group, machine));
      }
      await fc.assert(
        fc.property(anything, async (value) => {
          found.add(await arrives(value, group, machine));
        }),
        RUNS,
      );
      assertEquals(found.size, 2);
      assert(await arrives("the group still works", group, machine));
    });
  });

  it("arrive unchanged if they contain maps, sets and text that UTF-8 cannot carry", () => {
    const machine = new Echo();
    return withEcho(machine, (group) =>
      fc.assert(
        fc.property(plainData, (value) => arrives(value, group, machine)),
        RUNS,
      ));
  });

  it("are refused with the position of the invalid value", () =>
    withEcho(new Echo(), async (group) => {
      const command = { items: [{ price: 1 }, { price: new URL("file:///") }] };
      const error = await assertRejects(
        () => group.propose(command),
        RaftError,
      );
      assertMentions(error.message, "propose", "items.1.price", "URL");
    }));

  it("are neither copied nor checked by read()", () =>
    withEcho(new Echo(), async (group) => {
      for (const value of SUSPECTS) {
        const query = [value];
        assert(await group.read(query) === query);
        assertSameData(query, [value]);
      }
    }));

  it("keep a null prototype", () =>
    withEcho(new Echo(), async (group) => {
      const value = Object.assign(Object.create(null), { a: 1 });
      assertSameData((await group.propose(value)).result, value);
    }));
});

describe("values that a schema has changed", () => {
  it("are checked and delivered in their changed form", () => {
    const machine = new Echo(
      z.string().transform((text) => text === "pattern" ? /a/ : BigInt(text)),
    );
    return withEcho(machine, async (group) => {
      assertEquals((await group.propose("5")).result, 5n);
      assertRefused(await assertRejects(() => group.propose("pattern")));
      assertEquals((await group.propose("6")).result, 6n);
      assertEquals(machine.applied, [5n, 6n]);
    });
  });

  it("arrive as plain bytes if they pass a Buffer through", () => {
    const machine = new Echo(z.object({ key: z.instanceof(Uint8Array) }));
    return withEcho(machine, async (group) => {
      const key = Buffer.from("a");
      const proposal = group.propose({ key });
      key.fill(0);
      assertSameData((await proposal).result, { key: Uint8Array.of(97) });
    });
  });

  it("are refused with the reason if the schema creates a Buffer", () => {
    const toBuffer = (input: unknown) => Buffer.from(input as Uint8Array);
    const machine = new Echo(
      z.object({ key: z.unknown().transform(toBuffer) }),
    );
    return withEcho(machine, async (group) => {
      const error = await assertRejects(
        () => group.propose({ key: "abc" }),
        RaftError,
      );
      assertRefused(error);
      assertMentions(error.message, "key", "Buffer", "new Uint8Array(");
    });
  });

  it("are refused if any part would lose its class or its properties", () => {
    const nested = fc.tuple(
      lossy,
      fc.array(fc.constantFrom(...WRAPPERS), { maxLength: 3 }),
    ).map(([part, wrappers]) =>
      wrappers.reduce<unknown>((inner, wrap) => wrap(inner), part)
    );
    let output: unknown;
    const machine = new Echo({ parse: () => output });
    return withEcho(machine, (group) =>
      fc.assert(
        fc.property(nested, async (value) => {
          output = value;
          assertRefused(await assertRejects(() => group.propose(null)));
        }),
        RUNS,
      ));
  });
});

describe("results that a session stores", () => {
  it("are returned unchanged for a retried command", () =>
    withEcho(new Echo(), async (group) => {
      const session = group.session("client");
      for (const [sequence, value] of (await plainSamples(200)).entries()) {
        await session.propose(value, { sequence });
        assertSameData(
          (await session.propose(value, { sequence })).result,
          value,
        );
      }
    }));
});

describe("results that a session cannot store", () => {
  it("are returned to the first caller, but a retried command is refused", () => {
    const machine = new Echo();
    machine.apply = (entries) =>
      entries.map(({ command }) => new RegExp(`${command}`));
    return withEcho(machine, async (group) => {
      const session = group.session("client");
      const first = await session.propose(1, { sequence: 0 });
      assertEquals(first.result, /1/);
      const error = await assertRejects(
        () => session.propose(1, { sequence: 0 }),
        RaftError,
      );
      assertEquals(error.code, "sessionExpired");
      const next = await session.propose(2, { sequence: 1 });
      assertEquals(next.result, /2/);
    });
  });
});

function assertRefused(error: unknown): void {
  if (!(error instanceof RaftError)) throw error;
  assertEquals(error.code, "invalidCommand");
  assertEquals(error.outcome, "notAppended");
}
