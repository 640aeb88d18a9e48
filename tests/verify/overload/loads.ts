/**
 * The loads. Each asks for a few seconds of work at most, so a member that shares
 * its thread fairly has no reason to refuse the innocent client.
 *
 * @module
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { connect } from "../../../src/rpc/client/mod.ts";
import { CBOR_TYPE, MAX_JSON_BYTES, ROUTE } from "../../../src/rpc/protocol.ts";
import { present } from "../../support/present.ts";
import { startHttp2Proxy } from "../../support/rpc/http2_proxy.ts";
import { Consumer } from "../../support/rpc/inbox.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  ANONYMOUS,
  atOnce,
  type Attacker,
  type Headers,
  MALLORY,
  OPERATOR,
  requestText,
  sustain,
  SUSTAIN_MS,
} from "./attacker.ts";
import { type newService, POOLED, type Shape } from "./machine.ts";

export interface Load {
  run(attacker: Attacker): Promise<unknown>;
  /**
   * Patterns that must each match an outcome, so that a load which misses its
   * target fails. Default: `ok`.
   */
  readonly expects?: readonly string[];
  /** The code of a problem that a member must list at some time. */
  readonly problem?: string;
  /** Replaces the default `limits` of the members. */
  readonly limits?: object;
  /** True if the load counts retries, which concurrent loads would also cause. */
  readonly runsAlone?: true;
}

const STALE = { consistency: "stale" };
const LEVELS = ["linearizable", "lease", "stale"];
const CHUNKED = { "transfer-encoding": "chunked" };
const LAST_EVENT = "the end";
const REFUSED = "tooLarge|invalidCommand|badRequest";

function listOf(count: number, item: string): string {
  return `[${Array(count).fill(item)}]`;
}

/** JSON that is within the limits of `rpcApp`, but costly for its size. */
function costlyInput(it: Attacker): string {
  const keys = (count: number) =>
    Array.from({ length: count }, (_, at) => `"k${it.about(1e6)}${at}":0`);
  return it.pick([
    () => listOf(4_900, "{}"),
    () => `{${keys(9_900)}}`,
    () => `[${keys(4_900).map((key) => `{${key}}`)}]`,
    () => listOf(50, "[".repeat(190) + "]".repeat(190)),
    () => listOf(100, `{"$bigint":"${"9".repeat(10_000)}"}`),
    () => listOf(4_900, `{"$date":"2030-01-31T12:00:00Z"}`),
    () => listOf(3_000, `{"$set":[]}`),
    () => `{"$bytes":"${"A".repeat(1e6)}"}`,
    () => `"${"\\u00e9".repeat(170_000)}"`,
    () => `0.${"1".repeat(1e6)}`,
  ])();
}

/** JSON that fits in `bytes`, but has far too many values or levels. */
function excessiveInput(it: Attacker, bytes: number): string {
  return it.pick([
    () => listOf(Math.floor(bytes / 3), "{}"),
    () => listOf(Math.floor(bytes / 12), `{"$set":[]}`),
    () => "[".repeat(bytes / 2) + "]".repeat(bytes / 2),
  ])();
}

/** Bodies of 1 MiB, with their bulk in each part that is read before `authorize`. */
function largestBodies(): string[] {
  const keys = (count: number) =>
    Array.from(
      { length: count },
      (_, at) => `"${`${at}`.padStart(1e6 / count - 5, "k")}":0`,
    );
  return [
    `{"name":"accept","input":{${keys(9_900)}}}`,
    // V8 hashes only the length of such long keys.
    `{"name":"accept","input":{${keys(60)}}}`,
    `{"name":"accept","input":"${"\\u00e9".repeat(170_000)}"}`,
    `{"name":"accept","input":${listOf(300_000, "{}")}}`,
    `{"name":"accept","hints":{${keys(9_900)}}}`,
    `{"name":"accept",${keys(9_900)}}`,
    `{"name":"accept",${keys(1)}}`,
    `{"name":"${"n".repeat(1e6)}"}`,
    `{"type":"query","calls":[${keys(4_900).map((key) => `{${key}}`)}]}`,
    `{"type":"live","calls":[{"name":"inspect","input":{${keys(9_900)}}}]}`,
  ].map((body) => body.padEnd(MAX_JSON_BYTES));
}

