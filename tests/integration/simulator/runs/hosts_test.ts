import { describe, it } from "node:test";
import { assert, assertEquals, assertGreater } from "@std/assert";
import type { Message } from "../../../../src/core/mod.ts";
import { RawNode } from "../../../../src/core/raw_node.ts";
import type { RawNodeOptions } from "../../../../src/core/raft.ts";
import type { SimOverrides } from "../../../../src/simulator/mod.ts";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import type { FaultKind } from "../../../../src/simulator/options/options.ts";
import type { SimHooks } from "../../../../src/simulator/world/context.ts";
import type { TraceLine } from "../../../../src/simulator/world/world.ts";
import { reachMarks } from "../../../support/simulator/fixtures.ts";
import {
  type BuiltinResult,
  runBuiltin,
} from "../../../support/simulator/run_builtin.ts";
import { changeMessages } from "../../../support/simulator/hooks.ts";

async function run(
  seed: number,
  overrides: SimOverrides,
  onEvent?: (line: TraceLine) => void,
  hooks: SimHooks = {},
): Promise<BuiltinResult> {
  return await runBuiltin({ seed, overrides, onEvent, hooks });
}

/** Options with three groups on three hosts and only the given faults. */
function withFaults(...kinds: FaultKind[]): SimOverrides {
  const protocol = { kinds: [] };
  const faults = { kinds, gapMs: 1_000 };
  return { ticks: 300, members: 3, groups: 3, faults, protocol };
}

describe("Simulated hosts with several groups", () => {
  it("run up to 20 groups on up to 7 hosts", async () => {
    for (
      const [members, groups] of [[3, 20], [7, 4], [1, 6]] as const
    ) {
      const seen = new Set<string>();
      const result = await run(
        8,
        { members, groups, ticks: 20, faults: { kinds: ["clog"] } },
        ({ states }) => {
          for (const [group, id] of states) seen.add(`${group}/${id}`);
        },
      );
      assertEquals(result.failure, undefined);
      for (let group = 1; group <= groups; group++) {
        for (let id = 1; id <= members; id++) {
          assert(
            seen.has(`${group}/${id}`),
            `no member ${id} in group ${group}`,
          );
        }
      }
    }
  });

  it("crash with all their groups, without effects on other hosts", async () => {
    const { failure, marks } = await run(
      2,
      withFaults("crash"),
      ({ states }) => {
        // The groups start one after the other.
        const groups = states.map(([group]) => group);
        assertEquals(groups, [1, 2, 3].slice(0, groups.length));
      },
    );
    assertEquals(failure, undefined);
    assertGreater(marks.crashed, 0);
  });

  it("write the entries of several groups in one batch", async () => {
    const { failure, marks } = await run(5, {
      ...withFaults("clog"),
      disk: { minFlushMs: 10, spreadMs: 0 },
    });
    assertEquals(failure, undefined);
    assertGreater(marks.writesOfSeveralGroups, 0);
  });

  it("can be stopped gracefully, as a whole or one group at a time", async () => {
    const { failure, marks } = await run(
      3,
      withFaults("stopHost", "stopGroup"),
    );
    assertEquals(failure, undefined);
    assertGreater(marks.hostStopped, 0);
    assertGreater(marks.groupRestarted, 0);
  });

  it("run for fewer ticks if there are more members and groups, but for at least 300", () => {
    for (let seed = 0; seed < 300; seed++) {
      const { members, groups, ticks } = drawOptions(seed);
      assert(members >= 1 && members <= 7 && groups >= 1 && groups <= 20);
      assert(ticks >= 300 && ticks <= 5_000);
      assert(ticks === 300 || ticks * members * groups <= 36_000);
    }
  });
});

describe("Disks of simulated hosts", () => {
  it("stop the process after a failed write, and the process restarts (H44)", async () => {
    const { failure, marks, okCount } = await run(
      4,
      withFaults("failDisk"),
    );
    assertEquals(failure, undefined);
    assertGreater(marks.stoppedByDisk, 0);
    assertGreater(marks.restartedWithLog, 0);
    assertGreater(okCount, 0);
  });

  it("refuse to read damaged data, and a quorum of intact copies remains (H62)", async () => {
    for (const rotIsFinal of [false, true]) {
      const kinds: FaultKind[] = ["rot", "crash"];
      const reached = { rotted: 0, rotRefused: 0 };
      for (let seed = 1; seed <= 4; seed++) {
        const { failure, marks } = await run(seed, {
          ...withFaults(),
          groups: 1,
          faults: { kinds, gapMs: 500, lastMs: 2_000, rotIsFinal },
        });
        assertEquals(failure, undefined, `seed ${seed}`);
        reached.rotted += marks.rotted;
        reached.rotRefused += marks.rotRefused;
      }
      assertGreater(reached.rotted, 0);
      // With `rotIsFinal`, the host stays down. Otherwise it restarts, and its
      // disk refuses to open the damaged data.
      assertEquals(reached.rotRefused > 0, !rotIsFinal);
    }
  });
});

describe("Liveness phase", () => {
  /** Turns all votes into rejections, so that no member wins an election. */
  const deaf: SimHooks = {
    onReady: changeMessages((message: Message) =>
      message.type === "requestVoteResponse"
        ? { ...message, reject: true }
        : message
    ),
  };

  it("fails within its limit if no member can become leader (H139)", async () => {
    const overrides = {
      ...withFaults("clog"),
      ticks: 50,
      groups: 1,
      flags: [],
      core: { electionTicks: 10 },
      clock: { tickMs: 50, jitterMs: 0, rates: [] },
      tail: "all" as const,
    };
    const { failure, elapsedMs } = await run(
      1,
      overrides,
      undefined,
      deaf,
    );
    assertEquals(failure?.kind, "liveness");
    const maxWaitMs = 60 * 10 * 50 + 3 * 50;
    assert(elapsedMs <= 50 * 50 + maxWaitMs + 10 * 50, `${elapsedMs} ms`);
  });

  it("passes if the group replaces a leader whose disk or machine hangs (H20)", async () => {
    const overrides = {
      ...withFaults("clog"),
      flags: [[{ stallTicks: 20 }], [{ stallTicks: 20 }], [{ stallTicks: 20 }]],
      tail: "hungLeader" as const,
    };
    const { failure, marks } = await run(4, overrides);
    assertEquals(failure, undefined);
    assertGreater(marks.tailWithHungLeader, 0);
    assertGreater(marks.tailWithHungMachine, 0);
  });

  it("passes if state machines hang while hosts and groups stop (H20)", async () => {
    const overrides = withFaults("hangMachine", "stopHost", "stopGroup");
    await reachMarks(20, ["machineHung"], (seed) => run(seed, overrides));
  });

  it("reports queues that exceed the configured limits (H36)", async () => {
    for (
      const [name, most] of [
        ["maxInflightCount", 256],
        ["maxPendingReads", 1_000],
      ] as const
    ) {
      const createCore = (options: RawNodeOptions) =>
        new RawNode({
          ...options,
          config: { ...options.config, [name]: most },
        });
      const overrides = {
        ...withFaults("clog"),
        groups: 1,
        flags: [],
        core: { maxInflightBytes: 1 << 20, [name]: 1 },
        network: { minDelayMs: 200 },
        clients: { count: 8, thinkMs: 50, leaderRate: 1 },
      };
      const found: (string | null | undefined)[] = [];
      for (let seed = 1; seed <= 8 && !found.at(-1); seed++) {
        const result = await run(seed, overrides, undefined, { createCore });
        found.push(result.failure?.check);
      }
      assertEquals(found.at(-1), "boundedQueues", name);
    }
  });
});
