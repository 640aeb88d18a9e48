import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import {
  type ApplyOutcome,
  MAX_RESULT_BYTES,
} from "../../../src/rsm/machine_runner.ts";
import { encodeControlEntry } from "../../../src/rsm/control_entries.ts";
import {
  parseLimits,
  type SessionLimitOptions,
} from "../../../src/rsm/limits.ts";
import { Journal } from "../../support/rsm/journal.ts";
import {
  applyNow,
  brief,
  entriesFor,
  refOf,
  snapshotOf,
  type Spec,
  start,
} from "../../support/rsm/runner_support.ts";
import { commandEntry, inChunks, metaAt } from "../../support/rsm/support.ts";
import { below, seededRandom } from "../../support/random.ts";

describe("MachineRunner sessions", () => {
  it("apply a command once and return the first result again (H102)", () => {
    const journal = new Journal();
    const runner = start(journal);
    assertEquals(brief(applyNow(runner, ["a", "c/1"], ["b", "d/1"])), [
      { line: "1:a", count: 1 },
      { line: "2:b", count: 2 },
    ]);
    const repeats = applyNow(runner, ["a", "c/1"], ["x"], ["b", "d/1"]);
    assertEquals(brief(repeats), [
      { line: "1:a", count: 1 },
      { line: "4:x", count: 3 },
      { line: "2:b", count: 2 },
    ]);
    assertEquals(runner.query("lines"), ["1:a", "2:b", "4:x"]);
  });

  it("return the first result for a retried command in the same batch", () => {
    const runner = start();
    assertEquals(
      brief(applyNow(runner, ["a", "c/1"], ["b"], ["a", "c/1"], ["a", "c/1"])),
      [
        { line: "1:a", count: 1 },
        { line: "2:b", count: 2 },
        { line: "1:a", count: 1 },
        { line: "1:a", count: 1 },
      ],
    );
  });

  it("refuse a different command that reuses a sequence number", () => {
    const runner = start();
    const outcomes = applyNow(
      runner,
      ["a", "c/1"],
      ["b", "c/1"],
      ["a", "c/1"],
      ["b", "c/2"],
    );
    assertEquals(brief(outcomes), [
      { line: "1:a", count: 1 },
      "sequenceReused",
      { line: "1:a", count: 1 },
      { line: "4:b", count: 2 },
    ]);
    const refused = outcomes[1];
    assert(refused?.type === "refused");
    assertEquals(refused.error.outcome, "notAppended");
  });

  it("apply equal commands with equal sequence numbers if their nonces differ", async () => {
    const runner = start();
    const entries = [7, 7, 8, 0].map((nonce, at) =>
      commandEntry(
        at + 1,
        runner.codec.encode({ text: "a" }, { ...refOf("c/1/0"), nonce }),
      )
    );
    await runner.apply(entries);
    assertEquals(runner.query("lines"), ["1:a", "3:a", "4:a"]);
  });

  it("refuse the retries of forgotten clients, even after a snapshot is restored", async () => {
    const runner = start(new Journal(), {
      maxClients: 1,
      maxRetiredClients: 0,
    });
    applyNow(runner, ["a", "a/5"], ["b", "b/0/1"], ["c", "c/0/2"]);
    const copy = start();
    await copy.restore(metaAt(3), inChunks(await snapshotOf(runner)));
    for (const each of [runner, copy]) {
      const later: Spec[] = [
        ["a", "a/5"],
        ["b", "b/0/1"],
        ["d", "a/6"],
        ["e", "b/1/3"],
      ];
      assertEquals(brief(applyNow(each, ...later)), [
        "sessionExpired",
        "sessionExpired",
        { line: "6:d", count: 4 },
        { line: "7:e", count: 5 },
      ]);
    }
  });

  it("follow the limits in the log instead of a member's own limits", async () => {
    const limits = parseLimits({
      maxClients: 2,
      maxRetiredClients: 0,
      maxResultsPerClient: 2,
      maxResults: 3,
    });
    const specs: Spec[] = [
      ["a", "a/0"],
      ["a", "a/1"],
      ["a", "a/2"],
      ["b", "b/0"],
    ];
    const runner = start();
    applyNow(runner, ...specs, ["c", "c/0"]);
    const control = encodeControlEntry({ type: "limits", limits });
    const [outcome] = await runner.apply([commandEntry(6, control)]);
    assertEquals(outcome, { type: "result", result: undefined });
    const later: Spec[] = [["a", "a/2"], ["b", "b/0"], ["c", "c/0"]];
    assertEquals(brief(applyNow(runner, ...later)), [
      "sessionExpired",
      { line: "4:b", count: 4 },
      { line: "5:c", count: 5 },
    ]);
    const copy = start();
    await copy.restore(metaAt(9), inChunks(await snapshotOf(runner)));
    assertEquals(copy.sessionChecksum(), runner.sessionChecksum());
  });

  it("stay cleared after a snapshot is restored", async () => {
    const runner = start();
    applyNow(runner, ["a", "c/0"], ["b", "d/0"]);
    const control = encodeControlEntry({ type: "clear", client: "c" });
    const [outcome] = await runner.apply([commandEntry(3, control)]);
    assertEquals(outcome, { type: "result", result: undefined });
    const copy = start();
    await copy.restore(metaAt(3), inChunks(await snapshotOf(runner)));
    for (const each of [runner, copy]) {
      const later: Spec[] = [["a", "c/0"], ["e", "c/1"], ["b", "d/0"]];
      assertEquals(brief(applyNow(each, ...later)), [
        "sessionExpired",
        "sessionExpired",
        { line: "2:b", count: 2 },
      ]);
    }
    assertEquals(copy.sessionChecksum(), runner.sessionChecksum());
  });

  it("store results that callers cannot change", () => {
    const runner = start();
    const [first] = applyNow(runner, ["a", "c/1"]);
    for (let count = 0; count < 2; count++) {
      const [repeat] = applyNow(runner, ["a", "c/1"]);
      assertEquals(repeat, {
        type: "result",
        result: { line: "1:a", count: 1 },
      });
      for (const outcome of [first, repeat]) {
        assert(outcome?.type === "result");
        Object.assign(outcome.result as object, { count: 99, more: true });
      }
    }
  });

  it("store results with bytes, undefined and null", () => {
    const runner = start();
    for (const [at, text] of ["!bytes", "!undefined", "!null"].entries()) {
      const [first] = applyNow(runner, [text, `c/${at}`]);
      const [repeat] = applyNow(runner, [text, `c/${at}`]);
      assertEquals(repeat, first);
    }
    for (let count = 0; count < 2; count++) {
      const [repeat] = applyNow(runner, ["!bytes", "c/0"]);
      assert(repeat?.type === "result");
      const { bytes } = repeat.result as { bytes: Uint8Array };
      assertEquals(bytes, new Uint8Array([1, 2, 3]));
      bytes.fill(0xaa);
    }
  });

  it("refuse a retried command whose result is no longer stored", () => {
    const runner = start(new Journal(), { maxResultsPerClient: 2 });
    const outcomes = applyNow(
      runner,
      ["a", "c/1"],
      ["b", "c/2"],
      ["c", "c/3"],
      ["a", "c/1"],
      ["b", "c/2"],
    );
    assertEquals(brief(outcomes).slice(3), [
      "sessionExpired",
      { line: "2:b", count: 2 },
    ]);
    const refused = outcomes[3];
    assert(refused?.type === "refused");
    assertEquals(refused.error.outcome, "unknown");
    assertEquals(runner.query("lines"), ["1:a", "2:b", "3:c"]);
  });

  it("refuse a retried command whose result is too long to store", () => {
    const runner = start();
    const long = `!repeat ${MAX_RESULT_BYTES}`;
    const short = `!repeat ${MAX_RESULT_BYTES - 10}`;
    applyNow(runner, [long, "c/1"], [short, "c/2"]);
    const [first, second] = applyNow(runner, [long, "c/1"], [short, "c/2"]);
    assert(first?.type === "refused" && second?.type === "result");
    assertEquals(first.error.code, "sessionExpired");
    assertEquals(Array.from(runner.query("lines") as string[]).length, 2);
  });

  it("give the same outcomes for all batch sizes (H103, H127)", async () => {
    for (let seed = 1; seed <= 20; seed++) {
      await compareBatchings(seed);
    }
  });

  it("validate their options", () => {
    const wrong: SessionLimitOptions[] = [
      { maxClients: 0 },
      { maxClients: 1.5 },
      { maxRetiredClients: -1 },
      { maxResultsPerClient: 0 },
      { maxResultsPerClient: 10, maxResults: 9 },
      { maxResults: NaN },
      { maxResultBytes: 0 },
      { maxResultBytes: Infinity },
    ];
    for (const options of wrong) {
      assertThrows(() => start(new Journal(), options), RangeError);
    }
    start(new Journal(), { maxClients: 1, maxRetiredClients: 0 });
  });
});

