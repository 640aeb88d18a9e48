/** Attacks Durable Objects through a Worker that forwards public requests. */
import { once } from "node:events";
import { connect } from "node:net";
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import type { Recorded } from "./forwarding_worker.ts";
import { Workerd } from "./workerd.ts";

const url = "https://durable-object.invalid/";
const command = encodeCbor({
  type: "propose",
  command: { name: "add", input: 100 },
  client: "stranger",
  options: { sequence: 1 },
  timeoutMs: 10_000,
});
const FORGED: Recorded[] = [
  { url, method: "POST", body: [...command] },
  { url: `${url}balsaCall`, method: "POST", body: [...command] },
  { url: `${url}registry`, method: "POST", body: [120] },
  { url, method: "GET" },
  { url, method: "GET", headers: { upgrade: "websocket" } },
  ...["", "null", "undefined", crypto.randomUUID()].map((ticket) => ({
    url,
    method: "GET",
    headers: { upgrade: "websocket", "balsa-ticket": ticket },
  })),
];

/** Returns the status. It uses a raw socket, because `fetch` cannot forge `Host`. */
async function send(
  edge: Workerd,
  object: string,
  { body = [], headers, method, url }: Recorded,
): Promise<number> {
  const { host, pathname, search } = new URL(url);
  const lines = Object.entries({
    host,
    object,
    // Lets the Worker see `https:`, as it would on Cloudflare.
    "mf-original-url": url,
    "content-length": body.length,
    "sec-websocket-key": btoa("sixteen bytes..."),
    "sec-websocket-version": 13,
    ...headers,
  }).map(([name, value]) => `${name}: ${value}\r\n`).join("");
  const { hostname, port } = await edge.url();
  const socket = connect(Number(port), hostname);
  try {
    socket.write(`${method} ${pathname}${search} HTTP/1.1\r\n${lines}\r\n`);
    socket.write(new Uint8Array(body));
    const signal = AbortSignal.timeout(60_000);
    return Number(`${await once(socket, "data", { signal })}`.split(" ")[1]);
  } finally {
    socket.destroy();
  }
}

async function assertRefused(edge: Workerd, all: Recorded[]): Promise<void> {
  for (const object of ["weur", "enam", "wnam", "registry"]) {
    const statuses = await Promise.all(all.map((it) => send(edge, object, it)));
    assertEquals(statuses, all.map(() => 404), object);
  }
}

it("grants nothing to forged or replayed requests", async () => {
  await using edge = new Workerd(
    await bundleWorker(new URL("./forwarding_worker.ts", import.meta.url)),
  );
  await assertRefused(edge, FORGED);
  assertEquals((await edge.counts()).timers, 0, "A member has started");

  assertEquals(await edge.json("/", {}), 1);
  const recorded = await edge.json<Recorded[]>("/recorded");
  assert(recorded.some(({ headers }) => headers?.upgrade === "websocket"));
  await assertRefused(edge, [...FORGED, ...recorded]);
  assertEquals(await edge.json("/", {}), 2);
});
