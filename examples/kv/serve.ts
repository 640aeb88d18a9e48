/** Runs one member, from startup to graceful shutdown. */
import { once } from "node:events";
import { createServer } from "node:http";
import process from "node:process";
import { RaftHost } from "@balsa/raft";
import { limitChunks } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { shutDownOnSignal } from "@balsa/raft/member";
import { getRequestListener } from "@hono/node-server";
import { createStorage, createTransport } from "./adapters.ts";
import { createApp, startingApp } from "./app.ts";
import { respondToUnreadable } from "./errors.ts";
import { parseAddress, type Settings } from "./settings.ts";

export async function serve(settings: Settings): Promise<void> {
  const address = parseAddress(settings.http);
  const isLocal = /^(localhost|::1|127[.\d]+)$/.test(address.host);
  if (!isLocal && !settings.tokenFile && !settings.insecure) {
    throw new RangeError("A public --http needs --token-file or --insecure");
  }

  // Listen first: a new member waits for its peers, and must meanwhile answer
  // health checks.
  let app = startingApp;
  const handle = getRequestListener(
    (request) => app.fetch(request),
    // HAProxy's health checks have no Host header, so they need a default.
    { hostname: "localhost", errorHandler: respondToUnreadable },
  );
  const server = createServer((request, response) => {
    limitChunks(request);
    // A cache could otherwise serve an old value, or an old 404.
    response.setHeader("cache-control", "no-store");
    // A pipelined request gets the socket, and may run, after the previous one.
    if (response.socket !== null) handle(request, response);
    else response.once("socket", () => handle(request, response));
  });
  await once(server.listen(address), "listening");

  // A host owns the storage and the transport, which all its groups share.
  const host = await RaftHost.start({
    deployment: settings.deployment,
    address: settings.raft,
    clientAddress: settings.advertise ?? settings.http,
    storage: createStorage(settings),
    transport: await createTransport(settings),
    // An election timeout is 20 ticks.
    tuning: { tickMs: Math.round(settings.electionTimeout / 20) },
  });

  const closing = new AbortController();
  shutDownOnSignal(host, {
    signal: settings.exitWithStdin ? endOfStdin() : undefined,
    drainMs: settings.drain,
    server,
    close: () => closing.abort(), // Watches would keep the server from closing.
  });

  // A catalog is a Raft group that lists other groups, so that each host knows
  // which ones to run. Its state machine also holds the keys of /kv.
  const { expect, history, members } = settings;
  const machine = new KvMachine({ history });
  const groupOptions = {
    limits: { timeoutMs: settings.timeout },
    tuning: { leaseReads: settings.leaseReads },
    snapshots: {
      entries: settings.snapshotEntries,
      trailing: settings.snapshotTrailing,
    },
  };
  const catalog = await startCatalog(host, {
    ...groupOptions,
    id: settings.id,
    members: expect === undefined ? members : { dns: `${members}`, expect },
    join: settings.join,
    machine,
    newMachine: () => new KvMachine({ history }),
    groupOptions: () => groupOptions,
  });

  app = createApp({ catalog, machine, settings, closing: closing.signal });
  const { id, ready } = catalog.member;
  const details = `id=${id} http=${settings.http} raft=${host.address}`;
  console.log(`started ${details}`);
  // If the member stops first, `shutDownOnSignal` reports why.
  ready.then(() => console.log(`ready ${details}`), () => {});
}

/** Standard input ends when the parent process does, even after `kill -9`. */
function endOfStdin(): AbortSignal {
  const ended = new AbortController();
  process.stdin.on("end", () => ended.abort("standard input ended")).resume();
  return ended.signal;
}
