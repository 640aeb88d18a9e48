/**
 * Symptom: a host that should have been idle used a whole processor. There were
 * two cases:
 *
 * - A proposal without forwarding waited for a leader.
 * - A member stopped before it had applied all committed entries. Either its
 *   state machine had failed, or its group was stopped.
 *
 * Cause: each turn requested another turn. The proposal returned to the queue
 * and was retried immediately. A stopped member still reported that it had
 * entries to apply.
 *
 * Why no test found it: turns take no time on the clock of the tests, and no
 * test checked that a host becomes idle in these cases.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  memberAt,
  microtasks,
  watch,
  World,
} from "../../../support/host/world.ts";

/** Far more rounds than any of these tests needs. */
const MAX_ROUNDS = 200;

/**
 * Returns the number of rounds until the world is idle. The time does not
 * advance.
 */
async function roundsUntilIdle(world: World): Promise<number> {
  for (let round = 0; round < MAX_ROUNDS; round++) {
    await microtasks();
    const delivered = world.network.deliver();
    if (!world.clock.runScheduled() && !delivered) return round;
  }
  return MAX_ROUNDS;
}

describe("an idle host", () => {
  it("does no work while a proposal with forward: false waits for a leader", async () => {
    const world = await World.of(3);
    const member = await world.member(1);
    const options = { timeoutMs: 60_000 };
    const proposal = watch(member.propose("a", { ...options, forward: false }));
    assert(await roundsUntilIdle(world) < MAX_ROUNDS);
    const other = watch(member.propose("b", options));
    const members = [member, await world.member(2), await world.member(3)];
    await world.leader(members);
    await world.until(
      "both are settled",
      () => [proposal, other].every((state) => state().type !== "pending"),
    );
    assertEquals(other().type, "resolved");
    const state = proposal();
    // The proposal succeeds if its member has become the leader. Otherwise it
    // is rejected, and the error names the leader.
    if (state.type === "rejected") {
      assertEquals(codeAndOutcome(state.error), ["notLeader", "notAppended"]);
    }
    await world.stop();
  });

  it("does no work after a state machine failed, even if entries are unapplied (H125)", async () => {
    const world = await World.of(1);
    const machine = new Journal();
    const member = await world.member(1, machine);
    await world.leader([member]);
    const lines = Array.from({ length: 500 }, (_, i) => `line ${i}`);
    const states = ["throw", ...lines].map((line) =>
      watch(member.propose(line))
    );
    // Each reading of the clock advances it, so that a turn reaches its time
    // limit.
    let now = world.clock.now();
    world.clock.now = () => now += 1;
    assert(await roundsUntilIdle(world) < MAX_ROUNDS);
    assertEquals(member.status().stopped?.code, "machineFailed");
    assert(machine.lines.length < lines.length);
    assert(states.every((state) => state().type === "rejected"));
    await world.stop();
  });

  it("does no work after a group was stopped with unapplied entries", async () => {
    const world = await World.of(1);
    const member = await world.member(1);
    await world.leader([member]);
    const lines = Array.from({ length: 500 }, (_, i) => `line ${i}`);
    await world.value(Promise.all(lines.map((line) => member.propose(line))));
    await world.restartHost(1);
    const machine = new Journal();
    // Each call of `now` advances the clock by 10 ms, so a turn ends after its
    // first slice.
    let now = world.clock.now();
    world.clock.now = () => now += 10;
    const again = await world.place(1).host.startGroup({
      group: 1,
      id: 1,
      members: [memberAt(1)],
      machine,
    });
    while (machine.lines.length === 0) world.clock.runScheduled();
    const stopped = watch(again.stop());
    assert(await roundsUntilIdle(world) < MAX_ROUNDS);
    assertEquals(stopped().type, "resolved");
    assert(machine.lines.length < lines.length);
    await world.stop();
  });
});
