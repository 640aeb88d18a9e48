/**
 * Runs the library, and collects what it publishes about itself. A metric reveals
 * its labels only once it has a sample, so this module first causes the events
 * that the metrics count.
 *
 * @module
 */
import { adminApp } from "../../src/admin/mod.ts";
import { processMetrics } from "../../src/admin/routes/process_metrics.ts";
import { findCallStats } from "../../src/contracts/call_stats.ts";
import { findProblemList } from "../../src/contracts/problem_list.ts";
import { KvMachine } from "../../src/machines/kv/mod.ts";
import { RaftMetrics } from "../../src/metrics/mod.ts";
import { startTestCluster } from "../../src/testing/test_cluster.ts";
import { Log } from "../../src/util/log.ts";

export interface Sample {
  /** A scrape in the Prometheus text format. */
  readonly metrics: string;
  readonly openApi: unknown;
}

export async function sampleLibrary(): Promise<Sample> {
  await using cluster = await startTestCluster(() => new KvMachine(), {
    // On a busy computer, the leader must not step down before the scrape.
    tuning: { checkQuorum: false, electionTicks: 100 },
  });
  const leader = await cluster.leader();
  const follower = cluster.member(leader.id === 1 ? 2 : 1);
  const metrics = new RaftMetrics();
  metrics.add(follower);
  findCallStats(follower)?.declare("command", "sample");
  await follower.stop();
  const problems = findProblemList(leader);
  // The test cluster would print the problem.
  if (problems) problems.log = new Log(undefined, "sample");
  problems?.add(() => [{ code: "custom", message: "Sample problem" }]);
  metrics.add(leader);
  metrics.failed("write", new Error("Sample failure"));
  metrics.refused("message", "sample");
  await leader.propose({ type: "put", key: "sample", value: Uint8Array.of(1) });
  const scrape = processMetrics() + metrics.text();
  const document = await adminApp(leader, { insecure: true }).request(
    "/openapi.json",
  );
  return { metrics: scrape, openApi: await document.json() };
}
