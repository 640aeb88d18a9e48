import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import { encodeControlEntry } from "../../../src/rsm/control_entries.ts";
import { Journal, type Line } from "../../support/rsm/journal.ts";
import {
  applyNow,
  assertCode,
  brief,
  entriesFor,
  type Runner,
  start,
} from "../../support/rsm/runner_support.ts";
import { commandEntry, inChunks, metaAt } from "../../support/rsm/support.ts";
import type { Entry } from "../../../src/core/types.ts";
import { assertMentions } from "../../support/messages.ts";

describe("MachineRunner.apply()", () => {
  it("returns one outcome per entry, synchronously if the machine is synchronous", () => {
    const runner = start();
    const [first, second] = entriesFor(runner, [["a"], ["b"]], 1);
    assert(first !== undefined && second !== undefined);
    const conf: Entry = {
      type: "confChange",
      term: 2,
      index: 4,
      change: { transition: "auto", steps: [] },
    };
    const outcomes = runner.apply([
      { type: "noop", term: 1, index: 1 },
      first,
      second,
      conf,
    ]);
    assert(!(outcomes instanceof Promise));
    assertEquals(outcomes, [
      { type: "none" },
      { type: "result", result: { line: "2:a", count: 1 } },
      { type: "result", result: { line: "3:b", count: 2 } },
      { type: "none" },
    ]);
    assertEquals(runner.appliedIndex, 4);
  });

  it("passes a batch to the machine in one call, without retried commands", () => {
    const journal = new Journal();
    const runner = start(journal);
    applyNow(runner, ["a"], ["b", "c/1"], ["b", "c/1"], ["d"]);
    assertEquals(journal.calls, [["a", "b", "d"]]);
  });

  it("does not call the machine for a batch without commands", () => {
    const journal = new Journal();
    const runner = start(journal);
    assertEquals(runner.apply([]), []);
    assertEquals(runner.apply([{ type: "noop", term: 1, index: 1 }]), [
      { type: "none" },
    ]);
    assertEquals(journal.calls, []);
    assertEquals(runner.appliedIndex, 1);
  });

  it("refuses entries that do not follow the last applied one, and changes nothing", () => {
    const runner = start();
    applyNow(runner, ["a"]);
    for (const after of [0, 2]) {
      const entries = entriesFor(runner, [["x"]], after);
      assertCode(
        assertThrows(() => runner.apply(entries), RaftError),
        "invariantBroken",
      );
    }
    const [one, two] = entriesFor(runner, [["x"], ["y"]]);
    assert(one !== undefined && two !== undefined);
    assertThrows(() => runner.apply([two, one]), RaftError);
    assertThrows(() => runner.apply([one, one]), RaftError);
    assertEquals(brief(applyNow(runner, ["b"])), [{ line: "2:b", count: 2 }]);
  });

  it("reports an entry that it cannot decode, and fails permanently", () => {
    const runner = start();
    const bad = commandEntry(1, encodeCbor([]));
    const error = assertCode(
      assertThrows(() => runner.apply([bad]), RaftError),
      "machineFailed",
    );
    assertStringIncludes(error.message, "Cannot apply entry 1: ");
    assertEquals(assertThrows(() => applyNow(runner, ["a"])), error);
    assertEquals(assertThrows(() => runner.query("lines")), error);
    assertEquals(assertThrows(() => runner.snapshot()), error);
    assertEquals(runner.appliedIndex, 0);
  });

  it("reports the entries at which the machine threw, and the cause", () => {
    const runner = start();
    applyNow(runner, ["a"]);
    const error = assertCode(
      assertThrows(() => applyNow(runner, ["b"], ["!throw"]), RaftError),
      "machineFailed",
    );
    assertMentions(error.message, "2 to 3", "Told to throw");
    assert(error.cause instanceof Error);
    assertEquals(runner.appliedIndex, 1);
  });

  it("fails if the machine returns too few or too many results", () => {
    for (const surplus of [-1, 1]) {
      const runner = start(new Journal({ surplus }));
      const error = assertThrows(() => applyNow(runner, ["a"], ["b"]));
      assert(error instanceof RaftError);
      assertStringIncludes(
        error.message,
        `The machine returned ${2 + surplus} results, expected 2`,
      );
    }
  });

  it("fails if the machine returns no array of results", async () => {
    const journal = new Journal();
    // The types do not allow this return value.
    const runner = start(
      Object.assign(journal, { apply: () => undefined as never }),
    );
    await assertRejects(
      async () => await runner.apply(entriesFor(runner, [["a"]])),
      RaftError,
      "returned undefined",
    );
  });

  it("waits for an asynchronous machine", async () => {
    const journal = new Journal({ async: true });
    const runner = start(journal);
    const applied = runner.apply(entriesFor(runner, [["a", "c/1"]]));
    assert(applied instanceof Promise);
    assertEquals(runner.appliedIndex, 0);
    const entries = entriesFor(runner, [["b"]], 1);
    for (
      const early of [() => runner.apply(entries), () => runner.snapshot()]
    ) {
      assertCode(assertThrows(early, RaftError), "invariantBroken");
    }
    assertCode(
      await assertRejects(
        () => runner.restore(metaAt(9), inChunks(new Uint8Array(0))),
        RaftError,
      ),
      "invariantBroken",
    );
    const answer = runner.query("lines");
    journal.release();
    assertEquals(brief(await applied), [{ line: "1:a", count: 1 }]);
    assertEquals(await answer, ["1:a"]);
    const repeat = runner.apply(entriesFor(runner, [["a", "c/1"]]));
    assertEquals(brief(await repeat), [{ line: "1:a", count: 1 }]);
    assertEquals(runner.appliedIndex, 2);
  });

  it("calls the machine's skipRevisions() at the right position in the log, and only once", async () => {
    const skipAt = (index: number) =>
      commandEntry(index, encodeControlEntry({ type: "skip", count: 5 }));
    const entriesOf = (runner: Runner): Entry[] => [
      ...entriesFor(runner, [["a", "c/1"], ["b"]]),
      skipAt(3),
      ...entriesFor(runner, [["a", "c/1"], ["c"]], 3),
      skipAt(6),
    ];
    const journal = new Journal({ durable: true });
    const runner = start(journal);
    const outcomes = await runner.apply(entriesOf(runner));
    assertEquals(brief(outcomes), [
      { line: "1:a", count: 1 },
      { line: "2:b", count: 2 },
      undefined,
      { line: "1:a", count: 1 },
      { line: "5:c", count: 3 },
      undefined,
    ]);
    const calls = [["a", "b"], ["skip 5 at 3"], ["c"], ["skip 5 at 6"]];
    assertEquals(journal.calls, calls);
    // After a restart the log is replayed, but the machine has already applied
    // all entries.
    const restarted = start(journal);
    await restarted.apply(entriesOf(restarted));
    assertEquals(journal.calls, calls);
    assertEquals(restarted.appliedIndex, 6);
  });

  it("does not continue a batch whose apply() returns after the machine was closed", async () => {
    const journal = new Journal({ async: true });
    const runner = start(journal);
    const skip = commandEntry(
      2,
      encodeControlEntry({ type: "skip", count: 5 }),
    );
    const applied = runner.apply([...entriesFor(runner, [["a"]]), skip]);
    await runner.close();
    journal.release();
    await assertRejects(() => Promise.resolve(applied), RaftError, "closed");
    assertEquals(journal.calls, [["a"]]);
  });

  it("reports the entry if the machine's skipRevisions() throws", async () => {
    const journal = new Journal();
    journal.skipRevisions = () => {
      throw new Error("the disk is full");
    };
    const control = encodeControlEntry({ type: "skip", count: 5 });
    const applied = async () =>
      await start(journal).apply([commandEntry(1, control)]);
    const error = await assertRejects(applied, RaftError);
    assertMentions(error.message, "entry 1", "the disk is full");
    assertEquals(error.index, 1);
  });

  it("fails if an asynchronous machine rejects", async () => {
    const journal = new Journal({ async: true });
    const runner = start(journal);
    const applied = runner.apply(entriesFor(runner, [["!throw"]]));
    journal.release();
    const error = assertCode(
      await assertRejects(() => Promise.resolve(applied), RaftError),
      "machineFailed",
    );
    assertMentions(error.message, "entry 1", "Told to throw");
    assertEquals(assertThrows(() => applyNow(runner, ["a"])), error);
  });

  it("passes commands that share no memory with the log (H121)", () => {
    const journal = new Journal();
    const runner = start(journal);
    const entries = entriesFor(runner, [["a"]]);
    runner.apply(entries);
    entries[0]?.data.fill(0xaa);
    assertEquals(runner.query("lines"), ["1:a"]);
  });
});

