/** No call sees what another has done to a value that a schema has produced. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import { defineMachine, field, HandlerError, Table } from "../../../mod.ts";
import type { Schema } from "../../../src/contracts/state_machine.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { sleep } from "../../support/waiting.ts";

interface Input {
  team: { members: string[] };
}

const empty = () => ({}) as Input;

const TEAM = z.object({ members: z.array(z.string()) });

/** Each puts `team` into an input that has none. */
const SCHEMAS: Record<string, (team: Input["team"]) => Schema<Input>> = {
  "a default": (team) => z.object({ team: TEAM.default(team) }),
  "a prefault": (team) =>
    z.object({ team: z.custom<Input["team"]>().prefault(team) }),
  "a catch value": (team) => z.object({ team: TEAM.catch(team) }),
  "a transform": (team) => z.unknown().transform(() => ({ team })),
  "a Standard Schema": (team) => ({
    "~standard": {
      version: 1,
      vendor: "test",
      validate: () => ({ value: { team } }),
    },
  }),
  "a parser that completes its argument": (team) => ({
    parse: (input) => Object.assign(input as object, { team }),
  }),
};

function join({ team }: Input, name: string): string[] {
  team.members.push(name);
  return team.members;
}

function define(input: Schema<Input>, seen: string[]) {
  const see = (given: Input, name: string) => {
    seen.push(`${join(given, name)}`);
    return given.team.members;
  };
  return defineMachine({
    state: { rows: new Table({ key: z.int(), row: TEAM }) },
    event: input,
    tasks: { task: { input, report: "report" } },
    commands: {
      create: {
        input,
        run({ rows }, given, { id }) {
          const members = see(given, "create");
          rows.set(id, given.team);
          return members;
        },
      },
      fail: {
        input,
        run(_, given) {
          see(given, "fail");
          throw new HandlerError("refused");
        },
      },
      timer: { input, run: (_, given) => void see(given, "timer") },
      report: { input, run: (_, given) => void see(given, "report") },
      start: {
        run(_state, _input, ctx) {
          ctx.after(0, "timer", empty());
          ctx.after(0, "task", empty());
          ctx.emit(empty());
        },
      },
    },
    queries: {
      read: { input, run: (_, given) => see(given, "read") },
      rows: ({ rows }) => [...rows.values()],
    },
  });
}

async function first<T>(items: AsyncIterable<T>): Promise<T> {
  for await (const item of items) return item;
  throw new Error("Found no item");
}

for (const [source, createSchema] of Object.entries(SCHEMAS)) {
  describe(`A value from ${source}`, () => {
    it("is shared by no calls, of whatever kind", () =>
      withVirtualTime(async () => {
        const team = { members: [] };
        const seen: string[] = [];
        const newMachine = define(createSchema(team), seen);
        await using cluster = await startTestCluster(newMachine, { size: 1 });
        const member = await cluster.leader();
        member.work({
          task(given) {
            seen.push(`${join(given, "task")}`);
            return empty();
          },
        });
        const app = rpcApp(member, {
          expose: ["create", "fail", "read"],
          authorize({ input }) {
            seen.push(`${join(input as Input, "authorize")}`);
            return "ada";
          },
        });
        const client = connect<typeof newMachine>(["http://a"], {
          fetch: async (url, init) => await app.request(url, init),
        });
        for (const { commands, live, queries } of [member, client]) {
          await commands.create(empty());
          await assertRejects(() => commands.fail(empty()), HandlerError);
          await Promise.all([1, 2, 3].map(() => commands.create(empty())));
          await commands.create(empty(), { idempotencyKey: `${seen.length}` });
          await queries.read(empty());
          assertEquals(await first(live.read(empty())), ["read"]);
          const watching = first(member.watch());
          await member.commands.start();
          join((await watching).event, "watch");
          await sleep(1_000);
        }
        assertEquals(
          [...new Set(seen)].sort(),
          ["authorize", "create", "fail", "read", "report", "task", "timer"],
        );
        assertEquals(
          await member.queries.rows(),
          Array(10).fill({ members: ["create"] }),
        );
        assertEquals(team.members, []);
      }));

    it("does not reach a machine class", () =>
      withVirtualTime(async () => {
        const command = createSchema({ members: [] });
        await using cluster = await startTestCluster(() => ({
          command,
          apply: (entries: readonly { command: Input }[]) =>
            entries.map(({ command }) => join(command, "apply").length),
          query: () => null,
          snapshot: () => [],
          restore() {},
        }), { size: 1 });
        const member = await cluster.leader();
        for (const _ of [1, 2]) {
          assertEquals((await member.propose(empty())).result, 1);
        }
      }));
  });
}

describe("A default", () => {
  it("reaches no row, and an initial value is not shared", () =>
    withVirtualTime(async () => {
      const team: Input["team"] = { members: [] };
      const schema = z.object({ team: TEAM.default(team) });
      const newMachine = defineMachine({
        state: {
          own: field(schema, { team }),
          rows: new Table({ key: z.int(), row: schema }),
        },
        commands: {
          insert: { run: ({ rows }) => void rows.set(1, {} as Input) },
          clear: { run: (state) => void (state.own = {} as Input) },
          fail: {
            run({ own }) {
              throw new HandlerError("refused", `${join(own, "fail")}`);
            },
          },
        },
        queries: {},
      });
      await using cluster = await startTestCluster(newMachine, { size: 1 });
      const { clear, fail, insert } = (await cluster.leader()).commands;
      for (const call of [insert, clear]) {
        await assertRejects(() => call(), Error, "would change team");
      }
      for (const _ of [1, 2]) {
        const { message } = await assertRejects(() => fail(), HandlerError);
        assertEquals(message, "fail");
      }
    }));
});

describe("A transform", () => {
  it("runs once, and its instance reaches the handler", () =>
    withVirtualTime(async () => {
      class Money {
        readonly #cents: number;
        constructor(cents: number) {
          this.#cents = cents;
        }
        get cents() {
          return this.#cents;
        }
      }
      const created: Money[] = [];
      const price = z.int().transform((cents) =>
        created[created.length] = new Money(cents)
      );
      const newMachine = defineMachine({
        state: {},
        commands: {
          pay: {
            input: z.object({ price }),
            run(_, { price }) {
              assert(price === created[0]);
              return price.cents;
            },
          },
        },
        queries: {},
      });
      await using cluster = await startTestCluster(newMachine, { size: 1 });
      const { pay } = (await cluster.leader()).commands;
      assertEquals([await pay({ price: 5 }), created.length], [5, 1]);
    }));
});
