import { describe, it } from "node:test";
import { assert, assertThrows } from "@std/assert";
import { resolveConfig } from "../../../src/core/config.ts";

describe("core configuration", () => {
  it("rejects values out of range and contradictory limits", () => {
    for (
      const bad of [
        { electionTicks: 0 },
        { electionTicks: 1.5 },
        { heartbeatTicks: 10, electionTicks: 10 },
        { maxInflightBytes: 10, maxAppendBytes: 11 },
        { maxEntryBytes: Infinity },
      ]
    ) assertThrows(() => resolveConfig(bad), RangeError, "Cannot configure");
    assert(resolveConfig({}).preVote);
  });
});
