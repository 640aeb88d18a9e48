import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStringIncludes,
} from "@std/assert";
import { withRequestHeader } from "../../../src/codec/request_header.ts";
import type {
  ForwardResponse,
  ProposeOutcome,
} from "../../../src/core/ready.ts";
import type { Entry, MemberId, Role } from "../../../src/core/types.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import type { Committed } from "../../../src/host/options.ts";
import { Proposals } from "../../../src/host/calls/proposals.ts";
import type { ApplyOutcome } from "../../../src/rsm/machine_runner.ts";
import { isolate, lose, tell } from "../support/outcomes.ts";
import {
  type Fate,
  microtasks,
  watch,
  withGroup,
  withWorld,
} from "../support/world.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import { memberContext } from "../support/member_context.ts";

/** A leader that records the sizes of the batches it gets. */
class FakeLeader implements Partial<RawNode> {
  readonly id = 1;
  role: Role = "leader";
  leader: MemberId | null = 1;
  term = 1;
  readonly appliedIndex = 0;
  readonly commitIndex = 0;
  readonly stableIndex = 0;
  readonly calls: number[] = [];
  outcome: ProposeOutcome | null = null;
  lastRequestId = 0;
  #lastIndex = 0;

  propose(commands: readonly Uint8Array[], requestId = 0): ProposeOutcome {
    this.lastRequestId = requestId;
    this.calls.push(commands.length);
    if (this.outcome !== null) return this.outcome;
    const index = this.#lastIndex + 1;
    this.#lastIndex += commands.length;
    return { type: "appended", term: this.term, index };
  }

  takeForwardResponses(): ForwardResponse[] {
    return [];
  }

  wake(): void {}
}

/**
 * @param currentWrite Returns the number of the current write. By default, each
 *   call returns a new number.
 */
function registry(
  core: FakeLeader = new FakeLeader(),
  currentWrite: () => number = countUp(),
  maxPendingCount = 5_000,
  maxCommands = Infinity,
): Proposals<string> {
  return new Proposals(memberContext({
    core,
    pipeline: {
      maxCommands,
      get writeCount() {
        return currentWrite();
      },
    },
    settings: { maxPendingCount, maxPendingBytes: 1 << 30 },
    coreSettings: { maxEntryBytes: 4 << 20 },
  }));
}

function countUp(): () => number {
  let count = 0;
  return () => ++count;
}

function addAll(
  proposals: Proposals<string>,
  count: number,
  bytes = 10,
): () => Fate<Committed<string>[]> {
  const commands = Array.from({ length: count }, () => new Uint8Array(bytes));
  const wait = { deadline: 1_000, forward: true, signal: undefined };
  return watch(proposals.addAll(commands, wait));
}

function addOne(
  proposals: Proposals<string>,
  bytes = 10,
): () => Fate<Committed<string>> {
  const data = new Uint8Array(bytes);
  const wait = { deadline: 1_000, forward: true, signal: undefined };
  return watch(proposals.add(data, wait));
}

/** Applies entries of a term. The result of each entry is its index. */
function apply(
  proposals: Proposals<string>,
  term: number,
  indexes: readonly number[],
): void {
  const entries: Entry[] = indexes.map((index) => ({
    type: "command",
    term,
    index,
    data: new Uint8Array(0),
  }));
  const outcomes: ApplyOutcome<string>[] = indexes.map((index) => ({
    type: "result",
    result: `${index}`,
  }));
  proposals.applied(entries, outcomes);
}

function rejection(fate: Fate<unknown>): readonly [string, string | undefined] {
  assert(fate.type === "rejected");
  return tell(fate.error);
}

