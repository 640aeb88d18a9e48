/** Tests the flight recorder of hosts and the replay of its files. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { crc32 } from "../../src/codec/checksum.ts";
import { RawNode } from "../../src/core/mod.ts";
import { isRaftError, RaftError } from "../../src/contracts/errors.ts";
import {
  FlightRecorder,
  INPUTS,
  RecordedCore,
  RECORDING_MAGIC,
} from "../../src/host/engine/flight_recorder.ts";
import { replayRecording, simulate } from "../../src/simulator/mod.ts";
import {
  addressOf,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../host/support/world.ts";
import { newCoreOptions } from "../verification/simulator/bench.ts";

/** The recorder of the cores that these tests create themselves. */
const recorder = new FlightRecorder();

function newNode(): RecordedCore {
  return new RecordedCore(newCoreOptions(1), recorder);
}

/** Runs a test with hosts that have the option `flightRecorder`. */
function withRecorders(
  count: number,
  test: (world: World) => Promise<void>,
): Promise<void> {
  return withWorld(0, async (world) => {
    world.flightRecorder = true;
    await world.start(count);
    await test(world);
  });
}

/** Replays a recording that must not differ, and returns the result. */
function replaySame(bytes: Uint8Array) {
  const replayed = replayRecording(bytes);
  assertEquals(replayed.difference, undefined);
  return replayed;
}

/** Lets the only voter of a group commit and apply everything. */
function settle(node: RawNode): void {
  while (node.hasReady()) {
    const { committedEntries, number } = node.ready();
    node.persisted(number);
    for (const { index } of committedEntries) node.applied(index);
  }
}

function proposeTo(node: RawNode, bytes: number): void {
  node.propose([new Uint8Array(bytes)]);
  settle(node);
}

/** A small recording with an election, two proposals and a tick. */
function recordSole(): Uint8Array {
  const node = newNode();
  node.campaign();
  settle(node);
  proposeTo(node, 300);
  proposeTo(node, 2);
  node.tick(1_234.5);
  return node.recording(1, null);
}

/** Replaces text in a recording by other text, and corrects the checksum. */
function forged(bytes: Uint8Array, text: string, other: string): Uint8Array {
  const content = Array.from(bytes, (byte) => String.fromCharCode(byte))
    .join("").replace(text, other);
  const copy = Uint8Array.from(content, (one) => one.charCodeAt(0));
  const end = copy.length - 4;
  new DataView(copy.buffer).setUint32(end, crc32(copy.subarray(0, end)));
  return copy;
}

/** Fills the current segment, so that all members begin a new one. */
function fillSegment(node = newNode()): void {
  node.propose(new Array(500_000).fill(new Uint8Array(1)));
}

async function replayOf(member: TestGroup) {
  return replaySame(await member.recording());
}

describe("RecordedCore", () => {
  it("leaves out a call that CBOR cannot express, and continues", () => {
    const node = newNode();
    node.campaign();
    settle(node);
    const address = new URL("file:///") as never; // An address is a string.
    const outcome = node.proposeConfChange({
      transition: "auto",
      steps: [{ type: "update", id: 1, address }],
    });
    assertEquals(outcome.type, "dropped");
    proposeTo(node, 1);
    assertEquals(node.role, "leader");
  });
});