/** The largest `Set` that `rpcApp` accepts. In V8, its items share one bucket. */
function collidingSet(): string {
  const items: number[] = [];
  for (let item = 0; items.length < 1_000; item++) {
    // This is V8's `ComputeUnseededHash`.
    let hash = ~item + (item << 15);
    hash = Math.imul(hash ^ hash >>> 12, 5);
    hash = Math.imul(hash ^ hash >>> 4, 2_057);
    if (((hash ^ hash >>> 16) & 1_023) === 0) items.push(item);
  }
  return `{"$set":[${items}]}`;
}

/** Sends the inputs to a command and a query that accept anything. */
function sendInputs(it: Attacker, headers: Headers, inputs: string[]) {
  return sustain(it.about(24), () => {
    const name = it.pick(["accept", "inspect"]);
    return it.post(headers, `{"name":"${name}","input":${it.pick(inputs)}}`);
  });
}

async function sendTinyChunks(
  it: Attacker,
  address: string,
  path: string,
  headers: object,
): Promise<void> {
  const body = `${"1\r\n \r\n".repeat(it.about(480_000))}0\r\n\r\n`;
  const text = requestText(path, { ...headers, ...CHUNKED }, body);
  await it.receive(await it.open(address, 2, () => text), "HTTP/1.1 ");
}

/** Sends requests without waiting for responses, and reads what comes back. */
async function pipeline(
  it: Attacker,
  address: string,
  request: string,
): Promise<void> {
  const text = request.repeat(it.about(2_000));
  const sockets = await it.open(address, it.about(16), () => text);
  await Promise.all(sockets.map(async (socket) => {
    await it.receive([socket], "HTTP/1.1 ");
    socket.resume();
  }));
  await sleep(SUSTAIN_MS);
}

async function startFeeds(it: Attacker, count: number) {
  const feeds = await it.openFeeds(count, await it.cursor());
  await it.receive(feeds, "event: start");
  return feeds;
}

/** Writes `count` rows, in commands that stay well below the limit. */
async function fill(it: Attacker, count: number, bytes?: number) {
  const step = bytes === undefined ? 2_000 : Math.ceil(1e6 / bytes);
  for (let from = 0; from < count; from += step) {
    await it.call("fill", { from, count: step, bytes });
  }
}

function requireOk(outcome: string, action: string): void {
  if (outcome !== "ok") throw new Error(`Cannot ${action}: ${outcome}`);
}

/** Retries a call that the member sheds because of a concurrent load. */
async function untilAdmitted(call: () => Promise<string>): Promise<string> {
  let outcome = "";
  await until(async () => (outcome = await call()) !== "overloaded");
  return outcome;
}

async function callUntilAdmitted(it: Attacker, name: string, input: unknown) {
  requireOk(await untilAdmitted(() => it.call(name, input)), `call ${name}`);
}

async function emitLastEvent(it: Attacker): Promise<void> {
  await callUntilAdmitted(it, "announce", LAST_EVENT);
}

/** Schedules timers, and waits for another one that is due just after them. */
async function fireTimers(it: Attacker, timers: object, commands = 1) {
  const feeds = await it.openFeeds(1, await it.cursor());
  await atOnce(commands, () => callUntilAdmitted(it, "schedule", timers));
  await it.receive(feeds, "fired");
}

/** Shrinks a call until it is within a tenth of the limit. Returns that size. */
async function approachLimit(
  tooMany: number,
  call: (count: number) => Promise<string>,
): Promise<number> {
  for (let count = tooMany;; count = Math.floor(0.9 * count)) {
    const outcome = await untilAdmitted(() => call(count));
    if (outcome !== "tooLarge") return count;
  }
}

