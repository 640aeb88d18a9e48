/** Checks the code that runs in a Worker, with stubs for its objects. */
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, RaftError } from "../../../mod.ts";
import { decodeOwnCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { createDurableClient } from "../../../src/durable_object/durable_client.ts";
import { encodeFailure } from "../../../src/durable_object/encoding.ts";
import {
  durableGroup,
  durableWitness,
} from "../../../src/durable_object/mod.ts";
import { groupSettings } from "../../../src/durable_object/settings.ts";
import { withToken } from "../../../transports/websocket/token.ts";
import { bomb } from "../../support/bomb.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { padded, samples } from "../../support/spellings.ts";

const machine = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
});
const withTasks = defineMachine({
  state: { sent: 0 },
  tasks: { mail: { input: z.string(), report: "mailed" }, ping: {} },
  commands: { mailed: { input: z.int(), run: (state, n) => state.sent += n } },
  queries: { sent: (state) => state.sent },
});
const GROUP = { machine, members: ["weur", "enam", "wnam"] };
const secret = "s".repeat(32);
const WITNESS = { address: "wss://w.example/raft", role: "witness" } as const;
const SERVERS = ["wss://a.example/raft", "wss://b.example/raft"];

/** Each object responds with its name and its location hint. */
const env = {
  MEMBER: {
    idFromName: (name: string) => name,
    get: (name: string, options: object) => ({
      balsaWake: () => "ticket",
      fetch: () => Response.json({ name, ...options }),
    }),
  },
};
const upgrade = (url: string, own = secret) =>
  new Request(withToken(url, own), { headers: { upgrade: "websocket" } });

describe("durableGroup", () => {
  const mistakes: [string, object, string][] = [
    ["lease reads", { tuning: { leaseReads: true } }, "leaseReads"],
    ["a shared machine", { machine: machine() }, "its own machine"],
    ["an unknown region", { members: ["europe"] }, "weur"],
    ["a repeated name", { members: ["weur", "weur"] }, "weur-2"],
    [
      "a server that cannot connect back",
      { members: ["weur", ...SERVERS] },
      "url",
    ],
    ["a public URL without a secret", { url: "wss://w.example" }, "secret"],
    ["a missing binding", { binding: "COUNTER" }, "env.COUNTER"],
    ["tasks without functions", { machine: withTasks }, "task mail"],
    [
      "a task without a function",
      { machine: withTasks, work: { mail: () => 1 } },
      "task ping",
    ],
    ["functions without tasks", { work: {} }, "no tasks"],
    ["a misplaced option", { timeoutMs: 5 }, "limits.timeoutMs"],
  ];
  for (const [name, options, fact] of mistakes) {
    it(`refuses ${name}`, () => {
      const { message } = assertThrows(
        () => durableGroup({ ...GROUP, ...options }).connect(env),
        Error,
      );
      assertMentions(message, fact);
    });
  }

  it("types the functions of tasks, which can use env and the member", () => {
    const { members } = GROUP;
    const group = durableGroup((own: typeof env & { PRICE: number }) => ({
      members,
      machine: withTasks,
      work: {
        mail: async (to, { attempt, member }) =>
          to.length * attempt * own.PRICE + await member.queries.sent(),
        ping: () => {},
      },
    }));
    group.connect({ ...env, PRICE: 1 }).commands.mailed satisfies unknown;
    durableGroup({
      members,
      machine: withTasks,
      // @ts-expect-error: `mailed` takes a number
      work: { mail: (to) => to, ping: () => {} },
    });
  });

  it("rejects non-plain input, and requires client and sequence together", async () => {
    const { commands, propose } = durableGroup(GROUP).connect(env);
    const call = { name: "add", input: 1 } as const;
    await assertRejects(() => propose(call, { sequence: 1 }), TypeError);
    await assertRejects(() => propose(call, { client: "c" }), TypeError);
    const { code, outcome } = await assertRejects(
      () => commands.add(Object(() => 1)),
      RaftError,
    );
    assertEquals([code, outcome], ["invalidCommand", "notAppended"]);
  });

  it("refuses live queries, and names the alternative", () => {
    const work = { mail: () => 1, ping: () => {} };
    const group = durableGroup({ ...GROUP, machine: withTasks, work });
    const { live } = Object(group.connect(env));
    const { code, message } = assertThrows(() => live.sent(), RaftError);
    assertEquals(code, "unsupported");
    assertMentions(message, "rpcApp");
  });

  it("refuses the calls of operators", async () => {
    const { propose, read } = durableGroup(GROUP).connect(env);
    for (
      const [send, name] of [[propose, "$repair"], [read, "$scan"]] as const
    ) {
      const { code } = await assertRejects(
        () => send({ name } as never),
        RaftError,
      );
      assertEquals(code, "invalidCommand");
    }
  });

  it("stops input with shared references at the size limit", async () => {
    const { commands } = durableGroup(GROUP).connect(env);
    const { code, outcome } = await assertRejects(
      () => commands.add(bomb()),
      RaftError,
    );
    assertEquals([code, outcome], ["tooLarge", "notAppended"]);
  });

  it("keeps the outcome unknown if a response is lost and the retry is refused", async () => {
    const refusal = new RaftError("tooLarge", "Cannot propose", {
      outcome: "notAppended",
    });
    const responses = [
      () => Promise.resolve(encodeCbor({ value: 1 })), // the commit index
      () => Promise.reject(new Error("Network connection lost")),
      () => Promise.resolve(encodeFailure(refusal)),
    ];
    const get = () => ({ balsaCall: () => responses.shift()?.() });
    const { commands } = durableGroup(GROUP).connect({
      MEMBER: { ...env.MEMBER, get },
    });
    const { code, outcome } = await assertRejects(
      () => commands.add(1, { idempotencyKey: "k" }),
      RaftError,
    );
    assertEquals([code, outcome], ["tooLarge", "unknown"]);
  });

  it("passes on each location hint", async () => {
    const url = "wss://w.example/raft";
    for (const locationHint of ["apac", "apac-ne", "apac-se"]) {
      for (const name of [locationHint, `${locationHint}-2`]) {
        const group = durableGroup({ machine, members: [name], secret, url });
        const response = await group.fetch(upgrade(`${url}/${name}`), env);
        assertEquals(await response.json(), { name, locationHint });
      }
    }
  });

  it("forwards a peer's socket only if the peer has the secret", async () => {
    const { fetch } = durableGroup({
      ...GROUP,
      members: ["weur-2", ...SERVERS],
      secret,
      url: "wss://w.example/raft",
    });
    const response = await fetch(upgrade("https://w.example/raft/weur-2"), env);
    assertEquals(await response.json(), {
      name: "weur-2",
      locationHint: "weur",
    });
    for (
      const [name, own, status] of [
        ["weur-3", secret, 200],
        ["registry", secret, 404],
        ["weur-2", "wrong", 403],
      ] as const
    ) {
      assertEquals(
        (await fetch(upgrade(`https://w.example/raft/${name}`, own), env))
          .status,
        status,
      );
    }
    assertEquals(
      (await fetch(new Request("https://w.example/raft/weur-2"), env)).status,
      426,
    );
    assertEquals(
      (await durableGroup(GROUP).fetch(upgrade("https://w.example/weur"), env))
        .status,
      404,
    );
  });
});

