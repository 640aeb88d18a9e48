import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../mod.ts";
import type { CommandEntry } from "../../../../src/core/types.ts";
import { MachineRunner } from "../../../../src/rsm/machine_runner.ts";
import { commandEntry } from "../../../support/rsm/support.ts";

const newMachine = defineMachine({
  state: { rows: new Table<number, true>() },
  commands: {
    erase: {
      input: z.instanceof(Uint8Array),
      run: (_, bytes) => void bytes.fill(0),
    },
    nested: { run: () => [new Map([["a", { bytes: Uint8Array.of(1, 2) }]])] },
    fill: {
      input: z.object({ from: z.int(), to: z.int() }),
      run({ rows }, { from, to }) {
        for (let key = from; key < to; key++) rows.set(key, true);
        return rows.size;
      },
    },
  },
});

type Runner = MachineRunner<unknown, unknown, unknown, unknown>;

/** Returns a function that executes a call on one fork of the runner. */
function createFork(runner: Runner) {
  const fork = runner.fork(1);
  return (index: number, request: Uint8Array): CommandEntry => {
    const place = { first: { index, term: 1 }, maxEntryBytes: 1 << 20 };
    const entries: Uint8Array[] = [];
    fork.execute(request, { ...place, entries, bytes: 0 });
    const [data] = entries;
    assert(data !== undefined);
    return commandEntry(index, data);
  };
}

async function valuesOf(
  runner: Runner,
  entries: readonly CommandEntry[],
): Promise<unknown[]> {
  return (await runner.apply(entries)).map((outcome) => {
    assert(outcome.type === "result");
    return Reflect.get(Object(outcome.result), "value");
  });
}

describe("The memory of a defined machine", () => {
  it("is not shared between a result and the log", async () => {
    const runner: Runner = new MachineRunner(newMachine());
    const entry = createFork(runner)(
      1,
      runner.codec.encode({ name: "nested" }),
    );
    const [value] = await valuesOf(runner, [entry]);
    entry.data.fill(0);
    assertEquals(value, [new Map([["a", { bytes: Uint8Array.of(1, 2) }]])]);
  });

  it("is not shared between an input and a request that may be sent again", () => {
    const runner: Runner = new MachineRunner(newMachine());
    const request = runner.codec.encode({
      name: "erase",
      input: Uint8Array.of(7),
    });
    const before = request.slice();
    createFork(runner)(1, request);
    assertEquals(request, before);
  });

  it("is shared with the leader's fork again once all effects are applied", async () => {
    const runner: Runner = new MachineRunner(newMachine());
    const fill = (from: number, to: number) =>
      runner.codec.encode({ name: "fill", input: { from, to } });
    const execute = createFork(runner);
    // This effect comes from another fork, so it is visible only after a
    // rebase.
    const marker = createFork(runner)(2, fill(1_000, 1_001));
    await runner.apply([execute(1, fill(0, 300)), marker]);
    assertEquals(await valuesOf(runner, [execute(3, fill(0, 0))]), [301]);
  });
});
