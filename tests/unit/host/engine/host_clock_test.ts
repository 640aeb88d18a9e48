import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../mod.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import { assertMentions } from "../../../support/messages.ts";

it("stops a member whenever its clock throws, once or from then on", async () => {
  let leftCount = Infinity;
  let isLasting = false;
  const take = () => {
    if (leftCount-- > 0) return;
    if (!isLasting) leftCount = Infinity;
    throw new Error("too many timers");
  };
  const clock = systemClock();
  const [schedule, setTimer] = [
    clock.schedule.bind(clock),
    clock.setTimer.bind(clock),
  ];
  clock.schedule = (callback) => (take(), schedule(callback));
  clock.setTimer = (callback, ms) => (take(), setTimer(callback, ms));
  for (let round = 0; round < 24; round++) {
    leftCount = Infinity;
    const member = await startCustomMember({
      id: 1,
      members: ["a:1"],
      machine: new Journal(),
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      clock,
      log: false,
      snapshots: { entries: 2 },
      tuning: { tickMs: 5 },
    });
    [leftCount, isLasting] = [round >> 1, round % 2 === 1];
    try {
      for (;;) await member.propose("a");
    } catch (error) {
      assert(isRaftError(error, "invariantBroken"), `${error}`);
      assert(error.outcome !== undefined);
    }
    const { code, message } = await member.closed;
    assertEquals(code, "invariantBroken");
    assertMentions(message, "clock", "too many timers");
    await member.stop();
  }
});
