/** Tests when `KvClient.watch()` fails over, and when it ends. */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import {
  KvClient,
  KvError,
  type KvRequest,
} from "../../../../contrib/etcd/client/mod.ts";
import { RaftHost } from "../../../../mod.ts";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "../../../../src/machines/kv/mod.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import { Trio } from "../support/trio.ts";

/** Not changed by {@linkcode withFastTimers}. */
const { setTimeout: setRealTimeout } = globalThis;

/**
 * Watches two members until the second connection begins. Returns the hosts of
 * both connections.
 *
 * @param answer Responds to all requests of the client.
 */
async function recordHosts(
  answer: (url: string, request: KvRequest) => Promise<Response>,
): Promise<readonly string[]> {
  const hosts: string[] = [];
  const ending = new AbortController();
  const kv = new KvClient({
    endpoints: ["http://one", "http://two"],
    fetch: async (url, request) => {
      if (url.includes("/watch")) hosts.push(new URL(url).host);
      if (hosts.length === 2) ending.abort();
      request.signal.throwIfAborted();
      return await answer(url, request);
    },
  });
  const timer = setRealTimeout(() => ending.abort(), 20_000);
  await assertRejects(() => kv.watch({ signal: ending.signal }).next());
  clearTimeout(timer);
  return hosts;
}

/** Calls `abort` when a pause begins. No timer fires until `run` ends. */
async function withEndlessPauses(
  abort: () => void,
  run: () => Promise<void>,
): Promise<void> {
  const { setTimeout } = globalThis;
  globalThis.setTimeout = Object.assign(
    (_: () => void, ms = 0) => {
      // The longer timers are time limits.
      if (ms <= 1_000) queueMicrotask(abort);
      return setTimeout(() => {});
    },
    setTimeout,
  );
  try {
    await run();
  } finally {
    globalThis.setTimeout = setTimeout;
  }
}

const READY = 'event: ready\nid: 0\ndata: {"newest":0,"refused":[]}\n\n';
const CHANGE =
  'event: change\nid: 7\ndata: {"revision":7,"changes":[{"type":"delete","key":"a"}]}\n\n';

/** Returns the response to a watch. Without events, it also lacks `ready`. */
function streamResponse(events: string): Response {
  return new Response(events && READY + events, {
    headers: { "content-type": "text/event-stream" },
  });
}

function webPage(): Response {
  return new Response("<html>", { headers: { "content-type": "text/html" } });
}

/**
 * Rejects when the signal aborts, like a request that never gets a response.
 */
function hang({ signal }: KvRequest): Promise<never> {
  return new Promise((_, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
  });
}

/** Calls `run` while timers run 100 times as fast. */
async function withFastTimers(run: () => Promise<void>): Promise<void> {
  const { setTimeout } = globalThis;
  globalThis.setTimeout = Object.assign(
    (run: () => void, ms = 0) => setTimeout(run, ms / 100),
    setTimeout,
  );
  try {
    await run();
  } finally {
    globalThis.setTimeout = setTimeout;
  }
}

