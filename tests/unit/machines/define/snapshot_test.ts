import { describe, it } from "node:test";
import {
  assertEquals,
  assertLessOrEqual,
  assertNotEquals,
  assertRejects,
  assertThrows,
} from "@std/assert";
import { defineMachine, RaftError, Table } from "../../../../mod.ts";
import {
  FRAME_TARGET_BYTES,
  MAX_FRAME_BYTES,
  SnapshotFrameWriter,
} from "../../../../src/codec/snapshot_frames.ts";
import { machineCases } from "../../../../src/testing/mod.ts";
import { STRIDE } from "../../../support/effort.ts";
import { present } from "../../../support/present.ts";
import {
  accepting,
  assertCode,
  Leader,
  snapshotBytes,
  toStream,
  untyped,
} from "../../../support/machines/define/support.ts";

const newFiles = defineMachine({
  state: {
    files: new Table<string, string>(),
    trash: new Table<string, string>(),
    writes: 0,
  },
  commands: {
    write: {
      input: accepting<[name: string, text: string][]>(),
      run(state, files) {
        for (const [name, text] of files) state.files.set(name, text);
        return Math.random() + ++state.writes;
      },
    },
    discard: {
      input: accepting<string>(),
      run({ files, trash }, prefix, ctx) {
        for (const [name, text] of files.entries({ prefix })) {
          trash.set(name, text);
        }
        files.deleteRange({ prefix });
        ctx.after(60_000, "discard", prefix);
      },
    },
    move: {
      run({ files, trash }) {
        for (const [name, text] of files) trash.set(name, text);
        files.clear();
      },
    },
  },
  queries: {
    files: (state) => [...state.files],
    rest: (state) => [...state.trash, state.writes],
  },
});

function leaderWith(...files: [name: string, text: string][]): Leader {
  const leader = new Leader(newFiles);
  leader.maxBytes = Infinity;
  leader.call("write", files);
  return leader;
}

function restoreFrames(...frames: readonly unknown[][]): Promise<void> {
  const writer = new SnapshotFrameWriter();
  const chunks = frames.map((frame) => writer.frame(frame));
  return untyped(newFiles).restore(toStream(...chunks));
}

describe("the contract of state machines holds for a defined machine", () => {
  const cases = machineCases({
    create: newFiles,
    commands: [
      { name: "write", input: [["a", "1"], ["ab", "2"]] },
      { name: "write", input: [["b", "x".repeat(2_000)]] },
      { name: "discard", input: "a" },
      { name: "move" },
      { name: "write", input: [["c", "3"]] },
    ],
    queries: [{ name: "files" }, { name: "rest" }],
  });
  for (const { name, run } of cases) it(name, run);
});

describe("the snapshot of a defined machine", () => {
  it("holds rows of any size", async () => {
    // A string of this size has a five-byte CBOR header.
    const lengths = [-6, -5, -4].map((rest) => FRAME_TARGET_BYTES + rest);
    const files = [1, ...lengths, 2, MAX_FRAME_BYTES + 1, 3]
      .map((length, at): [string, string] => [`${at}`, `${at}`.repeat(length)]);
    const leader = leaderWith(...files);
    await leader.restart(newFiles);
    assertEquals(leader.ask("files"), files);
  });

  it("supports keys whose total size exceeds a frame", async () => {
    const files = Array.from(
      { length: 400 },
      (_, at): [string, string] => [`${100 + at}`.padEnd(2_000, "€"), ""],
    );
    const leader = leaderWith(...files);
    await leader.restart(newFiles);
    assertEquals(leader.ask("files"), files);
  });

  it("has no rows before the first command, whatever the defaults are", async () => {
    const other = defineMachine({ state: { name: "Ada" }, commands: {} });
    const bytes = await snapshotBytes(untyped(other));
    assertEquals(bytes, await snapshotBytes(untyped(newFiles)));
    assertLessOrEqual(bytes.length, 40);
  });

  it("is refused with a flipped bit, a missing end or an extra byte, and changes nothing", async () => {
    const bytes = await snapshotBytes(leaderWith(["a", "1"]).machine);
    const damaged = [Uint8Array.of(...bytes, 0)];
    for (let at = 0; at < bytes.length; at += STRIDE) {
      damaged.push(bytes.slice(0, at), bytes.with(at, present(bytes[at]) ^ 4));
    }
    const leader = leaderWith(["b", "2"]);
    for (const one of damaged) {
      await assertRejects(
        () => leader.machine.restore(toStream(one)),
        RaftError,
      );
    }
    assertEquals(leader.ask("files"), [["b", "2"]]);
  });

  it("is corrupt if intact frames have the wrong content", async () => {
    const value = Uint8Array.of(1);
    for (
      const frame of [
        ["rows", "files", "sa\0", 1, value],
        ["rows", "files", "sa\0", 1],
        ["rows", 7, "sa\0", 1, value],
        ["rows", "files", "sa\0", "1", value],
        ["part", "text"],
        ["other"],
      ]
    ) {
      const error = await assertRejects(() =>
        restoreFrames(["tables", 1], frame, ["end", 0])
      );
      assertCode(error, "corrupt");
    }
  });

  it("is unsupported if another kind of machine or a later format wrote it", async () => {
    const json = new TextEncoder().encode('{"total":5}');
    for (
      const [restore, fact] of [
        [() => untyped(newFiles).restore(toStream(json)), "defineMachine"],
        [() => restoreFrames(["kv", 1]), "defineMachine"],
        [() => restoreFrames(["tables", 2]), "later version"],
      ] as const
    ) assertCode(await assertRejects(restore), "unsupportedFormat", fact);
  });
});

describe("the log of a defined machine", () => {
  it("is unsupported if an entry is not an effect", () => {
    const effects = [[["files"]], [["files", "k", 1, "text"]], [7]]
      .map((writes) => [{}, writes, []]);
    for (const command of [5, { name: "move" }, [1, 2, 3], ...effects]) {
      const error = assertThrows(() =>
        untyped(newFiles).apply([{ index: 1, term: 1, command }])
      );
      assertCode(error, "unsupportedFormat");
    }
  });
});

describe("the state check of a defined machine", () => {
  it("detects a differing key, value or table", () => {
    const moved = leaderWith(["a", "1"]);
    moved.call("move");
    const { machine } = leaderWith(["a", "1"]);
    assertEquals(leaderWith(["a", "1"]).machine.checksum(), machine.checksum());
    for (
      const other of [leaderWith(["b", "1"]), leaderWith(["a", ""]), moved]
    ) {
      assertNotEquals(other.machine.checksum(), machine.checksum());
    }
  });
});
