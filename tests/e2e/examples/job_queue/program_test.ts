/** Tests the routes and the settings of the job queue on all runtimes. */
import { describe, it } from "node:test";
import { connect, HandlerError } from "@balsa/raft/client";
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import type { newQueue } from "../../../../examples/job_queue/machine.ts";
import { claimNext } from "../../../../examples/job_queue/worker.ts";
import { bundleOf } from "../../../../tools/programs.ts";
import { present } from "../../../support/present.ts";
import { askAsForeignHost } from "../../../support/e2e/foreign_host.ts";
import { TestProcess } from "../../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../../support/e2e/runtimes.ts";
import { withCluster } from "../../../support/e2e/examples/job_queue/operator.ts";
import { SOURCE } from "../../../support/e2e/examples/job_queue/servers.ts";

const file = bundleOf(SOURCE);
const programs = RUNTIMES.map((runtime) => commandFor(runtime, file));

/** Sends a GET request, or a POST request if there is a call. */
async function ask(url: string, call?: object, origin?: string) {
  const response = await fetch(url, {
    headers: { "content-type": "application/json", ...origin && { origin } },
    ...call &&
      { method: "POST", body: JSON.stringify(call) },
  });
  return { status: response.status, text: await response.text() };
}

describe("the job queue server", () => {
  it("serves its routes and shuts down on Deno, Bun and Node", () =>
    withCluster({ programs }, async ({ operator, servers }) => {
      await operator.grow(servers.all.slice(0, 3));
      for (const { url } of servers.members) {
        const queue = connect<typeof newQueue>(`${url}/rpc`);
        const after = await queue.queries.cursor();
        const id = await queue.commands.add({ body: url });
        const signal = AbortSignal.timeout(60_000);
        const feed = queue.watch({ after, signal })[Symbol.asyncIterator]();
        assertEquals((await feed.next()).value?.event, { type: "added", id });
        await feed.return?.();
        const job = await claimNext(queue);
        assertEquals(job.body, url);
        await queue.commands.ack(job);
        await assertRejects(() => queue.commands.ack(job), HandlerError);

        assertMatch((await ask(url)).text, /<h1>Job queue/);
        assertMatch((await ask(`${url}/page.js`)).text, /idempotencyKey/);

        const status = async (name: string, input: unknown, origin?: string) =>
          (await ask(`${url}/rpc/v1`, { name, input }, origin)).status;
        const claimFrom = (origin: string) => status("claim", {}, origin);
        assertEquals(await claimFrom(servers.url(1)), 200);
        assertEquals(await claimFrom("http://evil.example"), 403);
        assertEquals(await askAsForeignHost(`${url}/rpc/v1`), 403);
        assertEquals(await status("add", { body: 7 }), 400);
        assertEquals(await status("expire", id), 404);
        assertEquals((await ask(`${url}/admin/members`)).status, 401);
      }
      for (const server of servers.members) {
        assertEquals((await servers.end(server.id, "SIGTERM")).code, 0);
      }
    }));

  it("finds its members behind a DNS name", () =>
    withCluster({}, async ({ operator, servers }) => {
      const server = present(servers.all[0]);
      const name = server.address.replace("127.0.0.1", "localhost");
      Object.assign(servers.env, { MEMBERS: name, EXPECT: "1" });
      await operator.grow([server]);
      const call = { name: "add", input: { body: "a" } };
      assertEquals((await ask(`${server.url}/rpc/v1`, call)).status, 200);
    }));

  it("reports a dead letter to ALERT_URL, and retries after an error", () =>
    withCluster({}, async ({ operator, servers }) => {
      const alerts: string[] = [];
      const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
      await using receiver = Deno.serve(options, async (request) => {
        const isFirst = alerts.push(await request.text()) === 1;
        return new Response(null, { status: isFirst ? 500 : 204 });
      });
      servers.env.ALERT_URL = `http://127.0.0.1:${receiver.addr.port}`;
      await operator.grow(servers.all.slice(0, 1));
      const queue = connect<typeof newQueue>(`${servers.url(1)}/rpc`);
      const id = await queue.commands.add({ body: "a", maxAttempts: 1 });
      await claimNext(queue, { visibilityMs: 1 });
      await servers.until("send the alert again", () => alerts.length === 2);
      assertEquals(alerts, Array(2).fill(`Job ${id} is a dead letter`));
    }));

  it("names all missing settings, and exits with 2", async () => {
    const { code, err } = await new TestProcess(commandFor("deno", file)).end();
    assertEquals(code, 2);
    assertMatch(err, /RAFT_ADDRESS[^]*ADMIN_TOKEN/);
  });
});
