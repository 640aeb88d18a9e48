import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type {
  ForwardResponse,
  ProposeOutcome,
} from "../../../../src/core/ready.ts";
import type { Entry, MemberId, Role } from "../../../../src/core/types.ts";
import type { Committed } from "../../../../src/host/options.ts";
import { Proposals } from "../../../../src/host/writes/proposals.ts";
import type { ApplyOutcome } from "../../../../src/rsm/machine_runner.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";
import {
  microtasks,
  type PromiseState,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { memberContext } from "../../../support/host/member_context.ts";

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
  #lastIndex = 0;

  propose(commands: readonly Uint8Array[]): ProposeOutcome {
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

function addOne(
  proposals: Proposals<string>,
  bytes = 10,
): () => PromiseState<Committed<string>> {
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

describe("Proposals.flush()", () => {
  it("appends a limited number of bytes per write and keeps the order", async () => {
    for (const [bytes, share] of [[10, 2_048], [1 << 18, 8]] as const) {
      let write = 1;
      const core = new FakeLeader();
      const proposals = registry(core, () => write);
      const states = Array.from(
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
        states.slice(0, 5).map((state) => state().type),
        ["resolved", "resolved", "resolved", "resolved", "pending"],
      );
    }
  });

  it("limits the commands in flight if other groups share the host", () => {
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

  it("appends one large command at a time if other groups share the host", () => {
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

  it("resubmits a refused chunk together with later commands", () => {
    const core = new FakeLeader();
    const proposals = registry(core);
    for (let count = 0; count < 3; count++) addOne(proposals);
    core.outcome = { type: "dropped", reason: "transferring" };
    proposals.flush();
    addOne(proposals);
    core.outcome = null;
    proposals.unblock();
    proposals.flush();
    assertEquals(core.calls, [3, 4]);
  });
});

function summarize(
  outcomes: PromiseSettledResult<Committed<number>>[],
): unknown[] {
  return outcomes.map((one) =>
    one.status === "fulfilled" ? one.value.result : codeAndOutcome(one.reason)
  );
}

describe("group.proposeAll()", () => {
  for (const role of ["leader", "follower"] as const) {
    it(`uses one flush and one message per member when called on a ${role}`, () =>
      withGroup(3, async (group) => {
        const { members, world } = group;
        await world.advance(1_000);
        const disks = members.map(({ id }) => world.place(id).disk);
        for (const disk of disks) disk.writes.length = 0;
        const sent: number[] = [];
        world.network.drop = ({ envelopes }) => {
          for (const { message } of envelopes) {
            if (message.type === "propose") sent.push(message.commands.length);
            if (
              message.type === "appendEntries" && message.entries.length > 0
            ) {
              sent.push(message.entries.length);
            }
          }
          return false;
        };
        const outcomes = await world.value(
          group[role].proposeAll(["a", "b", "c"]),
        );
        await world.settle();
        assertEquals(summarize(outcomes), [1, 2, 3]);
        for (const { writes } of disks) {
          assertEquals(writes.filter(({ sync }) => sync).length, 1);
        }
        assertEquals(sent, role === "leader" ? [3, 3] : [3, 3, 3]);
      }));
  }

  it("applies the other commands if one is invalid", () =>
    withGroup(1, async ({ world, leader }) => {
      const commands = ["a", 7, "b"] as string[];
      assertEquals(summarize(await world.value(leader.proposeAll(commands))), [
        1,
        ["invalidCommand", "notAppended"],
        2,
      ]);
    }));

  it("resolves with an empty array for no commands", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      assertEquals(await world.value(member.proposeAll([])), []);
    }));

  it("retries the commands that a new leader has overwritten (H105)", () =>
    withGroup(3, async ({ world, members, leader: old }) => {
      isolate(world, old);
      const outcomes = watch(old.proposeAll(["a", "b"]));
      await world.advance(100);
      await world.leader(members.filter((member) => member !== old));
      world.network.heal();
      assertEquals(summarize(await world.value(outcomes)), [1, 2]);
      assertEquals(await world.value(old.read(null)), ["a", "b"]);
    }));

  it("reports unknown outcomes if the leader is cut off (H104)", () =>
    withGroup(3, async ({ world, leader }) => {
      isolate(world, leader);
      const outcomes = await world.value(
        leader.proposeAll(["a", "b"], { timeoutMs: 1_000 }),
      );
      assertEquals(summarize(outcomes), Array(2).fill(["timeout", "unknown"]));
      assertEquals(leader.pendingCount, 0);
    }));
});
