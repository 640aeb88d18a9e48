/** Three members with live queries, on virtual time and without sockets. */
import { it } from "node:test";
import { startCustomMember } from "../../../src/member/start_member.ts";
import type { ClientFor } from "../../../src/rpc/client/mod.ts";
import type { HttpContext } from "../../../src/rpc/client/http.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import { rpcApp, type RpcCall } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { withVirtualTime } from "../host/virtual_time.ts";
import { present } from "../present.ts";
import { withTimeout } from "../waiting.ts";
import { newInbox, runs } from "./inbox.ts";
import { typeOf } from "./requests.ts";
import { HOSTS, position, URLS } from "./world.ts";

const EXPOSE = ["put", "inbox", "padded", "caller", "$watch"] as const;

export type LiveWorld = Awaited<ReturnType<typeof start>>;

/** A request for a stream. */
interface Stream {
  readonly at: number;
  readonly signal: AbortSignal;
  bytes: number;
}

async function start(options: object) {
  runs.length = 0;
  const network = new MemoryNetwork();
  const storages = HOSTS.map(() => new MemoryStorage());
  const startAt = (at: number, more?: object) =>
    startCustomMember({
      id: at + 1,
      members: HOSTS,
      machine: newInbox(),
      storage: present(storages[at]),
      transport: network.transport(),
      log: false,
      ...options,
      ...more,
    });
  const members = await Promise.all(HOSTS.map((_, at) => startAt(at)));
  await Promise.all(members.map(({ ready }) => ready));
  const rules = {
    authorize: ({ request }: RpcCall) => request.headers.get("user"),
  };
  const serve = (at: number, expose: readonly typeof EXPOSE[number][]) =>
    rpcApp(present(members[at]), {
      expose,
      authorize: (call) => rules.authorize(call),
    });
  const apps = members.map((_, at) => serve(at, EXPOSE));
  const streams: Stream[] = [];
  const fetch = async (url: string, init: RequestInit) => {
    const at = position(url);
    const path = url.replace("/rpc", "");
    const response = await present(apps[at]).request(path, init);
    if (!["live", "watch"].includes(typeOf(init))) return response;
    const stream = { at, signal: present(init.signal ?? undefined), bytes: 0 };
    streams.push(stream);
    const counter = new TransformStream<Uint8Array, Uint8Array>({
      transform(chunk, output) {
        stream.bytes += chunk.length;
        output.enqueue(chunk);
      },
    });
    return new Response(response.body?.pipeThrough(counter), response);
  };
  return {
    apps,
    client: (context: Partial<HttpContext> = {}) =>
      createHttpClient({
        addresses: URLS,
        clock: systemClock(),
        fetch,
        headers: { user: "ada" },
        sharing: "task",
        ...context,
      }) as ClientFor<typeof newInbox>,
    fetch,
    follower: present(members.find((it) => it.status().role !== "leader")),
    isolate: (id: number) =>
      network.partition(
        HOSTS.filter((_, at) => at + 1 === id),
        HOSTS.filter((_, at) => at + 1 !== id),
      ),
    leader: present(members.find((it) => it.status().role === "leader")),
    members,
    network,
    open: () => streams.filter(({ signal }) => !signal.aborted),
    /** @param more Replaces options, such as the machine. */
    async restart(at: number, more: object) {
      await members[at]?.stop();
      members[at] = await startAt(at, more);
      apps[at] = serve(at, EXPOSE);
    },
    rules,
    runs,
    serve,
    streams,
  };
}

/** @param options Further options of each member. */
export function test(
  name: string,
  run: (world: LiveWorld) => Promise<void>,
  options: object = {},
): void {
  it(name, () =>
    withVirtualTime(async () => {
      const world = await start(options);
      try {
        await withTimeout(run(world), 600_000, "finish");
      } finally {
        await Promise.all(world.members.map((it) => it.stop()));
      }
    }));
}
