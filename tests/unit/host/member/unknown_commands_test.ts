import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import * as z from "zod";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { setInternals } from "../../../../src/contracts/machine_internals.ts";
import type { Schema } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  type LedGroup,
  type TestGroup,
  watch,
  withWorld,
} from "../../../support/host/world.ts";

const OLD = z.enum(["pay"]);
const NEW = z.enum(["pay", "refund"]);
/** Refuses its own output. */
const TRANSFORMING = OLD.transform((type) => `${type}!`);

function journal(command: Schema<string>, checksCommands = false): Journal {
  return setInternals(Object.assign(new Journal(), { command }), {
    checksCommands,
  });
}

/** Runs a test with three members, of which only a follower is upgraded. */
function withUpgraded(
  test: (group: LedGroup, upgraded: TestGroup) => Promise<void>,
): Promise<void> {
  return withWorld(3, async (world) => {
    const machines = [OLD, OLD, OLD].map((schema) => journal(schema));
    const group = await world.ledGroup({ machines });
    const upgraded = await world.restart(group.follower.id, journal(NEW));
    await world.value(upgraded.ready);
    await test(group, upgraded);
  });
}

describe("a command that is invalid in another release", () => {
  it("stops an old member before it is applied, and the new release continues", () =>
    withUpgraded(async ({ leader: old, world }, upgraded) => {
      await world.value(old.transferLeadership(upgraded.id));
      const { index } = await world.value(upgraded.propose("refund"));
      const reason = await world.value(old.closed);
      assertEquals([reason.code, reason.index], ["unsupportedFormat", index]);
      for (
        const part of [
          `entry ${index}`,
          '"pay"',
          "newer release",
          "commandVersion",
        ]
      ) {
        assertStringIncludes(reason.message, part);
      }
      const again = await world.restart(old.id, journal(NEW));
      assertEquals(await world.value(again.read(null)), ["refund"]);
    }));

  it("is refused by an old leader, which still applies the surrounding commands", () =>
    withUpgraded(async ({ leader, world }, upgraded) => {
      const [before, refused, after] = ["pay", "refund", "pay"].map((one) =>
        watch(upgraded.propose(one))
      );
      assert(before && refused && after);
      const error = await world.error(refused);
      assert(isRaftError(error, "unknownCommand"));
      assertEquals(error.outcome, "notAppended");
      await world.value(before);
      await world.value(after);
      assertEquals(await world.value(leader.read(null)), ["pay", "pay"]);
    }));

  it("stops a release with a stricter schema, unless it sets checksCommands", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup({ machines: [journal(NEW)] });
      await world.value(leader.propose("refund"));
      const strict = await world.restart(1, journal(OLD));
      const { code, message } = await world.value(strict.closed);
      assertEquals(code, "unsupportedFormat");
      assertStringIncludes(message, "schema refuses");
      const trusting = await world.restart(1, journal(OLD, true));
      assertEquals(await world.value(trusting.read(null)), ["refund"]);
    }));
});

describe("a schema that transforms commands", () => {
  it("fails the proposal if it refuses its own output, unless the machine sets checksCommands", () =>
    withWorld(1, async (world) => {
      const machines = [journal(TRANSFORMING)];
      const { leader } = await world.ledGroup({ machines });
      const error = await world.error(leader.propose("pay"));
      assert(isRaftError(error, "invalidCommand"));
      assertStringIncludes(error.message, "refuses its own output");
      const trusting = await world.restart(1, journal(TRANSFORMING, true));
      await world.value(trusting.propose("pay"));
      assertEquals(await world.value(trusting.read(null)), ["pay!"]);
    }));

  it("changes a command only once", () =>
    withWorld(1, async (world) => {
      const machines = [journal(z.string().transform((text) => `${text}!`))];
      const { leader } = await world.ledGroup({ machines });
      await world.value(leader.propose("pay"));
      assertEquals(await world.value(leader.read(null)), ["pay!"]);
    }));
});