describe("An overloaded object", () => {
  const overload = () =>
    Promise.reject(
      Object.assign(new Error("Too many requests queued"), {
        overloaded: true,
      }),
    );
  const withStubs = (get: (name: string) => object) => ({
    MEMBER: { ...env.MEMBER, get },
  });

  it("gets a call once, which any other object may still serve", async () => {
    const group = fc.array(fc.boolean(), { minLength: 1, maxLength: 5 });
    const step = fc.constantFrom("read", "commitIndex", "propose");
    await fc.assert(
      fc.property(group, step, async (isBusy, step) => {
        const members = isBusy.map((_, at) => `weur-${at}`);
        const refused: string[] = [];
        const { propose, read } = durableGroup({ machine, members }).connect(
          withStubs((name) => ({
            balsaCall(call: Uint8Array) {
              const { type } = Object(decodeOwnCbor(call));
              if (type !== step || !isBusy[members.indexOf(name)]) {
                return encodeCbor({ value: type === "propose" ? {} : 1 });
              }
              refused.push(name);
              return overload();
            },
          })),
        );
        const call = (step === "read" ? read : propose)({} as never);
        if (isBusy.includes(false)) await call;
        else {
          const { code, outcome } = await assertRejects(() => call, RaftError);
          const outcomes = {
            read: undefined,
            commitIndex: "notAppended",
            propose: "unknown",
          };
          assertEquals([code, outcome], ["overloaded", outcomes[step]]);
        }
        assertEquals(refused, [...new Set(refused)]);
      }),
      { seed: 1 },
    );
  });

  it("is not asked again while a call retries another object", async () => {
    const counts = { weur: 0, enam: 0 };
    const clock = new ManualClock();
    const own = withStubs((name) => ({
      balsaCall: () =>
        name === "weur"
          ? (counts.weur++, overload())
          : (counts.enam++,
            Promise.reject(new Error("Network connection lost"))),
    }));
    const { objectAt, objects } = groupSettings(
      { ...GROUP, members: ["weur", "enam"] } as object,
      own,
    );
    const failure = assertRejects(() =>
      createDurableClient({
        addresses: objects,
        clock,
        maxInputBytes: 1_000,
        names: undefined,
        send: (address, call) => present(objectAt(address)).balsaCall(call),
        timeoutMs: 10_000,
      }).status(), RaftError);
    do await setImmediate(); while (clock.fireNext(Infinity));
    assertEquals((await failure).code, "overloaded");
    assertEquals([counts.weur, counts.enam > 3], [1, true]);
  });

  it("is not redialed at once, unlike one that has failed otherwise", async () => {
    const { fetch } = durableWitness({
      secret,
      members: [...SERVERS, WITNESS],
    });
    for (const method of ["balsaWake", "fetch"]) {
      let count = 0;
      const own = withStubs((name) => ({
        ...env.MEMBER.get(name, {}),
        [method]: () =>
          count++ === 0 ? Promise.reject(new Error("lost")) : overload(),
      }));
      const dial = () => fetch(upgrade(WITNESS.address), own);
      await assertRejects(dial, Error, "lost");
      assertEquals([(await dial()).status, (await dial()).status], [503, 503]);
      assertEquals(count, 2);
    }
  });

  it("fails the start of a member with overloaded, if it is the registry", async () => {
    const own = withStubs(() => ({ balsaRegister: overload }));
    const registry = present(groupSettings(GROUP as object, own).registry);
    const { code } = await assertRejects(
      () => registry.balsaRegister(),
      RaftError,
    );
    assertEquals(code, "overloaded");
  });
});

