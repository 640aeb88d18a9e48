/**
 * Attacks `rpcApp` and the admin API's data routes, while an honest client writes
 * and follows the feed.
 *
 * @module
 */
import { createConnection } from "node:net";
import { connect } from "../../../src/rpc/client/mod.ts";
import { noop } from "../../../src/util/tasks.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { seededRandom } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import type { newShop } from "./routes_victim.ts";

interface Target {
  readonly rpc: string;
  readonly admin: string;
  readonly random: () => number;
}

const IDS = [1, 2, 3];
const TOKEN = "the-token-of-a-cluster-under-attack";
const READ_TOKEN = "the-read-token-of-a-cluster-under-attack";
const MALLORY = { user: "mallory" };
/** Per attack, including uncollected garbage. */
const MAX_GROWTH_BYTES = 384 << 20;
const VALUES = [
  ...`null -1 1e999 "" "a" "rows" "$keys" "$repair" "$scan" "__proto__" "\\ud800"
    [] [[]] {} { {"__proto__":1} {"toString":1} {"$date":"x"} {"$bytes":"?"}
    {"$date":"+275760-09-13"} {"$map":[1]} {"$set":[{}]} {"$undefined":1}
    {"$number":"NaN"} {"$bigint":"1"}`.split(/\s+/),
  ...[150, 5_000].map((depth) => "[".repeat(depth) + "]".repeat(depth)),
];

const ATTACKS: Record<string, (target: Target) => Promise<unknown>> = {
  "malformed fields": sendMalformed,
  "tags without credentials": (it) => flood(it, `{"$set":[]}`, 3_300, {}, 403),
  "80,000 tags without credentials": (it) =>
    flood(it, `{"$set":[]}`, 80_000, {}, 413),
  "300,000 wrong items": (it) => flood(it, "{}", 300_000, MALLORY, 413),
  "wrong items within the limit": (it) => flood(it, "{}", 4_990, MALLORY, 400),
  "unfinished bodies": ({ rpc }) =>
    holdSockets(
      rpc,
      800,
      "POST /v1 HTTP/1.1\r\nhost: a\r\ncontent-length: 1000001\r\n\r\n" +
        " ".repeat(1e6),
    ),
  "unread feeds": ({ rpc }) =>
    holdSockets(rpc, 300, "GET /v1 HTTP/1.1\r\nhost: a\r\nuser: m\r\n\r\n"),
};

/** Returns the violations. */
export async function attackRoutes(
  runtime: "deno" | "bun" | "node",
  seed: number,
): Promise<string[]> {
  const ports = await freePorts(9);
  const victim = bundleOf("tests/verify/hostile/routes_victim.ts");
  await using cluster = new ProcessCluster({
    programs: [commandFor(runtime, victim)],
    ports: { raft: ports.slice(0, 3), http: ports.slice(3, 6) },
  });
  const admin = (id: number) => `127.0.0.1:${ports[5 + id]}`;
  for (const id of IDS) {
    cluster.launch(id, [
      `${cluster.port(id, "http")}`,
      JSON.stringify({
        id,
        members: IDS.map((it) => cluster.address(it)),
        directory: cluster.memberDirectory(id),
        admin: { listen: admin(id), token: TOKEN, readToken: READ_TOKEN },
      }),
    ]);
  }
  const probe = (id: number) =>
    cluster.until("find the leader", async () => {
      const response = await fetch(`${cluster.url(id)}/probe`).catch(noop);
      const found = await response?.json();
      return typeof found?.leader === "number" && found;
    });
  await Promise.all(IDS.map(probe));
  const write = await connectHonestly(IDS.map((id) => cluster.url(id)));
  const random = seededRandom(seed);
  const violations: string[] = [];
  for (const [name, attack] of Object.entries(ATTACKS)) {
    const violate = (what: unknown) => violations.push(`${name}: ${what}`);
    const { leader, term } = await probe(1);
    const { bytes } = await probe(leader);
    let [isOver, growth, slowestMs] = [false, 0, 0];
    const rpc = cluster.url(leader);
    void attack({ rpc, admin: `http://${admin(leader)}`, random })
      .catch(violate).finally(() => isOver = true);
    while (!isOver) {
      await sleep(100);
      const start = performance.now();
      await write().catch(violate);
      slowestMs = Math.max(slowestMs, Math.round(performance.now() - start));
      growth = Math.max(growth, (await probe(leader)).bytes - bytes);
    }
    console.log(`${name}: +${growth >> 20} MiB, slowest write ${slowestMs} ms`);
    if (growth > MAX_GROWTH_BYTES) violate("the leader used too much memory");
    if ((await probe(1)).term !== term) violate("there was an election");
  }
  return violations;
}

