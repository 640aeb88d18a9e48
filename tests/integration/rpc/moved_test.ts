/** Tests what a client concludes when the group of a command has moved away. */
import { describe } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { MIN_FENCE_MS, RaftError } from "../../../src/contracts/errors.ts";
import { test } from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";

const error = { code: "groupMoved", message: "It has moved" };
const CASES = [
  ["was not appended if the refusal is prompt", 0, "notAppended"],
  // A proxy may have sent a copy that ran before the fence.
  ["may have run if the refusal is late (H104)", MIN_FENCE_MS, "unknown"],
] as const;

describe("A command for a group that has moved", () => {
  for (const [name, delayMs, outcome] of CASES) {
    test(name, async (world) => {
      let hasMoved = false;
      const { add } = world.sharing({
        async fetch(url, init) {
          if (!hasMoved) return await world.fetch(url, init);
          await sleep(delayMs);
          return Response.json({ error }, { status: 410 });
        },
      }).commands;
      await add(1);
      hasMoved = true;
      const refusal = await assertRejects(() => add(1), RaftError);
      assertEquals([refusal.code, refusal.outcome], ["groupMoved", outcome]);
    });
  }
});
