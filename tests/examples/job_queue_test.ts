import { afterEach, describe, it } from "node:test";
import { startTestCluster, type TestClusterOptions } from "@balsa/raft/testing";
import { assert, assertEquals, assertExists } from "@std/assert";
import type { Hono } from "hono";
import { appFor } from "../../examples/job_queue/app.ts";
import { newQueue } from "../../examples/job_queue/machine.ts";

const running: { stop(): Promise<void> }[] = [];

async function startService(options?: TestClusterOptions) {
  const cluster = await startTestCluster(newQueue, options);
  running.push(cluster);
  return {
    cluster,
    one: appFor(cluster.member(1)),
    two: appFor(cluster.member(2)),
  };
}

/** Sends a GET request, or a POST request if there is a body. */
async function ask(app: Hono, path: string, body?: object) {
  const response = await app.request(
    path,
    body && { method: "POST", body: JSON.stringify(body) },
  );
  const text = await response.text();
  return { status: response.status, json: text && JSON.parse(text) };
}

/** Opens the feed. Returns a function that reads some messages and closes it. */
async function openFeed(app: Hono, lastId?: string) {
  const headers = lastId === undefined ? {} : { "last-event-id": lastId };
  const { body } = await app.request("/events", { headers });
  assertExists(body);
  return async (count: number) => {
    let text = "";
    for await (const bytes of body) {
      text += new TextDecoder().decode(bytes);
      if (text.split("\n\n").length > count) break;
    }
    return [...text.matchAll(/event: (.*)\ndata: (.*)\nid: (.*)\n/g)]
      .map(([, type, data = "", id]) => ({ type, data: JSON.parse(data), id }));
  };
}

describe("the job queue", () => {
  afterEach(() => running.pop()?.stop());

  it("hands out the oldest job, and accepts only its token, once", async () => {
    const { one, two } = await startService();
    const { json: { id } } = await ask(one, "/jobs", { body: "first" });
    await ask(one, "/jobs", { body: "second" });

    const { json: job } = await ask(two, "/claims", {});

    assertEquals([job.id, job.body, job.attempts], [id, "first", 1]);
    assertEquals((await ask(one, "/acks", { id, token: "x" })).status, 409);
    assertEquals((await ask(one, "/acks", job)).status, 204);
    assertEquals((await ask(one, "/acks", job)).status, 409);
    const { json: { index: _, ...counts } } = await ask(two, "/stats");
    assertEquals(counts, { ready: 1, claimed: 0, done: 1, dead: 0 });
  });

  it("gives each waiting worker another job, and 204 if none comes", async () => {
    const { one, two } = await startService();
    assertEquals((await ask(one, "/claims", { waitMs: 20 })).status, 204);
    const waiting = [one, two, two]
      .map((app) => ask(app, "/claims", { waitMs: 60_000 }));

    for (const body of ["a", "b", "c"]) await ask(one, "/jobs", { body });

    const bodies = (await Promise.all(waiting)).map(({ json }) => json.body);
    assertEquals(bodies.sort(), ["a", "b", "c"]);
  });

  it("retries a job after its timeout, and then makes it a dead letter", async () => {
    const { cluster, one, two } = await startService();
    const start = String((await ask(one, "/stats")).json.index);
    await ask(one, "/jobs", { body: "hard", maxAttempts: 2 });
    const options = { visibilityMs: 5_000, waitMs: 60_000 };

    const { json: first } = await ask(one, "/claims", options);
    const waiting = ask(two, "/claims", options);
    await cluster.advance(4_999);
    assertEquals((await ask(one, "/stats")).json.claimed, 1);
    await cluster.advance(1);
    const { json: { token, ...job } } = await waiting;
    await cluster.advance(5_000);

    const messages = await (await openFeed(two, start))(5);
    assertEquals(
      messages.map(({ type }) => type),
      ["added", "claimed", "expired", "claimed", "dead"],
    );
    assert(token !== first.token);
    assertEquals((await ask(one, "/acks", first)).status, 409);
    assertEquals((await ask(one, "/dead")).json, [{ ...job, attempts: 2 }]);
    assertEquals((await ask(one, `/dead?after=${job.id}`)).json, []);
  });

  it("cancels the timer of an acknowledged job", async () => {
    const { cluster, one } = await startService();
    await ask(one, "/jobs", { body: "easy" });
    await ask(one, "/acks", (await ask(one, "/claims", {})).json);

    await cluster.advance(0);

    const due = cluster.machine(1).dueCommands?.(0, 1, 0, []);
    assertEquals(due, { commands: [] });
  });

  it("resumes the feed on another member", async () => {
    const { cluster, one, two } = await startService();
    const [stats] = await (await openFeed(one))(1);
    assertEquals(stats?.type, "stats");
    const { json: a } = await ask(one, "/jobs", { body: "a" });
    const [first] = await (await openFeed(one, stats?.id))(1);
    await cluster.stop(1);

    const read = await openFeed(two, first?.id);
    const { json: b } = await ask(two, "/jobs", { body: "b" });

    const [second] = await read(1);
    assertEquals([first?.data.id, second?.data.id], [a.id, b.id]);
  });

  it("sends the current numbers after a gap or a wrong cursor", async () => {
    const { one } = await startService({ limits: { maxFeedEntries: 1 } });
    for (const body of ["a", "b"]) await ask(one, "/jobs", { body });

    for (const lastId of ["0", "no cursor"]) {
      const [message] = await (await openFeed(one, lastId))(1);
      assertEquals([message?.type, message?.data.ready], ["stats", 2]);
    }
  });

  it("responds with 400 to a wrong request, and with 503 once it has stopped", async () => {
    const { cluster, one } = await startService();
    const broken = await one.request("/jobs", { method: "POST", body: "{" });
    assertEquals(broken.status, 400);
    assertEquals((await ask(one, "/jobs", { body: 7 })).status, 400);
    assertEquals((await ask(one, "/claims", { waitMs: -1 })).status, 400);
    assertEquals((await ask(one, "/dead?after=x")).status, 400);
    const waiting = ask(one, "/claims", { waitMs: 60_000 });

    await cluster.stop(1);

    assertEquals((await waiting).status, 503);
  });
});
