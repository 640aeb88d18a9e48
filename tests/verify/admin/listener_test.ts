/** Tests overload and shutdown of the HTTP ports, with processes of all runtimes. */
import { assertEquals, assertMatch } from "@std/assert";
import { afterEach, describe, it } from "node:test";
import { bundleOf } from "../../../tools/programs.ts";
import { Connection } from "../../support/e2e/balancer.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { exchange, RawClient } from "../../support/raw_client.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until, withTimeout } from "../../support/waiting.ts";

const SERVICE = bundleOf("tests/support/e2e/member/program.ts");
const TOKEN = "the-token-of-the-listener-test";
const LIMIT_MS = 60_000;
const CLIENTS = 20;
const HEAD = "HTTP/1.1\r\nHost: localhost\r\n";
const LIVEZ = `GET /livez ${HEAD}\r\n`;
const PUT = `PUT /kv/a ${HEAD}Content-Length: 1\r\n\r\na`;
const HALF_BODY = "Content-Length: 100\r\n\r\n{";
const ATTACKS = [
  "",
  `GET /livez ${HEAD}`,
  `GET /livez ${HEAD}${HALF_BODY}`,
  `POST /leader ${HEAD}${HALF_BODY}`,
  `POST /leader ${HEAD}Authorization: Bearer ${TOKEN}\r\n${HALF_BODY}`,
];

let server: TestProcess;

async function start(command: Command): Promise<void> {
  server = new TestProcess(command);
  await server.line(/^ready/);
}

async function startService(runtime: Runtime, drainMs: number) {
  const [port = 0, admin = 0, raft] = await freePorts(3);
  const options = {
    id: 1,
    members: [`127.0.0.1:${raft}`],
    directory: temporaryDirectory(),
    port,
    admin: { listen: `127.0.0.1:${admin}`, token: TOKEN },
    shutdown: { drainMs },
    tellsClients: true,
  };
  await start(commandFor(runtime, SERVICE, JSON.stringify(options)));
  return { admin, port };
}

/** Sends SIGTERM while clients send a request every 100 ms. */
async function assertNoClientIsCut(port: number, request: string) {
  const served = new Set<number>();
  const clients = Array.from({ length: CLIENTS }, async (_, id) => {
    let pooled: Connection | undefined;
    for (;; await sleep(100)) {
      const connection = pooled ?? new Connection(port);
      const response = await connection.send(request).catch(() => null);
      if (response === null) return pooled === undefined ? "told" : "cut";
      // `Deno.serve` listens until its uploads have ended, but refuses new ones.
      const isRefused = response.body.includes("the server is closing");
      if (isRefused && pooled === undefined) return "told";
      if (response.status !== 200) return response.body;
      served.add(id);
      pooled = connection.wasToldToClose ? undefined : connection;
    }
  });
  await until(() => served.size === CLIENTS);
  assertEquals((await server.signal("SIGTERM")).code, 0);
  assertEquals(
    await withTimeout(Promise.all(clients), LIMIT_MS, "end the clients"),
    clients.map(() => "told"),
  );
}

for (const runtime of RUNTIMES) {
  describe(`On ${runtime}`, () => {
    afterEach(() => server.signal("SIGKILL"));

    it("the admin server responds to /livez despite 300 silent or slow clients", async () => {
      const { admin } = await startService(runtime, 0);
      const at = { address: { host: "127.0.0.1", port: admin } };
      for (const attack of ATTACKS) {
        let evicted = 0;
        const clients = Array.from({ length: 300 }, () => new RawClient(at));
        for (const client of clients) {
          void client.send(attack).closed.then(() => evicted += 1);
        }
        await until(() => evicted >= 300 - 256);
        const probe = withTimeout(exchange(at, LIVEZ), LIMIT_MS, "probe");
        assertMatch(await probe, /^HTTP\/1\.1 200 /, attack);
        await Promise.all(clients.map((client) => client.end()));
      }
      const { err } = await server.signal("SIGTERM");
      assertMatch(err, /^.* starts a new log in .*\n.* is stopping: SIGTERM$/);
    });

    it("the admin server tells pooled clients before it closes", async () => {
      const { admin } = await startService(runtime, 0);
      await assertNoClientIsCut(admin, LIVEZ);
    });

    it("a service's own server can tell pooled clients while it drains", async () => {
      const { port } = await startService(runtime, 1_000);
      await assertNoClientIsCut(port, PUT);
    });
  });
}
