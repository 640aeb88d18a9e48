import { assert, assertEquals, assertGreater } from "@std/assert";
import { describe, it } from "node:test";
import { buildProgram } from "../../support/e2e/examples/kv/program.ts";
import { runHostile } from "./hostile.ts";

describe("Cluster whose Raft ports are attacked under load", () => {
  // Sessions of HTTP/2 take more time than TCP connections. On all three runtimes
  // together, the members get more than 50,000 damaged frames and 10,000 useless
  // connections.
  const runs = [
    ["tcp", false, 13_000],
    ["http", true, 4_000],
    ["websocket", false, 4_000],
  ] as const;
  for (const [transport, hasTls, frames] of runs) {
    const how = hasTls ? `${transport} with TLS` : transport;
    it(`keeps its leader and all writes, in bounded memory, despite ${frames} corrupt frames over ${how} (H131-H136)`, async () => {
      const lines: string[] = [];
      const report = await runHostile({
        program: buildProgram(),
        transport,
        hasTls,
        // CPU starvation on a busy host must not trigger an election.
        electionMs: 5_000,
        seed: 13,
        frames,
        rate: Infinity,
        connections: 1_700,
        calmWrites: 50,
        report: (line) => lines.push(line),
      });
      const story = lines.join("\n");
      assertEquals(report.violations, [], story);
      assert(report.hasKeptLeader, story);
      // Without these messages and refusals, the run would prove nothing.
      assertGreater(report.ignored, frames / 3, story);
      assertGreater(report.refused, frames / 200, story);
      assertGreater(report.operations, 100, story);
    });
  }
});
