import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  assertCode,
  Leader,
} from "../../../../support/machines/define/support.ts";
import { assertMentions, type Fact } from "../../../../support/messages.ts";

const run = () => {};
const asynchronous = async () => {};
const VALID = { state: { jobs: new Table(), done: 0 }, commands: {} };

/** Invalid parts of a definition, and what each error must mention. */
const MISTAKES: Record<string, [parts: object, ...Fact[]]> = {
  "no state": [{ state: undefined }, "state is missing"],
  "a state that is not an object": [{ state: 0 }, "state", "an object"],
  "a table as its whole state": [{ state: new Table() }, "state", "an object"],
  "a class instance in a field": [{ state: { a: /x/ } }, "state.a", "RegExp"],
  "a table inside a field": [
    { state: { a: { b: new Table() } } },
    "state.a",
    "Table",
  ],
  "a reserved name": [{ commands: { $fire: { run } } }, "$fire"],
  "a long name": [{ state: { ["x".repeat(201)]: 0 } }, 200],
  "a function as a command": [
    { commands: { add: run } },
    "commands.add",
    "{ input, run }",
  ],
  "a misspelled option of a command": [
    { commands: { add: { run, schema: {} } } },
    "commands.add.schema",
    "input",
  ],
  "an input that is no schema": [
    { commands: { add: { run, input: Number } } },
    "commands.add.input",
    "Standard Schema",
  ],
  "an async command": [
    { commands: { add: { run: asynchronous } } },
    "commands.add.run",
    "synchronous",
  ],
  "an async query": [
    { queries: { all: asynchronous } },
    "queries.all",
    "synchronous",
  ],
  "an async migration": [
    { version: 2, migrations: { 2: { jobs: asynchronous } } },
    "synchronous",
  ],
  "the version 0": [{ version: 0 }, "version", 0],
  "a migration without a version": [{ migrations: { 2: {} } }, "migrations[2]"],
  "a migration to version 1": [{ migrations: { 1: {} } }, "migrations[1]"],
  "a gap in its migrations": [
    { version: 4, migrations: { 2: {}, 4: {} } },
    "migrations[2]",
    "gaps",
  ],
  "a row migration for a field": [
    { version: 2, migrations: { 2: { done: run } } },
    "migrations[2].done",
    "$fields",
  ],
  "the methods of a StateMachine": [
    {
      state: undefined,
      commands: undefined,
      command: { parse: run },
      initial: run,
      apply: run,
      query: run,
    },
    "state",
    "commands",
    "StateMachine",
  ],
};

describe("defineMachine", () => {
  for (const [name, [parts, ...facts]] of Object.entries(MISTAKES)) {
    it(`refuses a definition with ${name}`, () => {
      const error = assertThrows(
        () => defineMachine({ ...VALID, ...parts }),
        Error,
      );
      assertMentions(`${error}`, /^(Type|Range)Error: Cannot/, ...facts);
    });
  }

  it("refuses a table with initial rows", () => {
    // @ts-expect-error: unlike a Map, a table takes no entries
    assertThrows(() => new Table([[1, "a"]]), TypeError, "in a command");
  });

  it("creates machines that share no state", () => {
    const newList = defineMachine({
      state: { list: [] as number[] },
      commands: { push: { run: (state) => state.list.push(1) } },
    });
    assertEquals(new Leader(newList).call("push"), 1);
    assertEquals(new Leader(newList).call("push"), 1);
  });

  it("treats names from Object.prototype like any others", () => {
    const leader = new Leader(defineMachine({
      state: { valueOf: 1, length: new Table<string, number>() },
      commands: {
        name: { run: (state) => state.length.set("__proto__", state.valueOf) },
      },
      queries: { all: (state) => [...state.length] },
    }));
    leader.call("name");
    assertEquals(leader.ask("all"), [["__proto__", 1]]);
    assertCode(assertThrows(() => leader.call("toString")), "unknownCommand");
  });
});