/** Makes 100 calls at once every second, which the pool of `authorize` can manage. */
async function callThroughPool(it: Attacker): Promise<void> {
  const urls = it.members.map(({ rpc }) => `http://${rpc}`);
  const client = connect<typeof newService>(urls, { headers: POOLED });
  const kinds = [
    () => client.queries.note(),
    () => client.commands.add(),
    async () => {
      for await (const note of client.live.note()) return note;
    },
  ];
  const seconds = 9;
  await atOnce(seconds, async (second) => {
    await sleep(1_000 * second);
    // The client retries, so a call that fails is a violation.
    await atOnce<unknown>(100, present(kinds[second % kinds.length]));
    it.count("ok", 100);
  });
  let lookupCount = 0;
  for (const url of urls) {
    lookupCount += await (await fetch(`${url}/local/lookups`)).json();
  }
  it.count(
    lookupCount <= 1.1 * 100 * seconds ? "lookups" : "excess",
    lookupCount,
  );
}

/** A member copies and encodes an answer differently for each format. */
function answerLoads(format: "json" | "cbor"): Record<string, Load> {
  const headers = { ...MALLORY, accept: `application/${format}` };
  const ask = (it: Attacker, body: object) =>
    it.post(headers, JSON.stringify(body));
  const list = (input: Shape) => ({ name: "list", input });
  return {
    [`answers:many-${format}`]: {
      async run(it) {
        await fill(it, 10_000);
        const calls = [
          { name: "scan", input: 10_000 },
          list({ count: 1, bytes: 4e6 }),
        ];
        await atOnce(
          it.about(40),
          () => ask(it, { consistency: it.pick(LEVELS), ...it.pick(calls) }),
        );
      },
    },
    [`answers:shared-${format}`]: {
      run(it) {
        const calls = Array(100).fill(list({ count: 1, bytes: 1e6 }));
        return atOnce(it.about(6), () => ask(it, { type: "query", calls }));
      },
    },
    [`answers:wide-${format}`]: {
      expects: ["ok", "tooLarge|tooSlow"],
      run: (it) =>
        atOnce(5, (at) => ask(it, list({ count: it.about(10_000 << at) }))),
    },
    [`answers:unread-${format}`]: {
      expects: ["opened"],
      async run(it) {
        const body = JSON.stringify(list({ count: 1, bytes: 6e6 }));
        const text = requestText(ROUTE, headers, body);
        await it.open(it.leader.rpc, it.about(200), () => text);
        await sleep(2 * SUSTAIN_MS);
      },
    },
  };
}

const NEAR_LIMIT = { expects: ["ok", "tooLarge"], problem: "callNearLimit" };

