/** A `Buffer` goes wherever a `Uint8Array` does, and comes back as a plain copy. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import * as z from "zod";
import {
  defineMachine,
  field,
  type GroupOf,
  Table,
} from "../../../../../mod.ts";
import {
  Leader,
  withTrio,
} from "../../../../support/machines/define/support.ts";

const BYTES = z.instanceof(Uint8Array);
const BOX = z.object({ parts: z.array(BYTES) });
const SAMPLES = [
  new Uint8Array(),
  new Uint8Array(5_000).fill(7),
  ...await fc.sample(fc.uint8Array({ maxLength: 200, size: "max" }), {
    seed: 1,
    numRuns: 6,
  }),
];

const pool = Buffer.alloc(8_192);

/** Overwrites the last result. Its type is not a `Uint8Array<ArrayBuffer>`. */
function pooled(bytes: Uint8Array): Buffer {
  pool.fill(0xff).set(bytes, 3);
  return pool.subarray(3, 3 + bytes.length);
}

const newFiles = defineMachine({
  state: {
    files: new Table({ key: z.string(), row: BOX }),
    initial: field(BYTES, pooled(Uint8Array.of(1))),
    last: new Uint8Array() as Uint8Array,
  },
  event: BOX,
  commands: {
    put: {
      input: BOX,
      run(state, { parts: [bytes = new Uint8Array()] }, ctx) {
        const box = { parts: [pooled(bytes)] };
        state.last = pooled(bytes);
        state.files.set("row", box);
        ctx.emit(box);
        ctx.after(0, "ring", box);
        return box;
      },
    },
    ring: { input: BOX, run: ({ files }, box) => files.set("timer", box) },
  },
  queries: {
    all: ({ files, last }) => [...files.values(), { parts: [pooled(last)] }],
    initial: (state) => state.initial,
    print: { input: BYTES, run: (_, bytes) => `${bytes}` },
  },
});

describe("A Buffer", () => {
  it("reads the same on every member and after restarts, though it is reused", () =>
    withTrio(newFiles, async ({ follower, leader, trio, world }) => {
      const feed = follower.watch()[Symbol.asyncIterator]();
      let box = {};
      const check = async ({ queries }: typeof leader) => {
        assert.deepStrictEqual(await world.value(queries.all()), [
          box,
          box,
          box,
        ]);
        const initial = await world.value(queries.initial());
        assert.deepStrictEqual(initial, Uint8Array.of(1));
      };
      for (const [at, bytes] of SAMPLES.entries()) {
        box = { parts: [bytes] };
        const member = at % 2 === 0 ? leader : follower;
        const event = feed.next();
        const put = member.commands.put({ parts: [pooled(bytes)] });
        const printed = member.queries.print(pooled(bytes));
        pool.fill(0);
        const result = await world.value(put);
        pool.fill(0);
        assert.deepStrictEqual(result, box);
        assert.equal(await world.value(printed), `${bytes}`);
        assert.deepStrictEqual((await world.value(event)).value?.event, box);
        await world.advance(100);
        await check(leader);
        await check(follower);
      }
      for (const id of [1, 2, 3]) await check(await trio.restart(id, newFiles));
    }));

  it("may come from a migration", async () => {
    const state = { files: new Table({ key: z.int(), row: BYTES }) };
    const leader = new Leader(defineMachine({
      state: { files: new Table<number, string>() },
      commands: { add: { run: ({ files }) => files.set(1, "a") } },
    }));
    leader.call("add");
    await leader.restart(defineMachine({
      state,
      version: 2,
      migrations: { 2: { files: (text) => pooled(Buffer.from(text)) } },
      commands: { get: { run: ({ files }) => files.get(1) } },
    }));
    leader.runAllDue();
    assert.deepStrictEqual(leader.call("get"), Uint8Array.of(97));
  });

  it("is refused if the schema would refuse it once it is stored", () => {
    const leader = new Leader(defineMachine({
      state: { files: new Table({ key: z.int(), row: z.instanceof(Buffer) }) },
      commands: { add: { run: ({ files }) => files.set(1, Buffer.of(1)) } },
    }));
    assert.throws(() => leader.call("add"), /Invalid row.*Buffer/s);
  });
});

/** The types that accept a `Buffer` must also work with generic and recursive ones. */
export async function mustCompile<T>(
  start: <New extends () => unknown>(newMachine: New) => GroupOf<New>,
  value: T,
): Promise<{ value: T }> {
  const input = z.custom<{ value: T }>();
  const { commands } = start(defineMachine({
    state: { rows: new Table<number, { value: T }>() },
    commands: {
      put: { input, run: ({ rows }, row) => (rows.set(1, row), row) },
      json: { input: z.json(), run() {} },
      box: { input: BOX, run() {} },
    },
  }));
  await commands.json({ a: [1, { b: null }] });
  // @ts-expect-error Other binary data is no `Uint8Array`.
  await commands.box({ parts: [new Int8Array()] });
  return await commands.put({ value });
}
