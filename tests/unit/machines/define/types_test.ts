/**
 * The type checker runs most of these tests. A function that no test calls
 * contains code that must not compile.
 *
 * @module
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as z from "zod";
import { formatCursor } from "../../../../src/codec/cursor.ts";
import {
  type DefinedMachine,
  defineMachine,
  type GroupOf,
  type RaftHost,
  Table,
} from "../../../../mod.ts";
import { startMember } from "../../../../src/member/mod.ts";
import { Journal } from "../../../support/host/machines.ts";
import { present } from "../../../support/present.ts";
import {
  assertCode,
  withTrio,
} from "../../../support/machines/define/support.ts";

type IsSame<One, Other> = (<T>() => T extends One ? 1 : 2) extends
  <T>() => T extends Other ? 1 : 2 ? true
  : false;

/** `typeOf(value).is<T>(true)` compiles only if the value has exactly type `T`. */
function typeOf<Found>(
  _value: Found,
): { is<Expected>(isSame: IsSame<Found, Expected>): void } {
  return { is() {} };
}

/** A hand-written Standard Schema that maps a string to its length. */
const LENGTH: {
  readonly "~standard": {
    readonly version: 1;
    readonly vendor: string;
    readonly types?: { readonly input: string; readonly output: number };
    validate(
      input: unknown,
    ): { value: number } | { issues: { message: string }[] };
  };
} = {
  "~standard": {
    version: 1,
    vendor: "tests",
    validate: (input) =>
      typeof input === "string"
        ? { value: input.length }
        : { issues: [{ message: "not a text" }] },
  },
};

const FLAG = {
  parse(input: unknown): boolean {
    if (typeof input === "boolean") return input;
    throw new TypeError("not a flag");
  },
};

interface Job {
  body: string;
  tags: string[];
}

const newQueue = defineMachine({
  state: {
    jobs: new Table<number, Job>(),
    byOwner: new Table<[owner: string, id: number], true>(),
    done: 0,
    names: [] as string[],
  },
  event: z.object({ type: z.enum(["added", "done"]), id: z.int() }),
  commands: {
    add: {
      input: z.object({ body: z.string().default("empty") }),
      run(state, input, ctx) {
        typeOf(input).is<{ body: string }>(true);
        state.jobs.set(ctx.id, { ...input, tags: [] });
        ctx.emit({ type: "added", id: ctx.id });
        return ctx.id;
      },
    },
    claim: { run: (state) => state.jobs.first()?.[1] ?? null },
    ack: {
      input: z.int(),
      run(state, id) {
        if (!state.jobs.delete(id)) return "lost";
        return "ok";
      },
    },
    measure: { input: LENGTH, run: (_, length) => ({ length }) },
    flip: { input: FLAG, run: (_, flag) => !flag },
    reset: {
      run(state) {
        state.done = 0;
      },
    },
  },
  queries: {
    job: (state, id: number) => state.jobs.get(id),
    size: (state) => state.jobs.size,
    plus: (state, more: number = 3) => state.done + more,
    cursor: (_state, _input, at) => at.cursor,
    measure: { input: LENGTH, run: (_, length) => [length] },
  },
});

describe("the calls of a defined machine", () => {
  it("have individually typed inputs and results", () =>
    withTrio(newQueue, async ({ follower, world }) => {
      const { commands, queries } = follower;
      const results = await world.value((async () =>
        [
          await commands.add({}) > 0,
          await commands.claim(),
          await commands.ack(0),
          await commands.reset(),
          await queries.job(0),
          await queries.size(),
          await queries.plus(),
        ] as const)());
      typeOf(results).is<
        readonly [
          boolean,
          Job | null,
          "ok" | "lost",
          void,
          Readonly<Job> | undefined,
          number,
          number,
        ]
      >(true);
      const job = { body: "empty", tags: [] };
      assertEquals(results, [true, job, "lost", undefined, undefined, 1, 3]);
      const feed = follower.watch({ after: formatCursor(null, 0) });
      for await (const { event } of feed) {
        typeOf(event).is<{ type: "added" | "done"; id: number }>(true);
        assertEquals(event.type, "added");
        break;
      }
    }));

  it("take any Standard Schema, and any object with parse", () =>
    withTrio(newQueue, async ({ follower: { commands, queries }, world }) => {
      const results = await world.value(Promise.all([
        commands.measure("abc"),
        queries.measure("ab"),
        commands.flip(true),
      ]));
      typeOf(results).is<[{ length: number }, number[], boolean]>(true);
      assertEquals(results, [{ length: 3 }, [2], false]);
      // @ts-expect-error: the caller passes the schema's input, not its output
      const notText = await world.error(commands.measure(3));
      assertCode(notText, "invalidCommand", "not a text");
      // @ts-expect-error: not a boolean
      const notFlag = await world.error(commands.flip("yes"));
      assertCode(notFlag, "invalidCommand", "not a flag");
    }));
});

export const newCounter: () => DefinedMachine<
  { add(amount: number): number },
  { total(): number }