describe("MachineRunner.query()", () => {
  it("reports the machine's error and continues", async () => {
    for (const journal of [new Journal(), new Journal({ async: true })]) {
      const runner = start(journal);
      const wrong = "nonsense" as "lines";
      const error = await assertRejects(
        async () => await runner.query(wrong),
        RaftError,
      );
      assertMentions(error.message, "a query", "No such query");
      assertEquals(await runner.query("lines"), []);
    }
  });

  it("starts a thenable query immediately", async () => {
    const journal = new Journal();
    let isStarted = false;
    const answer = {
      then(resolve: (lines: readonly string[]) => void) {
        isStarted = true;
        resolve(["a"]);
      },
    };
    Object.assign(journal, { query: () => answer });
    const answered = start(journal).query("lines");
    assert(isStarted);
    assertEquals(await answered, ["a"]);
  });

  it("rethrows the machine's RaftError unchanged", () => {
    const own = new RaftError("tooLarge", "Cannot list: too much");
    const runner = start(new Journal({ queryError: own }));
    assertEquals(assertThrows(() => runner.query("lines")), own);
  });
});

describe("MachineRunner.codec.encode()", () => {
  it("validates commands with the machine's schema", () => {
    const wrong = { text: 7 } as unknown as Line;
    const error = assertThrows(() => start().codec.encode(wrong), RaftError);
    assertCode(error, "invalidCommand");
    assertEquals(error.outcome, "notAppended");
    assertEquals(
      start().codec.encode({ text: "a" }).toHex(),
      "81a164746578746161",
    );
  });
});