/** `group:part` also runs when only the group is named. */
export const LOADS: Readonly<Record<string, Load>> = {
  "commands:cheap": {
    run: (it) => sustain(it.about(256), () => it.call("add")),
  },
  "commands:keyed": {
    run: (it) =>
      sustain(it.about(128), () => {
        const idempotencyKey = `${it.about(2_000)}`;
        return it.call("produce", { count: 200 }, { idempotencyKey });
      }),
  },
  "commands:slow": {
    run: (it) =>
      Promise.all([
        atOnce(it.about(50), () => it.call("work", 20)),
        atOnce(6, () => it.call("work", 150)),
      ]),
  },
  "commands:forwarded": {
    run: (it) =>
      sustain(
        it.about(200),
        () => it.call("work", it.pick([0, 1, 10]), {}, it.pick(it.followers)),
      ),
  },
  "commands:failing": {
    expects: ["no", "internal"],
    problem: "handlerBug",
    async run(it) {
      await sustain(128, () => it.call("fail", it.pick(["refusal", "bug"])));
      await untilAdmitted(() => it.call("fail", "bug"));
    },
  },
  "commands:effects": {
    run: (it) =>
      atOnce(it.about(24), () => {
        const shape = it.pick([{ count: 2_000 }, { count: 2, bytes: 1e6 }]);
        return it.call("fill", { from: 0, ...shape });
      }),
  },
  "commands:results": {
    run: (it) =>
      atOnce(it.about(24), () => {
        const shape = it.pick([{ count: 10_000 }, { count: 1, bytes: 2e6 }]);
        const to = it.pick(it.members);
        return it.call("produce", shape, {}, to);
      }),
  },
  "limit:indexes": {
    ...NEAR_LIMIT,
    async run(it) {
      const count = await approachLimit(
        8_000,
        (count) => it.call("post", { from: 0, count }),
      );
      await atOnce(
        2,
        (at) => it.call("post", { from: (at + 1) * count, count }),
      );
      await approachLimit(9_000, (count) => it.call("upvote", count));
      await approachLimit(20_000, (count) => it.call("unpost", count));
    },
  },
  "limit:rows": {
    ...NEAR_LIMIT,
    async run(it) {
      await approachLimit(
        38_000,
        (count) => it.call("fill", { from: 0, count }),
      );
      await fill(it, 36_000);
      const count = await approachLimit(
        36_000,
        (count) => it.call("scan", count),
      );
      await atOnce(4, () => it.call("scan", count, STALE));
    },
  },
  "limit:events": {
    ...NEAR_LIMIT,
    async run(it) {
      const count = await approachLimit(
        28_000,
        (count) => it.call("publish", { count }),
      );
      await atOnce(4, () => it.call("publish", { count }));
    },
  },
  "timers:many": {
    expects: ["ok", "received"],
    async run(it) {
      await fireTimers(
        it,
        { count: it.about(250), ms: 0 },
        10,
      );
      await sleep(SUSTAIN_MS);
    },
  },
  "timers:slow": {
    expects: ["ok", "received"],
    run: (it) => fireTimers(it, { count: it.about(30), ms: 50 }),
  },
  "queries:cheap": {
    run: (it) =>
      sustain(it.about(256), () => {
        const to = it.pick([it.leader, ...it.members]);
        const consistency = it.pick(LEVELS);
        return it.call("note", undefined, { consistency }, to);
      }),
  },
  "queries:stale": {
    run: (it) => atOnce(it.about(100), () => it.call("think", 20, STALE)),
  },
  "queries:lease": {
    run: (it) =>
      atOnce(
        it.about(40),
        () => it.call("think", 40, { consistency: "lease" }),
      ),
  },
  "queries:linearizable": {
    run: (it) => atOnce(it.about(8), () => it.call("think", 150)),
  },
  ...answerLoads("json"),
  ...answerLoads("cbor"),
  "local:commands": {
    run: (it) =>
      Promise.all(
        [it.leader, it.pick(it.followers)].map((to) =>
          it.callLocally(
            { name: "add", callers: it.about(4_000), rounds: 5 },
            to,
          )
        ),
      ),
  },
  "local:queries": {
    run: (it) =>
      Promise.all(LEVELS.map((consistency) =>
        it.callLocally({
          name: "think",
          input: 20,
          options: { consistency },
          callers: it.about(30),
        })
      )),
  },
  "local:loop": {
    run: (it) =>
      it.callLocally({
        name: "think",
        input: 0.2,
        options: STALE,
        callers: 1,
        rounds: it.about(5_000),
      }),
  },
  "local:import": {
    expects: ["ok", "tooLarge"],
    async run(it) {
      for (const count of [it.about(200), 50, 10, 3]) {
        for (const to of [it.leader, it.pick(it.followers)]) {
          const orders = { count, lines: { count: 1_000 } };
          await it.callLocally(
            { name: "importOrders", orders, callers: 1 },
            to,
          );
        }
      }
    },
  },
  "feeds:many": {
    expects: ["ok", "received"],
    async run(it) {
      const feeds = await startFeeds(it, it.about(500));
      await it.call("publish", { count: it.about(200) });
      await emitLastEvent(it);
      await it.receive(feeds, LAST_EVENT);
    },
  },
  "feeds:unread": {
    expects: ["ok", "received"],
    async run(it) {
      const feeds = await startFeeds(it, it.about(2_000));
      await it.call("publish", { count: 1, bytes: 1e6 });
      await sleep(2 * SUSTAIN_MS);
      await it.dropFeeds(feeds);
    },
  },
  "feeds:resuming": {
    expects: ["ok", "received"],
    async run(it) {
      const cursors = [];
      for (let round = 0; round < 20; round++) {
        cursors.push(await it.cursor());
        await it.call("publish", { count: it.about(200) });
      }
      await emitLastEvent(it);
      await Promise.all(cursors.map(async (after) => {
        await it.receive(await it.openFeeds(10, after), LAST_EVENT);
      }));
    },
  },
  "feeds:local": {
    async run(it) {
      const after = await it.cursor();
      const watchers = it.watchLocally(it.about(1_000), after, LAST_EVENT);
      await it.call("publish", { count: it.about(200) });
      await it.call("publish", { count: 1, bytes: 1e6 });
      await emitLastEvent(it);
      await watchers;
    },
  },
  "live:many": {
    expects: ["ok", "received"],
    async run(it) {
      // In a mixture, other loads would overwrite the rows from 0 on.
      const rows = { from: -20, count: 20 };
      await it.call("fill", { ...rows, bytes: 100 });
      const calls = [{ name: "scan", input: 20 }];
      const streams = await it.openLive(it.about(1_000), calls);
      await it.receive(streams, "digest");
      for (let round = 1; round <= 2; round++) {
        await it.call("fill", { ...rows, bytes: 100 + round });
        await it.receive(streams, "x".repeat(100 + round));
      }
    },
  },
  "live:users": {
    expects: ["ok", "received"],
    async run(it) {
      // These are the limits of HAProxy, nginx and `Deno.serve`.
      using proxy = await startHttp2Proxy(
        it.leader.rpc,
        it.pick([100, 128, 200]),
      );
      const current = new AsyncLocalStorage<string>();
      const { commands, live } = connect<typeof newService>(proxy.url, {
        headers: () => ({ user: current.getStore() ?? "mallory" }),
      });
      const views: Consumer<number>[] = [];
      const receive = async (total: number) => {
        const isDone = ({ end, results }: Consumer<number>) =>
          end !== undefined || (results.at(-1) ?? -1) >= total;
        await until(() => views.every(isDone), { everyMs: 20 });
        // Concurrent loads may have used up the host's limit on readers.
        const lost = views.find(({ end }) => end && end !== "overloaded");
        requireOk(`${lost?.end ?? "ok"}`, "follow a query");
      };
      const follow = () => new Consumer(live.total());
      // Users arrive in groups, because the attacker gets little CPU time.
      for (const count = it.about(220); views.length < count;) {
        views.push(current.run(`user${views.length}`, follow));
        if (views.length % 10 === 1) await receive(0);
      }
      for (let round = 0; round < 3; round++) {
        let total = 0;
        const outcome = await untilAdmitted(() =>
          commands.add().then((sum) => (total = sum, "ok"), ({ code }) => code)
        );
        requireOk(outcome, "send a command beside the live queries");
        it.count(outcome);
        await receive(total);
      }
      for (const { end } of views) it.count(`${end ?? "received"}`);
      await Promise.all(views.map((view) => view.stop()));
    },
  },
  "live:slow": {
    expects: ["received"],
    async run(it) {
      const calls = Array(10).fill({ name: "think", input: 5 });
      await it.receive(await it.openLive(it.about(50), calls), '"at":9');
    },
  },
  "live:unread": {
    expects: ["opened"],
    async run(it) {
      const call = { name: "list", input: { count: 1, bytes: 1e6 } };
      await it.openLive(it.about(500), Array(10).fill(call));
      await sleep(2 * SUSTAIN_MS);
    },
  },
  "inputs:costly": {
    run: (it) =>
      sendInputs(it, MALLORY, Array.from(Array(20), () => costlyInput(it))),
  },
  "inputs:colliding": {
    expects: ["ok", "invalidCommand"],
    run: (it) =>
      sendInputs(it, MALLORY, [collidingSet(), listOf(9, collidingSet())]),
  },
  "inputs:excessive": {
    expects: [REFUSED],
    run: (it) =>
      sendInputs(
        it,
        MALLORY,
        Array.from(Array(6), () => excessiveInput(it, 1e6)),
      ),
  },
  "inputs:invalid": {
    expects: ["invalidCommand"],
    run: (it) =>
      atOnce(
        it.about(50),
        () => it.call("importOrders", Array(4_900).fill({})),
      ),
  },
  "inputs:chunks": {
    expects: ["opened"],
    run: (it) => sendTinyChunks(it, it.leader.rpc, ROUTE, MALLORY),
  },
  "inputs:unfinished": {
    expects: ["opened"],
    async run(it) {
      const text = requestText(ROUTE, MALLORY, " ".repeat(1e6));
      const bytes = new TextEncoder().encode(text.slice(0, -1));
      await it.open(it.leader.rpc, it.about(800), () => bytes);
      await sleep(SUSTAIN_MS);
    },
  },
  "inputs:largest": {
    expects: ["ok"],
    runsAlone: true,
    async run(it) {
      const { commands } = connect<typeof newService>(
        `http://${it.leader.rpc}`,
        { headers: MALLORY },
      );
      for (
        const input of ["x".repeat(8e6), "é".repeat(4e6), new Uint8Array(8e6)]
      ) {
        await commands.accept(input);
        it.count("ok");
      }
    },
  },
  "inputs:waiting": {
    expects: ["opened"],
    // Complete requests pile up behind slow queries.
    async run(it) {
      const body = JSON.stringify({ name: "inspect", input: "x".repeat(1e6) });
      const text = requestText(ROUTE, MALLORY, body);
      const bytes = new TextEncoder().encode(text);
      const slow = atOnce(80, () => it.call("think", 20));
      await it.open(it.leader.rpc, it.about(800), () => bytes);
      await slow;
    },
  },
  "authorize:pool": {
    expects: ["ok", "lookups"],
    runsAlone: true,
    run: callThroughPool,
  },
  "anonymous:inputs": {
    expects: ["forbidden"],
    run: (it) =>
      sendInputs(it, ANONYMOUS, Array.from(Array(20), () => costlyInput(it))),
  },
  "anonymous:large": {
    expects: ["forbidden", "invalidCommand", "tooLarge", "unknownCommand"],
    run(it) {
      const bodies = largestBodies();
      return sustain(
        it.about(24),
        (caller) => it.post(ANONYMOUS, present(bodies[caller % bodies.length])),
      );
    },
  },
  "anonymous:unfinished": {
    expects: ["opened"],
    async run(it) {
      const headers = { ...ANONYMOUS, "content-type": CBOR_TYPE };
      const text = requestText(ROUTE, headers, " ".repeat(8e6));
      const bytes = new TextEncoder().encode(text.slice(0, -1));
      await it.open(it.leader.rpc, it.about(100), () => bytes);
      await sleep(SUSTAIN_MS);
    },
  },
  "anonymous:shared": {
    expects: ["forbidden"],
    run(it) {
      const calls = Array(100).fill({ name: "accept" });
      const body = JSON.stringify({ type: "command", calls, once: "prepare" });
      return sustain(it.about(400), () => it.post(ANONYMOUS, body));
    },
  },
  "anonymous:chunks": {
    expects: ["opened"],
    run: (it) =>
      Promise.all([
        sendTinyChunks(it, it.leader.rpc, ROUTE, ANONYMOUS),
        sendTinyChunks(it, it.leader.admin, "/data/call", ANONYMOUS),
      ]),
  },
  "anonymous:pages": {
    expects: ["ok", "forbidden", "unauthorized"],
    run(it) {
      const { admin, rpc } = it.leader;
      const urls = [
        ...["/openapi.json", ROUTE].map((path) => rpc + path),
        ...["/", "/openapi.json", "/readyz", "/data"].map((it) => admin + it),
      ];
      return sustain(it.about(150), () => it.send(it.pick(urls), ANONYMOUS));
    },
  },
  "connections:many": {
    expects: ["opened"],
    run: (it) =>
      Promise.all(
        [it.leader.rpc, it.leader.admin].map((address) =>
          it.open(address, it.about(3_000), () => "GET / HTTP/1.1\r\nhost")
        ),
      ),
  },
  "pipelined:calls": {
    expects: ["received|disconnected"],
    run(it) {
      const body = JSON.stringify({ name: "note", ...STALE });
      const text = requestText(ROUTE, MALLORY, body);
      return pipeline(it, it.leader.rpc, text);
    },
  },
  "pipelined:document": {
    expects: ["received|disconnected"],
    run: (it) =>
      pipeline(it, it.leader.rpc, requestText("/openapi.json", ANONYMOUS)),
  },
  "pipelined:admin": {
    expects: ["received|disconnected"],
    run: (it) =>
      pipeline(it, it.leader.admin, requestText("/livez", ANONYMOUS)),
  },
  "admin:status": {
    run(it) {
      const paths = "/status /metrics /explain /members /groups /restart-plan";
      return sustain(
        it.about(180),
        () => it.operate(it.pick(paths.split(" "))),
      );
    },
  },
  "admin:dashboards": {
    expects: ["received"],
    async run(it) {
      const text = requestText("/dashboard/stream", OPERATOR);
      const streams = await it.open(it.leader.admin, it.about(200), () => text);
      await it.receive(streams, "data:");
      await sleep(SUSTAIN_MS);
    },
  },
  "admin:tables": {
    async run(it) {
      await fill(it, 10_000);
      await it.call("fill", { from: 0, count: 4, bytes: 1e6 });
      await sustain(it.about(50), () => {
        const key = it.pick(["", "&key=1", "&after=", "&prefix=5"]);
        return it.operate(`/data/rows?table=rows&limit=100000${key}`);
      });
    },
  },
  "admin:inputs": {
    expects: ["ok", REFUSED],
    run: (it) =>
      atOnce(it.about(12), (at) => {
        const input = at % 2 ? costlyInput(it) : excessiveInput(it, 4e6);
        const row = `"table":"rows","key":1,"etag":""`;
        return at % 4 === 0
          ? it.operate(
            "/data/repair",
            `{"action":"set",${row},"value":${input}}`,
          )
          : it.operate("/data/call", `{"name":"accept","input":${input}}`);
      }),
  },
  "admin:backups": {
    async run(it) {
      await fill(it, 20_000, 1_000);
      await sustain(
        it.about(16),
        (caller) =>
          caller % 4 === 0
            ? it.operate("/snapshot", "{}")
            : it.operate("/backup"),
      );
    },
  },
  "store:full": {
    limits: { maxStateBytes: 16 << 20 },
    expects: ["storeFull"],
    problem: "storeFull",
    async run(it) {
      await fill(it, it.about(20_000), 1_000);
      await sustain(it.about(16), () => {
        const rows = { from: it.about(1e6), count: 100, bytes: 1_000 };
        return it.call("fill", rows, {}, it.pick(it.members));
      });
      requireOk(await it.operate("/backup"), "back up a full store");
      requireOk(await it.call("clear"), "clear a full store");
      requireOk(await it.call("fill", { from: 0, count: 9 }), "write again");
    },
  },
};
