/** The cost of a value is bounded by its structure before it is paid. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import { defineMachine, Table } from "../../../../../mod.ts";
import { encodeBatch } from "../../../../../src/codec/batch.ts";
import { encodeCbor } from "../../../../../src/codec/cbor.ts";
import {
  MAX_INPUT_VALUES,
  MAX_VALUES,
  SizeMeter,
} from "../../../../../src/codec/value_size.ts";
import {
  encodeKey,
  encodeStoredKey,
} from "../../../../../src/machines/define/store/keys.ts";
import {
  copyValue,
  encodeBorrowed,
} from "../../../../../src/machines/define/store/values.ts";
import { KvMachine } from "../../../../../src/machines/kv/mod.ts";
import {
  CommandCodec,
  isForwardable,
} from "../../../../../src/rsm/command_codec.ts";
import { codeAndOutcome } from "../../../../support/host/outcomes.ts";
import {
  accepting,
  assertCode,
  Leader,
  limitTime,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { SHAPES, times } from "../../../../support/shapes.ts";

/** Returns a machine that produces `probe.value`, and counts its schemas' runs. */
function createProbe() {
  const probe = { value: undefined as unknown, parsed: 0, onParse() {} };
  const schema = {
    parse(value: unknown) {
      probe.parsed++;
      probe.onParse();
      return value;
    },
  };
  const count = accepting<number>();
  const newMachine = defineMachine({
    state: { rows: new Table({ key: count, row: schema }) },
    event: schema,
    commands: {
      take: { input: schema, run() {} },
      timer: { run: (_, __, ctx) => void ctx.after(1, "take", probe.value) },
      result: { run: () => probe.value },
      row: {
        input: accepting<number | undefined>(),
        run({ rows }, count = 1) {
          for (let at = 0; at < count; at++) rows.set(at, probe.value);
        },
      },
      event: {
        input: accepting<number | undefined>(),
        run(_, count, ctx) {
          for (let at = 0; at < (count ?? 1); at++) ctx.emit(probe.value);
        },
      },
      has: { run: ({ rows }) => rows.get(0) !== undefined },
    },
    queries: {
      take: { input: schema, run() {} },
      answer: () => probe.value,
      scan({ rows }) {
        for (const _ of rows.values()) probe.onParse();
      },
    },
  });
  return Object.assign(probe, { newMachine });
}

function assertTooLarge(call: () => unknown, limit: number): void {
  assertCode(assertThrows(call), "tooLarge", `${limit}`, "Split");
}

for (const [shape, create] of Object.entries(SHAPES)) {
  describe(`a wide value of the shape "${shape}"`, () => {
    const wideInput = create(MAX_INPUT_VALUES + 100);
    const wide = create(MAX_VALUES + 100);

    it("is refused as an input, before the schema runs", () => {
      const probe = createProbe();
      const leader = new Leader(probe.newMachine);
      const codec = new CommandCodec(leader.machine);
      const call = { name: "take", input: wideInput };
      probe.value = wideInput;
      for (
        const path of [
          () => codec.encode(call),
          () => leader.execute(call),
          () => leader.execute({ ...call, idempotencyKey: "key" }),
          () => leader.ask("take", wideInput),
          () => leader.call("timer"),
        ]
      ) assertTooLarge(path, MAX_INPUT_VALUES);
      assertEquals(probe.parsed, 0);
      leader.call("take", create(MAX_INPUT_VALUES - 100));
      assertEquals(probe.parsed, 1);
    });

    it("is refused as an output or a raw command, before a schema runs", () => {
      const probe = createProbe();
      const leader = new Leader(probe.newMachine);
      probe.value = wide;
      for (const name of ["result", "row", "event"]) {
        assertTooLarge(() => leader.call(name), MAX_VALUES);
      }
      probe.value = times(4, () => wide);
      assertCode(assertThrows(() => leader.ask("answer")), "tooLarge", "rows");
      const command = { parse: () => probe.parsed++ };
      const codec = new CommandCodec<unknown>({ command });
      assertTooLarge(() => codec.encode(wide), MAX_VALUES);
      assertEquals([probe.parsed, leader.log], [0, []]);
    });

    it("is not decoded by a leader if no member could have sent it", () => {
      assert(isForwardable(encodeCbor([create(MAX_VALUES)]), 2));
      const data = encodeCbor([create(2 * MAX_VALUES + 200)]);
      assert(!isForwardable(data, 2));
      const batch = { calls: [data], isChained: false, sender: 1, sequence: 0 };
      const leader = new Leader(createProbe().newMachine);
      assertCode(
        assertThrows(() => leader.execute(encodeBatch(batch))),
        "invalidCommand",
      );
    });
  });
}

