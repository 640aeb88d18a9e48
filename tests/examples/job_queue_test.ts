import { afterEach, describe, it } from "node:test";
import { HandlerError, RaftError } from "@balsa/raft";
import { startTestCluster, type TestClusterOptions } from "@balsa/raft/testing";
import { assert, assertEquals, assertExists, assertRejects } from "@std/assert";
import { Hono } from "hono";
import { newQueue, type Queue } from "../../examples/job_queue/machine.ts";
import { claimNext, streamEvents } from "../../examples/job_queue/waiting.ts";

const running: { stop(): Promise<void> }[] = [];

async function startService(options?: TestClusterOptions) {
  const cluster = await startTestCluster(newQueue, options);
  running.push(cluster);
  return { cluster, one: cluster.member(1), two: cluster.member(2) };
}

function claim(queue: Queue, options: Parameters<typeof claimNext>[1] = {}) {
  return claimNext(queue, options, new AbortController().signal);
}

async function claimJob(...args: Parameters<typeof claim>) {
  const job = await claim(...args);
  assertExists(job);
  return job;
}

function assertLost(ack: Promise<void>) {
  return assertRejects(() => ack, HandlerError, "has ended");
}

/**
 * Opens the feed. Returns a function that reads some messages and closes it.
 */
async function openFeed(queue: Queue, lastId?: string) {
  const app = new Hono().get("/events", (c) => streamEvents(queue, c));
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

  it("hands out the oldest job with a single-use token", async () => {
    const { one, two } = await startService();
    const id = await one.commands.add({ body: "first" });
    await one.commands.add({ body: "second" });

    const job = await claimJob(two);

    assertEquals([job.id, job.body, job.attempts], [id, "first", 1]);
    await assertLost(one.commands.ack({ id, token: "x" }));
    await one.commands.ack(job);
    await assertLost(one.commands.ack(job));
    const { cursor: _, ...counts } = await two.queries.stats();
    assertEquals(counts, { ready: 1, claimed: 0, done: 1, dead: 0 });
  });

  it("gives each waiting worker a different job, or null on timeout", async () => {
    const { one, two } = await startService();
    assertEquals(await claim(one, { waitMs: 20 }), null);
    const waiting = [one, two, two]
      .map((queue) => claim(queue, { waitMs: 60_000 }));

    for (const body of ["a", "b", "c"]) await one.commands.add({ body });

    const bodies = (await Promise.all(waiting)).map((job) => job?.body);
    assertEquals(bodies.sort(), ["a", "b", "c"]);
  });

  it("retries a timed-out job, and eventually dead-letters it", async () => {
    const { cluster, one, two } = await startService();
    const start = (await one.queries.stats()).cursor;
    await one.commands.add({ body: "hard", maxAttempts: 2 });
    const options = { visibilityMs: 5_000, waitMs: 60_000 };

    const first = await claimJob(one, options);
    const waiting = claimJob(two, options);
    await cluster.advance(4_999);
    assertEquals((await one.queries.stats()).claimed, 1);
    await cluster.advance(1);
    const { token, ...job } = await waiting;
    await cluster.advance(5_000);

    const messages = await (await openFeed(two, start))(5);
    assertEquals(
      messages.map(({ type }) => type),
      ["added", "claimed", "expired", "claimed", "dead"],
    );
    assert(token !== first.token);
    await assertLost(one.commands.ack(first));
    assertEquals(await one.queries.deadLetters(), [{ ...job, attempts: 2 }]);
    assertEquals(await one.queries.deadLetters(job.id), []);
  });

  it("cancels the timer of an acknowledged job", async () => {
    const { cluster, one } = await startService();
    await one.commands.add({ body: "easy" });
    await one.commands.ack(await claimJob(one));

    await cluster.advance(0);

    const due = cluster.machine(1).dueCommands?.(0, 1, 0, 1);
    assertEquals(due, { commands: [] });
  });

  it("resumes the feed on another member", async () => {
    const { cluster, one, two } = await startService();
    const [stats] = await (await openFeed(one))(1);
    assertEquals(stats?.type, "stats");
    const a = await one.commands.add({ body: "a" });
    const [first] = await (await openFeed(one, stats?.id))(1);
    await cluster.stop(1);

    const read = await openFeed(two, first?.id);
    const b = await two.commands.add({ body: "b" });

    const [second] = await read(1);
    assertEquals([first?.data.id, second?.data.id], [a, b]);
  });

  it("resumes between the events of calls that share a log entry", async () => {
    const { one, two } = await startService();
    let after: string | undefined = (await one.queries.stats()).cursor;
    const ids = await Promise.all(
      ["a", "b", "c"].map((body) => one.commands.add({ body })),
    );
    assertEquals(new Set(ids).size, 3);

    for (const id of ids) {
      const read = await openFeed(two, after);
      const [message] = await read(1);
      assertEquals(message?.data.id, id);
      after = message?.id;
    }
  });

  it("sends fresh stats after a gap in the feed or an invalid cursor", async () => {
    const { one } = await startService({ limits: { maxFeedEvents: 1 } });
    const { cursor } = await one.queries.stats();
    for (const body of ["a", "b"]) await one.commands.add({ body });

    for (const lastId of [cursor, "no cursor"]) {
      const [message] = await (await openFeed(one, lastId))(1);
      assertEquals([message?.type, message?.data.ready], ["stats", 2]);
    }
  });

  it("ends a long poll when its member stops", async () => {
    const { cluster, one } = await startService();
    const waiting = assertRejects(
      () => claim(one, { waitMs: 60_000 }),
      RaftError,
    );

    await cluster.stop(1);

    assertEquals((await waiting).httpStatus, 503);
  });
});