/**
 * Applies a random log with many retried commands: in one batch, one by one,
 * and in batches of several sizes. The outcomes must be equal.
 */
async function compareBatchings(seed: number): Promise<void> {
  const random = seededRandom(seed);
  const options = {
    maxClients: 3,
    maxRetiredClients: 3,
    maxResultsPerClient: 3,
    maxResults: 7,
    maxResultBytes: 90,
  };
  const specs = Array.from({ length: 300 }, (_, at): Spec => {
    const client = `c${below(random, 8)}`;
    const sequence = Math.floor(at / 60) + below(random, 4);
    return below(random, 5) === 0
      ? [`free ${at}`]
      : [`${client} ${sequence}`, `${client}/${sequence}`];
  });
  const whole = start(new Journal(), options);
  const entries = entriesFor(whole, specs).map((entry) => {
    if (entry.index % 60 !== 0) return entry;
    const limits = parseLimits({
      ...options,
      maxClients: 1 + below(random, 5),
      maxResultBytes: 40 + below(random, 100),
    });
    return commandEntry(
      entry.index,
      encodeControlEntry({ type: "limits", limits }),
    );
  });
  const wanted = await whole.apply(entries);
  const codes = brief(wanted);
  assert(codes.includes("sessionExpired"), "no sequence expired");
  for (const longest of [1, 7, 50]) {
    const runner = start(new Journal(), options);
    const found: ApplyOutcome<unknown>[] = [];
    for (let from = 0; from < entries.length;) {
      const size = 1 + below(random, longest);
      found.push(...await runner.apply(entries.slice(from, from + size)));
      from += size;
    }
    assertEquals(brief(found), codes, `seed ${seed}, up to ${longest}`);
    assertEquals(runner.query("lines"), whole.query("lines"));
    assertEquals(runner.sessionChecksum(), whole.sessionChecksum());
    assertEquals(await snapshotOf(runner), await snapshotOf(whole));
  }
}
