import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { Echo } from "../../support/host/machines.ts";
import { assertSameData, plainSamples } from "../../support/plain_data.ts";
import { withWorkerGroup } from "./worker_group.ts";
import { fulfilled } from "../../support/host/outcomes.ts";

describe("commands for a group in a worker", () => {
  it("arrive unchanged, and so do their results", () =>
    withWorkerGroup(new Echo(), {}, async ({ group }) => {
      const values = await plainSamples(300);
      const committed = await fulfilled(group.proposeAll(values));
      assertSameData(committed.map(({ result }) => result), values);
    }));

  it("are unaffected by later mutations of bytes in a Map or Set", () =>
    withWorkerGroup(new Echo(), {}, async ({ group }) => {
      const bytes = new Uint8Array(new SharedArrayBuffer(1));
      const wrap = (part: Uint8Array) => new Map([[1, new Set([part])]]);
      const proposed = group.propose(wrap(bytes));
      bytes[0] = 1;
      assertSameData((await proposed).result, wrap(new Uint8Array(1)));
    }));

  it("count their Map and Set contents toward the queue limit", () =>
    withWorkerGroup(
      new Echo(),
      { maxPendingBytes: 1_000 },
      async ({ group, thread }) => {
        const command = new Map([[1, new Set(["a".repeat(600)])]]);
        thread.block();
        const calls = [1, 2, 3].map(() => group.propose(command));
        const settled = Promise.allSettled(calls);
        const error = await assertRejects(
          () => group.propose(command),
          RaftError,
        );
        assertEquals(error.code, "overloaded");
        thread.unblock();
        await settled;
      },
    ));
});
