/** Calls that wait for `authorize` neither multiply nor block other calls. */
import { describe } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Hono } from "hono";
import { rpcApp, type RpcOptions } from "../../../src/rpc/mod.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { LookupPool, type PoolShape } from "../../support/rpc/lookup_pool.ts";
import { OPTIONS } from "../../support/rpc/machine.ts";
import { test, URLS, type World } from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";

type Client = ReturnType<World["sharing"]>;
type Call = (client: Client, input: number) => Promise<unknown>;

interface Load extends PoolShape {
  readonly clientCount: number;
  /** The calls that each client makes at once, in each round. */
  readonly callCount: number;
  readonly roundMs: number;
  /** Each client also makes a call whose `authorize` never ends. */
  readonly hangs?: boolean;
  readonly isBalanced?: boolean;
}

const [POOLED, HANGING] = [1, 2];
const ROUNDS = 3;
/** For the groups of a response, and for their commits. */
const SLACK_MS = 300;
/** How long new live queries wait to join a stream that is late with an answer. */
const JOIN_MS = 500;

const KINDS: Record<string, Call> = {
  commands: ({ commands }, input) => commands.add(input),
  queries: ({ queries }, input) => queries.page(input),
  async "live queries"({ live }, input) {
    for await (const page of live.page(input)) return page;
  },
};

function serve(
  { apps, members }: World,
  authorizeAt: (at: number) => RpcOptions["authorize"],
): void {
  members.forEach((member, at) => {
    const rpc = rpcApp(member, { ...OPTIONS, authorize: authorizeAt(at) });
    apps[at] = new Hono().route("/rpc", rpc);
  });
}

/** How long the pool needs for the calls of one round. */
function busyMs(load: Omit<Load, "roundMs">): number {
  const { callCount, clientCount, latencyMs, size } = load;
  return Math.ceil(clientCount * callCount / size) * latencyMs;
}

/** Uses 50% to 90% of a pool, which needs up to 2.5 s for a round. */
function drawLoad(seed: number): Load {
  const random = seededRandom(seed);
  const upTo = (max: number) => Math.floor((max + 1) ** random());
  for (;;) {
    const load = {
      size: upTo(64),
      latencyMs: upTo(1_000),
      clientCount: upTo(6),
      callCount: upTo(99),
      hangs: random() < 0.3,
      isBalanced: random() < 0.3,
    };
    const ms = busyMs(load);
    if (ms < 100 || ms > 2_500) continue;
    return { ...load, roundMs: Math.ceil(ms / (0.5 + 0.4 * random())) };
  }
}

async function check(world: World, call: Call, load: Load): Promise<void> {
  const pool = new LookupPool(load);
  serve(world, () => async ({ input }) => {
    await (input === HANGING ? new Promise(() => {}) : pool.lookUp());
    return "ada";
  });
  let turn = 0;
  const fetch = (url: string, init: RequestInit) =>
    world.fetch(url.replace(/\/\/./, `//${"abc"[turn++ % 3]}`), init);
  let user = "ada";
  const headers = () => ({ user });
  const clients = Array.from(
    { length: load.clientCount },
    () =>
      load.isBalanced
        ? world.sharing({ fetch, headers }, URLS.slice(0, 1))
        : world.sharing({ headers }),
  );
  const before = await world.member.queries.total();
  const delays: Promise<number>[] = [];
  const hanging: Promise<unknown>[] = [];
  for (let round = 0; round < ROUNDS; round++) {
    const start = performance.now();
    for (const client of clients) {
      // A command that hangs holds up the later ones of its own user.
      if (call === KINDS.commands) user = "bob";
      if (load.hangs) hanging.push(call(client, HANGING).catch(() => "failed"));
      user = "ada";
      for (let at = 0; at < load.callCount; at++) {
        const delay = () => performance.now() - start;
        delays.push(call(client, POOLED).then(delay, () => Infinity));
      }
    }
    await sleep(load.roundMs);
  }
  const slowestMs = Math.max(...await Promise.all(delays));
  const { lookupCount } = pool;
  const facts = JSON.stringify({ ...load, lookupCount, slowestMs });
  // A new client prepares its commands, with a lookup for every 50 ms of silence.
  const isCommand = call === KINDS.commands;
  // A member cannot see the lookups of the others advance.
  const silentMs = load.latencyMs *
    (load.isBalanced ? Math.ceil(load.clientCount / load.size) : 1);
  const probeCount = isCommand
    ? load.clientCount * Math.ceil(1 + silentMs / 50)
    : 0;
  // The last of them starts just before the first one ends.
  const probeMs = probeCount &&
    (1 + Math.ceil(probeCount / load.size)) * load.latencyMs;
  const joinMs = load.hangs && call === KINDS["live queries"] ? JOIN_MS : 0;
  assert(lookupCount <= delays.length + probeCount, facts);
  assert(slowestMs <= busyMs(load) + probeMs + joinMs + SLACK_MS, facts);
  assert((await Promise.all(hanging)).every((it) => it === "failed"));
  const total = await world.member.queries.total();
  assertEquals(total - before, isCommand ? delays.length : 0);
}

