import { afterEach, describe, it } from "node:test";
import {
  type ClientFor,
  connect,
  HandlerError,
  RaftError,
} from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { newQueue } from "../../../../examples/job_queue/machine.ts";
import { claimNext } from "../../../../examples/job_queue/worker.ts";

type Queue = ClientFor<typeof newQueue>;

const running: { stop(): Promise<void> }[] = [];

async function startService() {
  const cluster = await startTestCluster(newQueue);
  running.push(cluster);
  const alerts: string[] = [];
  for (const member of cluster.members) {
    void member.work({ alert: (text) => alerts.push(text) });
  }
  const connectTo = (id: number) => {
    const app = rpcApp(cluster.member(id), {
      expose: ["add", "claim", "ack", "stats", "list", "cursor", "$watch"],
      authorize: () => "anyone",
    });
    return connect<typeof newQueue>("http://queue", { fetch: app.request });
  };
  return { alerts, cluster, one: connectTo(1), two: connectTo(2) };
}

function assertLost(ack: Promise<void>) {
  return assertRejects(() => ack, HandlerError, "has ended");
}

async function readFeed(queue: Queue, after: string, count: number) {
  const items = [];
  const signal = AbortSignal.timeout(60_000);
  for await (const item of queue.watch({ after, signal })) {
    if (items.push(item) === count) break;
  }
  return items;
}

describe("the job queue", () => {
  afterEach(() => running.pop()?.stop());

  it("hands out the oldest job with a single-use token", async () => {
    const { one, two } = await startService();
    const id = await one.commands.add({ body: "first" });
    await one.commands.add({ body: "second" });

    const job = await claimNext(two);

    assertEquals([job.id, job.body, job.attempts], [id, "first", 1]);
    await assertLost(one.commands.ack({ id, token: "x" }));
    await one.commands.ack(job);
    await assertLost(one.commands.ack(job));
    const counts = await two.queries.stats();
    assertEquals(counts, { ready: 1, claimed: 0, done: 1, dead: 0 });
  });

  it("gives each waiting worker a different job", async () => {
    const { one, two } = await startService();
    const waiting = [one, two, two].map((queue) => claimNext(queue));

    for (const body of ["a", "b", "c"]) await one.commands.add({ body });

    const bodies = (await Promise.all(waiting)).map((job) => job.body);
    assertEquals(bodies.sort(), ["a", "b", "c"]);
  });

  it("retries a timed-out job, and eventually dead-letters it", async () => {
    const { alerts, cluster, one, two } = await startService();
    const start = await one.queries.cursor();
    await one.commands.add({ body: "hard", maxAttempts: 2 });
    const options = { visibilityMs: 5_000 };

    const first = await claimNext(one, options);
    const waiting = claimNext(two, options);
    await cluster.advance(4_999);
    assertEquals((await one.queries.stats()).claimed, 1);
    await cluster.advance(1);
    const { token, claim: _, ...job } = await waiting;
    await cluster.advance(5_000);

    const messages = await readFeed(two, start, 5);
    assertEquals(
      messages.map(({ event }) => event.type),
      ["added", "claimed", "expired", "claimed", "dead"],
    );
    assert(token !== first.token);
    await assertLost(one.commands.ack(first));
    const status = "dead";
    assertEquals(await one.queries.list({ status }), {
      entries: [[job.id, { ...job, status }]],
    });
    assertEquals(job.attempts, 2);
    assertEquals(alerts, [`Job ${job.id} is a dead letter`]);
  });

  it("lists jobs a page at a time", async () => {
    const { one, two } = await startService();
    for (const body of ["a", "b", "c"]) await one.commands.add({ body });
    const range = { status: "ready", limit: 2 } as const;

    const first = await one.queries.list(range);
    const last = await two.queries.list({ ...range, after: first.next });

    const bodies = [first, last]
      .map(({ entries }) => entries.map(([, job]) => job.body));
    assertEquals(bodies, [["a", "b"], ["c"]]);
    assertEquals(last.next, undefined);
  });

  it("lists jobs that are too large for one answer", async () => {
    const cluster = await startTestCluster(newQueue, { size: 1 });
    running.push(cluster);
    const { commands, queries } = cluster.member(1);
    const body = "語".repeat(65_536);
    for (let n = 0; n < 100; n++) await commands.add({ body });

    let count = 0;
    let after: string | undefined;
    do {
      const page = await queries.list({ status: "ready", after });
      count += page.entries.length;
      after = page.next;
    } while (after !== undefined);

    assertEquals(count, 100);
  });

  it("cancels the timer of an acknowledged job", async () => {
    const { cluster, one } = await startService();
    await one.commands.add({ body: "easy" });
    await one.commands.ack(await claimNext(one));

    await cluster.advance(0);

    const due = cluster.machine(1).dueCommands?.(0, 1, 0, 1);
    assertEquals(due, { commands: [] });
  });

  it("resumes between the events of calls that share a log entry", async () => {
    const { cluster, two } = await startService();
    const one = cluster.member(1);
    let after = await one.queries.cursor();
    const ids = await Promise.all(
      ["a", "b", "c"].map((body) => one.commands.add({ body })),
    );
    assertEquals(new Set(ids).size, 3);

    for (const id of ids) {
      const [item] = await readFeed(two, after, 1);
      assertEquals(item?.event.id, id);
      after = item?.cursor ?? "";
    }
  });

  it("lists no claimed job, which would reveal its token", async () => {
    const { one } = await startService();
    const listed = one.queries.list({ status: "claimed" as never });

    assertEquals(
      (await assertRejects(() => listed, RaftError)).code,
      "invalidCommand",
    );
  });

  it("gives a worker a job that replaces the one it has lost to another", async () => {
    const { one, two } = await startService();
    await one.commands.add({ body: "lost" });
    let isFirst = true;
    const claim: Queue["commands"]["claim"] = async (input) => {
      if (!isFirst) return await one.commands.claim(input);
      isFirst = false;
      await two.commands.claim({});
      await two.commands.add({ body: "next" });
      return null;
    };

    const slow = { ...one, commands: { ...one.commands, claim } };

    assertEquals((await claimNext(slow)).body, "next");
  });
});
