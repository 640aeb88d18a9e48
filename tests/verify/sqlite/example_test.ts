/** Runs examples/sqlite with one member each on Deno, Bun and Node. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { cp } from "node:fs/promises";
import { after, before, describe, it } from "node:test";
import { bundle } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import {
  assertAnswersProbe,
  assertDrains,
  assertNotCached,
} from "../../support/e2e/proxy_requests.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { until } from "../../support/waiting.ts";

/**
 * Each result is an order's item count, or its HTTP status if it failed. An
 * attempt with an unknown outcome may have committed before it was retried, so it
 * can account for one sale that no client saw.
 */
function assertSales(results: readonly number[], unknownCount: number): void {
  const count = (result: number) =>
    results.filter((it) => it === result).length;
  const message = `${results}, with ${unknownCount} unknown outcomes`;
  assert(count(2) <= 4 && count(1) <= 5, message);
  assert(count(2) + count(1) >= 9 - unknownCount, message);
  assertEquals(count(2) + count(1) + count(409), 12, message);
}

describe("examples/sqlite", () => {
  const directory = temporaryDirectory();
  let servers: TestProcess[] = [];
  let addresses: string[] = [];

  async function start(): Promise<void> {
    servers = RUNTIMES.map((runtime, at) => {
      const env = {
        HTTP_URL: `http://${addresses[at]}`,
        RAFT_ADDRESS: `${addresses[at + 3]}`,
        MEMBERS: addresses.slice(3).join(),
        RAFT_SECRET: "only-for-members-on-this-host-0123",
        ADMIN_TOKEN: "local-token",
        DATA_DIRECTORY: `${directory}/${at}`,
      };
      const command = commandFor(runtime, `${directory}/main.mjs`);
      return new TestProcess(command, { env });
    });
    await Promise.all(servers.map((server) => server.line(/dashboard/)));
  }

  async function ask(at: number, path: string, body?: unknown) {
    const response = await fetch(`http://${addresses[at % 3]}${path}`, {
      headers: { authorization: "Bearer local-token" },
      ...body !== undefined && { method: "POST", body: JSON.stringify(body) },
    });
    return { status: response.status, body: await response.json() };
  }

  before(async () => {
    bundle("-o", `${directory}/main.mjs`, "examples/sqlite/main.ts");
    await cp("examples/sqlite/migrations", `${directory}/migrations`, {
      recursive: true,
    });
    addresses = (await freePorts(6)).map((port) => `127.0.0.1:${port}`);
  });
  after(async () => {
    for (const server of servers) await server.signal("SIGKILL");
  });

  it("sells only what is in stock, and keeps its data after SIGTERM", async () => {
    await start();
    const raft = { id: 1, name: "raft", stock: 4 };
    const oar = { id: 2, name: "oar", stock: 9 };
    const add = (at: number, { name, stock }: typeof raft, query = "") =>
      ask(at, `/products${query}`, { name, stock });
    assertEquals((await ask(0, "/products", raft)).status, 400);
    assertEquals((await add(0, raft, "?stock=5")).status, 400);
    assertEquals(await add(0, raft), { status: 201, body: raft });
    assertEquals((await add(1, raft)).status, 409);
    assertEquals(await add(2, oar), { status: 201, body: oar });
    assertEquals((await ask(0, "/orders", {})).status, 400);
    assertEquals((await ask(1, "/admin/status")).status, 200);

    const order = [1, 2].map((product) => ({ product, quantity: 1 }));
    let unknownCount = 0;
    // A transaction's timeout includes its wait for the others, so on a busy
    // machine the last ones expire.
    const place = async (at: number) => {
      const { body, status } = await ask(at, "/orders", order);
      if (status !== 503) return body.items?.length ?? status;
      assertMatch(body.message, /timeoutMs|deadline|timeout of/);
      if (body.outcome === "unknown") unknownCount += 1;
      return undefined;
    };
    const results = await Promise.all(Array.from(
      { length: 12 },
      (_, at) => until<number>(() => place(at), { what: "place an order" }),
    ));
    assertSales(results, unknownCount);

    await assertNotCached(`http://${addresses[0]}/products`);
    for (const [at, server] of servers.entries()) {
      const url = `http://${addresses[at]}/admin/livez`;
      await assertAnswersProbe(url);
      const { code, err } = await assertDrains(
        url,
        () => server.signal("SIGTERM"),
      );
      assertEquals(code, 0, err);
    }
    await start();
    const soldOut = [{ ...raft, stock: 0 }, { ...oar, stock: 0 }];
    for (const at of servers.keys()) {
      assertEquals((await ask(at, "/products")).body, soldOut);
    }
  });
});
