/**
 * Clients and members of this version work with those of earlier ones, whose
 * code comes from the git history.
 */
import { join } from "node:path";
import { it } from "node:test";
import { pathToFileURL } from "node:url";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import type { ClientFor } from "../../../src/rpc/client/mod.ts";
import type { RpcOptions } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { scaled } from "../../support/effort.ts";
import { extractCommit } from "../../support/history.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";
import { HOSTS, position, URLS } from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";

const EARLIER = "8c25bc277";
const BURSTS = 12;
const FAULT_RATE = 0.08;

type Release = Awaited<ReturnType<typeof load>>;
type Age = "old" | "new";
type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** The earlier code is typed like the current one. */
async function load(root: string) {
  const from = (path: string) => import(pathToFileURL(join(root, path)).href);
  return {
    ...await from("mod.ts"),
    ...await from("src/member/start_member.ts"),
    ...await from("src/rpc/client/client.ts"),
    ...await from("src/rpc/mod.ts"),
  } as
    & typeof import("../../../mod.ts")
    & typeof import("../../../src/member/start_member.ts")
    & typeof import("../../../src/rpc/client/client.ts")
    & typeof import("../../../src/rpc/mod.ts");
}

const RELEASES = {
  old: await load(extractCommit(EARLIER)),
  new: await load("."),
};

function defineJournal({ defineMachine, HandlerError }: Release) {
  return defineMachine({
    state: { ids: [] as number[] },
    event: z.int(),
    commands: {
      append: {
        input: z.object({ id: z.int(), data: z.unknown() }),
        run({ ids }, { data, id }, ctx) {
          if (data === "refuse") throw new HandlerError("refused", "No", id);
          ctx.emit(id);
          return { at: ids.push(id) - 1, data };
        },
      },
    },
    queries: {
      ids: ({ ids }) => ids,
      cursor: (_state, _: void, { cursor }) => cursor,
      echo: { input: z.unknown(), run: (_, data) => data },
    },
  });
}

type Client = ClientFor<ReturnType<typeof defineJournal>>;

async function startCluster(
  ages: readonly Age[],
  authorize: RpcOptions["authorize"] = () => "ada",
) {
  const network = new MemoryNetwork({ wire: true });
  const releases = ages.map((age) => RELEASES[age]);
  const members = await Promise.all(
    releases.map((release, at) =>
      release.startCustomMember({
        id: at + 1,
        members: HOSTS,
        machine: defineJournal(release)(),
        storage: new MemoryStorage(),
        transport: network.transport(),
        log: false,
      })
    ),
  );
  await Promise.all(members.map(({ ready }) => ready));
  const apps = releases.map(({ rpcApp }, at) =>
    rpcApp(present(members[at]), {
      expose: ["append", "ids", "cursor", "echo", "$watch"],
      authorize,
    })
  );
  const fetch: Fetch = async (url, init) =>
    await present(apps[position(url)]).request(url.replace("/rpc", ""), init);
  return {
    members,
    fetch,
    async [Symbol.asyncDispose]() {
      await Promise.all(members.map((member) => member.stop()));
    },
  };
}

function connect(age: Age, fetch: Fetch, sharing: "task" | "none"): Client {
  const { createHttpClient, systemClock } = RELEASES[age];
  const clock = systemClock();
  const options = { addresses: URLS, clock, fetch, headers: {}, sharing };
  return createHttpClient(options) as never;
}

/**
 * Delays requests, loses them or their responses, and sends late copies to any
 * member. It also acts as a load balancer, which may pick another member.
 */
function addFaults(fetch: Fetch, random: Random, copies: unknown[]): Fetch {
  const anywhere = () => `${URLS[random.below(URLS.length)]}/v1`;
  return async (url, init) => {
    if (random.chance(2 * FAULT_RATE)) {
      const copy = async () => {
        await sleep(random.below(random.chance(0.5) ? 20 : 1_500));
        await (await fetch(anywhere(), { ...init, signal: null })).bytes();
      };
      copies.push(copy());
    }
    await sleep(random.below(12));
    if (random.chance(FAULT_RATE)) throw new TypeError("The request is lost");
    const response = await fetch(random.chance(0.3) ? anywhere() : url, init);
    if (!random.chance(FAULT_RATE)) return response;
    await response.bytes();
    throw new TypeError("The response is lost");
  };
}

/** Every release can send these. */
const DATA = [
  1,
  "é",
  { at: new Date(0), $date: 7n },
  new Map([[NaN, new Set([new Uint8Array(2)])]]),
  "x".repeat(9_000),
  "x".repeat(40_000),
  "refuse",
];

