/** Runs a defined machine in a worker thread. */
import { describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { Worker } from "node:worker_threads";
import { assertEquals } from "@std/assert";
import { RaftMetrics } from "../../../src/metrics/mod.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { newQueue } from "../../support/e2e/machines/queue.ts";
import { EXPECTED, useQueue } from "../../support/e2e/machines/queue_story.ts";

describe("a defined machine in a worker thread", () => {
  it("has typed commands and queries, timers, events and errors", async () => {
    const file = pathToFileURL(bundleOf("tests/e2e/machines/thread_worker.ts"));
    const address = await freeAddress();
    const host = await WorkerHost.start<{ queue: typeof newQueue }>({
      deployment: "threads",
      address,
      workers: 1,
      newWorker: () => new Worker(file),
      data: temporaryDirectory(),
      transport: new TcpTransport(),
    });
    try {
      const group = await host.startGroup({
        group: 1,
        id: 1,
        members: [{ id: 1, address }],
        machine: "queue",
        limits: { timeoutMs: 60_000 },
      });
      assertEquals(await useQueue(group), EXPECTED);
    } finally {
      await host.stop();
    }
  });

  it("counts the calls of all threads in the metrics", async () => {
    const file = pathToFileURL(bundleOf("tests/e2e/machines/thread_worker.ts"));
    const address = await freeAddress();
    await using host = await WorkerHost.start({
      deployment: "threads",
      address,
      workers: 2,
      newWorker: () => new Worker(file),
      data: temporaryDirectory(),
      transport: new TcpTransport(),
    });
    const metrics = new RaftMetrics();
    const untilCounted = (metric, name, value) =>
      until(() =>
        metrics.text().match(
          new RegExp(
            `^balsa_raft_handler_${metric}_total.*"${name}"} ${value}$`,
            "m",
          ),
        ) !== null
      );
    for (const group of [1, 2]) {
      const member = await host.startGroup({
        group,
        id: 1,
        members: [{ id: 1, address }],
        machine: "shop",
        limits: { timeoutMs: 60_000 },
      });
      metrics.add(member);
      await member.commands.add(1);
      await untilCounted("calls", "add", group);
      await member.queries.scan(3, { consistency: "stale" });
      await untilCounted("rows", "scan", 3 * group);
    }
  });
});