for (const [kind, call] of Object.entries(KINDS)) {
  describe(`The ${kind} that share a pool for authorize`, () => {
    const pool = { size: 4, latencyMs: 25, clientCount: 1, callCount: 100 };

    test("take one lookup each", async (world) => {
      await check(world, call, { ...pool, roundMs: 1_000 });
    }, { sessions: {} });

    for (let seed = 1; seed <= scaled(30); seed++) {
      test(`take one lookup each with load ${seed}`, async (world) => {
        await check(world, call, drawLoad(seed));
      }, { sessions: {} });
    }

    test("are not hedged while their queue advances", async (world) => {
      // The last client gets its first decision after 6 s.
      const load = { size: 1, latencyMs: 100, clientCount: 7, callCount: 10 };
      const pool = new LookupPool(load);
      serve(world, () => () => pool.lookUp().then(() => "ada"));
      const clients = Array.from(
        { length: load.clientCount },
        () => world.sharing({}, URLS.slice(0, 1)),
      );
      await Promise.all(clients.map((client) => client.commands.add(0)));
      pool.lookupCount = 0;
      await Promise.all(clients.flatMap((client, at) =>
        // The last call has a request of its own.
        Array.from({ length: at < 6 ? 10 : 1 }, () => call(client, POOLED))
      ));
      assertEquals(pool.lookupCount, 61);
    }, { sessions: {} });

    test("recover from a queue that outlasts their timeout", async (world) => {
      const pool = new LookupPool({ size: 1, latencyMs: 200 });
      serve(world, () => () => pool.lookUp().then(() => "ada"));
      const client = world.sharing();
      await client.commands.add(0);
      const calls: Promise<boolean>[] = [];
      // The pool needs 12 s for the first round, and 0.6 s for each other one.
      for (let round = 0; round < 45; round++) {
        for (let at = 0; at < (round === 0 ? 60 : 3); at++) {
          calls.push(call(client, POOLED).then(() => true, () => false));
        }
        await sleep(1_000);
      }
      const succeeded = await Promise.all(calls);
      assertEquals(succeeded.slice(-9), Array(9).fill(true));
      // A member hears nothing from the pool until one of its own calls is through.
      assert(pool.lookupCount <= 1.5 * calls.length, `${pool.lookupCount}`);
    }, { sessions: {} });

    test("leave a busy member on which they hang", async (world) => {
      let hungAt: number | undefined;
      serve(world, (at) => async ({ input }) => {
        const hangs = input === HANGING && (hungAt ??= at) === at;
        await (hangs ? new Promise(() => {}) : sleep(100));
        return "ada";
      });
      const client = world.sharing();
      await client.commands.add(0);
      const calls = Promise.all([call(client, HANGING), call(client, HANGING)]);
      let isServed = false;
      const served = calls.then(() => isServed = true);
      // A stream that has begun is not hedged, so its member must give up first.
      const maxMs = call === KINDS["live queries"] ? 11_000 : 6_400;
      for (let ms = 0; ms < maxMs; ms += 200) {
        await sleep(100);
        await world.sharing({}, [present(URLS[present(hungAt)])]).queries
          .total();
      }
      assert(isServed);
      await served;
    }, { sessions: {} });
  });
}