describe("The URL token", () => {
  const url = "wss://w.example/raft";
  const names = ["weur", "enam", "weur-2", "weur-20", "oc-7"];
  const group = durableGroup({
    ...GROUP,
    members: ["weur", "enam", ...SERVERS],
    secret,
    url,
  });
  const witness = durableWitness({ secret, members: [...SERVERS, WITNESS] });
  const tokenFor = (address: string) =>
    new URL(withToken(address, secret)).search;

  /** Returns the names of the objects that a request reaches. */
  async function reached(
    { fetch }: Pick<typeof witness, "fetch">,
    path: string,
  ) {
    const called: string[] = [];
    const get = (name: string) => {
      called.push(name);
      return env.MEMBER.get(name, {});
    };
    const headers = { upgrade: "websocket" };
    const request = new Request(`https://w.example${path}`, { headers });
    await fetch(request, { MEMBER: { ...env.MEMBER, get } });
    return called;
  }

  it("reaches the same witness however its address is spelled", async () => {
    const path = `/raft${tokenFor(WITNESS.address)}`;
    for (const address of await samples(padded(WITNESS.address), 5)) {
      const members = [...SERVERS, { ...WITNESS, address }];
      const typed = durableWitness({ address, members, secret });
      assertEquals(await reached(typed, path), await reached(witness, path));
    }
  });

  it("reaches only its own object, even one that has joined under another URL", async () => {
    for (const base of [url, "wss://old.example"]) {
      for (const own of names) {
        for (const name of [...names, "registry"]) {
          const path = `/raft/${name}${tokenFor(`${base}/${own}`)}`;
          assertEquals(await reached(group, path), name === own ? [own] : []);
        }
      }
    }
  });

  it("of a server reaches no object", async () => {
    for (const token of SERVERS.map(tokenFor)) {
      assertEquals(await reached(group, `/raft/weur${token}`), []);
      assertEquals(await reached(witness, `/raft${token}`), []);
    }
  });

  it("cannot be changed to name another object", async () => {
    const [own = "", other = ""] = ["weur-2", "weur-20"]
      .map((name) => tokenFor(`${url}/${name}`));
    for (let at = own.indexOf("=") + 3; at <= own.length; at++) {
      const mixed = own.slice(0, at) + other.slice(at);
      assertEquals(await reached(group, `/raft/weur-20${mixed}`), []);
    }
  });
});

describe("durableWitness", () => {
  const open = (options: object) =>
    durableWitness({ secret, members: [...SERVERS, WITNESS], ...options })
      .fetch(upgrade(WITNESS.address), env);

  it("requires a secret, and must be listed in members", async () => {
    await assertRejects(() => open({ secret: undefined }), TypeError, "secret");
    await assertRejects(() => open({ members: SERVERS }), RangeError, "role");
  });

  it("has one object for each deployment", async () => {
    const response = await open({ deployment: "restored", locationHint: "oc" });
    assertEquals(await response.json(), {
      name: `restored ${WITNESS.address}`,
      locationHint: "oc",
    });
  });
});
