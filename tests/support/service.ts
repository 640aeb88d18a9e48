/** A member behind `rpcApp`, `adminApp` and `limitBodies`, on a native server. */
import { Buffer } from "node:buffer";
import { defineMachine, isRaftError, Table } from "@balsa/raft";
import { adminApp, limitBodies } from "@balsa/raft/admin";
import { startMember } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { Hono } from "hono";
import * as z from "zod";
import { parseAddress } from "../../transports/link/channel.ts";
import { TOKEN } from "./admin/cluster.ts";
import { startNativeServer } from "./native_server.ts";
import { freeAddress } from "./ports.ts";
import { RawClient } from "./raw_client.ts";
import { sleep, withTimeout } from "./waiting.ts";

/** Longer than the idle timeout of `Bun.serve`, which strikes within 12 s. */
export const SLOW_MS = 13_000;

/** Each of these routes adds the text of a {@linkcode call}. */
export const ROUTES = {
  rpcApp: "/rpc/v1",
  adminApp: "/admin/data/call",
  limitBodies: "/own",
} as const;

const newList = defineMachine({
  state: { count: 0, texts: new Table<number, string>() },
  event: z.string(),
  commands: {
    add: {
      input: z.string(),
      run(state, text, ctx) {
        ctx.emit(text);
        state.texts.set(++state.count, text);
      },
    },
  },
  queries: {
    count: (state) => state.count,
    text: { input: z.number(), run: (state, at) => state.texts.get(at) },
  },
});

export function call(input: string): string {
  return JSON.stringify({ name: "add", input });
}

/** Returns the head of an authorized request, such as `GET /`. */
export function head(line: string, ...headers: string[]): string {
  return [
    `${line} HTTP/1.1`,
    "host: localhost",
    `authorization: Bearer ${TOKEN}`,
    "content-type: application/json",
    ...headers,
    "\r\n",
  ].join("\r\n");
}

export function post(path: string, body: string, ...headers: string[]): string {
  const length = `content-length: ${Buffer.byteLength(body)}`;
  return head(`POST ${path}`, length, ...headers) + body;
}

export function chunk(text: string): string {
  return `${Buffer.byteLength(text).toString(16)}\r\n${text}\r\n`;
}

/** Returns 0 if the connection has closed without a response. */
export function statusOf(response: string): number {
  return Number(response.slice(9, 12));
}

export type Service = Awaited<ReturnType<typeof start>>;

/** Serves a new member while `use` runs. */
export async function withService(
  use: (service: Service) => Promise<void>,
  { hasQuorum = true } = {},
): Promise<void> {
  const service = await start(hasQuorum);
  try {
    await use(service);
  } finally {
    await service.stop();
  }
}

async function start(hasQuorum: boolean) {
  const member = await startMember({
    id: 1,
    address: "host-1:1",
    members: hasQuorum ? ["host-1:1"] : ["host-1:1", "host-2:1"],
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: newList(),
    // Shortens the wait for the first election.
    tuning: { tickMs: 10 },
    log: false,
  });
  if (hasQuorum) await member.ready;
  const bodies = limitBodies(member, 1 << 20);
  const rpc = rpcApp(member, {
    expose: ["add", "count", "text", "$watch"],
    async authorize({ request }) {
      if (request.headers.has("slow")) await sleep(SLOW_MS);
      return "ada";
    },
  });
  let requestCount = 0;
  const app = new Hono()
    .use((_, next) => (requestCount++, next()))
    .route("/rpc", rpc)
    .route("/admin", adminApp(member, { token: TOKEN, timeoutMs: SLOW_MS }))
    .post("/own", async (c) => {
      const bytes = await bodies.bytes(c.req.raw);
      await member.commands.add(JSON.parse(`${Buffer.from(bytes)}`).input);
      return c.text("Added");
    })
    .onError((error) => {
      const status = isRaftError(error) ? error.httpStatus : 500;
      return new Response(error.message, { status });
    });
  const address = await freeAddress();
  const { close, server } = await startNativeServer(address, app);
  const clients: RawClient[] = [];
  return {
    address,
    member,
    server,
    /** How many requests have reached the app. */
    countRequests: () => requestCount,
    connect(): RawClient {
      const client = new RawClient({ address: parseAddress(address) });
      clients.push(client);
      return client;
    },
    async listTexts(): Promise<unknown[]> {
      const length = await member.queries.count();
      const read = (_: unknown, at: number) => member.queries.text(at + 1);
      return await Promise.all(Array.from({ length }, read));
    },
    async stop(): Promise<void> {
      await Promise.all(clients.map((client) => client.end()));
      await member.stop();
      // The timer also keeps Node running while its server holds only unref'd handles.
      await withTimeout(close(), 30_000, "close the server");
    },
  };
}
