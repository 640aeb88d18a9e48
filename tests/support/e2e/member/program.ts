/**
 * A service with the native HTTP server of its runtime. Its only argument is JSON
 * with the options. It proposes without a session, so no retry hides a lost write.
 */
import cluster from "node:cluster";
import { writeSync } from "node:fs";
import process from "node:process";
import { serve } from "@hono/node-server";
import { isRaftError } from "@balsa/raft";
import {
  drainable,
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { Journal } from "../../host/machines.ts";
import { sleep, until } from "../../waiting.ts";

const { port, shutdown, stopsAtWarning, tellsClients, ...options } = JSON.parse(
  process.env["OPTIONS"] ?? process.argv[2] ?? "",
);
if (process.env["WRAPS_STDERR"]) {
  // As in PM2: no overloads, and a write takes time.
  const write = (text: unknown, _: unknown, done?: () => void) =>
    setTimeout(() => {
      writeSync(2, `${text}`);
      done?.();
    }, 20);
  Object.assign(process.stderr, { write });
}
if (options.workers) {
  // Starts each worker once the previous one is ready or has exited.
  for (const worker of options.workers) {
    const child = cluster.fork({ OPTIONS: JSON.stringify(worker) });
    await new Promise((next) => {
      child.on("message", next);
      child.on("exit", (code) => next(console.log(`exit ${code}`)));
    });
  }
  for (const worker of Object.values(cluster.workers ?? {})) {
    worker?.process.kill("SIGKILL");
  }
  process.exit();
}
if (stopsAtWarning) {
  const warned = new Promise((warn) => options.log = { warn, error() {} });
  warned.then(() => process.kill(process.pid, "SIGTERM"));
}
const member = await startMember({ ...options, machine: new Journal() })
  .catch(exitWithError);

let isClosing = false;

async function fetch(request: Request): Promise<Response> {
  const response = await respond(request);
  if (tellsClients && member.status().draining) {
    response.headers.set("connection", "close");
  }
  return response;
}

async function respond(request: Request): Promise<Response> {
  const { pathname } = new URL(request.url);
  if (pathname === "/readyz") {
    const { ready, role } = member.status();
    return new Response(role, { status: ready ? 200 : 503 });
  }
  if (pathname === "/watch") return new Response(feed());
  const command = await request.text();
  if (pathname === "/late") {
    console.log("received");
    await until(() => isClosing);
    // A shutdown that did not wait would have stopped the member by then.
    await sleep(200);
  }
  try {
    const { index } = await member.propose(command);
    return new Response(`${index}`);
  } catch (error) {
    if (!isRaftError(error)) throw error;
    return new Response(error.message, { status: error.httpStatus });
  }
}

function feed(): ReadableStream<Uint8Array> {
  const encoder = new TextEncoder();
  return new ReadableStream({
    async start(stream) {
      stream.enqueue(encoder.encode("watching\n"));
      for await (const { event } of member.watch()) {
        stream.enqueue(encoder.encode(`${event}\n`));
      }
      stream.close();
    },
  });
}

function listen() {
  const options = { hostname: "127.0.0.1", port, fetch: drainable(fetch) };
  if ("Deno" in globalThis) {
    return Deno.serve({ ...options, onListen() {} }, options.fetch);
  }
  if ("Bun" in globalThis) return Reflect.get(globalThis, "Bun").serve(options);
  return serve({ ...options, fetch });
}

shutDownOnSignal(member, {
  ...shutdown,
  server: listen(),
  close: () => isClosing = true,
});
await member.ready;
console.log("ready");
process.send?.("ready");
