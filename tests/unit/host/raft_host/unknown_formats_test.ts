import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { SnapshotFrameWriter } from "../../../../src/codec/snapshot_frames.ts";
import { defineMachine } from "../../../../src/machines/define/define_machine.ts";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import {
  type TestMachine,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";

const newDefined = defineMachine({ state: {}, commands: {} });

/** Returns a machine that writes its snapshot as a later release might do. */
function newLater(): TestMachine {
  const snapshot = (): SnapshotSource => ({
    async *chunks() {
      yield new SnapshotFrameWriter().frame(["tables", 2]);
    },
  });
  return Object.assign(newDefined(), { snapshot }) as never;
}

/** Appends an entry to the log of the stopped member 1. */
async function append(world: World, data: Uint8Array): Promise<number> {
  const { disk } = world.place(1);
  const index = ((await disk.stored())?.lastIndex ?? 0) + 1;
  const storage = disk.storage();
  await storage.open({ deployment: "tests" });
  const entries = [{ type: "command", term: 1, index, data }] as const;
  await storage.write([{ group: 1, entries }], { sync: true });
  await storage.close();
  return index;
}

describe("the data of a later release", () => {
  const entries: readonly (readonly [string, unknown, string])[] = [
    ["a command", ["c", 0, 1, null, "a", 5], "its array has 6 items"],
    ["a control entry", [99, null], "it is a control entry of type 99"],
  ];
  for (const [what, content, detail] of entries) {
    it(`stops the member with unsupportedFormat: ${what} in the log`, () =>
      withWorld(1, async (world) => {
        await world.leader([await world.member(1)]);
        await world.value(world.place(1).host.stop());
        const index = await append(world, encodeCbor(content));
        const member = await world.restart(1);
        await world.until(
          "the member stopped",
          () => member.status().stopped !== null,
        );
        const reason = member.status().stopped;
        assertEquals(reason?.code, "unsupportedFormat");
        assertMentions(
          reason?.message,
          `entry ${index}`,
          "later version",
          detail,
        );
      }));
  }

  it("prevents the start with unsupportedFormat: a snapshot of defineMachine", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, newLater());
      await world.leader([member]);
      await world.value(member.snapshot());
      const machine: TestMachine = newDefined() as never; // It never starts.
      const error = await world.restart(1, machine).catch((error) => error);
      assertEquals(error.code, "unsupportedFormat");
      assertStringIncludes(error.message, "a later version of Balsa wrote it");
    }));
});
