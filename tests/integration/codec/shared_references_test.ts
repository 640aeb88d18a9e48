/** Passes a value with 2^60 items to everything that walks a caller's values. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertThrows,
  fail,
} from "@std/assert";
import { defineMachine, RaftError, Table } from "../../../mod.ts";
import { decodeStrictCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { checkSize, TooLargeError } from "../../../src/codec/value_size.ts";
import { messageOf } from "../../../src/contracts/errors.ts";
import { MachineRunner } from "../../../src/rsm/machine_runner.ts";
import { parseStatement } from "../../../src/sqlite/statements.ts";
import { describeData } from "../../../src/testing/describe_data.ts";
import { Echo, Journal } from "../../support/host/machines.ts";
import { codeAndOutcome } from "../../support/host/outcomes.ts";
import { withWorld } from "../../support/host/world.ts";
import { assertCode, Leader } from "../../support/machines/define/support.ts";
import { plainSamples } from "../../support/plain_data.ts";
import { withWorkerGroup } from "../workers/worker_group.ts";
import { bomb } from "../../support/bomb.ts";

const REFUSED = ["tooLarge", "notAppended"] as const;

const unreached = { parse: (): string => fail("The schema got the value") };
const machine = defineMachine({
  state: { field: 0, rows: new Table<number, unknown>() },
  event: unreached,
  commands: {
    take: { input: unreached, run() {} },
    result: { run: () => bomb() },
    field: { run: (state) => void (state.field = bomb()) },
    row: { run: ({ rows }) => void rows.set(1, bomb()) },
    event: { run: (_state, _input, ctx) => ctx.emit(bomb()) },
    timer: { run: (_state, _input, ctx) => void ctx.after(1, "take", bomb()) },
  },
  queries: { take: { input: unreached, run() {} }, answer: () => bomb() },
});

describe("a value with shared references", () => {
  it("is measured in every kind of container", () => {
    const doublers: ((part: unknown) => unknown)[] = [
      (a) => ({ a, b: a }),
      (a) => new Map([[a, a]]),
      (a) => new Set([a, [a]]),
    ];
    for (const double of doublers) {
      assertThrows(() => checkSize(bomb(double), 2 ** 40), TooLargeError);
    }
  });

  it("is accepted if its encoding fits", async () => {
    const samples = await plainSamples(300);
    for (const value of [...samples, [samples, samples]]) {
      checkSize(value, encodeCbor(value).length);
    }
  });

  it("is refused as a command, before its schema sees it", () =>
    withWorld(1, async (world) => {
      const member = await world.member(
        1,
        Object.assign(new Journal(), { command: unreached }),
      );
      for (const caller of [member, member.session()]) {
        assertEquals(
          codeAndOutcome(await world.error(caller.propose(bomb()))),
          REFUSED,
        );
      }
    }));

  it("fails a machine that returns it as a due command", () => {
    const dueCommands = () => ({ commands: [bomb()] });
    const runner = new MachineRunner(
      Object.assign(new Echo(), { dueCommands }),
    );
    assertCode(
      assertThrows(() => runner.dueCommands(0, 1, 0)),
      "machineFailed",
      "MiB",
    );
  });

  for (const name of ["result", "field", "row", "event", "timer"]) {
    it(`is refused as a handler's ${name}`, () => {
      const leader = new Leader(machine);
      assertCode(assertThrows(() => leader.call(name)), "tooLarge");
      assertEquals(leader.log, []);
    });
  }

  it("is refused as the input or the answer of a query", () => {
    const leader = new Leader(machine);
    assertCode(assertThrows(() => leader.ask("take", bomb())), "tooLarge");
    assertCode(assertThrows(() => leader.ask("answer")), "tooLarge");
  });

  it("is not copied to a worker thread", () =>
    withWorkerGroup(new Echo(), {}, async ({ group }) => {
      const error = await assertRejects(() => group.propose(bomb()), RaftError);
      assertEquals(codeAndOutcome(error), REFUSED);
      assertCode(await assertRejects(() => group.read(bomb())), "tooLarge");
    }));

  it("is not an SQL parameter", () => {
    assertThrows(() => parseStatement("SELECT ?", [bomb()]), TypeError);
  });

  it("is abbreviated in messages", () => {
    assert(describeData(bomb()).startsWith("[[["));
    assertEquals(messageOf(["a", bomb()]), "a,…");
  });

  it("cannot be built with CBOR tags in a request", () => {
    const limits = { maxDepth: 9, maxItems: 99 };
    // A shared value with a reference to it, and a table of packed values.
    for (const hex of ["82d81c80d81d00", "d833848180808082e0e0"]) {
      assertThrows(
        () => decodeStrictCbor(Uint8Array.fromHex(hex), limits),
        Error,
        "type 6",
      );
    }
  });
});