describe("replayRecording()", () => {
  for (const seed of [6, 13]) {
    it(`reaches the same state as each member of the simulated run ${seed}`, async () => {
      let readyCount = 0;
      let inputCount = 0;
      // Replays at many moments, so that all kinds of states are restored.
      class Checked extends RecordedCore {
        override ready() {
          const ready = super.ready();
          if (++readyCount % 150 === 0) fillSegment();
          if (readyCount % 200 !== 0) return ready;
          inputCount += replaySame(this.recording(1, null)).inputCount;
          return ready;
        }
      }
      const { failure } = await simulate({
        seed,
        overrides: { ticks: 100 },
        hooks: { createCore: (options) => new Checked(options, recorder) },
      });
      assertEquals(failure, undefined);
      assert(inputCount > 100);
    });
  }

  it("reproduces elections, membership changes, snapshots and restarts of hosts", () =>
    withRecorders(4, async (world) => {
      const members = await startThree(world);
      const old = await world.leader(members);
      const joining = await world.member(4, undefined, {
        members: undefined,
        join: true,
        ...NOTHING_TRAILS,
      });
      await write(world, old, lines("a", 20));
      await world.value(old.snapshot());
      const add = [{ id: 4, address: addressOf(4) }];
      await world.value(old.changeMembership({ add }));
      await world.value(old.transferLeadership());
      await world.crash(old.id);
      const rest = [...members, joining].filter((member) => member !== old);
      const leader = await world.leader(rest);
      await write(world, leader, lines("b", 20));
      const again = await world.restart(old.id);
      await world.leader([...rest, again]);
      for (const member of [...rest, old, again]) {
        const { core, inputCount, member: described } = await replayOf(member);
        const { appliedIndex, id, role, term } = member.status();
        assertEquals(described.id, id);
        assertEquals([core.role, core.term], [role, term]);
        assertEquals(core.appliedIndex, appliedIndex);
        assert(inputCount > 10);
      }
    }));

  it("reproduces the error that has stopped a member", () =>
    withRecorders(3, async (world) => {
      const members = await world.group();
      const leader = await world.leader(members);
      await write(world, leader, ["a", "b"]);
      const { lastIndex, term } = leader.status();
      const follower = members.find((member) => member !== leader);
      assert(follower !== undefined);
      // The append lacks its first entry. No frame can contain such a message.
      const wrong = { type: "noop", term, index: lastIndex + 2 } as const;
      world.network.inject(addressOf(leader.id), addressOf(follower.id), [{
        group: 1,
        message: {
          type: "appendEntries",
          from: leader.id,
          to: follower.id,
          term,
          prevLogIndex: lastIndex,
          prevLogTerm: term,
          commitIndex: lastIndex,
          entries: [wrong],
        },
      }]);
      await world.settle();
      const { stopped } = follower.status();
      assertEquals(stopped?.code, "invariantBroken");
      const { error, member } = await replayOf(follower);
      assertEquals(member.stopped?.message, stopped?.message);
      assert(error instanceof Error);
      assertEquals(error.message, stopped?.message);
      // The other members continue, and their recordings have no error.
      assertEquals((await replayOf(leader)).error, undefined);
    }));

  it("describes each input and the state after it", () => {
    const node = newNode();
    node.campaign();
    node.propose([new Uint8Array(300), new Uint8Array(2)], 7);
    node.ready();
    const steps: string[] = [];
    replayRecording(node.recording(1, null), (line) => steps.push(line));
    const state =
      "[preCandidate in term 0, leader null, last 0, committed 0, applied 0]";
    assertEquals(steps, [
      `1 campaign() ${state}`,
      `2 propose(["300 bytes","2 bytes"], 7) = {"type":"dropped","reason":"noLeader"} ${state}`,
      `3 ready() = {"number":1,"mustSync":false,"softState":{"role":"preCandidate","leader":null}} ${state}`,
    ]);
  });

  it("returns a core that continues like the recorded one", () => {
    const { core } = replaySame(recordSole());
    proposeTo(core, 10);
    assertEquals([core.appliedIndex, core.lastIndex], [4, 4]);
  });

  it("reports the first field that differs", () => {
    const node = newNode();
    RawNode.prototype.tick.call(node, 7);
    assertEquals(
      replayRecording(node.recording(1, null)).difference,
      "after input 0: electionElapsed is 0, recorded 1",
    );
  });

  it("reports the first Ready that differs", () => {
    const node = newNode();
    node.campaign();
    settle(node);
    const { inputCount } = replaySame(node.recording(1, null));
    RawNode.prototype.propose.call(node, [new Uint8Array(1)]);
    settle(node);
    assertEquals(
      replayRecording(node.recording(1, null)).difference,
      `input ${inputCount + 1}: the core returns another Ready`,
    );
  });

  it("refuses files that are damaged, incomplete or of another kind", () => {
    const recording = recordSole();
    const refusal = (bytes: Uint8Array) => {
      const error = assertThrows(() => replayRecording(bytes), RaftError);
      assert(isRaftError(error));
      return `${error.code}: ${error.message}`;
    };
    const damaged =
      "corrupt: Cannot replay the recording: its checksum is wrong, so the file is damaged or incomplete";
    for (const at of [RECORDING_MAGIC.length, 100, recording.length - 1]) {
      const changed = recording.with(at, (recording[at] ?? 0) ^ 4);
      assertEquals(refusal(changed), damaged);
    }
    assertEquals(refusal(recording.subarray(0, -1)), damaged);
    const other =
      "corrupt: Cannot replay the recording: the file is not a recording of a member";
    assertEquals(refusal(recording.with(0, 0)), other);
    assertEquals(refusal(recording.subarray(0, 9)), other);
    assertEquals(refusal(new Uint8Array(0)), other);
    assertEquals(
      refusal(forged(recording, "tick", "t\\xff!?")),
      "corrupt: Cannot replay the recording: its content is damaged",
    );
  });

  it("refuses recordings of another release", () => {
    const recording = recordSole();
    const cases = [
      [RECORDING_MAGIC, "BALSAREC1", "format"],
      ["electionElapsed", "electionExpired", "field electionExpired"],
      ["campaign", "stampede", "method stampede"],
    ] as const;
    for (const [text, other, what] of cases) {
      const error = assertThrows(() =>
        replayRecording(forged(recording, text, other))
      );
      assert(isRaftError(error));
      assertEquals([error.code, error.message], [
        "unsupportedFormat",
        `Cannot replay the recording: another release wrote it, with a different ${what}. Use the release that the member ran`,
      ]);
    }
  });
});

