import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { StateChecks } from "../../../../src/host/health/state_checks.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  codeAndOutcome,
  leaderAndFollower,
} from "../../../support/host/outcomes.ts";
import {
  type TestGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { Calls } from "../../../../src/host/member/calls.ts";
import { memberContext } from "../../../support/host/member_context.ts";

const INTERVAL_MS = 1_000;

/** A machine whose checksum depends on the commands and on `fault`. */
class Checked extends Journal {
  readonly #fault: number;

  constructor(fault: number) {
    super();
    this.#fault = fault;
  }

  checksum(): number {
    return this.lines.length + this.#fault;
  }
}

/**
 * Starts three members whose checksums differ by `faults`, and writes until all
 * of them have compared their states.
 */
async function compared(
  world: World,
  faults: readonly [number, number, number],
): Promise<readonly TestGroup[]> {
  const { leader, members } = await world.ledGroup({
    machines: faults.map((fault) => new Checked(fault)),
    tuning: { stateCheckMs: INTERVAL_MS },
  });
  await world.value(leader.propose("a"));
  await world.advance(2 * INTERVAL_MS);
  return members;
}

function codes(members: readonly TestGroup[]): (string | undefined)[] {
  return members.map((member) => member.status().stopped?.code);
}

describe("members that compare their states", () => {
  it("continue if the states are equal, and do not compare them again until there are new commands", () =>
    withWorld(3, async (world) => {
      const members = await compared(world, [0, 0, 0]);
      assertEquals(codes(members), [undefined, undefined, undefined]);
      const { lastIndex } = members[0]?.status() ?? { lastIndex: 0 };
      // The log contains the leader's empty entry, the command, the check and
      // three checksums.
      assert(lastIndex >= 6, `${lastIndex}`);
      await world.advance(5 * INTERVAL_MS);
      assertEquals(members[0]?.status().lastIndex, lastIndex);
    }));

  it("compare their states although all of them restart before the check", () =>
    withWorld(3, async (world) => {
      const options = { tuning: { stateCheckMs: 5 * INTERVAL_MS } };
      const machines = [0, 0, 0].map((fault) => new Checked(fault));
      const { leader } = await world.ledGroup({ machines, ...options });
      await world.value(leader.propose("a"));
      for (const id of [1, 2, 3]) await world.restartHost(id);
      const again = await world.group({
        machines: [0, 5, 0].map((fault) => new Checked(fault)),
        ...options,
      });
      await world.advance(10 * INTERVAL_MS);
      assertEquals(codes(again), [undefined, "diverged", undefined]);
    }));

  for (const wrong of [1, 2, 3]) {
    it(`stop member ${wrong} if only its state differs`, () =>
      withWorld(3, async (world) => {
        const faults = [0, 0, 0] as [number, number, number];
        faults[wrong - 1] = 5;
        const members = await compared(world, faults);
        const expected = [1, 2, 3].map((id) =>
          id === wrong ? "diverged" : undefined
        );
        assertEquals(codes(members), expected);
        const message = members[wrong - 1]?.status().stopped?.message ?? "";
        assertStringIncludes(message, `The state of member ${wrong} differs`);
        assertMatch(message, /an entry from \d+ to \d+\./);
        const others = members.filter(({ id }) => id !== wrong);
        const [leader] = await leaderAndFollower(world, others);
        await world.value(leader.propose("b"));
      }));
  }

  it("reject pending and new calls between detecting a divergence and stopping", () =>
    withWorld(3, async (world) => {
      const query = () => new Promise<never>(() => {});
      const { leader } = await world.ledGroup({
        machines: [1, 2, 3].map((fault) =>
          Object.assign(new Checked(fault), { query })
        ),
        tuning: { stateCheckMs: INTERVAL_MS },
      });
      await world.value(leader.propose("a"));
      const read = () =>
        leader.read(null, { consistency: "stale", timeoutMs: 60_000 });
      // The query hangs, so the first read is still pending when the check
      // fails.
      assertEquals(codeAndOutcome(await world.error(read())), [
        "stopped",
        undefined,
      ]);
      assertEquals(codeAndOutcome(await world.error(read())), [
        "stopped",
        undefined,
      ]);
      const write = leader.propose("b");
      assertEquals(codeAndOutcome(await world.error(write)), [
        "stopped",
        "notAppended",
      ]);
      assertEquals(leader.status().stopped, null);
    }));

  it("stop if all states differ, even if the group then has no quorum", () =>
    withWorld(3, async (world) => {
      const members = await compared(world, [1, 2, 3]);
      // After a tie, a member keeps running for an election timeout.
      await world.advance(1_000);
      assertEquals(codes(members), ["diverged", "diverged", "diverged"]);
    }));
});

describe("members that compare their states at the default interval", () => {
  const newMachines = () => [0, 0, 0].map((fault) => new Checked(fault));

  it("agree after a restart from a snapshot", () =>
    withWorld(3, async (world) => {
      const machines = newMachines();
      const { leader, members } = await world.ledGroup({ machines });
      await world.value(leader.propose("a"));
      await world.value(leader.snapshot());
      const before = leader.status().lastIndex;
      await world.advance(15_000);
      // The log has four new entries: the check and one checksum from each
      // member.
      assertEquals(leader.status().lastIndex, before + 4);
      const again = await world.restart(leader.id, new Checked(0));
      const current = members.map((one) => one === leader ? again : one);
      const next = await world.leader(current);
      await world.value(next.propose("b"));
      await world.advance(15_000);
      assertEquals(codes(current), [undefined, undefined, undefined]);
    }));

  it("stop a restarted member whose new release computes another state", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({ machines: newMachines() });
      await world.value(leader.propose("a"));
      await world.advance(15_000);
      const again = await world.restart(leader.id, new Checked(1));
      await world.until("it stops", () => again.status().stopped !== null);
      const { code, message = "" } = again.status().stopped ?? {};
      assertEquals(code, "diverged");
      assertStringIncludes(message, "differs from its state before a restart");
    }));

  it("report a machine that returns no checksum", () =>
    withWorld(1, async (world) => {
      const machine = Object.assign(new Journal(), {
        checksum: () => undefined,
      });
      const { leader } = await world.ledGroup({ machines: [machine] });
      await world.value(leader.propose("a"));
      assertEquals(leader.explain().reasons, []);
      await world.advance(15_000);
      const { reasons, serving } = leader.explain();
      assertStringIncludes(reasons.join(), "is not compared with the others");
      assertEquals(serving, true);
    }));
});

describe("StateChecks", () => {
  it("propose nothing if the machine applies a check after the member has stopped", () => {
    const context = memberContext({
      core: { role: "leader", liveLeader: 1, term: 1 },
      runner: { checkableIndex: 1 },
    });
    const calls = new Calls(context, () => true);
    const checks = new StateChecks(context, calls, {
      stored: { index: 0, message: null },
      save: () => Promise.resolve(),
    });
    checks.applyCheck({ index: 5, term: 1 }, 0);
    context.fail(new Error("The member broke"));
    checks.applyCheck({ index: 6, term: 1 }, 0);
    assertEquals(calls.pendingCount, 1);
  });
});
