/** Tests the routes and the settings of the job queue on all runtimes. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { present } from "../../support/present.ts";
import { TestProcess } from "../support/process.ts";
import { commandFor, RUNTIMES } from "../support/runtimes.ts";
import { withCluster } from "./operator.ts";
import { SOURCE } from "./servers.ts";

const file = bundleOf(SOURCE);
const programs = RUNTIMES.map((runtime) => commandFor(runtime, file));

/** Sends a GET request, or a POST request if there is a body. */
async function ask(url: string, body?: object | string) {
  const text = typeof body === "string" ? body : JSON.stringify(body);
  const response = await fetch(url, body ? { method: "POST", body: text } : {});
  return { status: response.status, text: await response.text() };
}

describe("the job queue server", () => {
  it("serves its routes and shuts down on Deno, Bun and Node", () =>
    withCluster({ programs }, async ({ operator, servers }) => {
      await operator.grow(servers.all.slice(0, 3));
      for (const { url } of servers.members) {
        const status = async (path: string, body?: object | string) =>
          (await ask(url + path, body)).status;
        const feed = await fetch(`${url}/events`);
        const events = present(feed.body ?? undefined)
          .pipeThrough(new TextDecoderStream()).getReader();
        assertMatch(`${(await events.read()).value}`, /^event: stats\n/);

        const waiting = ask(`${url}/claims`, { waitMs: 60_000 });
        assertEquals(await status("/jobs", { body: url }), 201);
        const job = JSON.parse((await waiting).text);
        assertEquals(job.body, url);
        assertEquals(await status("/acks", job), 204);
        assertEquals(await status("/acks", job), 409);
        assertEquals(await status("/claims", { waitMs: 20 }), 204);
        assertMatch(`${(await events.read()).value}`, /^event: added\n/);
        await events.cancel();

        assertEquals(await status("/jobs", "{"), 400);
        assertEquals(await status("/jobs", { body: 7 }), 400);
        assertEquals(await status("/claims", { waitMs: -1 }), 400);
        assertEquals(await status("/dead?after=x"), 400);
        assertEquals(await status("/admin/members"), 401);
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
      assertEquals(
        (await ask(`${server.url}/jobs`, { body: "a" })).status,
        201,
      );
    }));

  it("names all missing settings, and exits with 2", async () => {
    const { code, err } = await new TestProcess(commandFor("deno", file)).end();
    assertEquals(code, 2);
    assertMatch(err, /RAFT_ADDRESS[^]*ADMIN_TOKEN/);
  });

  it("has fewer than 100 lines", async () => {
    assert((await Deno.readTextFile(SOURCE)).split("\n").length <= 100);
  });
});