async function startThree(world: World): Promise<TestGroup[]> {
  const members = [1, 2, 3].map((id) => ({ id, address: addressOf(id) }));
  const started: TestGroup[] = [];
  for (const { id } of members) {
    const options = { members, ...NOTHING_TRAILS };
    started.push(await world.member(id, undefined, options));
  }
  return started;
}

describe("the flight recorder", () => {
  it("is off unless the host has the option", () =>
    withWorld(1, async (world) => {
      const error = await world.error((await world.member(1)).recording());
      assert(isRaftError(error, "unsupported"));
      assertStringIncludes(error.message, "flightRecorder");
    }));

  it("keeps its inputs if the recorder of another host is full", () => {
    const node = new RecordedCore(newCoreOptions(1), new FlightRecorder());
    node.tick();
    fillSegment();
    fillSegment();
    assertEquals(replaySame(node.recording(1, null)).inputCount, 1);
  });

  it("records all methods that change the core", () => {
    const methods = Object.entries(
      Object.getOwnPropertyDescriptors(RawNode.prototype),
    ).flatMap(([name, { value }]) =>
      typeof value === "function" && !INPUTS.some((one) => one === name)
        ? [name]
        : []
    );
    assertEquals(methods.sort(), [
      ...["check", "constructor", "hasReady", "isCaughtUp", "saveOrRestore"],
      ...["status", "termAt"],
    ]);
    const overridden = Object.getOwnPropertyNames(RecordedCore.prototype);
    assertEquals(INPUTS.filter((name) => !overridden.includes(name)), []);
  });

  it("keeps no content of commands", () => {
    const node = newNode();
    node.campaign();
    const secret = new TextEncoder().encode("a secret of a client");
    node.propose([secret]);
    node.step({
      type: "propose",
      from: 2,
      to: 1,
      term: 0,
      requestId: 1,
      commands: [secret],
      change: null,
    });
    const text = new TextDecoder("latin1").decode(node.recording(1, null));
    assert(!text.includes("secret"));
  });

  it("drops the oldest inputs if the memory is full", () => {
    const node = newNode();
    node.campaign();
    settle(node);
    const countInputs = () => replaySame(node.recording(1, null)).inputCount;
    const count = countInputs();
    assert(count > 5);
    fillSegment();
    node.tick();
    assertEquals(countInputs(), count + 1);
    fillSegment();
    node.tick();
    assertEquals(countInputs(), 1);
    fillSegment();
    fillSegment();
    assertEquals(countInputs(), 0);
    node.tick();
    node.tick();
    assertEquals(countInputs(), 1);
  });

  it("does not record all members if there are thousands", () => {
    fillSegment();
    const nodes = Array.from(
      { length: 1_000 },
      () => newNode(),
    );
    const recorded = nodes.filter((node) => {
      node.tick();
      return replaySame(node.recording(1, null)).inputCount === 1;
    });
    assert(recorded.length > 100 && recorded.length < 900);
    fillSegment(recorded[0]);
    const last = nodes.at(-1);
    last?.tick();
    last?.tick();
    assertEquals(last && replaySame(last.recording(1, null)).inputCount, 1);
  });
});