describe("a collection with too many items", () => {
  it("is refused by its length, before any item is read", () => {
    const touch = () => assert(false, "An item was read");
    const guard = <T extends object>(items: T) =>
      Object.defineProperty(items, Symbol.iterator, { value: touch });
    const array = new Proxy(times(4 * MAX_VALUES, () => 0), {
      ownKeys: () => touch() ?? [],
      get: (items, name) => name === "0" ? touch() : Reflect.get(items, name),
    });
    const set = guard(new Set(times(4 * MAX_VALUES, (at) => at)));
    const map = guard(new Map(times(4 * MAX_VALUES, (at) => [at, 0])));
    const probe = createProbe();
    const leader = new Leader(probe.newMachine);
    const codec = new CommandCodec({ command: accepting() });
    const named = new CommandCodec(leader.machine);
    for (const value of [array, set, map]) {
      for (probe.value of [value, { at: [value] }]) {
        for (const name of ["result", "row", "event"]) {
          assertTooLarge(() => leader.call(name), MAX_VALUES);
        }
        assertTooLarge(() => leader.call("timer"), MAX_INPUT_VALUES);
        assertTooLarge(() => leader.ask("take", probe.value), MAX_INPUT_VALUES);
        assertTooLarge(() => codec.encode(probe.value), MAX_VALUES);
        const call = { name: "take", input: probe.value };
        assertTooLarge(() => named.encode(call), MAX_INPUT_VALUES);
      }
    }
    for (const encode of [encodeKey, encodeStoredKey]) {
      assertThrows(() => encode(array), RangeError, "parts");
    }
  });

  it("is refused only if it exceeds a limit", async () => {
    const value = fc.anything({
      withMap: true,
      withSet: true,
      key: fc.constantFrom("a", "bb", "ccc"),
      values: [fc.nat(), fc.string(), fc.uint8Array()],
    });
    const property = fc.property(fc.array(value), (value) => {
      const exact = new SizeMeter(Infinity, Infinity);
      exact.add(value);
      const { bytes, values } = exact;
      const checks = [
        (meter: SizeMeter) => meter.add(value),
        (meter: SizeMeter) => encodeBorrowed(value, () => "it", meter),
        (meter: SizeMeter) => copyValue(value, "it", meter),
      ];
      for (const run of checks) {
        const within = (bytes: number, values: number) => () =>
          run(new SizeMeter(bytes, values));
        within(bytes, values)();
        assertThrows(within(bytes - 1, values), RangeError);
        assertThrows(within(bytes, values - 1), RangeError);
      }
    });
    await fc.assert(property, { numRuns: 300, seed: 1 });
  });
});

describe("the cost of a call", () => {
  it("is not paid for an import of 200 orders with 1,000 lines", () => {
    const probe = createProbe();
    const order = times(1_000, (at) => ({ sku: `${at}`, count: 1 }));
    return withTrio(probe.newMachine, async ({ follower, leader, world }) => {
      for (const { commands } of [leader, follower]) {
        const error = await world.error(commands.take(times(200, () => order)));
        assertEquals(codeAndOutcome(error), ["tooLarge", "notAppended"]);
      }
      assertEquals(probe.parsed, 0);
      await world.value(follower.commands.take(order));
    });
  });

  it("stops encoding rows and events once they exceed an entry together", () => {
    for (const name of ["row", "event"]) {
      const probe = createProbe();
      const leader = new Leader(probe.newMachine);
      probe.value = "x".repeat(leader.maxBytes / 4);
      assertCode(assertThrows(() => leader.call(name, 100)), "tooLarge");
      assert(probe.parsed <= 4, `${probe.parsed} ${name}s were validated`);
    }
  });

  for (const name of ["row", "event", "scan"]) {
    it(`counts the time for each wide value of "${name}"`, () =>
      withWallClock((clock) => {
        const probe = createProbe();
        const leader = new Leader(probe.newMachine);
        probe.value = times(2_100, () => 0);
        leader.call("row", 20);
        limitTime(leader.machine);
        const start = clock.now;
        probe.onParse = () => void (clock.now += 100);
        probe.value = times(2_100, () => 1);
        const call = () =>
          name === "scan" ? leader.ask(name) : leader.call(name, 20);
        assertCode(assertThrows(call), "tooSlow");
        assertEquals(clock.now - start, 900);
      }));
  }

  it("does not refuse a wider row that is committed already", () => {
    const leader = new Leader(createProbe().newMachine);
    leader.call("row");
    const row = encodeCbor(times(2 * MAX_VALUES, () => 0));
    const writes = [["rows", encodeKey(0), 1, row]];
    leader.log.push(encodeCbor([{ value: 0 }, writes, []]));
    leader.apply();
    leader.failOver();
    assertEquals(leader.call("has"), true);
  });

  it("ends at the first invalid step of a key-value transaction", () => {
    let readCount = 0;
    const step = () => ({
      get key() {
        return readCount++;
      },
    });
    const then = times(128, () => ({ type: "txn", if: times(128, step) }));
    const { command } = new KvMachine();
    assert("parse" in command);
    assertThrows(
      () => command.parse({ type: "txn", then }),
      TypeError,
      "then.0: if.0",
    );
    assert(readCount < 10, `${readCount} keys were read`);
  });
});
