/** A call fails through a client as it does on a member, but reveals no data. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import { defineMachine, field, HandlerError, Table } from "../../../mod.ts";
import { decodeOwnCbor } from "../../../src/codec/cbor.ts";
import { createDurableClient } from "../../../src/durable_object/durable_client.ts";
import { serveCall } from "../../../src/durable_object/encoding.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { SystemClock } from "../../../src/util/clock.ts";
import { scaled } from "../../support/effort.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { assertMentions } from "../../support/messages.ts";
import { Random } from "../../support/random.ts";

/** Every stored key and value contains this, also the numbers. */
const SECRET = "271828";

// The handlers break the types on purpose.
// deno-lint-ignore no-explicit-any
type Loose = any;
type Mistake = (state: Loose, stored: Loose, ctx: Loose) => unknown;

/** Mistakes whose message is the same for every caller. */
const PLAIN: Record<string, Mistake> = {
  longKey: ({ rows }, { text }) => rows.get(text.repeat(400)),
  bigintKey: ({ rows }, { count }) => rows.get(BigInt(count)),
  symbolKey: ({ rows }, { text }) => rows.get(Symbol(text)),
  negativeZero: ({ rows }, { text }) => rows.set(-0, { text }),
  boundType: ({ rows }, { count }) => rows.count({ from: count }),
  mixedBounds: ({ rows }, { text }) => rows.count({ prefix: [text], to: text }),
  cursor: ({ rows }, { text }) => rows.index("byText").page({ after: text }),
  emptyPage: ({ rows }) => rows.page({ limit: 0 }),
  openDelete: ({ rows }) => rows.deleteRange({}),
  unknownIndex: ({ rows }) => rows.index("byAge"),
  indexArity: ({ rows }, { text }) => rows.index("byText").get(text, text),
  indexBound: ({ rows }, { text }) => rows.index("byText").count({ to: text }),
  indexValue: ({ rows }, { count }) => rows.index("byText").get(BigInt(count)),
  duplicate: ({ rows }, row) => rows.set("other", row),
  replacedTable: (state) => state.rows = [],
  promise: () => Promise.resolve(),
  endless({ rows }, { text }) {
    for (;;) rows.count({ prefix: text });
  },
  refusal(_, { text }) {
    throw new HandlerError(7, "no".repeat(1_000), [text.length, undefined]);
  },
};
const PLAIN_IN_COMMAND: Record<string, Mistake> = {
  textDelay: (_, { text }, ctx) => ctx.after(text, "bare"),
  longDelay: (_, { count }, ctx) => ctx.after(count * 1e15, "bare"),
  timerId: (_, { count }, ctx) => ctx.cancel(count),
};

/** Mistakes whose message quotes data on a member. */
const QUOTING: Record<string, Mistake> = {
  option: ({ rows }, { text }) => rows.count({ [text]: 1 }),
  limit: ({ rows }, { count }) => rows.count({ limit: -count }),
  result: (_, { text }) => ({ [text]: Symbol() }),
  errorData(_, { text }) {
    throw new HandlerError("no", "no", { [text]: Symbol() });
  },
};
const QUOTING_IN_COMMAND: Record<string, Mistake> = {
  row: ({ rows }, { text }) => rows.set(text, { text: 1 }),
  notPlain: ({ rows }, { text }) => rows.set(text, { text: Symbol() }),
  field: (state, { text }) => state.totals[text] = text,
  event: (_, { text }, ctx) => ctx.emit({ [text]: text }),
  timerName: (_, { text }, ctx) => ctx.after(1, text),
  timerInput: (_, { text }, ctx) => ctx.after(1, "put", { [text]: text }),
};

/** The application's own exceptions, which may look like Balsa's. */
const OWN: Record<string, Mistake> = {
  imitation(_, { text }) {
    const error = new RangeError(`Cannot use the key: ${text}`);
    throw Object.assign(error, { code: text, publicMessage: text });
  },
  wrapped({ rows }, { text }) {
    try {
      rows.get(null);
    } catch (cause) {
      throw new TypeError(text, { cause });
    }
  },
  text(_, { text }) {
    throw text;
  },
};

const MISTAKES = {
  ...PLAIN,
  ...PLAIN_IN_COMMAND,
  ...QUOTING,
  ...QUOTING_IN_COMMAND,
  ...OWN,
};
const NUMBERS = z.record(z.string(), z.number());
const handlers = {
  err: {
    input: z.string(),
    run: (state: Loose, name: string, ctx: Loose) =>
      MISTAKES[name]?.(state, [...state.rows.values()][0], ctx),
  },
  put: { input: NUMBERS, run() {} },
  bare: { run() {} },
};

const newMachine = defineMachine({
  state: {
    totals: field(NUMBERS, {}),
    rows: new Table({
      key: z.string(),
      row: z.object({ text: z.string(), count: z.number() }),
      indexes: { byText: { on: ["text"], unique: true } },
    }),
  },
  event: NUMBERS,
  commands: {
    ...handlers,
    reset: {
      input: z.string(),
      run({ rows }, text) {
        rows.clear();
        rows.set(text, { text, count: Number(SECRET) });
      },
    },
  },
  queries: {
    errQuery: handlers.err,
    putQuery: handlers.put,
    bareQuery: handlers.bare as Loose,
  },
});

