import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";

/** A journal that survives restarts. Each line begins with its index. */
class OnDisk extends Journal {
  appliedIndex = 0;
  restoreCount = 0;

  override apply(entries: readonly CommittedCommand<string>[]): number[] {
    return entries.map(({ command, index }) => {
      this.appliedIndex = index;
      return this.lines.push(`${index} ${command}`);
    });
  }

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.restoreCount++;
    await super.restore(chunks);
    this.appliedIndex = parseInt(this.lines.at(-1) ?? "0");
  }
}

/**
 * Restarts the member, which appends an empty entry when it becomes the leader,
 * and takes a snapshot that ends with this entry.
 */
async function snapshotAfterElection(
  world: World,
  machine: OnDisk,
): Promise<TestGroup> {
  const member = await world.restart(1, machine);
  await world.leader([member]);
  await world.value(member.snapshot());
  assert(member.status().snapshotIndex > machine.appliedIndex);
  return member;
}

describe("a snapshot whose last entry is not a command", () => {
  it("is not restored to a machine whose own disk has all commands", () =>
    withWorld(1, async (world) => {
      const machine = new OnDisk();
      const { leader } = await world.ledGroup({ machines: [machine] });
      await write(world, leader, ["a", "b"]);
      const lines = [...machine.lines];
      // The second snapshot follows the first one without a command in between.
      await snapshotAfterElection(world, machine);
      await snapshotAfterElection(world, machine);
      const member = await world.restart(1, machine);
      assertEquals(await world.value(member.read(null)), lines);
      assertEquals(machine.restoreCount, 0);
    }));

  it("is restored to a machine whose own disk has lost the last command", () =>
    withWorld(1, async (world) => {
      const machine = new OnDisk();
      const { leader } = await world.ledGroup({ machines: [machine] });
      await write(world, leader, ["a", "b"]);
      const lines = [...machine.lines];
      await snapshotAfterElection(world, machine);
      await snapshotAfterElection(world, machine);
      machine.lines.pop();
      machine.appliedIndex--;
      const member = await world.restart(1, machine);
      assertEquals(await world.value(member.read(null)), lines);
      assertEquals(machine.restoreCount, 1);
    }));

  it("is restored if the machine had not stored the last command when it was taken", () =>
    withWorld(1, async (world) => {
      const machine = new OnDisk();
      const { leader } = await world.ledGroup({ machines: [machine] });
      await write(world, leader, ["a", "b"]);
      const lines = [...machine.lines];
      // "b" is only in the machine's memory, and is lost at the restart.
      machine.appliedIndex--;
      await world.value(leader.snapshot());
      machine.lines.pop();
      const member = await world.restart(1, machine);
      assertEquals(await world.value(member.read(null)), lines);
    }));
});

describe("a machine whose own disk has outlived the log", () => {
  it("does not start, and warns that its files may be the only copy", () =>
    withWorld(1, async (world) => {
      const machine = Object.assign(new OnDisk(), { appliedIndex: 7 });
      const error = await assertRejects(
        () => world.member(1, machine),
        RaftError,
      );
      assertEquals(error.code, "identityMismatch");
      assertMentions(error.message, "entry 7", "only copy", "aside");
    }));
});