> = defineMachine({
  state: { total: 0 },
  commands: {
    add: { input: z.int(), run: (state, n) => state.total += n },
    unlisted: { input: z.string(), run: (_, text) => text },
  },
  queries: { total: (state) => state.total },
});

type None = Record<never, never>;

function _writtenOut(): void {
  type Event = { type: string; id: number };
  type Some<Commands, Queries = None> = () => DefinedMachine<
    Commands,
    Queries,
    Event
  >;
  const _some: Some<{ reset(): void }, { size(): number }> = newQueue;
  // @ts-expect-error: no such command
  const _name: Some<{ size(): number }> = newQueue;
  // @ts-expect-error: the input is missing
  const _noInput: Some<{ ack(): string }> = newQueue;
  // @ts-expect-error: wrong input
  const _input: Some<{ ack(id: string): string }> = newQueue;
  // @ts-expect-error: wrong result
  const _result: Some<{ claim(): Job }> = newQueue;
  // @ts-expect-error: wrong answer
  const _answer: Some<None, { size(): string }> = newQueue;
  // @ts-expect-error: wrong event
  const _event: () => DefinedMachine<None, None, string> = newQueue;
}

function _calls(
  { commands, queries }: GroupOf<typeof newQueue>,
  counter: GroupOf<typeof newCounter>,
): void {
  typeOf(commands.add({})).is<Promise<number>>(true);
  typeOf(queries.cursor()).is<Promise<string>>(true);
  typeOf(counter.commands.add(1)).is<Promise<number>>(true);
  commands.claim(undefined, { timeoutMs: 1 });
  queries.size(undefined, { consistency: "stale" });
  // @ts-expect-error: no such command
  commands.size();
  // @ts-expect-error: the written-out type leaves it out
  counter.commands.unlisted("text");
  // @ts-expect-error: no such query
  queries.claim();
  // @ts-expect-error: the input is missing
  commands.ack();
  // @ts-expect-error: wrong input
  commands.add({ body: 1 });
  // @ts-expect-error: wrong input
  queries.job("1");
  // @ts-expect-error: wrong input
  counter.commands.add("1");
  // @ts-expect-error: options in place of the input
  commands.claim({ timeoutMs: 1 });
  // @ts-expect-error: options in place of the input
  queries.size({ consistency: "stale" });
  // @ts-expect-error: an option of queries
  commands.ack(1, { consistency: "stale" });
}

function _handlers(): void {
  defineMachine({
    state: { rows: new Table<[string, number], Job>(), names: [""], done: 0 },
    event: z.literal("done"),
    commands: {
      measure: { input: LENGTH, run() {} },
      all: {
        run({ rows }, _, ctx) {
          typeOf(rows.last()).is<[[string, number], Job] | undefined>(true);
          rows.count({ prefix: ["a"], from: ["a", 1] });
          ctx.after(1, "all");
          ctx.after(1, "measure", "text");
          // @ts-expect-error: wrong key
          rows.get(["a"]);
          // @ts-expect-error: wrong prefix
          rows.count({ prefix: [1] });
          // @ts-expect-error: wrong row
          rows.set(["a", 1], { body: "" });
          // @ts-expect-error: wrong event
          ctx.emit("added");
          // @ts-expect-error: no such command
          ctx.after(1, "other");
          // @ts-expect-error: the input is missing
          ctx.after(1, "measure");
          // @ts-expect-error: a timer takes the schema's input, not its output
          ctx.after(1, "measure", 4);
        },
      },
    },
    queries: {
      write(state) {
        // @ts-expect-error: a write in a query
        state.done++;
        // @ts-expect-error: a write in a query
        state.names.push("a");
        // @ts-expect-error: a write in a query
        state.rows.clear();
        // @ts-expect-error: a write in a query
        present(state.rows.get(["a", 1])).body = "";
      },
    },
  });
  defineMachine({
    state: {},
    // @ts-expect-error: the machine has no events
    commands: { emit: { run: (_state, _input, ctx) => ctx.emit(1) } },
  });
  // @ts-expect-error: an async command
  defineMachine({ state: {}, commands: { wait: { async run() {} } } });
  // @ts-expect-error: an async query
  defineMachine({ state: {}, commands: {}, queries: { async wait() {} } });
}

/** Those of the properties for named calls that a member's type has. */
function namedCallsOf<Member>(
  _member: Member,
): keyof Member & ("commands" | "queries" | "live" | "work") {
  throw new Error("Only the type checker calls this function");
}

export async function onlyDefinedMachinesOfferNamedCalls(
  host: RaftHost,
  ofClass: GroupOf<() => Journal>,
): Promise<void> {
  const ofJournal = { machine: new Journal() };
  const members = [
    ofClass,
    await startMember(ofJournal),
    await host.startGroup({ group: 1, ...ofJournal }),
  ];
  typeOf(members.map((member) => [namedCallsOf(member)])).is<never[][]>(true);
  // @ts-expect-error A class has no named commands.
  void members[0]?.commands;

  const machine = defineMachine({
    state: {},
    commands: { one: { run: () => 1 } },
  })();
  typeOf(namedCallsOf(await startMember({ machine })))
    .is<"commands" | "queries" | "live" | "work">(true);
}