describe("Proposals.flush()", () => {
  it("appends a limited number of bytes per write and keeps the order", async () => {
    for (const [bytes, share] of [[10, 2_048], [1 << 18, 8]] as const) {
      let write = 1;
      const core = new FakeLeader();
      const proposals = registry(core, () => write);
      const fates = Array.from(
        { length: 5_000 },
        () => addOne(proposals, bytes),
      );
      let total = 0;
      for (; write <= 3; write++) {
        proposals.flush();
        proposals.flush();
        total += share;
        const sum = core.calls.reduce((all, count) => all + count, 0);
        assertEquals(sum, Math.min(total, 5_000), `write ${write}`);
        assertEquals(proposals.canFlush, false, "the turns would not end");
      }
      assertEquals(proposals.canFlush, total < 5_000);
      apply(proposals, 1, [1, 2, 3, 4]);
      await microtasks();
      assertEquals(
        fates.slice(0, 5).map((fate) => fate().type),
        ["resolved", "resolved", "resolved", "resolved", "pending"],
      );
    }
  });

  it("keeps few commands in progress if other groups use the host, too", () => {
    const core = new FakeLeader();
    const proposals = registry(core, countUp(), 5_000, 48);
    for (let count = 0; count < 100; count++) addOne(proposals, 10);
    proposals.flush();
    assertEquals(core.calls, [48]);
    assertEquals(proposals.canFlush, false, "the turns would not end");
    apply(proposals, 1, [1, 2, 3]);
    assert(proposals.canFlush);
    proposals.flush();
    assertEquals(core.calls, [48, 3]);
    proposals.expire(2_000);
    proposals.flush();
    assertEquals(core.calls, [48, 3]);
    assertEquals(proposals.canFlush, false, "the turns would not end");
  });

  it("appends one large command at a time if other groups use the host, too", () => {
    const core = new FakeLeader();
    const proposals = registry(core, countUp(), 5_000, 48);
    for (let count = 0; count < 3; count++) addOne(proposals, 1 << 20);
    proposals.flush();
    assertEquals(core.calls, [1]);
    assertEquals(proposals.canFlush, false, "the turns would not end");
    apply(proposals, 1, [1]);
    assert(proposals.canFlush);
    proposals.flush();
    assertEquals(core.calls, [1, 1]);
  });
});

describe("Proposals.addAll()", () => {
  it("never splits a batch, even if it is large or other proposals wait", () => {
    for (
      const [sizes, calls] of [
        [[3, 3], [8]],
        [[1_000, 1_000], [1_001, 1_001]],
        [[3_000], [1, 3_000, 1]],
      ] as const
    ) {
      const core = new FakeLeader();
      const proposals = registry(core);
      addOne(proposals);
      for (const size of sizes) addAll(proposals, size);
      addOne(proposals);
      proposals.flush();
      assertEquals(core.calls, [...calls]);
    }
  });

  it("never splits a batch, whatever its size in bytes", () => {
    const core = new FakeLeader();
    const proposals = registry(core);
    addOne(proposals);
    addAll(proposals, 4, 1 << 19);
    addOne(proposals);
    proposals.flush();
    assertEquals(core.calls, [1, 4, 1]);
  });

  it("keeps a batch together if the leader first refuses it", () => {
    const core = new FakeLeader();
    const proposals = registry(core);
    addAll(proposals, 3);
    core.outcome = { type: "dropped", reason: "transferring" };
    proposals.flush();
    addOne(proposals);
    core.outcome = null;
    proposals.unblock();
    proposals.flush();
    assertEquals(core.calls, [3, 4]);
  });

  it("resolves with all results in order when the last command is applied", async () => {
    const proposals = registry();
    const fate = addAll(proposals, 3);
    proposals.flush();
    apply(proposals, 1, [1, 2]);
    await microtasks();
    assertEquals(fate().type, "pending");
    apply(proposals, 1, [3]);
    await microtasks();
    assertEquals(fate(), {
      type: "resolved",
      value: [1, 2, 3].map((index) => ({ result: `${index}`, index, term: 1 })),
    });
    assertEquals(proposals.pendingCount, 0);
  });

  it("returns all results of a forwarded batch with the maximum size, even without the leader's response", async () => {
    const size = 16_384;
    const follower = new FakeLeader();
    const proposals = registry(follower, undefined, size);
    follower.role = "follower";
    follower.outcome = { type: "forwarded", to: 2 };
    const fate = addAll(proposals, size);
    proposals.flush();
    const index = 501;
    const data = withRequestHeader(new Uint8Array(1), {
      member: 1,
      requestId: follower.lastRequestId,
    });
    proposals.applied([{ type: "command", term: 1, index, data }], [{
      type: "result",
      result: "first",
    }]);
    const slice = Array.from({ length: 1_024 }, (_, at) => at + 1);
    for (let end = index; end < index + size; end += slice.length) {
      apply(proposals, 1, slice.map((at) => end + at));
    }
    await microtasks();
    const settled = fate();
    assert(settled.type === "resolved", settled.type);
    const { length, 0: first, [size - 1]: last } = settled.value;
    assertEquals(length, size);
    assertEquals([first?.index, last?.index], [index, index + size - 1]);
  });

  it("rejects with outcome notAppended if another leader's entries replaced the batch", async () => {
    const proposals = registry();
    const fate = addAll(proposals, 3);
    proposals.flush();
    apply(proposals, 2, [1]);
    await microtasks();
    assertEquals(rejection(fate()), ["leadershipLost", "notAppended"]);
    assertEquals(proposals.pendingCount, 0);
  });

  it("rejects with outcome unknown if only the first commands were applied, and reports their number (H104)", async () => {
    const proposals = registry();
    const fate = addAll(proposals, 3);
    proposals.flush();
    apply(proposals, 1, [1, 2]);
    apply(proposals, 2, [3]);
    await microtasks();
    const settled = fate();
    assertEquals(rejection(settled), ["leadershipLost", "unknown"]);
    assert(settled.type === "rejected");
    assertInstanceOf(settled.error, Error);
    assert(settled.error.message.includes("3 proposals: only 2 were applied"));
  });

  it("rejects with outcome unknown if a snapshot contains only the first commands (H71)", async () => {
    const proposals = registry();
    const fate = addAll(proposals, 3);
    proposals.flush();
    proposals.installed({ term: 2, index: 2 });
    await microtasks();
    assertEquals(rejection(fate())[1], "unknown");
    assertEquals(proposals.pendingCount, 0);
  });

  it("rejects the whole batch if it exceeds a limit", async () => {
    const proposals = registry();
    const tooMany = addAll(proposals, 5_001);
    const tooLarge = addAll(proposals, 5, 1 << 20);
    addOne(proposals);
    const overloaded = addAll(proposals, 5_000);
    await microtasks();
    assertEquals(rejection(tooMany()), ["tooLarge", "notAppended"]);
    const fate = tooMany();
    assertStringIncludes(
      `${fate.type === "rejected" && fate.error}`,
      "the batch has 5001 commands, expected at most 5000 (maxPendingCount)",
    );
    assertEquals(rejection(tooLarge()), ["tooLarge", "notAppended"]);
    assertEquals(rejection(overloaded()), ["overloaded", "notAppended"]);
    assertEquals(proposals.pendingCount, 1);
  });

  it("settles the whole batch at its deadline, on abort and on stop", async () => {
    const ends: ((proposals: Proposals<string>) => void)[] = [
      (proposals) => proposals.expire(1_000),
      (proposals) =>
        proposals.stop((outcome) =>
          new RaftError("stopped", "The member stopped", { outcome })
        ),
    ];
    for (const end of ends) {
      const proposals = registry();
      const fate = addAll(proposals, 3);
      end(proposals);
      await microtasks();
      assertEquals(rejection(fate())[1], "notAppended");
      assertEquals(proposals.pendingCount, 0);
    }
    const proposals = registry();
    const controller = new AbortController();
    const { signal } = controller;
    const data = [new Uint8Array(1), new Uint8Array(1)];
    const wait = { deadline: 1_000, forward: true, signal };
    const fate = watch(proposals.addAll(data, wait));
    controller.abort("enough");
    await microtasks();
    assertEquals(fate(), { type: "rejected", error: "enough" });
    assertEquals(proposals.pendingCount, 0);
  });
});

