import { context, type Span, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  InMemorySpanExporter,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { RaftHost } from "@balsa/raft";
import { RaftMetrics } from "@balsa/raft/metrics";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { Hosts } from "../../support/catalog/hosts.ts";
import { Journal } from "../../support/host/machines.ts";
import { newShop } from "../../support/machines/shop.ts";

describe("RaftMetrics with an OpenTelemetry tracer", () => {
  it("gives each proposal a span with its stages, below the caller's span", async () => {
    context.setGlobalContextManager(new AsyncLocalStorageContextManager());
    const exporter = new InMemorySpanExporter();
    const provider = new TracerProvider({
      spanProcessors: [new SimpleSpanProcessor({ exporter })],
    });
    const tracer = provider.getTracer("test");
    const host = await RaftHost.start({
      deployment: "traces",
      address: "host-1:1",
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      tuning: { tickMs: 10 },
      metrics: new RaftMetrics({ tracer }),
    });
    const group = await host.startGroup({
      group: 7,
      id: 1,
      members: [{ id: 1, address: host.address }],
      machine: new Journal(),
      limits: { maxPendingCount: 1 },
    });
    await group.ready;
    await tracer.startActiveSpan("request", async (parent: Span) => {
      const first = group.propose("a");
      await assertRejects(() => group.propose("b"));
      await first;
      parent.end();
    });
    await host.stop();
    const spans = exporter.getFinishedSpans();
    const parent = spans.find(({ name }) => name === "request");
    const proposals = spans.filter(({ name }) => name === "raft propose");
    const [refused, applied] = proposals;
    assert(refused !== undefined && applied !== undefined);
    assertEquals(proposals.length, 2);
    for (const { attributes, parentSpanContext } of proposals) {
      assertEquals(attributes, { "raft.group": 7 });
      assertEquals(parentSpanContext?.spanId, parent?.spanContext().spanId);
    }
    const stages = applied.events.map(({ name }) => name);
    assertEquals(stages, ["appended", "stored", "committed"]);
    assertEquals(applied.status.code, SpanStatusCode.UNSET);
    assertEquals(refused.events.map(({ name }) => name), ["exception"]);
    assertEquals(refused.status.code, SpanStatusCode.ERROR);
    context.disable();
    trace.disable();
  });

  it("names the spans of commands and queries, unless the name is unknown", async () => {
    const exporter = new InMemorySpanExporter();
    const provider = new TracerProvider({
      spanProcessors: [new SimpleSpanProcessor({ exporter })],
    });
    const metrics = new RaftMetrics({ tracer: provider.getTracer("test") });
    await using host = await new Hosts(1).startHost(1, { metrics });
    host.addMetrics(new RaftMetrics());
    const options = { group: 1, id: 1, members: [host.address] };
    const shop = await host.startGroup({ ...options, machine: newShop() });
    await shop.commands.add(1);
    await shop.queries.scan(1);
    await assertRejects(() => shop.read({ name: "unknown" }));
    assertEquals(
      exporter.getFinishedSpans().map((
        { attributes, name, status },
      ) => [name, attributes["raft.call"], status.code]),
      [
        ["raft propose", "add", SpanStatusCode.UNSET],
        ["raft read", "scan", SpanStatusCode.UNSET],
        ["raft read", undefined, SpanStatusCode.ERROR],
      ],
    );
  });
});