describe("KvClient.watch()", () => {
  it("fails over from a witness or a partitioned member", async () => {
    const options = { timeoutMs: 10_000, watchCommentMs: 20 };
    const trio = await Trio.start(options);
    const { follower, leader, network } = trio;
    const witness = await startWitness(trio);
    const refused = await witness.app.fetch(
      new Request("http://a/watch?from=0"),
    );
    assertEquals(refused.status, 503);
    const kv = new KvClient({
      // A proxy passes requests below `/1` to member 1.
      endpoints: [4, follower, leader].map((id) => `http://proxy/${id}/`),
      fetch: async (url, { body, headers, method, signal }) => {
        const [, id, target] = /^http:\/\/proxy\/(\d)(.*)$/.exec(url) ?? [];
        const app = trio.members[Number(id) - 1]?.app ?? witness.app;
        const init = { method, headers, signal, body: body ?? null };
        return await app.fetch(new Request(`http://member${target}`, init));
      },
    });
    const changes = kv.watch({ from: 0 });
    const next = async () => (await changes.next()).value?.changes[0]?.key;
    await trio.put("/kv/before", "1", { member: leader });
    assertEquals(await next(), "before");
    const others = [1, 2, 3, 4].filter((id) => id !== follower);
    const addresses = others.map((id) => `member-${id}:1`);
    network.partition([`member-${follower}:1`], addresses);
    await trio.put("/kv/after", "1", { member: leader });
    assertEquals(await next(), "after");
    await changes.return();
    await witness.host.stop();
    await trio.stop();
  });

  it("stays on its member if the program reads too slowly", async () => {
    const hosts = await recordHosts(() =>
      Promise.resolve(streamResponse("event: lagging\ndata: {}\n\n"))
    );
    assertEquals(hosts, ["one", "one"]);
  });

  it("stays on its member if the signal aborts while the watch connects", async () => {
    const hosts: string[] = [];
    let ending = new AbortController();
    const kv = new KvClient({
      endpoints: ["http://one", "http://two"],
      fetch: (url, { signal }) => {
        hosts.push(new URL(url).host);
        ending.abort();
        return Promise.reject(signal.reason);
      },
    });
    for (let count = 0; count < 2; count++) {
      ending = new AbortController();
      await assertRejects(() => kv.watch({ signal: ending.signal }).next());
    }
    assertEquals(hosts, ["one", "one"]);
  });

  it("ends when its signal aborts, even with changes still buffered", async () => {
    const kv = new KvClient({
      endpoints: ["http://one"],
      fetch: () =>
        Promise.resolve(streamResponse(CHANGE + CHANGE.replaceAll("7", "8"))),
    });
    const ending = new AbortController();
    const changes = kv.watch({ signal: ending.signal });
    assertEquals((await changes.next()).value?.revision, 7);
    ending.abort(new Error("enough"));
    await assertRejects(() => changes.next(), Error, "enough");
  });

  it("ends when its signal aborts during a pause", async () => {
    const answers = [
      () => Promise.reject(new Error("connection refused")),
      // After this comment, the client checks whether the member is ready.
      () => Promise.resolve(streamResponse(":\n\n")),
    ];
    for (const answer of answers) {
      const kv = new KvClient({
        endpoints: ["http://one"],
        fetch: (url) =>
          url.endsWith("/readyz")
            ? Promise.resolve(new Response(null, { status: 503 }))
            : answer(),
      });
      const ending = new AbortController();
      const abort = () => ending.abort(new Error("enough"));
      await withEndlessPauses(abort, async () => {
        const change = kv.watch({ signal: ending.signal }).next();
        await assertRejects(() => change, Error, "enough");
      });
    }
  });

  it("fails over if the readiness check times out", () =>
    withFastTimers(async () => {
      const hosts = await recordHosts((url, request) =>
        url.endsWith("/readyz")
          ? hang(request)
          : Promise.resolve(streamResponse(":\n\n"))
      );
      assertEquals(hosts, ["one", "two"]);
    }));

  it("fails over only after several consecutive failed readiness checks", () =>
    withFastTimers(async () => {
      for (const [refusals, next] of [[2, "one"], [3, "two"]] as const) {
        let checks = 0;
        const hosts = await recordHosts((url) =>
          Promise.resolve(
            url.endsWith("/readyz")
              ? new Response(null, { status: ++checks > refusals ? 200 : 503 })
              : streamResponse(":\n\nevent: lagging\ndata: {}\n\n"),
          )
        );
        assertEquals(hosts, ["one", next]);
      }
    }));

  it("tries each member before it gives up", () =>
    withFastTimers(async () => {
      const names = ["one", "two", "three", "four", "five"];
      const kv = new KvClient({
        endpoints: names.map((name) => `http://${name}`),
        timeoutMs: 1,
        fetch: (url, request) =>
          url.includes("five")
            ? Promise.resolve(streamResponse(CHANGE))
            : hang(request),
      });
      const { value } = await kv.watch().next();
      assertEquals(value?.revision, 7);
    }));

  it("rejects with `timeout` and without an outcome if no member responds", async () => {
    const kv = new KvClient({
      endpoints: ["http://one", "http://two"],
      timeoutMs: 1,
      fetch: () => Promise.reject(new Error("connection refused")),
    });
    const error = await assertRejects(() => kv.watch().next(), KvError);
    assertEquals([error.code, error.outcome], ["timeout", undefined]);
    assertStringIncludes(error.message, "connection refused");
  });

  it("rejects with `timeout` if every stream ends without an event", async () => {
    const kv = new KvClient({
      endpoints: ["http://one", "http://two"],
      timeoutMs: 1,
      fetch: () => Promise.resolve(streamResponse("")),
    });
    const ending = AbortSignal.timeout(5_000);
    const error = await assertRejects(
      () => kv.watch({ signal: ending }).next(),
      KvError,
    );
    assertEquals(error.code, "timeout");
  });

  it("fails over if a proxy responds with a web page", async () => {
    const hosts = await recordHosts((url) =>
      Promise.resolve(url.includes("one") ? webPage() : streamResponse(""))
    );
    assertEquals(hosts, ["one", "two"]);
  });

  it("rejects if a proxy responds with a web page and there is no other member", async () => {
    const kv = new KvClient({
      endpoints: ["http://one"],
      fetch: () => Promise.resolve(webPage()),
    });
    const ending = AbortSignal.timeout(5_000);
    const error = await assertRejects(
      () => kv.watch({ signal: ending }).next(),
      KvError,
    );
    assertEquals(error.code, "badResponse");
  });
});

/** Adds member 4 as a witness. */
async function startWitness({ members: [first], network }: Trio) {
  const address = "member-4:1";
  const host = await RaftHost.start({
    log: false,
    deployment: "trio",
    address,
    storage: new MemoryStorage(),
    transport: network.transport(),
    tuning: { tickMs: 10 },
  });
  const machine = new KvMachine();
  const catalog = await startCatalog(host, {
    newMachine: () => new KvMachine(),
    id: 4,
    join: true,
    machine,
  });
  await first?.group.changeMembership({
    add: [{ id: 4, address, role: "witness" }],
  });
  for await (const event of catalog.member.events()) {
    if (event.type === "membership" && event.conf.witnesses.includes(4)) break;
  }
  const app = new KvApp({ timeoutMs: 10_000 });
  app.attach(catalog, machine);
  return { app, host };
}