/** Returns a function that writes, and resumes the feed for each of its events. */
async function connectHonestly(urls: string[]): Promise<() => Promise<void>> {
  const shop = connect<typeof newShop>(urls, { headers: { user: "ada" } });
  let after = await shop.queries.cursor();
  let seen = 0;
  return async () => {
    const total = await shop.commands.count();
    const signal = AbortSignal.timeout(30_000);
    while (seen < total) {
      signal.throwIfAborted();
      for await (const { cursor, event } of shop.watch({ after, signal })) {
        if (event !== ++seen) throw new Error(`Got ${event}, expected ${seen}`);
        after = cursor;
        break;
      }
    }
  };
}

async function expectStatus(
  expected: RegExp,
  headers: object,
  url: string,
  body?: string,
): Promise<void> {
  const response = await fetch(url, {
    ...body !== undefined && { method: "POST", body },
    headers: { "content-type": "application/json", ...headers },
    signal: AbortSignal.timeout(60_000),
  });
  const text = await response.text();
  if (expected.test(`${response.status}`)) return;
  const request = `${url} ${body}`.slice(0, 200);
  throw new Error(`${request} got ${response.status} ${text.slice(0, 200)}`);
}

async function sendMalformed({ admin, random, rpc }: Target): Promise<void> {
  const any = () => present(VALUES[Math.floor(random() * VALUES.length)]);
  const or = (valid: string) => random() < 0.7 ? valid : any();
  const inUrl = () => encodeURIComponent(any().slice(0, 1_000));
  const bearer = (token: string) => ({ authorization: `Bearer ${token}` });
  for (let round = 0; round < 100; round++) {
    const once = `{"nonce":${or(`"${round}"`)},"afterIndex":${or("1")}}`;
    const order = or(
      `{"first":${or("2")},"after":${or("1")},"afterMs":${or("0")}}`,
    );
    const row = `"table":${or('"rows"')},"key":${any()},"etag":${or('""')}`;
    const call = () => or(`{"name":${or('"echo"')},"input":${any()}}`);
    const list = or(`[${call()},null,${call()}]`);
    const hints = or(`{"isExact":${or("true")},"later":${any()}}`);
    const read = `{"name":${or('"cursor"')}}`;
    const bodies = [
      `{"type":${or('"command"')},"calls":${list},"once":${
        or(once)
      },"order":${order}}`,
      `{"type":"query","calls":${list},"timeoutMs":${any()}}`,
      `{"type":"query","calls":[${read},${call()}],"hints":${hints}}`,
      `{"type":"command","calls":[${call()}],"once":${
        or(once)
      },"order":${order}}`,
      call(),
      `{"name":"order","input":${any()},"idempotencyKey":${any()}}`,
      `{"name":"cursor","consistency":${any()},"timeoutMs":${any()}}`,
    ];
    const accept = round % 2 ? "application/cbor" : "application/json";
    for (const body of bodies) {
      await expectStatus(/^[24]/, { ...MALLORY, accept }, `${rpc}/v1`, body);
    }
    await expectStatus(/^[24]/, MALLORY, `${rpc}/v1?after=${inUrl()}`);
    const operations: [string, string?][] = [
      [`/data/rows?table=rows&key=${inUrl()}`],
      [`/data/rows?table=rows&prefix=${inUrl()}`],
      [`/data/rows?table=rows&index=${inUrl()}`],
      ["/data/repair", `{"action":"set",${row},"value":${any()}}`],
      ["/data/repair", `{"action":"retry","id":${any()}}`],
      ["/data/call", `{"name":${or('"echo"')},"input":${any()}}`],
      ["/data/call", `{"name":"echo","caller":${any()}}`],
    ];
    for (const [path, body] of operations) {
      await expectStatus(/^[24]/, bearer(TOKEN), admin + path, body);
      if (round > 0) continue;
      await expectStatus(/^40[13]/, bearer(READ_TOKEN), admin + path, body);
    }
  }
  for (const name of ["$repair", "$scan", "$watch"]) {
    await expectStatus(/404/, MALLORY, `${rpc}/v1`, `{"name":"${name}"}`);
  }
}

function flood(
  { rpc }: Target,
  item: string,
  count: number,
  headers: object,
  status: number,
): Promise<unknown> {
  const expected = new RegExp(`${status}|503`);
  const body = `{"name":"order","input":[${Array(count).fill(item)}]}`;
  const send = () => expectStatus(expected, headers, `${rpc}/v1`, body);
  return Promise.all(Array.from({ length: 50 }, send));
}

async function holdSockets(
  url: string,
  count: number,
  request: string,
): Promise<void> {
  const { hostname, port } = new URL(url);
  const bytes = new TextEncoder().encode(request);
  const sockets = [];
  while (sockets.length < count) {
    const socket = createConnection(Number(port), hostname).on("error", noop);
    socket.write(bytes);
    sockets.push(socket);
    await sleep(2);
  }
  await sleep(2_000);
  for (const socket of sockets) socket.destroy();
}
