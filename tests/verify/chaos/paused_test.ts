import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { KvCluster } from "../../support/e2e/examples/kv/cluster.ts";

/** Number of writes while a member is paused. */
const WRITES = 40;
/** Number of requests that wait for a paused member. */
const WAITING = 10;

/** A member's response to a stale read. */
interface TestResponse {
  readonly value: string;
  /** The reported age of the state; `null` if the member does not know it. */
  readonly ageMs: number | null;
}

/** Writes through a member and retries until the write succeeds. */
async function put(url: string, body: string): Promise<void> {
  for (;;) {
    const response = await fetch(url, { method: "PUT", body });
    await response.arrayBuffer();
    if (response.ok) return;
    assertEquals(response.status, 503);
  }
}

async function readStale(url: string): Promise<TestResponse> {
  const response = await fetch(`${url}?consistency=stale`);
  const age = response.headers.get("balsa-age-ms");
  const value = await response.text();
  return { value, ageMs: age === null ? null : Number(age) };
}

/**
 * Pauses a member, overwrites a key through another one, and resumes the paused
 * member. Then checks the ages that this member reports in stale reads.
 */
async function checkAges(
  cluster: KvCluster,
  paused: number,
  writer: number,
): Promise<void> {
  const [old, recent] = [`before ${paused}`, `after ${paused}`];
  await put(`${cluster.url(writer)}/kv/key`, old);
  await cluster.quiet();
  cluster.process(paused).send("SIGSTOP");
  await put(`${cluster.url(writer)}/kv/key`, recent);
  const overwrittenAt = performance.now();
  for (let i = 0; i < WRITES; i++) {
    await put(`${cluster.url(writer)}/kv/other`, `${i}`);
  }
  const url = `${cluster.url(paused)}/kv/key`;
  const waiting = Array.from({ length: WAITING }, () => readStale(url));
  let askedAt = performance.now();
  cluster.process(paused).send("SIGCONT");
  let responses = await Promise.all(waiting);
  for (;;) {
    const outdated = responses.filter(({ value }) => value === old);
    for (const { ageMs } of outdated) {
      const trueMs = askedAt - overwrittenAt;
      const message =
        `the reported age is ${ageMs} ms, expected at least ${trueMs} ms`;
      assert(ageMs === null || ageMs >= trueMs, message);
    }
    if (outdated.length < responses.length) return;
    askedAt = performance.now();
    responses = [await readStale(url)];
  }
}

describe("Member that resumes after a pause", () => {
  it("never understates how stale its state is", async () => {
    const cluster = await KvCluster.create();
    try {
      await cluster.startAll();
      const first = await cluster.leader();
      const follower = cluster.ids.find((id) => id !== first) ?? 0;
      await checkAges(cluster, first, follower);
      const leader = await cluster.leader();
      const other = cluster.ids.find((id) => id !== leader) ?? 0;
      await checkAges(cluster, other, leader);
    } finally {
      await cluster.close();
    }
  });
});
