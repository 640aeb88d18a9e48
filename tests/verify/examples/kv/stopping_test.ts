import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { describe, it } from "node:test";
import type { TestProcess } from "../../../support/e2e/process.ts";
import { Balancer } from "../../../support/e2e/balancer.ts";
import { exchange, RawClient } from "../../../support/raw_client.ts";
import { freePorts } from "../../../support/ports.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import { startKv } from "../../../support/e2e/examples/kv/program.ts";

const CLIENTS = 4;
/** Number of successful writes between two restarts. */
const WRITES_BETWEEN = 20;

it("no request fails during a rolling restart behind a load balancer", async () => {
  // A stall of the test machine must neither trigger an election nor fail a
  // leadership transfer.
  const flags = ["--election-timeout", "3s"];
  const cluster = await KvCluster.create({ flags });
  const balancer = new Balancer(
    cluster.ids.map((id) => cluster.port(id, "http")),
  );
  let isOver = false;
  let writes = 0;
  const client = async (id: number) => {
    const path = `/kv/client-${id}`;
    for (let n = 1; !isOver; n += 1) {
      const value = `${id}-${n}`;
      const written = await balancer.send("PUT", path, value);
      assertEquals(written.status, 200, written.body);
      assertEquals(await balancer.send("GET", path), {
        status: 200,
        body: value,
      });
      writes += 1;
    }
  };
  try {
    await cluster.startAll();
    await cluster.caughtUp();
    const clients = Promise.all(
      Array.from({ length: CLIENTS }, (_, id) => client(id)),
    );
    const restarts = async () => {
      const leader = await cluster.leader();
      const others = cluster.ids.filter((id) => id !== leader);
      for (const id of [leader, ...others]) {
        const enough = writes + WRITES_BETWEEN;
        await until(() => writes >= enough);
        const ending = await cluster.end(id, "SIGTERM");
        assertEquals(ending.code, 0, cluster.log.join("\n"));
        await cluster.start(id);
        await cluster.caughtUp();
      }
    };
    // If a client fails, end the test immediately.
    await Promise.race([restarts(), clients]);
    isOver = true;
    await clients;
  } finally {
    isOver = true;
    await cluster.close().finally(() => balancer.stop());
  }
});

describe("a stopping member", () => {
  /** Starts a member with the given drain time. */
  async function withMember(
    drain: string,
    use: (
      server: TestProcess,
      at: { readonly address: { host: string; port: number } },
    ) => Promise<void>,
  ): Promise<void> {
    const directory = temporaryDirectory();
    const [http = 0, raft = 0] = await freePorts(2);
    const server = startKv([
      "serve",
      ...["--id", "1", "--members", `1=127.0.0.1:${raft}`, "--drain", drain],
      ...["--raft", `127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
    ]);
    try {
      await server.line(/^ready/);
      await use(server, { address: { host: "127.0.0.1", port: http } });
    } finally {
      await server.signal("SIGKILL");
    }
  }

  const healthz = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
  const readyz = "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
  const halfPut =
    "PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8\r\n\r\nhalf";

  it("finishes an in-flight request, and then closes its connection", async () => {
    await withMember("0", async (server, at) => {
      const client = new RawClient(at).send(halfPut);
      // When the member has responded to this request, it is already processing
      // the PUT, which was sent earlier.
      await exchange(at, healthz);
      const ended = server.signal("SIGTERM");
      await server.line(/is stopping: SIGTERM/, "err");
      const response = await client.send("half").answer;
      assertMatch(response, /^HTTP\/1\.1 200 /);
      await client.closed;
      assertEquals((await ended).code, 0);
    });
  });

  it("closes its watch streams", async () => {
    await withMember("0", async (server, at) => {
      const client = new RawClient(at)
        .send("GET /watch HTTP/1.1\r\nHost: localhost\r\n\r\n");
      await client.includes("event: ready");
      const ended = server.signal("SIGTERM");
      // An empty chunk ends the response. A broken connection sends none.
      assertMatch(await client.answer, /\r\n0\r\n\r\n$/);
      assertEquals((await ended).code, 0);
    });
  });

  it("still serves requests during --drain but is not ready, and exits immediately after a second signal", async () => {
    await withMember("600s", async (server, at) => {
      const client = new RawClient(at).send(halfPut);
      await exchange(at, healthz);
      const ended = server.signal("SIGTERM");
      await server.line(/is stopping: SIGTERM/, "err");
      assertMatch(await exchange(at, readyz), /^HTTP\/1\.1 503 /);
      assertMatch(
        await client.send("half").answer,
        /^HTTP\/1\.1 200 /,
      );
      // Signals in quick succession count as one.
      const repeat = setInterval(() => server.send("SIGTERM"), 200);
      const { code } = await ended.finally(() => clearInterval(repeat));
      assertEquals(code, 143);
    });
  });
});
