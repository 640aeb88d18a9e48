/**
 * Clients and members of this version work with those of earlier ones, whose
 * code comes from the git history.
 */
import { join } from "node:path";
import { it } from "node:test";
import { pathToFileURL } from "node:url";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import * as z from "zod";
import type { ClientFor } from "../../../src/rpc/client/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { scaled } from "../../support/effort.ts";
import { extractCommit } from "../../support/history.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";
import { HOSTS, position, URLS } from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";

const EARLIER = "bb4f2df53";
const BURSTS = 12;
const FAULT_RATE = 0.08;

type Release = Awaited<ReturnType<typeof load>>;
type Age = "old" | "new";
type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** The earlier code is typed like the current one. */
async function load(root: string, client: string) {
  const from = (path: string) => import(pathToFileURL(join(root, path)).href);
  return {
    ...await from("mod.ts"),
    ...await from("src/member/start_member.ts"),
    ...await from(client),
    ...await from("src/rpc/mod.ts"),
  } as
    & typeof import("../../../mod.ts")
    & typeof import("../../../src/member/start_member.ts")
    & typeof import("../../../src/rpc/client/client.ts")
    & typeof import("../../../src/rpc/mod.ts");
}

const RELEASES = {
  old: await load(extractCommit(EARLIER), "src/rpc/http_client.ts"),
  new: await load(".", "src/rpc/client/client.ts"),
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

async function startCluster(ages: readonly Age[]) {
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
      authorize: () => "ada",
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
  await present(cluster.members[0]).transferLeadership(1);
  const copies: Promise<void>[] = [];
  const fetch = addFaults(cluster.fetch, random, copies);
  const { commands } = connect(age, fetch, seed % 3 === 0 ? "none" : "task");
  const { HandlerError } = RELEASES[age];
  const positions = new Map<number, number>();
  const mismatched = new Set<number>();
  let count = 0;
  const append = async (id: number) => {
    const data = DATA[random.below(DATA.length)];
    const call = commands.append({ id, data }, { timeoutMs: 120_000 });
    const result = await call.catch((error) => error);
    // The load balancer may have picked only members of the other release.
    if (result.code === "unsupportedProtocol") return void mismatched.add(id);
    if (data === "refuse") {
      assert(result instanceof HandlerError);
      return assertEquals([result.code, result.data], ["refused", id]);
    }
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
      // The commands of a new client need a new leader.
      const next = [1, 2].map((step) => (leader.id + step - 1) % HOSTS.length)
        .find((at) => age === "old" || ages[at] === "new");
      await leader.transferLeadership(present(next) + 1);
    }
    await Promise.all(calls);
  }
  await Promise.all(copies);
  // Each acknowledged command is where its result says, and nowhere else.
  const ids = await present(cluster.members[0]).queries.ids();
  assertEquals(
    new Map(ids.entries().filter(([, id]) => !mismatched.has(id))),
    positions,
  );
  assert(mismatched.size < count / 2, `${mismatched.size} of ${count}`);
  assertEquals(new Set(ids).size, ids.length);
  assertEquals(ids, ids.toSorted((a, b) => a - b));
}

async function checkReads(age: Age, ages: readonly Age[]): Promise<void> {
  await using cluster = await startCluster(ages);
  const { live, queries, watch } = connect(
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
  await present(cluster.members[0]).commands.append({ id: 7, data: null });
  for await (const { event } of watch({ after })) return assertEquals(event, 7);
  assert(false, "The feed has ended");
}

const PAIRS: readonly [Age, Age[]][] = [
  ["old", ["new", "old", "new"]],
  ["old", ["old", "old", "new"]],
  ["new", ["new", "old", "new"]],
];
const MISMATCHES: readonly [Age, Age[]][] = [
  ["old", ["new", "new", "new"]],
  ["new", ["old", "old", "old"]],
  ["new", ["old", "new", "new"]],
];

const describePair = (age: Age, ages: readonly Age[]) =>
  `The ${age} client, with ${ages.join(", ")} members,`;

for (const [age, ages] of [...PAIRS, ...MISMATCHES]) {
  it(`${describePair(age, ages)} reads queries, live queries and the feed`, () =>
    withVirtualTime(() => checkReads(age, ages)));
}

for (const [age, ages] of PAIRS) {
  for (let seed = 1; seed <= scaled(20); seed++) {
    it(`${describePair(age, ages)} runs each command once under faults, seed ${seed}`, () =>
      withVirtualTime(() => checkBursts(age, ages, seed)));
  }
}

for (const [age, ages] of MISMATCHES) {
  it(`${describePair(age, ages)} is told why its commands do not run`, () =>
    withVirtualTime(async () => {
      await using cluster = await startCluster(ages);
      await present(cluster.members[0]).transferLeadership(1);
      const { commands, queries } = connect(age, cluster.fetch, "task");
      const { code, message } = await assertRejects(
        () => commands.append({ id: 1, data: null }),
        RELEASES[age].RaftError,
      );
      assertEquals(code, "unsupportedProtocol");
      assertMatch(message, /or update the client/);
      assertEquals(await queries.ids(), []);
    }));
}
