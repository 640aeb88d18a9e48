/** The limit on values, on the paths that do not begin at a defined machine. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import { defineMachine } from "../../../mod.ts";
import {
  BLOCK_BYTES,
  changedRanges,
} from "../../../src/codec/sqlite_blocks.ts";
import { checkSize, MAX_VALUES } from "../../../src/codec/value_size.ts";
import { Applier } from "../../../src/host/context/applier.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { parseStatement } from "../../../src/sqlite/statements.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { Echo } from "../../support/host/machines.ts";
import {
  accepting,
  assertCode,
  withTrio,
} from "../../support/machines/define/support.ts";
import { SHAPES, times } from "../../support/shapes.ts";
import { withWorkerGroup } from "../workers/worker_group.ts";

describe("wide values", () => {
  it("are not copied to a worker thread", () =>
    withWorkerGroup(new Echo(), {}, async ({ group }) => {
      for (const create of Object.values(SHAPES)) {
        const wide = create(MAX_VALUES + 100);
        assertCode(await assertRejects(() => group.propose(wide)), "tooLarge");
        assertCode(await assertRejects(() => group.read(wide)), "tooLarge");
      }
    }));

  it("are not bound to an SQL statement", () => {
    const values = times(200_000, () => 0);
    const error = assertThrows(() => parseStatement("SELECT ?", values));
    assertCode(error, "tooLarge");
  });

  it("do not arise from scattered changes to a database", () => {
    const blocksPerPart = 128;
    for (let stride = 1; stride <= 64; stride++) {
      const old = new Uint8Array(BLOCK_BYTES);
      const block = old.map((_, at) => at % stride === 0 ? 1 : 0);
      const patch = [0, changedRanges(old, block)];
      checkSize(times(blocksPerPart, () => patch), Infinity, MAX_VALUES - 1e3);
    }
  });

  it("are applied a few at a time by any machine", () => {
    const applier = new Applier({ apply: () => [] }, systemClock());
    const data = new Uint8Array(MAX_VALUES);
    applier.push(
      times(64, (at) => ({ type: "command", term: 1, index: at + 1, data })),
    );
    const hasCallers = false;
    assertEquals(applier.nextSlice(hasCallers).length, 3);
  });

  it("are validated for `authorize` in separate turns", () => {
    const newMachine = defineMachine({
      state: {},
      commands: { take: { input: accepting(), run() {} } },
    });
    return withTrio(newMachine, async ({ leader, world }) => {
      let [count, mostCount] = [0, 0];
      const app = rpcApp(leader, {
        expose: ["take"],
        authorize({ input: _ }) {
          if (count++ === 0) world.clock.schedule(() => count = 0);
          mostCount = Math.max(mostCount, count);
          world.clock.skip(20);
          return null;
        },
      });
      const headers = { "content-type": "application/json" };
      const body = JSON.stringify({ name: "take", input: [] });
      const init = { method: "POST", headers, body };
      const responses = await world.value(
        Promise.all(times(10, () => app.request("/v1", init))),
      );
      assertEquals(responses.map(({ status }) => status), times(10, () => 403));
      assertEquals(mostCount, 1);
    });
  });
});
