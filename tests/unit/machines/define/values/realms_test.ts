/** A value from another realm is treated like the same value from this one. */
import { deepStrictEqual } from "node:assert";
import { describe, it } from "node:test";
import { createContext, runInContext, runInThisContext } from "node:vm";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import { encodeCbor } from "../../../../../src/codec/cbor.ts";
import { toExactJson } from "../../../../../src/codec/json.ts";
import { digestValue } from "../../../../../src/codec/value_hash.ts";
import {
  checkSize,
  TooLargeError,
} from "../../../../../src/codec/value_size.ts";
import { messageOf } from "../../../../../src/contracts/errors.ts";
import { toParser } from "../../../../../src/contracts/state_machine.ts";
import { describeData } from "../../../../../src/testing/describe_data.ts";
import { CURSOR_KEY } from "../../../../../src/machines/define/state/cursor_key.ts";
import { META } from "../../../../../src/machines/define/store/store.ts";
import { put } from "../../../../../src/machines/define/store/writes.ts";
import { isSame } from "../../../../../src/util/is_same.ts";
import { deepCopy } from "../../../../../src/codec/deep_copy.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

const realm = createContext();
const foreign = (source: string) => runInContext(`(${source})`, realm);
const local = (source: string) => runInThisContext(`(${source})`);

/** The source text of plain data. */
const { sources } = fc.letrec<{ sources: string }>((tie) => {
  const items = fc.array(tie("sources"), { maxLength: 3 });
  return {
    sources: fc.oneof(
      { maxDepth: 3 },
      fc.constantFrom("null", "1.5", "2n", "'text'"),
      fc.nat().map((ms) => `new Date(${ms})`),
      fc.nat(100).map((length) => `new Uint8Array(${length}).fill(7)`),
      items.map((all) => `[${all}]`),
      items.map((all) => `new Set([${all}])`),
      items.map((all) => `new Map([${all.map((it) => `[${it}, ${it}]`)}])`),
      items.map((all) => `{${all.map((it, at) => `p${at}: ${it}`)}}`),
    ),
  };
});

const data: z.ZodType = z.lazy(() =>
  z.union([
    z.literal([null, 1.5, 2n, "text"]),
    z.date(),
    z.instanceof(Uint8Array),
    z.array(data),
    z.set(data),
    z.map(data, data),
    z.record(z.string(), data),
  ])
);

function startLeader(evaluate: typeof foreign): Leader {
  return new Leader(defineMachine({
    state: {
      field: evaluate("{ tags: new Set(), value: null }"),
      rows: new Table({
        key: z.tuple([z.string(), z.int()]),
        row: z.object({ at: z.date(), value: data }),
        indexes: { byTime: { on: ["at"], unique: true } },
      }),
    },
    event: data,
    commands: {
      store: {
        input: z.string(),
        run(state, source, ctx) {
          const row = evaluate(`{ at: new Date(5), value: ${source} }`);
          state.rows.set(evaluate("['a', 1]"), row);
          ctx.emit(state.field.value = row.value);
          return state.rows.index("byTime").get(evaluate("new Date(5)"))?.value;
        },
      },
    },
    queries: {
      echo: { input: data, run: (_, value) => value },
      evaluate: (_, source: string) => evaluate(source) as unknown,
    },
  }));
}

describe("values of another realm", () => {
  it("are encoded, measured, hashed, copied and compared like local ones", async () => {
    const measure = (value: unknown) => checkSize(value, Infinity);
    const uses = [encodeCbor, toExactJson, digestValue, describeData, measure];
    await fc.assert(fc.property(sources, (source) => {
      const [theirs, ours] = [foreign(source), local(source)];
      for (const use of uses) assertEquals(use(theirs), use(ours));
      assert(isSame(theirs, ours) && isSame(deepCopy(theirs), ours));
    }));
    assert(!isSame(foreign("new Date(1)"), foreign("new Date(2)")));
  });

  it("serve as inputs, fields, keys, rows, index values, events and results", async () => {
    const [theirs, ours] = [startLeader(foreign), startLeader(local)];
    // Each leader would draw its own.
    const key = put(META, CURSOR_KEY, 1, encodeCbor([new Uint8Array(64), []]));
    for (const { machine } of [theirs, ours]) machine.store.write(key);
    await fc.assert(fc.property(sources, (source) => {
      for (const leader of [theirs, ours]) {
        deepStrictEqual(leader.call("store", source), local(source));
      }
      assertEquals(theirs.log.at(-1), ours.log.at(-1));
      deepStrictEqual(theirs.ask("echo", foreign(source)), local(source));
    }));
  });

  it("count toward the size limits", () => {
    const large = "new ArrayBuffer(2000)";
    const holders = [
      `{ a: ${large} }`,
      `new Set([${large}])`,
      `new Map([[${large}, 1]])`,
    ];
    for (const source of holders) {
      assertThrows(() => checkSize(foreign(source), 1_000), TooLargeError);
    }
  });

  it("are refused with the same message if they are not plain data", () => {
    const types = ["Object", "Array", "Date", "Map", "Set", "Uint8Array"];
    const refused = [
      ...types.map((type) => `new (class Sub extends ${type} {})()`),
      ...types.map((type) => `new (class ${type} {})()`),
      ...types.slice(1).map((type) => `Object.assign(new ${type}(), { a: 1 })`),
      "Object.create({ __proto__: null, constructor: Object })",
      "Object.create(Date.prototype)",
      "new Float32Array(1)",
      "Promise.reject(new Error())",
    ];
    const refusals = (evaluate: typeof foreign) => {
      const leader = startLeader(evaluate);
      return refused.map((source) =>
        messageOf(assertThrows(() => leader.ask("evaluate", source)))
      );
    };
    assertEquals(refusals(foreign), refusals(local));
  });

  it("keep their message if they are errors", () => {
    assertEquals(messageOf(foreign("new RangeError('Too far')")), "Too far");
  });

  it("are not searched for without end in an input that a schema refuses", () => {
    const cyclic: unknown[] = [];
    cyclic.push(cyclic, cyclic);
    assertThrows(() => toParser(z.string())(cyclic), Error, "expected string");
  });
});