describe("group.proposeAll()", () => {
  it("applies no other command between its commands, on leader and follower", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      for (const member of [leader, follower]) {
        const before = leader.status().lastIndex;
        const all = await world.value(member.proposeAll(["a", "b", "c"]));
        const indexes = all.map(({ index }) => index);
        assertEquals(indexes, [1, 2, 3].map((at) => before + at));
      }
      const lines = await world.value(follower.read(null));
      assertEquals(lines, ["a", "b", "c", "a", "b", "c"]);
    }));

  it("appends nothing if one command is invalid", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { lastIndex } = member.status();
      const wrong: unknown[] = ["a", 7];
      const error = await world.error(
        Reflect.apply(member.proposeAll, member, [wrong]),
      );
      assertEquals(tell(error), ["invalidCommand", "notAppended"]);
      await world.advance(200);
      assertEquals(member.status().lastIndex, lastIndex);
      assertEquals(member.pendingCount, 0);
    }));

  it("resolves with an empty array for no commands", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      assertEquals(await world.value(member.proposeAll([])), []);
    }));

  it("rejects all commands with outcome unknown if the leader is cut off (H104)", () =>
    withGroup(3, async ({ world, leader }) => {
      lose(world, leader, "appendEntries");
      const fate = watch(leader.proposeAll(["a", "b"], { timeoutMs: 5_000 }));
      await world.settle();
      isolate(world, leader);
      await world.outcome(fate);
      assertEquals(rejection(fate())[1], "unknown");
      assertEquals(leader.pendingCount, 0);
    }));

  it("rejects after the member has stopped", () =>
    withGroup(1, async ({ world, leader: member }) => {
      await world.value(member.stop());
      const error = await world.error(member.proposeAll(["a"]));
      assertEquals(tell(error), ["stopped", "notAppended"]);
    }));
});