const COMMANDS = ["err", "put", "bare"];
const QUERIES = COMMANDS.map((name) => `${name}Query`);
const KINDS = ["commands", "queries", "live"] as const;

function pick(random: Random, items: Loose[]) {
  return items[random.below(items.length)];
}

async function start(random: Random) {
  const cluster = await startTestCluster(newMachine, { size: 1 });
  const member = cluster.member(1);
  const text = pick(random, ["", '"] ', "[", "\n\u2028"]) + SECRET +
    "x".repeat(random.below(50));
  await member.commands.reset(text);
  const readsInput = random.chance(0.5);
  const app = rpcApp(member, {
    expose: [...COMMANDS, ...QUERIES] as Loose,
    authorize: (call) => (readsInput && call.input, "anyone"),
  });
  const client = connect<typeof newMachine>("http://a", { fetch: app.request });
  const worker = createDurableClient({
    clock: new SystemClock(globalThis),
    timeoutMs: 10_000,
    addresses: ["a"],
    names: { commands: COMMANDS, queries: QUERIES },
    maxInputBytes: 1 << 20,
    send: (_, call) => serveCall(member, decodeOwnCbor(call) as Loose),
  });

  /** Makes a call that must fail, and returns the errors of member and client. */
  async function fail(kind: string, name: string, ...args: unknown[]) {
    const failOn = async (target: Loose) => {
      const error: Loose = await assertRejects(async () => {
        const method =
          target[kind][kind === "commands" ? name : `${name}Query`];
        const result = await method(...args);
        if (kind === "live") await result[Symbol.asyncIterator]().next();
      });
      const { constructor, code, outcome, issues, data, message } = error;
      return { constructor, code, outcome, issues, data, message };
    };
    const local = await failOn(member);
    // A Worker is server code, so nothing is kept from it.
    if (kind !== "live") assertEquals(await failOn(worker), local);
    return { local, remote: await failOn(client) };
  }
  return { cluster, fail };
}

function test(
  name: string,
  run: (fail: Loose, kind: string, random: Random) => Promise<void>,
) {
  it(name, () =>
    withVirtualTime(async () => {
      for (let seed = 1; seed <= scaled(4); seed++) {
        const random = new Random(seed);
        const { cluster, fail } = await start(random);
        try {
          for (const kind of KINDS) await run(fail, kind, random);
        } finally {
          await cluster.stop();
        }
      }
    }));
}

function namesFor(kind: string, anywhere: object, inCommand: object) {
  return Object.keys({ ...anywhere, ...kind === "commands" && inCommand });
}

describe("A client's error", () => {
  test(
    "equals a member's if Balsa refuses what a handler does",
    async (fail, kind) => {
      for (const name of namesFor(kind, PLAIN, PLAIN_IN_COMMAND)) {
        const { local, remote } = await fail(kind, "err", name);
        assertEquals(remote, local, name);
        assert(!JSON.stringify(remote).includes(SECRET), remote.message);
      }
    },
  );

  test(
    "equals a member's for an invalid input or option",
    async (fail, kind, random) => {
      const calls = [
        ["put", { ["k".repeat(random.below(2_000))]: "text", other: null }],
        ["put", { ["k".repeat(1_000)]: "text" }],
        ["put", pick(random, [1, [], undefined])],
        ["bare", pick(random, [0, null, { timeoutMs: 1 }])],
        ["put", {}, { signal: pick(random, [1, {}]) }],
        ["put", {}, null],
      ];
      if (kind !== "live") calls.push(["put", {}, { timeoutMs: -1 }]);
      if (kind === "queries") calls.push(["put", {}, { consistency: "any" }]);
      for (
        const idempotencyKey of kind === "commands" ? ["", 1, undefined] : []
      ) {
        calls.push(["put", {}, { idempotencyKey }]);
      }
      for (const call of calls) {
        const { local, remote } = await fail(kind, ...call);
        assertEquals(remote, local);
      }
    },
  );

  test(
    "keeps the class and code of a message that quotes data",
    async (fail, kind) => {
      for (const name of namesFor(kind, QUOTING, QUOTING_IN_COMMAND)) {
        const { local, remote } = await fail(kind, "err", name);
        assertMentions(local.message, SECRET);
        assertEquals({ ...remote, message: local.message }, local, name);
        assert(!remote.message.includes(SECRET), remote.message);
      }
    },
  );

  test("says nothing about an application's exception", async (fail, kind) => {
    for (const name of Object.keys(OWN)) {
      const { local, remote } = await fail(kind, "err", name);
      assertMentions(local.message, SECRET);
      const message = "The handler has failed. See the server's log";
      assertEquals(remote, { ...local, code: "internal", message });
    }
  });
});
