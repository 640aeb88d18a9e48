import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import {
  CallOrder,
  TrackedCommand,
} from "../../../../src/simulator/checks/command_checks.ts";

const EFFECT = { index: 5, position: 0, result: { value: 1 } };

function sendCommand(tag = 0): TrackedCommand {
  const command = new TrackedCommand({ name: "add", input: 1 }, tag);
  command.sent();
  return command;
}

describe("CallOrder", () => {
  it("reports a call that overtakes another, whichever returns first", () => {
    const [early, late] = [sendCommand(0), sendCommand(1)];
    late.applied(EFFECT);
    early.applied({ ...EFFECT, position: 1 });
    for (const [first, second] of [[early, late], [late, early]] as const) {
      const order = new CallOrder();
      order.add(first);
      assertThrows(() => order.add(second), Violation, "overtook");
    }
  });

  it("reports a late effect that nobody waits for", () => {
    const [early, late] = [sendCommand(0), sendCommand(1)];
    early.order = late.order = new CallOrder();
    late.applied(EFFECT);
    const effect = { ...EFFECT, index: 6 };
    assertThrows(() => early.applied(effect), Violation, "overtook");
  });
});

describe("TrackedCommand", () => {
  it("reports a command that takes effect twice, even after a retry", () => {
    const command = sendCommand();
    command.applied(EFFECT);
    command.sent();
    const second = { ...EFFECT, index: 6 };
    assertThrows(() => command.applied(second), Violation, "again at 6");
  });

  it("reports a `notAppended` command that takes effect, earlier or later", () => {
    const [early, late] = [sendCommand(), sendCommand()];
    early.applied(EFFECT);
    assertThrows(() => early.notAppended(), Violation, "notAppended");
    late.notAppended();
    assertThrows(() => late.applied(EFFECT), Violation, "notAppended");
  });

  it("accepts only the result that applying the command produced", () => {
    const command = sendCommand();
    const acknowledge = (value: number) => command.acknowledged(1, { value });
    assertThrows(() => acknowledge(1), Violation, "has not taken effect");
    command.applied(EFFECT);
    assertThrows(() => acknowledge(2), Violation, "its result at index 5");
    assertEquals(acknowledge(1), EFFECT);
  });
});
