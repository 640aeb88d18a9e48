/** Tests how a program gets from a host to its members, and back. */
import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { type HostMetrics, RaftError, RaftHost } from "@balsa/raft";
import { RaftMetrics } from "@balsa/raft/metrics";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { Journal } from "../../../support/host/machines.ts";

async function startHost(metrics?: HostMetrics) {
  const host = await RaftHost.start({
    deployment: "members",
    address: "host-1:1",
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    tuning: { tickMs: 10 },
    metrics,
  });
  const start = (group: number, size = 1) => {
    const members = [1, 2].slice(0, size)
      .map((id) => ({ id, address: `host-${id}:1` }));
    return host.startGroup({ group, id: 1, members, machine: new Journal() });
  };
  return { host, start };
}

describe("RaftHost", () => {
  it("returns a member only while it is running", async () => {
    const { host, start } = await startHost();
    const member = await start(7);
    assertEquals(
      [member.host === host, host.member(7) === member],
      [true, true],
    );
    assertEquals(host.member(8), undefined);
    await member.stop();
    assertEquals(host.member(7), undefined);
    await host.stop();
  });

  it("reports to both the initial metrics and those added later", async () => {
    const first = new RaftMetrics();
    const { host, start } = await startHost(first);
    const member = await start(1);
    await member.ready;
    const seen: unknown[] = [];
    host.addMetrics({
      add: ({ group }) => seen.push(group),
      succeeded: (call) => seen.push(call),
      failed: (call) => seen.push(`failed ${call}`),
    });
    await member.propose("a");
    await member.barrier();
    const lonely = await start(2, 2);
    await assertRejects(() => lonely.barrier({ timeoutMs: 1 }), RaftError);
    assertEquals(seen, [1, "write", "read", 2, "failed read"]);
    assertEquals(first.text().includes('failed_calls_total{call="read"'), true);
    await host.stop();
  });
});
