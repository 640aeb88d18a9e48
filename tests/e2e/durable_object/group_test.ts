/** Runs groups of Durable Objects in workerd, by default without `nodejs_compat`. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertObjectMatch,
  assertStringIncludes,
} from "@std/assert";
import type { GroupStatus } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { scaled } from "../../support/effort.ts";
import { sleep, until } from "../../support/waiting.ts";
import type { NewCounter } from "./group_worker.ts";
import { WITH_NODE, Workerd } from "./workerd.ts";

const NAMES = ["weur", "enam", "wnam"];
const LONG_TIMEOUT = { timeoutMs: 60_000 };
const script = await bundleWorker(
  new URL("./group_worker.ts", import.meta.url),
);

type Outcome<T> = { value: T; error?: { message: string } };

async function call<T>(
  edge: Workerd,
  method: string,
  ...args: unknown[]
): Promise<T> {
  const { error, value } = await edge.json<Outcome<T>>(`/call/${method}`, args);
  assert(error === undefined, `${error?.message}\n${edge.output}`);
  return value;
}

async function failureOf(
  edge: Workerd,
  method: string,
  ...args: unknown[]
): Promise<{ message: string }> {
  const { error } = await edge.json<Outcome<unknown>>(`/call/${method}`, args);
  assert(error !== undefined, `${method} has succeeded`);
  return error;
}

const add = (edge: Workerd) =>
  call<number>(edge, "commands.add", 1, LONG_TIMEOUT);
const total = async (edge: Workerd) =>
  (await call<{ value: number }>(edge, "read", { name: "total" }, LONG_TIMEOUT))
    .value;
const abort = (edge: Workerd, names: readonly string[]) =>
  Promise.all(names.map((name) => edge.json(`/object/${name}/abort`)));
const untilNotes = (edge: Workerd, count: number) =>
  until(async () => (await edge.json<string[]>("/notes")).length >= count, {
    everyMs: 250,
    limitMs: 90_000,
  });

describe("a group of Durable Objects", () => {
  it("runs the example with and without nodejs_compat", async () => {
    const example = new URL(
      "../../../examples/durable_objects/worker.ts",
      import.meta.url,
    );
    const bundle = await bundleWorker(example);
    for (const options of [WITH_NODE, {}]) {
      await using edge = new Workerd(bundle, {}, options);
      assertEquals(
        [
          await edge.json("/", {}),
          await edge.json("/", {}),
          await edge.json("/"),
        ],
        [1, 2, 2],
      );
    }
  });

  const rounds = scaled(125);
  it(`opens at most 12 sockets for ${8 * rounds} writes`, async () => {
    await using edge = new Workerd(script);
    await Promise.all(Array.from({ length: 8 }, async () => {
      for (let count = 0; count < rounds; count++) await add(edge);
    }));
    assertEquals(await total(edge), 8 * rounds);
    const { sockets } = await edge.counts();
    console.log(`${sockets} sockets`);
    assert(sockets <= 12, `${sockets} sockets`);
  });

  it("applies each write once while objects are aborted, shows it live, and keeps it after a restart", async () => {
    await using edge = new Workerd(script);
    const results: number[] = [];
    let isWriting = true;
    const base = await edge.url();
    const urls = NAMES.map((name) => `${base}rpc/${name}`);
    const seen: number[] = [];
    const ended = new AbortController();
    const following = (async () => {
      const { live } = connect<NewCounter>(urls);
      const { signal } = ended;
      for await (const it of live.total(undefined, { signal })) seen.push(it);
    })();
    const writers = Array.from({ length: 4 }, async () => {
      while (isWriting) results.push(await add(edge));
    });
    const faults = async () => {
      for (const names of [...NAMES.map((name) => [name]), NAMES, NAMES, []]) {
        const goal = results.length + 20;
        await until(() => results.length >= goal);
        await abort(edge, names);
      }
    };
    await Promise.all([...writers, faults().finally(() => isWriting = false)]);
    assertEquals(
      results.toSorted((a, b) => a - b),
      results.map((_, at) => at + 1),
    );
    await Promise.race([
      following,
      until(() => seen.at(-1) === results.length),
    ]);
    ended.abort();
    await following.catch(() => {});
    assertEquals(seen, seen.toSorted((a, b) => a - b));
    assert((await edge.counts()).constructors >= 12);
    await edge.restart();
    assertEquals(await total(edge), results.length);
  });

  it("adds a newly listed member from a snapshot, and removes an old one", async () => {
    const snapshots = { entries: 10, trailing: 0 };
    await using edge = new Workerd(script, { OPTIONS: { snapshots } });
    for (let count = 0; count < 6; count++) {
      await call(edge, "commands.store", 500_000, LONG_TIMEOUT);
    }
    for (let count = 0; count < 30; count++) await add(edge);
    await edge.restart({ OPTIONS: { members: ["weur", "enam", "apac"] } });
    const status = () => call<GroupStatus>(edge, "status", LONG_TIMEOUT);
    await until(async () => (await status()).conf.voters.length === 4, {
      everyMs: 100,
    });
    const joined = await edge.json<GroupStatus & { total: unknown }>(
      "/object/apac/state",
    );
    assertEquals(joined.total, { value: 30 });
    assert(joined.snapshotIndex > 0);
    await call(edge, "removeMember", "wnam", LONG_TIMEOUT);
    assertObjectMatch(await failureOf(edge, "removeMember", "wnam"), {
      code: "unknownMember",
    });
    await edge.json("/object/weur/down");
    assertEquals(await add(edge), 31);
  });

  it("keeps its data if a deployment renames all members", async () => {
    await using edge = new Workerd(script, { OPTIONS: { members: ["weur"] } });
    await add(edge);
    await edge.restart({ OPTIONS: { members: ["enam", "wnam"] } });
    assertEquals(await add(edge), 2);
  });

  it("continues if a deployment adds a public URL", async () => {
    await using edge = new Workerd(script);
    await add(edge);
    const access = { url: "wss://w.example/raft", secret: crypto.randomUUID() };
    await edge.restart({ OPTIONS: access });
    assertEquals(await add(edge), 2);
    await edge.restart({ OPTIONS: { ...access, members: ["weur-2"] } });
    assertEquals(await add(edge), 3);
    await call(edge, "removeMember", "weur", LONG_TIMEOUT);
  });

  it("keeps the fields of errors", async () => {
    await using edge = new Workerd(script);
    await add(edge);
    assertObjectMatch(await failureOf(edge, "commands.fail"), {
      name: "HandlerError",
      code: "soldOut",
      data: { left: 0 },
    });
    assertObjectMatch(await failureOf(edge, "commands.add", "one"), {
      isRaftError: true,
      code: "invalidCommand",
      outcome: "notAppended",
    });
    const mail = { from: "a", attempt: 1, total: 1, isPrivate: true };
    const dropped = await failureOf(edge, "commands.sent", mail);
    assertObjectMatch(dropped, {
      code: "invalidCommand",
      outcome: "notAppended",
      issues: [{ path: ["isPrivate"] }],
    });
    for (const name of NAMES) await edge.json(`/object/${name}/down`);
    const options = { idempotencyKey: "k", timeoutMs: 300 };
    assertObjectMatch(await failureOf(edge, "commands.add", 1, options), {
      isRaftError: true,
      code: "unreachable",
      outcome: "unknown",
    });
  });

  it("serves no reads from a superseded instance, and restarts a stopped member", async () => {
    await using edge = new Workerd(script, { OPTIONS: { members: ["weur"] } });
    await add(edge);
    assertEquals(await edge.json("/object/weur/takeOver"), "locked");
    assertEquals(await add(edge), 2);
  });

  it("is not reachable from outside without a URL", async () => {
    await using edge = new Workerd(script);
    for (const path of ["/weur", "/object/weur/"]) {
      const response = await edge.fetch(path);
      assertEquals(response.status, 404, await response.text());
    }
  });
});

// These cases mostly wait, so they all start together.
const waitingCases: Record<string, () => Promise<void>> = {
  async "hibernates, and wakes for the next write"() {
    await using edge = new Workerd(script);
    await add(edge);
    const wroteAt = performance.now();
    const { lastActiveAt } = await edge.untilQuiet(30_000);
    const before = await edge.counts();
    const wokeAt = performance.now();
    assertEquals(await add(edge), 2);
    console.log(
      `idle after ${Math.round(lastActiveAt - wroteAt)} ms, next write in ${
        Math.round(performance.now() - wokeAt)
      } ms`,
    );
    await edge.untilQuiet();
    const after = await edge.counts();
    assertEquals(after.constructors - before.constructors, 3);
    assertEquals(after.alarms, 0);
    console.log(
      `waking cost ${after.sockets - before.sockets} sockets and ${
        after.messages - before.messages
      } messages`,
    );
    assertEquals(edge.output, "");
  },

  async "hibernates after an object is replaced, and never wakes that object"() {
    await using edge = new Workerd(script);
    await add(edge);
    await edge.restart({ OPTIONS: { members: ["weur", "enam", "apac"] } });
    await until(async () => {
      const { conf } = await call<GroupStatus>(edge, "status", LONG_TIMEOUT);
      return conf.voters.length === 4;
    }, { everyMs: 100 });
    await call(edge, "removeMember", "wnam", LONG_TIMEOUT);
    await edge.untilQuiet();
    assertEquals(edge.output.match(/was removed/g)?.length, 1, edge.output);
    assert(!edge.output.includes("directory"), edge.output);

    // Not even if it is listed again.
    const members = ["weur", "enam", "apac", "wnam"];
    await edge.restart({ OPTIONS: { members } });
    await edge.json("/object/weur/state");
    await edge.untilQuiet();
    assertEquals((await edge.counts()).constructors, 3);
    assertEquals(await edge.json("/object/wnam/tables"), []);

    // The object's storage is now empty, but it must not bootstrap a new group.
    await edge.restart({ OPTIONS: { members: ["wnam"] } });
    await until(async () => {
      const { message } = await failureOf(edge, "status", { timeoutMs: 1_000 });
      return message.includes("was removed");
    });
  },

  async "hibernates until a timer is due"() {
    await using edge = new Workerd(script);
    await call(edge, "commands.later", 50_000, LONG_TIMEOUT);
    await untilNotes(edge, 1);
    await edge.untilQuiet();
    assert((await edge.counts()).constructors >= 7);
  },

  async "fires a timer after a restart of workerd, without a call"() {
    await using edge = new Workerd(script);
    await call(edge, "commands.later", 10_000, LONG_TIMEOUT);
    await edge.restart();
    await untilNotes(edge, 1);
  },

  async "hibernates until a task is due, and repeats it after an eviction, without a call"() {
    await using edge = new Workerd(script, { SENDER: "shop" });
    await add(edge);
    await call(edge, "commands.mail", 50_000, LONG_TIMEOUT);
    await untilNotes(edge, 1);
    assert((await edge.counts()).constructors >= 7);
    await abort(edge, NAMES);
    await untilNotes(edge, 2);
    const mail = await until(async () =>
      await call<object | null>(edge, "queries.mailOf", "shop", LONG_TIMEOUT) ??
        false
    );
    assertEquals(mail, { from: "shop", attempt: 2, total: 1 });
  },

  async "ends a lease without a call, and then hibernates"() {
    await using edge = new Workerd(script, { MODE: "kv" });
    const ttlMs = Math.max(60_000, scaled(300_000));
    await call(
      edge,
      "propose",
      { type: "grant", lease: 7, ttlMs },
      LONG_TIMEOUT,
    );
    await sleep(ttlMs / 2);
    assertEquals(await edge.json("/leases/7"), 3);
    await until(async () => await edge.json("/leases/7") === 0, {
      everyMs: 500,
      limitMs: ttlMs + 60_000,
    });
    await edge.untilQuiet();
  },

  async "keeps whileLeading running through an error, idle time and a crash"() {
    await using edge = new Workerd(script, { MODE: "job" });
    await add(edge);
    await untilNotes(edge, 2);
    await until(async () => (await edge.counts()).alarms >= 9, {
      everyMs: 500,
    });
    assertStringIncludes(edge.output, "Cannot work the first time");
    const { length } = await edge.json<string[]>("/notes");
    await abort(edge, NAMES);
    await untilNotes(edge, length + 1);
  },
};

describe("an idle group of Durable Objects", () => {
  let runs: Promise<PromiseSettledResult<void>[]> | undefined;
  for (const [at, name] of Object.keys(waitingCases).entries()) {
    it(name, async () => {
      runs ??= Promise.allSettled(
        Object.values(waitingCases).map((run) => run()),
      );
      const result = (await runs)[at];
      if (result?.status === "rejected") throw result.reason;
    });
  }
});
