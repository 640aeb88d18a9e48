import { describe, it } from "node:test";
import { encodeControlEntry } from "../../../src/rsm/control_entries.ts";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { hashBytes } from "../../../src/codec/hash.ts";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { copyBytes, joinBytes } from "../../../src/util/bytes.ts";
import { parseLimits } from "../../../src/rsm/limits.ts";
import { Sessions } from "../../../src/rsm/sessions.ts";
import {
  readSessions,
  sessionFrames,
} from "../../../src/rsm/session_snapshot.ts";
import {
  SnapshotFrameReader,
  SnapshotFrameWriter,
} from "../../../src/codec/snapshot_frames.ts";
import { Journal } from "../../support/rsm/journal.ts";
import {
  applyNow,
  assertCode,
  brief,
  entriesFor,
  refOf,
  snapshotOf,
  type Spec,
  start,
} from "../../support/rsm/runner_support.ts";
import { commandEntry, inChunks, metaAt } from "../../support/rsm/support.ts";

describe("MachineRunner snapshots", () => {
  it("contain the machine's state, the sessions and the applied index, and can be restored from chunks of any size (H70)", async () => {
    const original = start();
    applyNow(original, ["a", "c/1"], ["b"], ["d", "e/7"]);
    const bytes = await snapshotOf(original);
    for (const size of [1, 3, 64, bytes.length]) {
      const copy = start();
      await copy.restore(metaAt(3), inChunks(bytes, size));
      assertEquals(copy.appliedIndex, 3);
      assertEquals(copy.sessionChecksum(), original.sessionChecksum());
      assertEquals(brief(applyNow(copy, ["a", "c/1"], ["z"], ["d", "e/7"])), [
        { line: "1:a", count: 1 },
        { line: "5:z", count: 4 },
        { line: "3:d", count: 3 },
      ]);
    }
  });

  it("do not replace newer state on the machine's own disk (H57)", async () => {
    const original = start();
    applyNow(original, ["a", "c/1"]);
    const bytes = await snapshotOf(original);
    const journal = new Journal({ durable: true });
    applyNow(start(journal), ["a", "c/1"], ["b"]);
    const runner = start(journal);
    await runner.restore(metaAt(1), inChunks(bytes));
    assertEquals(runner.appliedIndex, 1);
    assertEquals(runner.sessionChecksum(), original.sessionChecksum());
    assertEquals(journal.lines, ["1:a", "2:b"]);
  });

  it("replace a machine's files that have outlived the restore of a backup", async () => {
    const original = start();
    applyNow(original, ["a"], ["b"]);
    const bytes = await snapshotOf(original);
    const meta = {
      ...metaAt(2),
      conf: { ...metaAt(2).conf, restoredThrough: 3 },
    };
    // Only the restored group can have applied a command after entry 3.
    for (const count of [0, 1, 2, 3, 4]) {
      const journal = new Journal({ durable: true });
      const old = start(journal);
      for (let at = 0; at < count; at++) applyNow(old, ["x"]);
      const expected = count > 3 ? [...journal.lines] : ["1:a", "2:b"];
      await start(journal).restore(meta, inChunks(bytes));
      assertEquals(journal.lines, expected);
    }
  });

  it("replace the whole state, including sessions (H67)", async () => {
    const original = start();
    applyNow(original, ["a", "c/1"]);
    applyNow(original, ["b"], ["b"]);
    const bytes = await snapshotOf(original);
    const other = start();
    applyNow(other, ["x", "c/2"], ["y", "old/1"]);
    await other.restore(metaAt(3), inChunks(bytes));
    assertEquals(await snapshotOf(other), bytes);
    assertEquals(brief(applyNow(other, ["x", "c/2"], ["y", "old/1"])), [
      { line: "4:x", count: 4 },
      { line: "5:y", count: 5 },
    ]);
  });

  it("contain the state at the call of snapshot(), even if entries are applied later (H68)", async () => {
    const runner = start();
    applyNow(runner, ["a", "c/1"], ["b", "d/1"]);
    const wanted = await snapshotOf(runner);
    const captured = runner.snapshot();
    const chunks = captured.chunks()[Symbol.asyncIterator]();
    const parts: number[] = [];
    for (let step = 0;; step++) {
      applyNow(runner, ["more", `c/${step + 2}`], ["else", `new${step}/1`]);
      const { done, value } = await chunks.next();
      if (done === true) {
        break;
      }
      parts.push(...value);
    }
    assertEquals(new Uint8Array(parts), wanted);
  });

  it("restore the order in which clients were last used", async () => {
    const options = { maxClients: 2, maxRetiredClients: 1 };
    const original = start(new Journal(), options);
    applyNow(original, ["a", "a/1"], ["b", "b/1"], ["c", "c/1"], ["b", "b/1"]);
    const copy = start(new Journal(), options);
    await copy.restore(metaAt(4), inChunks(await snapshotOf(original)));
    for (const runner of [original, copy]) {
      assertEquals(
        brief(applyNow(runner, ["d", "d/1"], ["c", "c/1"], ["b", "b/1"])),
        [{ line: "5:d", count: 4 }, "sessionExpired", {
          line: "2:b",
          count: 2,
        }],
      );
    }
    assertEquals(copy.sessionChecksum(), original.sessionChecksum());
  });

  it("use many frames for a large session table", async () => {
    const options = { maxClients: 15_000, maxRetiredClients: 3_000 };
    const original = start(new Journal(), options);
    const specs = Array.from({ length: 20_000 }, (_, at): Spec => {
      const client = at < 1_500 ? "busy" : `${at}`.padStart(128, "x");
      return [at % 1_000 === 0 ? "!repeat 50000" : `${at}`, `${client}/${at}`];
    });
    applyNow(original, ...specs);
    const bytes = await snapshotOf(original);
    const copy = start(new Journal(), options);
    await copy.restore(metaAt(20_000), inChunks(bytes, 100_000));
    assertEquals(copy.sessionChecksum(), original.sessionChecksum());
    assertEquals(hashBytes(await snapshotOf(copy)), hashBytes(bytes));
  });

  it("do not keep a whole frame in memory for each restored result", async () => {
    const runner = start();
    for (let at = 0; at < 500; at++) {
      applyNow(runner, [
        `a line that is too long for a small array ${at}`,
        `c/${at}`,
      ]);
    }
    const reader = new SnapshotFrameReader(runner.snapshot().chunks());
    const { results } = await readSessions(reader);
    assertEquals(results.length, 500);
    for (const [, bytes] of results) {
      assertEquals(bytes.buffer.byteLength, bytes.length);
    }
  });

  it("are refused if their sessions are damaged, and the runner keeps its state", async () => {
    const original = start();
    applyNow(original, ["a", "c/1"], ["b"]);
    const bytes = await snapshotOf(original);
    const section = bytes.length - new Journal().sizeOf(["1:a", "2:b"]);
    assert(section > 50);
    const target = start();
    applyNow(target, ["old", "o/1"]);
    const before = await snapshotOf(target);
    for (let at = 0; at < section; at++) {
      const damaged = bytes.slice();
      damaged[at] = (damaged[at] ?? 0) ^ 0x10;
      for (const wrong of [damaged, bytes.subarray(0, at)]) {
        assertCode(
          await assertRejects(
            () => target.restore(metaAt(2), inChunks(wrong)),
            RaftError,
          ),
          "corrupt",
        );
      }
    }
    assertEquals(await snapshotOf(target), before);
    assertEquals(target.appliedIndex, 1);
  });

  it("are refused if the last frame comes from another snapshot", async () => {
    const [original, other] = [start(), start()];
    applyNow(original, ["a", "c/1"]);
    applyNow(other, ["b", "c/1"]);
    const bytes = joinBytes([
      ...[...original.sessionFrames()].slice(0, -1),
      ...[...other.sessionFrames()].slice(-1),
    ]);
    const error = await assertRejects(
      () => start().restore(metaAt(1), inChunks(bytes)),
      RaftError,
    );
    assertCode(error, "corrupt");
  });

  it("are refused if a client's sequences are unordered or not above its low-water mark", async () => {
    for (const sequences of [[5], [7, 6], [6, 6]]) {
      const limits = parseLimits({});
      const commands = sequences.map((sequence) => ({
        sequence,
        digest: 1,
        index: 1,
      }));
      const record = {
        key: "a",
        lowWaterMark: 5,
        lastIndex: 1,
        commands,
        isCleared: false,
      };
      const sessions = new Sessions(limits, undefined, [record]);
      const frames = sessionFrames({
        index: 1,
        changedIndex: 1,
        eventIndex: 1,
        historyId: null,
        hasEffects: false,
        computedBy: [],
        commandVersion: 1,
        sessions,
        results: [],
      });
      const restore = () =>
        start().restore(metaAt(1), inChunks(joinBytes([...frames])));
      assertCode(await assertRejects(restore, RaftError), "corrupt");
    }
  });

  it("are refused if their content and their metadata have different indexes (H68)", async () => {
    const original = start();
    applyNow(original, ["a"], ["b"]);
    const bytes = await snapshotOf(original);
    const error = assertCode(
      await assertRejects(
        () => start().restore(metaAt(3), inChunks(bytes)),
        RaftError,
      ),
      "corrupt",
    );
    assertStringIncludes(error.message, "its content is from index 2");
  });

  it("are refused if they are older than the state (H63)", async () => {
    const runner = start();
    applyNow(runner, ["a"]);
    const bytes = await snapshotOf(runner);
    applyNow(runner, ["b"]);
    assertCode(
      await assertRejects(
        () => runner.restore(metaAt(1), inChunks(bytes)),
        RaftError,
      ),
      "invariantBroken",
    );
    assertEquals(runner.query("lines"), ["1:a", "2:b"]);
  });

  it("override the session limits in the member's options", async () => {
    const limits = { maxClients: 1, maxRetiredClients: 1 };
    const original = start(new Journal(), limits);
    applyNow(original, ["a", "a/1"], ["b", "b/1"]);
    const copy = start(new Journal(), { maxClients: 5 });
    await copy.restore(metaAt(2), inChunks(await snapshotOf(original)));
    for (const runner of [original, copy]) applyNow(runner, ["c", "c/1"]);
    assertEquals(await snapshotOf(copy), await snapshotOf(original));
  });

  it("block the runner if the machine fails to restore them, until a later restore succeeds", async () => {
    const original = start();
    applyNow(original, ["a", "c/1"]);
    const bytes = await snapshotOf(original);
    const target = start();
    const error = assertCode(
      await assertRejects(
        () => target.restore(metaAt(1), inChunks(bytes.subarray(0, -1))),
        RaftError,
      ),
      "machineFailed",
    );
    assertEquals(assertThrows(() => target.query("lines")), error);
    assertEquals(target.appliedIndex, 0);
    await target.restore(metaAt(1), inChunks(bytes));
    assertEquals(target.query("lines"), ["1:a"]);
    assertEquals(brief(applyNow(target, ["a", "c/1"])), [
      { line: "1:a", count: 1 },
    ]);
  });

  it("are written with exactly the expected bytes", async () => {
    const limits = { maxClients: 1, maxRetiredClients: 1 };
    const runner = start(new Journal(), limits);
    applyNow(
      runner,
      ["a", "a/0"],
      ["b", "b/0/1"],
      ["c", "c/1/2"],
      ["c", "e/1"],
      ["d", "d/2"],
    );
    applyNow(runner, ["d", "d/3"]);
    const writer = new SnapshotFrameWriter();
    const result = (line: string, count: number) =>
      copyBytes(encodeCbor({ line, count }));
    const limitRow = [1, 1, 1024, 262144, 67108864];
    const digest = 5_155_688_551_482_450;
    const frames = [
      ["balsa.sessions", 1, 6, 6, 6, false, [], 1, limitRow, 2, 0, null],
      [1, [
        ["d", -1, 6, false, 2],
        ["e", 1, 4, false, 0],
        ["c\n0", 1, 3, false, 0],
      ]],
      [2, [[2, digest, 5], [3, digest, 6]]],
      [3, [[5, result("5:d", 5)], [6, result("6:d", 6)]]],
      [4, runner.sessionChecksum(), 2],
    ].map((content) => writer.frame(content));
    const lines = ["1:a", "2:b", "3:c", "4:c", "5:d", "6:d"];
    assertEquals(
      (await snapshotOf(runner)).toHex(),
      joinBytes([...frames, encodeCbor([6, lines])]).toHex(),
    );
    assertEquals(runner.sessionChecksum(), 4_086_508_621);
  });

  it("keep the group's fence and name in frames of their own", async () => {
    const original = start();
    original.apply([
      commandEntry(1, encodeControlEntry({ type: "name", name: "acme" })),
      commandEntry(2, encodeControlEntry({ type: "fence", fence: "move" })),
    ]);
    const copy = start();
    await copy.restore(metaAt(2), inChunks(await snapshotOf(original)));
    const frames = new SnapshotFrameReader(inChunks(await snapshotOf(copy)));
    await frames.next();
    assertEquals(await frames.next(), [5, "move"]);
    assertEquals(await frames.next(), [6, "acme"]);
  });

  it("are refused if they have a later release's field, frame or fence", async () => {
    const frames = new SnapshotFrameReader(inChunks(await snapshotOf(start())));
    const header = await frames.next();
    for (
      const contents of [[[...header, 1]], [header, [7]], [header, [5, "new"]]]
    ) {
      const writer = new SnapshotFrameWriter();
      const bytes = joinBytes(contents.map((one) => writer.frame(one)));
      const restore = () => start().restore(metaAt(0), inChunks(bytes));
      assertCode(await assertRejects(restore, RaftError), "unsupportedFormat");
    }
  });

  it("are refused if they have a later format version", async () => {
    const frame = new SnapshotFrameWriter().frame([
      "balsa.sessions",
      2,
      "whatever",
    ]);
    assertCode(
      await assertRejects(
        () => start().restore(metaAt(0), inChunks(frame)),
        RaftError,
      ),
      "unsupportedFormat",
    );
  });

  it("release the state that the machine captured, and close the input stream if a restore fails", async () => {
    const journal = new Journal();
    const runner = start(journal);
    const source = runner.snapshot();
    assertEquals(journal.captures, 1);
    source.release?.();
    assertEquals(journal.captures, 0);
    const bytes = await snapshotOf(runner);
    let closed = false;
    async function* watched() {
      try {
        yield* inChunks(bytes);
        yield new Uint8Array([1]);
      } finally {
        closed = true;
      }
    }
    await assertRejects(() => start().restore(metaAt(0), watched()));
    assert(closed);
  });
});

