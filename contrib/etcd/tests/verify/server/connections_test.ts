/** Tests which connections and requests the ports of a server accept. */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { it, type TestContext } from "node:test";
import type { ProcessOptions } from "../../../../../tests/support/e2e/process.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import {
  exchange,
  RawClient,
} from "../../../../../tests/support/raw_client.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { get, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

const HALF_BODY =
  "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\nhalf";

async function serve(
  t: TestContext,
  flags: readonly string[],
  options?: ProcessOptions,
) {
  const [raft = 0, http = 0, etcd = 0] = await freePorts(3);
  const server = startProgram([
    ...["serve", "--id=1", `--members=1=127.0.0.1:${raft}`, ...flags],
    ...[`--http=127.0.0.1:${http}`, `--etcd=127.0.0.1:${etcd}`],
    `--data=${temporaryDirectory()}`,
  ], options);
  t.after(() => server.signal("SIGKILL"));
  const at = (port: number) => ({ address: { host: "127.0.0.1", port } });
  return Object.assign(server, {
    raft: at(raft),
    http: at(http),
    etcd: at(etcd),
  });
}

it("a server refuses to start if its open file limit is too low", async (t) => {
  const server = await serve(t, [], { script: `ulimit -n 95; exec "$@"` });
  const { code, err } = await server.end();
  assertEquals(code, 1);
  assertStringIncludes(err, "may open only 95 files, expected at least");
});

for (
  const [what, sent] of [
    ["idle connections", ""],
    ["half-sent requests", HALF_BODY],
  ] as const
) {
  it(`a server that may open only 128 files accepts writes despite 300 ${what} per port`, async (t) => {
    // Small segments and frequent snapshots make the member open files often.
    const server = await serve(t, [
      "--segment-bytes=4096",
      "--snapshot-entries=10",
      "--snapshot-trailing=0",
    ], { script: `ulimit -n 128; exec "$@"` });
    await server.line(/^ready/);
    await put(server, "a", "first");
    const { etcd, http, raft } = server;
    const clients = Array.from({ length: 300 }, () => [
      new RawClient(http).send(sent),
      new RawClient(etcd).send(sent),
      new RawClient(raft),
    ]).flat();
    let closedCount = 0;
    for (const { closed } of clients) void closed.then(() => closedCount += 1);
    try {
      await until(() => closedCount > 128);
      for (let i = 1; i <= 50; i += 1) {
        await put(server, "a", `${i}`.repeat(500));
      }
      assertEquals(await get(server, "a"), "50".repeat(500));
      assertEquals((await server.signal("SIGTERM")).code, 0);
    } finally {
      await Promise.all(clients.map((client) => client.end()));
    }
  });
}

it("--host-names sets the host names of both ports", async (t) => {
  const server = await serve(t, ["--host-names=kv.example,KV2.example"]);
  await server.line(/^ready/);
  await put(server, "a", "1");
  const { etcd, http } = server;
  const requests = [
    [http, "GET /status"],
    [etcd, "GET /metrics"],
    [etcd, "GET /version"],
    [etcd, "POST /v3/maintenance/status"],
  ] as const;
  for (const [name, status] of [["kv2.example", 200], ["evil.example", 403]]) {
    const head = `HTTP/1.1\r\nHost: ${name}\r\nConnection: close\r\n\r\n`;
    for (const [port, line] of requests) {
      assertStringIncludes(
        await exchange(port, `${line} ${head}`),
        `HTTP/1.1 ${status} `,
        line,
      );
    }
    assertMatch(await exchange(etcd, `GET /livez ${head}`), /^HTTP\/1.1 200 /);
  }
});

it("the admin port tells its clients to disconnect during --drain", async (t) => {
  const server = await serve(t, ["--drain=10m"]);
  await server.line(/^ready/);
  server.send("SIGTERM");
  await server.line(/is stopping: SIGTERM/, "err");
  assertMatch(
    await exchange(
      server.http,
      "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n",
    ),
    /^HTTP\/1.1 200 [^]*^connection: close\r$/im,
  );
});
