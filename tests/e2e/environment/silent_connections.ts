/**
 * Calls the HTTPS server at `PORT` through relays whose connections fall silent, and
 * fails unless each kind of call recovers. Each relay is another origin.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect as dial, createServer } from "node:net";
import process from "node:process";
import { connect } from "@balsa/raft/client";
import { noop } from "../../../src/util/tasks.ts";
import type { newCounter } from "../../support/rpc/machine.ts";
import { until } from "../../support/waiting.ts";

const [port, http2OnlyPort] = process.argv.slice(2).map(Number);
const connectTo = (port: unknown, user = "ada") =>
  connect<typeof newCounter>(`https://127.0.0.1:${port}`, {
    headers: { user },
  });
const direct = connectTo(port);

async function startRelay() {
  const links: { isSilent: boolean; isClosed: boolean }[] = [];
  const server = createServer((near) => {
    const link = { isSilent: false, isClosed: false };
    const far = dial(Number(port), "127.0.0.1");
    links.push(link);
    near.on("data", (data) => link.isSilent || far.write(data));
    far.on("data", (data) => link.isSilent || near.write(data));
    near.on("error", noop).on("close", () => {
      link.isClosed = true;
      far.destroy();
    });
    far.on("error", noop).on("close", () => link.isSilent || near.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const own = (server.address() as AddressInfo).port;
  const silence = () => links.forEach((link) => link.isSilent = true);
  return { client: connectTo(own), links, own, silence };
}

/** The second round silences the connection that has replaced the first. */
async function recovers(call: (client: typeof direct) => Promise<unknown>) {
  const { client, links, silence } = await startRelay();
  await call(client);
  for (let round = 0; round < 2; round++) {
    silence();
    await call(client);
  }
  // The first connection is in the runtime's global pool, which closes it later.
  await until(() => links.slice(1).every((it) => it.isClosed || !it.isSilent));
}

async function resumes(open: (client: typeof direct) => AsyncIterable<number>) {
  const { client, silence } = await startRelay();
  const totals = open(client)[Symbol.asyncIterator]();
  for (let round = 0; round < 2; round++) {
    const total = await direct.commands.add(1);
    while ((await totals.next()).value < total);
    silence();
  }
  await totals.return?.();
}

const { cursor: after } = await direct.queries.at();
await direct.commands.add(1);

async function* feed(client: typeof direct): AsyncIterable<number> {
  for await (const { event } of client.watch({ after })) yield event;
}

async function first(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items) return;
}

async function keepsConnectionAfterAborts() {
  const { client, links, own } = await startRelay();
  await client.queries.total();
  for (let count = 0; count < 5; count++) {
    const signal = AbortSignal.timeout(50);
    const call = connectTo(own, "slow").queries.total(undefined, { signal });
    await assert.rejects(call, { name: "TimeoutError" });
    await client.queries.total();
  }
  assert.equal(links.length, 1);
}

/** A slow member looks like a silent connection. */
async function outlastsSlowMember(port: unknown) {
  await connectTo(port, "slow").commands.add(0);
  await connectTo(port).commands.add(0);
}

await keepsConnectionAfterAborts();
await Promise.all([
  recovers(({ commands }) => commands.add(0)),
  recovers(({ queries }) => queries.total()),
  recovers(({ live }) => first(live.total())),
  recovers((client) => first(feed(client))),
  resumes(({ live }) => live.total()),
  resumes(feed),
  outlastsSlowMember((await startRelay()).own),
  outlastsSlowMember(http2OnlyPort),
]);
process.exit(0);
