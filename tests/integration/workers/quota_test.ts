import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { until } from "../../support/waiting.ts";
import { withWorkerGroup } from "./worker_group.ts";

describe("a group in a worker", () => {
  it("reports the size of its state, and a full store", () =>
    withWorkerGroup(
      new KvMachine(),
      { maxStateBytes: 1_000 },
      async ({ group, machine }) => {
        const value = new Uint8Array(1_000);
        await group.propose({ type: "put", key: "a", value });
        await until(() => group.status().stateBytes === machine.bytes);
        assertEquals(group.status().maxStateBytes, 1_000);
        await until(() => group.problems()[0]?.code === "storeFull");
      },
    ));
});
