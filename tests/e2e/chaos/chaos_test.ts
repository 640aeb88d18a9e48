import { assert, assertEquals, assertGreater } from "@std/assert";
import { describe, it } from "node:test";
import { MAX_VALUE_BYTES } from "../../support/checked_values.ts";
import { runFaults } from "../../support/chaos/fault_run.ts";

describe("Cluster whose members are killed under load", () => {
  for (const transport of ["tcp", "http"] as const) {
    const hasSmallLogs = transport === "tcp";
    const how = hasSmallLogs ? " while logs are compacted" : " with TLS";
    it(`does not lose, duplicate or invent writes over ${transport}${how} (H54, H102, H104)`, async () => {
      const lines: string[] = [];
      const report = await runFaults({
        transport,
        hasTls: !hasSmallLogs,
        seed: hasSmallLogs ? 8 : 7,
        clients: 4,
        faults: ["killed", "leader is killed"],
        isBusy: true,
        report: (line) => lines.push(line),
      });
      const story = lines.join("\n");
      assertEquals(report.violations, [], story);
      assertEquals(report.missed, [], story);
      // Without operations or compacted logs, the run would prove nothing.
      assertGreater(report.operations, 100, story);
      for (const size of [0, MAX_VALUE_BYTES]) {
        assert(report.storedSizes.includes(size), `no value has ${size} bytes`);
      }
      if (hasSmallLogs) assertEquals(report.cutLogs, 3, story);
    });
  }
});
