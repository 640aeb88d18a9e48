import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../mod.ts";
import { machineCases } from "../../src/testing/mod.ts";

/**
 * A machine with bank accounts by name. `apply` changes the state that it gets.
 */
const newBank = defineMachine({
  command: z.object({ name: z.string(), add: z.int() }),
  initial: { accounts: {} as Record<string, number>, count: 0 },
  apply(state, { name, add }) {
    const total = (state.accounts[name] ?? 0) + add;
    if (total < 0) return "refused";
    state.accounts[name] = total;
    state.count++;
    return total;
  },
  query: (state, name: string) => state.accounts[name] ?? null,
});

/** A machine whose state is a number. `apply` has to return the new state. */
const newCounter = defineMachine({
  command: z.int(),
  initial: 0,
  apply: (total, add) => ({ state: total + add, result: add }),
  query: (total) => total,
});

function at<C>(index: number, command: C) {
  return { index, term: 1, command };
}

async function snapshotOf(machine: {
  snapshot(): { chunks(): AsyncIterable<Uint8Array> };
}): Promise<Uint8Array> {
  const parts: number[] = [];
  for await (const chunk of machine.snapshot().chunks()) parts.push(...chunk);
  return new Uint8Array(parts);
}

describe("defineMachine()", () => {
  const cases = machineCases({
    create: newBank,
    commands: [
      { name: "ann", add: 5 },
      { name: "bob", add: 7 },
      { name: "ann", add: -6 },
      { name: "ann", add: 1 },
    ],
    queries: ["ann", "bob"],
  });
  for (const { name, run } of cases) {
    it(
      `makes machines that fulfil the contract of a state machine: ${name}`,
      run,
    );
  }

  it("replaces the state if apply returns { state, result }", async () => {
    const counter = newCounter();
    assertEquals(await counter.apply([at(1, 2), at(2, 3)]), [2, 3]);
    assertEquals(await counter.query(), 5);
  });

  it("keeps the state if apply returns a record with a text in the field state", async () => {
    const newJobs = defineMachine({
      command: z.string(),
      initial: { jobs: new Map<string, { state: string; result: null }>() },
      apply({ jobs }, id) {
        const job = { state: "waiting", result: null };
        jobs.set(id, job);
        return job;
      },
      query: ({ jobs }) => jobs.size,
    });
    const jobs = newJobs();
    const waiting = { state: "waiting", result: null };
    assertEquals(await jobs.apply([at(1, "a"), at(2, "b")]), [
      waiting,
      waiting,
    ]);
    assertEquals(await jobs.query(), 2);
  });

  it("keeps the state if apply returns a record with null in the field state", async () => {
    const newJobs = defineMachine({
      command: z.string(),
      initial: { ids: [] as string[] },
      apply({ ids }, id) {
        ids.push(id);
        return { state: null, result: id };
      },
      query: ({ ids }) => ids.length,
    });
    const jobs = newJobs();
    await jobs.apply([at(1, "a"), at(2, "b")]);
    assertEquals(await jobs.query(), 2);
  });

  it("gives every machine its own copy of the initial state", async () => {
    const [one, two] = [newBank(), newBank()];
    await one.apply([at(1, { name: "ann", add: 1 })]);
    assertEquals([await one.query("ann"), await two.query("ann")], [1, null]);
    const newSeats = defineMachine({
      command: z.int(),
      initial: { taken: new Uint8Array(3) },
      apply: ({ taken }, seat) => taken.fill(1, seat, seat + 1),
      query: ({ taken }) => taken,
    });
    const [left, right] = [newSeats(), newSeats()];
    await left.apply([at(1, 2)]);
    assertEquals(await left.query(), new Uint8Array([0, 0, 1]));
    assertEquals(await right.query(), new Uint8Array(3));
  });

  it("writes snapshots of version 1: a CBOR array with the state", async () => {
    const counter = newCounter();
    await counter.apply([at(1, 3)]);
    assertEquals(await snapshotOf(counter), new Uint8Array([0x82, 1, 3]));
  });

  it("refuses to restore a snapshot of a later version or of another machine", async () => {
    const cases = [
      [
        [0x82, 2, 3],
        "format 2, expected 1",
      ],
      [[0x82, 0, 3], "another machine wrote it"],
      [[3], "another machine wrote it"],
    ] as const;
    for (const [bytes, message] of cases) {
      const chunks = new Blob([new Uint8Array(bytes)]).stream();
      await assertRejects(() => newCounter().restore(chunks), Error, message);
    }
  });

  it("refuses a state that is not plain data, and reports the path of the wrong value", () => {
    const define = () =>
      defineMachine({
        command: z.int(),
        initial: { users: { byName: new WeakMap() } },
        apply: () => null,
        query: () => null,
      });
    assertThrows(
      define,
      TypeError,
      "state.users.byName is an instance of WeakMap",
    );
  });

  it("refuses objects that a snapshot would restore differently", () => {
    const values = {
      "an object without a prototype": Object.create(null),
      "an instance of Buffer": Buffer.from("a"),
      "an array with named fields": "a1".match(/(?<letter>[a-z])(?<digit>\d)/),
    };
    for (const [what, initial] of Object.entries(values)) {
      const define = () =>
        defineMachine({
          command: z.int(),
          initial: { value: initial },
          apply: () => null,
          query: () => null,
        });
      assertThrows(define, TypeError, `state.value is ${what}`);
    }
  });

  it("refuses a Map or Set that contains itself", () => {
    const users = new Map<string, unknown>();
    users.set("all", { users });
    const define = () =>
      defineMachine({
        command: z.int(),
        initial: { users },
        apply: () => null,
        query: () => null,
      });
    assertThrows(
      define,
      TypeError,
      "state.users.all.users is a Map",
    );
  });

  it("stores a Map and a Set, with any keys", async () => {
    const define = defineMachine({
      command: z.string(),
      initial: { stock: new Map<string, { n: number }>(), seen: new Set() },
      apply({ seen, stock }, item) {
        seen.add(item);
        const entry = stock.get(item) ?? { n: 0 };
        stock.set(item, { n: entry.n + 1 });
        return entry.n + 1;
      },
      query: (state) => state,
    });
    const machine = define();
    const items = ["__proto__", "constructor", "apple", "__proto__"];
    const results = await machine.apply(
      items.map((item, i) => at(i + 1, item)),
    );
    assertEquals(results, [1, 1, 1, 2]);
    const copy = define();
    await copy.restore(machine.snapshot().chunks());
    const state = await machine.query();
    assertEquals(state.stock.get("__proto__"), { n: 2 });
    assertEquals(await copy.query(), state);
  });

  it("requires that apply returns { state, result } if the state is a number", () => {
    const machine = defineMachine({
      command: z.int(),
      initial: 0,
      // @ts-expect-error The compiler refuses this, but JavaScript allows it.
      apply: (total, add) => total + add,
      query: (total) => total,
    })();
    assertThrows(
      () => machine.apply([at(1, 1)]),
      TypeError,
      "{ state, result }",
    );
  });

  it("gives callers copies of the state", async () => {
    const machine = defineMachine({
      command: z.string(),
      initial: { items: [] as string[] },
      apply(state, item) {
        state.items.push(item);
        return state.items;
      },
      query: (state) => state.items,
    })();
    const [first] = await machine.apply([at(1, "b")]);
    first?.push("x");
    await machine.apply([at(2, "a")]);
    (await machine.query()).sort();
    assertEquals(await machine.query(), ["b", "a"]);
  });

  it("restores two references to the same object as one shared object", async () => {
    const newJobs = defineMachine({
      command: z.enum(["add", "finish"]),
      initial: { last: { done: true }, all: [] as { done: boolean }[] },
      apply(state, command) {
        if (command === "add") state.all.push(state.last = { done: false });
        else state.last.done = true;
        return state.all.filter((job) => !job.done).length;
      },
      query: (state) => state,
    });
    const machine = newJobs();
    await machine.apply([at(1, "add"), at(2, "add")]);
    const copy = newJobs();
    await copy.restore(machine.snapshot().chunks());
    assertEquals(await copy.query(), await machine.query());
    assertEquals(await copy.apply([at(3, "finish")]), [1]);
  });

  it("restores two references to the same bytes as one byte array", async () => {
    const newSeats = defineMachine({
      command: z.enum(["share", "take"]),
      initial: { seats: new Uint8Array(1), copies: [] as Uint8Array[] },
      apply({ copies, seats }, command) {
        if (command === "share") copies.push(seats);
        else seats[0] = 1;
        return copies.map(([first]) => first);
      },
      query: (state) => state,
    });
    const machine = newSeats();
    await machine.apply([at(1, "share")]);
    const copy = newSeats();
    await copy.restore(machine.snapshot().chunks());
    assertEquals(await copy.apply([at(2, "take")]), [[1]]);
  });

  it("stores any text, even with an unpaired surrogate", async () => {
    const newTitle = defineMachine({
      command: z.string(),
      initial: { titles: [] as string[] },
      apply: (state, text) => state.titles.push(text.slice(0, 3)),
      query: (state) => state.titles,
    });
    const machine = newTitle();
    await machine.apply([at(1, "ab\u{1f600}"), at(2, "\ufeffbom")]);
    const copy = newTitle();
    await copy.restore(machine.snapshot().chunks());
    assertEquals(await copy.query(), ["ab\ud83d", "\ufeffbo"]);
  });

  it("refuses a definition that would fail at the first call", () => {
    const valid = { command: z.int(), initial: {}, apply() {}, query() {} };
    const mistakes = [
      [{ async apply() {} }, "apply is async"],
      [{ async query() {} }, "query is async"],
      [{ initial: undefined }, "initial is missing"],
    ] as const;
    for (const [mistake, fact] of mistakes) {
      const define = () =>
        Reflect.apply(defineMachine, undefined, [{ ...valid, ...mistake }]);
      assertThrows(define, TypeError, fact);
    }
  });

  it("refuses an apply or a query that returns a promise", () => {
    const machine = defineMachine({
      command: z.int(),
      initial: 0,
      // @ts-expect-error The compiler refuses this, but JavaScript allows it.
      apply: () => Promise.resolve(1),
      query: () => Promise.resolve(1),
    })();
    assertThrows(() => machine.apply([at(1, 1)]), TypeError, "a promise");
    assertThrows(() => machine.query(), TypeError, "a promise");
  });
});