async function checkBursts(
  age: Age,
  ages: readonly Age[],
  seed: number,
): Promise<void> {
  const random = new Random(seed);
  await using cluster = await startCluster(ages);
  const copies: Promise<void>[] = [];
  const fetch = addFaults(cluster.fetch, random, copies);
  const { commands } = connect(age, fetch, seed % 3 === 0 ? "none" : "task");
  const { HandlerError } = RELEASES[age];
  const positions = new Map<number, number>();
  let count = 0;
  const append = async (id: number) => {
    const data = DATA[random.below(DATA.length)];
    const call = commands.append({ id, data }, { timeoutMs: 120_000 });
    if (data === "refuse") {
      const error = await assertRejects(() => call, HandlerError);
      return assertEquals([error.code, error.data], ["refused", id]);
    }
    const result = await call;
    assertEquals(result.data, data);
    positions.set(result.at, id);
  };
  for (let burst = 0; burst < BURSTS; burst++) {
    const calls = [];
    for (let left = 1 + random.below(20); left > 0; left--) {
      calls.push(append(count++));
      if (random.chance(0.3)) await sleep(random.below(5));
    }
    if (burst % 3 === 2) {
      const leader = present(
        cluster.members.find((it) => it.status().role === "leader"),
      );
      await leader.transferLeadership(leader.id % HOSTS.length + 1);
    }
    await Promise.all(calls);
  }
  await Promise.all(copies);
  // Each acknowledged command is where its result says, and nowhere else.
  const ids = await present(cluster.members[0]).queries.ids();
  assertEquals(new Map(ids.entries()), positions);
  assertEquals(new Set(ids).size, ids.length);
  if (age === "new") assertEquals(ids, ids.toSorted((a, b) => a - b));
}

async function checkReads(age: Age, ages: readonly Age[]): Promise<void> {
  await using cluster = await startCluster(ages);
  const { commands, live, queries, watch } = connect(
    age,
    cluster.fetch,
    "task",
  );
  const after = await queries.cursor();
  assertEquals(await Promise.all(DATA.map((it) => queries.echo(it))), DATA);
  for (const data of DATA.slice(0, 5)) {
    for await (const result of live.echo(data)) {
      assertEquals(result, data);
      break;
    }
  }
  await commands.append({ id: 7, data: null });
  for await (const { event } of watch({ after })) return assertEquals(event, 7);
  assert(false, "The feed has ended");
}

const PAIRS: readonly [Age, Age[]][] = [
  ["old", ["new", "new", "new"]],
  ["new", ["old", "old", "old"]],
  ["old", ["new", "old", "new"]],
  ["new", ["new", "old", "new"]],
  ["new", ["old", "new", "old"]],
];

for (const [age, ages] of PAIRS) {
  const pair = `The ${age} client, with ${ages.join(", ")} members,`;

  it(`${pair} reads queries, live queries and the feed`, () =>
    withVirtualTime(() => checkReads(age, ages)));

  for (let seed = 1; seed <= scaled(20); seed++) {
    it(`${pair} runs each command once under faults, seed ${seed}`, () =>
      withVirtualTime(() => checkBursts(age, ages, seed)));
  }
}

/** As JSON, this exceeds the request limit of an old member. */
const LARGE = { id: 1, data: new Uint8Array(900_000) };

it("A new client says that a large input needs a new member", () =>
  withVirtualTime(async () => {
    await using cluster = await startCluster(["old", "old", "old"]);
    const { commands } = connect("new", cluster.fetch, "task");
    const { code, outcome } = await assertRejects(
      () => commands.append(LARGE),
      RELEASES.new.RaftError,
      "Upgrade the members",
    );
    assertEquals([code, outcome], ["unsupportedProtocol", "notAppended"]);
    const data = { token: undefined };
    assertEquals(await commands.append({ id: 2, data }), { at: 0, data });
  }));

it("A new client finds the new member for a large input", () =>
  withVirtualTime(async () => {
    await using cluster = await startCluster(["old", "old", "new"]);
    const { commands } = connect("new", cluster.fetch, "task");
    assertEquals((await commands.append(LARGE)).at, 0);
  }));

it("A new client keeps up a steady rate with distant old members", () =>
  withVirtualTime(async () => {
    await using cluster = await startCluster(["old", "old", "old"]);
    const fetch: Fetch = (url, init) =>
      sleep(150).then(() => cluster.fetch(url, init));
    const { commands } = connect("new", fetch, "task");
    const calls = [];
    for (let id = 0; id < 600; id++) {
      const call = commands.append({ id, data: null });
      calls.push(call.then(({ at }) => at === id, () => false));
      await sleep(25);
    }
    assertEquals((await Promise.all(calls)).filter((it) => !it).length, 0);
  }));

it("A new client keeps its order if old members authorize slowly", () =>
  withVirtualTime(async () => {
    const random = new Random(1);
    await using cluster = await startCluster(
      ["old", "old", "old"],
      () => sleep(random.below(300)).then(() => "ada"),
    );
    const { commands, queries } = connect("new", cluster.fetch, "task");
    const ids = Array.from({ length: 20 }, (_, id) => id);
    await Promise.all(ids.map((id) => commands.append({ id, data: null })));
    assertEquals(await queries.ids(), ids);
  }));

it("A new member keeps the order of commands that were sent as JSON", () =>
  withVirtualTime(async () => {
    let refusalCount = 0;
    await using cluster = await startCluster(["old", "new", "new"], () => {
      if (refusalCount-- <= 0) return "ada";
      throw new RELEASES.new.RaftError("noLeader", "Still starting");
    });
    let backend = URLS[0];
    const fetch: Fetch = (_, init) => cluster.fetch(`${backend}/v1`, init);
    const { commands, queries } = connect("new", fetch, "task");
    // All addresses lead to the old member at first, as through a load balancer.
    for (const _ of URLS) await queries.ids();
    await commands.append({ id: 0, data: null });
    [backend, refusalCount] = [URLS[1], 1];
    await Promise.all([1, 2].map((id) => commands.append({ id, data: null })));
    assertEquals(await queries.ids(), [0, 1, 2]);
  }));
