/** Odd values must fail at most their own call, with an error that explains it. */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { defineMachine, Table } from "../../../../mod.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
} from "../../../support/machines/define/support.ts";

function nested(depth: number): unknown {
  return depth === 0 ? new Uint8Array(1) : [nested(depth - 1)];
}

function release(version = 1) {
  return defineMachine({
    state: { rows: new Table<number, unknown>() },
    version,
    migrations: version === 1 ? {} : { 2: { rows: (row) => row } },
    event: accepting<unknown>(),
    commands: {
      answer: { input: accepting<number>(), run: (_, depth) => nested(depth) },
      emit: {
        input: accepting<number>(),
        run: (_, depth, ctx) => ctx.emit(nested(depth)),
      },
      store: {
        input: accepting<number>(),
        run: ({ rows }, depth) => rows.set(1, nested(depth)),
      },
      fail: {
        run() {
          throw Object.assign(new TypeError(), { message: Symbol("odd") });
        },
      },
    },
  });
}

describe("a defined machine", () => {
  it("replicates and migrates values at the maximum nesting depth", async () => {
    const leader = new Leader(release());
    for (const name of ["answer", "emit", "store"]) {
      leader.call(name, 199);
      for (const depth of [200, 254]) {
        const error = assertThrows(() => leader.call(name, depth));
        assertCode(error, "TypeError", "200 levels");
      }
    }
    await leader.restart(release(2));
    leader.runAllDue();
    assertEquals(hooksOf(leader.machine).versions().oldest, 2);
  });

  it("propagates an error whose message is not a string", () => {
    const error = assertThrows(() => new Leader(release()).call("fail"));
    assertCode(error, "TypeError", "odd");
  });

  it("refuses a request to fire a timer whose id is not a string", () => {
    const leader = new Leader(release());
    const error = assertThrows(() => leader.call("$fire", { toString: 1 }));
    assertCode(error, "invalidCommand", "id");
  });
});