describe("MachineRunner with a machine that has its own disk (H57)", () => {
  it("replays the log for the sessions, but not for the machine", async () => {
    const disk = new Journal({ durable: true });
    const first = start(disk);
    const log = entriesFor(first, [["a", "c/1"], ["b"], ["d", "c/2"], ["e"]]);
    await first.apply(log.slice(0, 3));
    const restarted = start(disk);
    assertEquals(restarted.appliedIndex, 0);
    const outcomes = await restarted.apply(log);
    assertEquals(brief(outcomes), [null, null, null, {
      line: "4:e",
      count: 4,
    }]);
    assertEquals(disk.lines, ["1:a", "2:b", "3:d", "4:e"]);
    assertEquals(
      brief(await restarted.apply(entriesFor(restarted, [["d", "c/2"]]))),
      ["sessionExpired"],
    );
    assertEquals(
      brief(await restarted.apply(entriesFor(restarted, [["x", "c/3"]]))),
      [{ line: "6:x", count: 5 }],
    );
  });

  it("recovers a result from its control entry after a restart", async () => {
    const disk = new Journal({ durable: true });
    const first = start(disk);
    const log = entriesFor(first, [["a", "c/1"], ["b", "c/2"], ["b", "c/2"]]);
    await first.apply(log.slice(0, 2));
    const control = first.resultEntry(refOf("c/1"));
    assertEquals(control?.type, "result");
    assert(control !== undefined);
    const stored = commandEntry(3, encodeControlEntry(control));
    await first.apply([stored]);

    const restarted = start(disk);
    await restarted.apply([...log.slice(0, 2), stored]);
    assertEquals(
      brief(applyNow(restarted, ["a", "c/1"], ["b", "c/2"])),
      [{ line: "1:a", count: 1 }, "sessionExpired"],
    );
    assertEquals(restarted.sessionChecksum(), first.sessionChecksum());
    assertEquals(disk.lines, ["1:a", "2:b"]);
  });

  it("logs command results, unlike a runner with an in-memory machine", () => {
    const runner = start();
    applyNow(runner, ["a", "c/1"]);
    assertEquals(runner.resultEntry(refOf("c/1")), undefined);
  });

  it("takes no snapshot while the machine is ahead of the log (H68)", async () => {
    const disk = new Journal({ durable: true });
    const first = start(disk);
    const log = entriesFor(first, [["a"], ["b"]]);
    await first.apply(log);
    const restarted = start(disk);
    await restarted.apply(log.slice(0, 1));
    assertCode(
      assertThrows(() => restarted.snapshot(), RaftError),
      "invariantBroken",
    );
    await restarted.apply(log.slice(1));
    assertEquals(await snapshotOf(restarted), await snapshotOf(first));
  });

  it("restores a failed machine even if its `appliedIndex` is higher than that of the snapshot", async () => {
    const disk = new Journal({ durable: true });
    const runner = start(disk);
    applyNow(runner, ["a"]);
    const bytes = await snapshotOf(runner);
    assertThrows(() => applyNow(runner, ["b"], ["!throw"]), RaftError);
    assertEquals(disk.lines, ["1:a", "2:b"]);
    await runner.restore(metaAt(1), inChunks(bytes));
    assertEquals(disk.lines, ["1:a"]);
    assertEquals(brief(applyNow(runner, ["b"])), [{ line: "2:b", count: 2 }]);
  });

  it("does not replace its state with an older snapshot", async () => {
    const disk = new Journal({ durable: true });
    const first = start(disk);
    const log = entriesFor(first, [["a", "c/1"], ["b"]]);
    await first.apply(log.slice(0, 1));
    const bytes = await snapshotOf(first);
    await first.apply(log.slice(1));
    const restarted = start(disk);
    await restarted.restore(metaAt(1), inChunks(bytes));
    assertEquals(restarted.appliedIndex, 1);
    assertEquals(disk.lines, ["1:a", "2:b"]);
    assertEquals(brief(await restarted.apply(log.slice(1))), [null]);
    assertEquals(disk.lines, ["1:a", "2:b"]);
    assertEquals(
      brief(await restarted.apply(entriesFor(restarted, [["a", "c/1"]]))),
      [{ line: "1:a", count: 1 }],
    );
  });
});
