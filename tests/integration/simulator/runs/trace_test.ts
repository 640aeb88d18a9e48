import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  recordTrace,
  replayTrace,
  TRACE_VERSION,
} from "../../../support/simulator/trace.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";

const RUN = { seed: 6, overrides: { ticks: 100, members: 3, groups: 1 } };

async function record(): Promise<string[]> {
  const lines: string[] = [];
  await recordTrace(RUN, (line) => lines.push(line));
  return lines;
}

describe("recordTrace()", () => {
  it("writes the version and all options, then the events, then the result", async () => {
    const lines = await record();
    const result = await runBuiltin(RUN);
    assertEquals(lines.length, result.steps + 2);
    assert(lines[0]?.startsWith(`{"version":${TRACE_VERSION},`));
    assertEquals(
      JSON.parse(lines[0] ?? "").options.faults,
      result.options.faults,
    );
    for (const line of lines.slice(1, -1)) {
      const { at, event, states } = JSON.parse(line);
      assert(Number.isSafeInteger(at) && typeof event.type === "string");
      for (const state of states) assertEquals(state.length, 7);
    }
    assertEquals(JSON.parse(lines[lines.length - 1] ?? ""), {
      hash: result.hash,
      verdict: result.failure?.kind ?? "ok",
      check: result.failure?.check ?? null,
    });
  });
});

describe("replayTrace()", () => {
  it("reproduces a recorded run exactly", async () => {
    const { result, difference } = await replayTrace(await record());
    assertEquals(difference, undefined);
    assertEquals(result.hash, (await runBuiltin(RUN)).hash);
  });

  it("uses the recorded options, not the options that the seed would give", async () => {
    const lines: string[] = [];
    const overrides = { ticks: 100, members: 2, groups: 2 };
    await recordTrace({ seed: 6, overrides }, (line) => lines.push(line));
    const { result, difference } = await replayTrace(lines);
    assertEquals(difference, undefined);
    assertEquals(result.options.members, 2);
  });

  it("returns the first event that differs", async () => {
    const lines = await record();
    const changed = lines.with(100, '{"at":0}').with(200, "{}");
    const { difference } = await replayTrace(changed);
    assertEquals(difference, {
      line: 101,
      recorded: '{"at":0}',
      replayed: lines[100],
    });
  });

  it("detects a recording that ends too early or too late", async () => {
    const lines = await record();
    const { difference: shorter } = await replayTrace(lines.slice(0, -1));
    assertEquals([shorter?.line, shorter?.recorded], [lines.length, undefined]);
    const { difference: longer } = await replayTrace([...lines, "more"]);
    assertEquals(
      [longer?.line, longer?.replayed],
      [lines.length + 1, undefined],
    );
  });

  it("rejects a recording without a valid header", async () => {
    for (
      const [first, reason] of [
        ["", "is not a JSON object"],
        ["[]", "is not a JSON object"],
        ['{"version":99,"options":{"seed":1}}', "the trace has version 99"],
        [`{"version":${TRACE_VERSION}}`, "has no seed"],
      ] as const
    ) {
      await assertRejects(() => replayTrace([first]), TypeError, reason);
    }
  });
});
