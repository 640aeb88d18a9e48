/**
 * Compares remote calls with a hand-written route, which has no timeouts and
 * cannot be retried safely, and measures a feed with many readers.
 *
 * @module
 */
import { createConnection, type Socket } from "node:net";
import { connect } from "@balsa/raft/client";
import { MemberCluster } from "./member_cluster.ts";
import type { newStore } from "./rpc_member.ts";
import type { Context } from "./servers.ts";
import { spread, type Table } from "./stats.ts";
import { sleep } from "../tests/support/waiting.ts";

/** A single character, so that it cannot be split between two reads. */
const LAST = "!";
const READERS = 1_000;
const EVENTS_PER_SECOND = 100;
/** On a slow computer, the readers alone saturate the leader. */
const LONG_TIMEOUT = { timeoutMs: 60_000 };

type Put = (row: { key: number; value: string }) => Promise<unknown>;

export async function measureRpc(context: Context): Promise<Table[]> {
  await using cluster = await MemberCluster.start(context, "rpcMember", {});
  const leader = await cluster.leader();
  const url = `http://127.0.0.1:${await cluster.ask(leader, "port")}`;
  const { put } = connect<typeof newStore>(`${url}/rpc`).commands;
  const byHand: Put = async (row) => {
    const response = await fetch(`${url}/put`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(row),
    });
    return await response.json();
  };
  const rows = [];
  for (const inFlight of [64, 1]) {
    const rates = [];
    for (let round = 0; round <= context.rounds; round++) {
      const hand = await measureRate(byHand, inFlight, context);
      const client = await measureRate(put, inFlight, context);
      // The first round is the warm-up.
      if (round > 0) rates.push({ client, hand });
    }
    rows.push([
      `${inFlight}`,
      spread(rates.map(({ hand }) => hand)),
      spread(rates.map(({ client }) => client)),
      spread(rates.map(({ client, hand }) => 100 * client / hand)),
    ]);
  }
  const head = ["in flight", "calls/s by hand", "calls/s with the client", "%"];
  const cpuUs = async () => Number(await cluster.ask(leader, "cpuUs"));
  return [
    { title: "Remote calls", head, rows },
    await measureFeed(`${url}/rpc`, cpuUs, context),
  ];
}

async function measureFeed(
  url: string,
  cpuUs: () => Promise<number>,
  { rounds, seconds }: Context,
): Promise<Table> {
  const { commands } = connect<typeof newStore>(url);
  const { hostname, pathname, port } = new URL(url);
  let [startedCount, finishedCount] = [0, 0];
  // Clients that parse the events would need more CPU time than the member.
  const follow = () => {
    const socket = createConnection(Number(port), hostname);
    socket.write(`GET ${pathname}/v1 HTTP/1.1\r\nhost: ${hostname}\r\n\r\n`);
    return socket.once("data", () => startedCount++)
      .on("data", (bytes) => finishedCount += Number(bytes.includes(LAST)));
  };
  const count = Math.ceil(seconds * EVENTS_PER_SECOND);
  const costs = [];
  for (let round = 1; round <= rounds + 1; round++) {
    // Each round has its own readers, because a feed ends after a minute.
    startedCount = finishedCount = 0;
    const readers: Socket[] = [];
    while (startedCount < READERS) {
      // More connections at once would overflow the listen backlog.
      const wanted = Math.min(READERS, startedCount + 100);
      while (readers.length < wanted) readers.push(follow());
      await sleep(10);
    }
    await commands.announce(["first"], LONG_TIMEOUT);
    const before = await cpuUs();
    const startedAt = performance.now();
    // A command carries the events that are due, so slow commits keep the rate.
    for (let sent = 1; sent < count;) {
      await sleep(1_000 / EVENTS_PER_SECOND);
      const due = (performance.now() - startedAt) / 1_000 * EVENTS_PER_SECOND;
      const length = Math.max(0, Math.min(Math.ceil(due), count) - sent);
      await commands.announce(Array(length).fill("v".repeat(64)), LONG_TIMEOUT);
      sent += length;
    }
    await commands.announce([LAST], LONG_TIMEOUT);
    while (finishedCount < READERS) await sleep(10);
    // The first round is the warm-up.
    if (round > 1) costs.push((await cpuUs() - before) / count / READERS);
    for (const socket of readers) socket.destroy();
  }
  return {
    title: "Remote feeds",
    head: ["readers", "events/s", "leader's CPU µs per delivered event"],
    rows: [[`${READERS}`, `${EVENTS_PER_SECOND}`, spread(costs)]],
  };
}

async function measureRate(
  put: Put,
  inFlight: number,
  { seconds }: Context,
): Promise<number> {
  const value = "v".repeat(64);
  const startedAt = performance.now();
  const elapsed = () => (performance.now() - startedAt) / 1_000;
  let count = 0;
  await Promise.all(Array.from({ length: inFlight }, async () => {
    while (elapsed() < seconds) await put({ key: count++ % 1_000, value });
  }));
  return count / elapsed();
}
