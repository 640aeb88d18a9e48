/**
 * Whatever a handler stores comes back equal under a strict deep comparison, or
 * the command fails.
 */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { parse as parseQuery } from "node:querystring";
import { describe, it } from "node:test";
import { runInNewContext, runInThisContext } from "node:vm";
import * as fc from "fast-check";
import { defineMachine, HandlerError, Table } from "../../../../../mod.ts";
import type { TableKey } from "../../../../../src/machines/define/store/keys.ts";
import { scaled } from "../../../../support/effort.ts";
import {
  accepting,
  Leader,
  withTrio,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";

/** Builds a new value each time, so that no copy can be compared with itself. */
type Build = () => unknown;

const bare = (properties: object) =>
  Object.assign(Object.create(null), properties);

/** These must be accepted, or refusing everything would pass. */
const PLAIN: readonly Build[] = [
  ...[undefined, null, true, 0, -0, NaN, Infinity, -Infinity, 5e-324, 0.1]
    .map((value) => () => value),
  ...[2 ** 53, -(2 ** 32) - 1, 0n, -1n, 2n ** 64n, -(2n ** 4_000n)]
    .map((value) => () => value),
  ...["", "\0\x01", "\ud800", "a\udc00".repeat(40), "\ufeffa", "😀", "\uffff"]
    .flatMap((text) => [() => text, () => ({ [text]: 1 })]),
  ...[0, -1, 1.7e12 + 1, 8.64e15, -8.64e15].map((ms) => () => new Date(ms)),
  ...[0, 3, 2_000].map((length) => () => new Uint8Array(length).fill(7)),
  () => Uint8Array.of(1, 2, 3).subarray(1),
  () => [1, "a"],
  () => ({ b: undefined, a: 1, 2: 0, 1: 0 }),
  () => ({ constructor: 1, toString: 2, toJSON: 3, length: 4, then: 5 }),
  () => ({ tag: 258, value: [1], $date: "2030-01-01", $bytes: "" }),
  () => new Map<unknown, unknown>([[{ a: 1 }, 1], [NaN, 2], ["__proto__", 3]]),
  () => [new Map(), {}, new Set([[], {}]), bare({})],
  () => bare({ a: new Map([[bare({}), bare({ b: 1 })]]) }),
  () => parseQuery("a=1&a=2&b=3"),
  () => /(?<year>\d+)/.exec("2030")?.groups,
  () => Object.freeze({ list: Object.freeze([1]) }),
  () => Object.defineProperty({}, "hidden", { value: 1 }),
  () => Object.defineProperty({}, "a", { get: () => 1, enumerable: true }),
  () => new Proxy({ a: 1 }, {}),
  () => Array(2).fill({ shared: true }),
];

const VIEWS = [
  ...[Int8Array, Uint8ClampedArray, Int16Array, Uint16Array, Int32Array],
  ...[Uint32Array, Float32Array, Float64Array, BigInt64Array, BigUint64Array],
  DataView,
] as (new (buffer: ArrayBuffer) => object)[];
const CONTAINERS: readonly (() => object)[] = [
  () => [1],
  () => new Map([[1, 2]]),
  () => new Set([1]),
  () => new Date(0),
  () => new Uint8Array(3),
  () => new Uint8Array(2_000),
];

const EXOTIC: readonly Build[] = [
  ...VIEWS.map((View) => () => new View(new ArrayBuffer(8))),
  ...[1, "a", true, 1n, Symbol.iterator].map((value) => () => Object(value)),
  ...["new (class Point {})()", "new (class extends Map {})()", "/a/"]
    .map((source) => () => runInNewContext(source)),
  ...CONTAINERS.flatMap((build) => [
    () => Object.assign(build(), { extra: 1 }),
    () => Object.assign(build(), { "-1.5x": undefined }),
    () => Object.assign(build(), { [Symbol.for("extra")]: 1 }),
    () => Object.create(Object.getPrototypeOf(build())),
    () => new (class extends (build().constructor as new () => object) {})(),
  ]),
  () => Object.setPrototypeOf([1], null),
  () => Object.setPrototypeOf(new Date(0), Object.prototype),
  () => Object.setPrototypeOf(Int8Array.of(-1), Uint8Array.prototype),
  () => Object.assign(Buffer.from("abc"), { extra: 1 }),
  () => /a/.exec("a"),
  () => new Array(2),
  () => Object.assign(new Array(1), { extra: 1 }),
  () => JSON.parse('{ "__proto__": 1 }'),
  () => ({ [Symbol.for("a")]: 1 }),
  () => Object.create({ inherited: 1 }),
  () => new (class Point {})(),
  () => new Date(NaN),
  () => new ArrayBuffer(1),
  () => new Proxy(new Map(), {}),
  () => /a/g,
  () => new Error("a"),
  () => new URL("http://localhost"),
  () => new WeakMap(),
  () => Promise.resolve(),
  () => [1].values(),
  () => Symbol.iterator,
  () => Math.max,
  () => Math,
  function (..._: unknown[]) {
    return arguments;
  },
  () => {
    const cycle: unknown[] = [];
    return cycle.push(cycle) && cycle;
  },
];

const WRAPPERS: readonly ((one: unknown, other: unknown) => unknown)[] = [
  (one, other) => [one, other],
  (one, other) => ({ one, other }),
  (one, other) => bare({ one, other }),
  (one, other) => new Map([[one, other]]),
  (one, other) => new Set([[one], [other]]),
];

const { nested } = fc.letrec<{ nested: Build }>((tie) => ({
  nested: fc.oneof(
    { maxDepth: 3 },
    { arbitrary: fc.constantFrom(...PLAIN), weight: 4 },
    fc.constantFrom(...EXOTIC),
    fc.oneof(fc.double(), fc.bigInt(), fc.string({ unit: "binary" }))
      .map((value) => () => value),
    fc.date().map((date) => () => new Date(date)),
    {
      arbitrary: fc.tuple(
        fc.constantFrom(...WRAPPERS),
        tie("nested"),
        tie("nested"),
      ).map(([wrap, one, other]) => () => wrap(one(), other())),
      weight: 8,
    },
  ),
}));

const GENERATED = await fc.sample(nested, { seed: 1, numRuns: scaled(1_500) });
const PLACES = ["row", "field", "inPlace", "timer", "event", "result"] as const;
type Place = typeof PLACES[number] | "key" | "error";

/** The input is a position in `builds`, so that the handler creates the value. */
function defineVault(builds: readonly Build[]) {
  const build = (at: number) => builds[at]?.();
  return defineMachine({
    state: {
      rows: new Table<[string, number], unknown>(),
      keys: new Table<TableKey, number>(),
      field: undefined as unknown,
      box: { value: undefined as unknown },
    },
    event: accepting<unknown>(),
    commands: {
      store: {
        input: accepting<[Place, number]>(),
        run(state, [place, at], ctx) {
          const value = build(at);
          if (place === "result") return value;
          if (place === "error") throw new HandlerError("no", "", value);
          if (place === "event") ctx.emit(value);
          if (place === "timer") ctx.after(0, "ring", [at, value]);
          if (place === "field") state.field = value;
          if (place === "inPlace") state.box.value = value;
          if (place === "row") state.rows.set([place, at], value);
          if (place !== "key") return;
          state.keys.clear();
          state.keys.set(value as TableKey, at);
          return state.keys.first()?.[0];
        },
      },
      ring: {
        input: accepting<[number, unknown]>(),
        run: ({ rows }, [at, value]) => rows.set(["timer", at], value),
      },
      read: {
        input: accepting<[Place, number]>(),
        run: (state, [place, at]): unknown =>
          place === "field"
            ? state.field
            : place === "inPlace"
            ? state.box.value
            : place === "key"
            ? state.keys.first()?.[0]
            : state.rows.get([place, at]),
      },
    },
    queries: { row: ({ rows }, at: number) => rows.get(["row", at]) },
  });
}

/** Returns false if the command has failed. */
function checkRoundTrip(
  leader: Leader,
  [place, at]: [Place, number],
  build: Build,
): boolean {
  const input = [place, at];
  const call = () => {
    const idempotencyKey = place === "result" ? `${at}` : undefined;
    leader.execute({ name: "store", input, idempotencyKey });
    return leader.apply().at(-1);
  };
  const { error, value } = call() ?? {};
  if (error?.isBug) return false;
  if (place === "timer") leader.runAllDue();
  const copies = place === "error"
    ? [error?.data]
    : place === "result"
    ? [value, call()?.value]
    : place === "event"
    ? [leader.events.at(-1)]
    : [leader.call("read", input), ...place === "key" ? [value] : []];
  for (const copy of copies) assert.deepStrictEqual(copy, build());
  return true;
}

describe("a value that a handler stores", () => {
  const builds = [...PLAIN, ...EXOTIC, ...GENERATED];

  for (const place of [...PLACES, "error", "key"] as const) {
    it(`comes back strictly equal, or fails the command: ${place}`, () => {
      const leader = new Leader(defineVault(builds));
      for (const [at, build] of builds.entries()) {
        const isStored = checkRoundTrip(leader, [place, at], build);
        if (place === "key" || at >= PLAIN.length + EXOTIC.length) continue;
        assert.equal(isStored, at < PLAIN.length, `${at}: ${build}`);
      }
    });
  }

  it("comes back as a local value if it is from another realm", () => {
    const sources = [
      "({})",
      "[1]",
      "new Date(0)",
      "new Map()",
      "new Uint8Array(1)",
    ];
    const leader = new Leader(
      defineVault(sources.map((source) => () => runInNewContext(source))),
    );
    for (const place of [...PLACES, "error"] as const) {
      for (const [at, source] of sources.entries()) {
        assert(
          checkRoundTrip(leader, [place, at], () => runInThisContext(source)),
          `${place}: ${source}`,
        );
      }
    }
  });

  it("is equal on a follower, in its feed, in a retry and after a restart", () => {
    const newVault = defineVault([() => PLAIN.map((build) => build())]);
    const expected = PLAIN.map((build) => build());
    return withTrio(newVault, async ({ follower, trio, world }) => {
      const feed = follower.watch()[Symbol.asyncIterator]().next();
      for (const place of ["row", "event"] as const) {
        await world.value(follower.commands.store([place, 0]));
      }
      assert.deepStrictEqual((await world.value(feed)).value?.event, expected);
      const check = async (member: typeof follower) => {
        const options = { idempotencyKey: "k" };
        const result = member.commands.store(["result", 0], options);
        assert.deepStrictEqual(await world.value(result), expected);
        const row = await world.value(member.queries.row(0));
        assert.deepStrictEqual(row, expected);
      };
      await check(follower);
      for (const id of [1, 2, 3]) await check(await trio.restart(id, newVault));
    });
  });

  it("is equal after a snapshot", async () => {
    const newVault = defineVault(PLAIN);
    const leader = new Leader(newVault);
    for (const at of PLAIN.keys()) leader.call("store", ["row", at]);
    await leader.restart(newVault);
    for (const [at, build] of PLAIN.entries()) {
      assert.deepStrictEqual(leader.ask("row", at), build());
    }
  });

  it("is refused with its path and a remedy", () => {
    const cases: [Place, Build, ...string[]][] = [
      [
        "field",
        () => ({ a: new (class Digest extends Uint8Array {})(1) }),
        "a is",
        "Digest",
        "new Uint8Array",
      ],
      ["row", () => [/a/.exec("a")], "0 is", "Array with extra properties"],
      ["key", () => [-0, "a"], "-0", "0 - n"],
    ];
    for (const [place, build, ...facts] of cases) {
      const leader = new Leader(defineVault([build]));
      leader.execute({ name: "store", input: [place, 0] });
      assertMentions(leader.apply()[0]?.error?.message ?? "", ...facts);
    }
  });
});
