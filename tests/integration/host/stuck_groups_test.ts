import { describe, it } from "node:test";
import { noop } from "../../../src/util/tasks.ts";
import { assert } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { SlowJournal } from "../../support/host/machines.ts";
import {
  memberAt,
  type TestGroup,
  type TestOptions,
  withWorld,
  type World,
} from "../../support/host/world.ts";
import { present } from "../../support/present.ts";

/** Starts 20 groups on host 1 whose writes cannot finish. */
async function startStuck(
  world: World,
  options: TestOptions,
): Promise<TestGroup[]> {
  const stuck = [];
  for (let group = 10; group < 30; group++) {
    stuck.push(await world.member(1, new SlowJournal(), { ...options, group }));
  }
  return stuck;
}

describe("a healthy group beside stuck ones", () => {
  for (
    const [cause, options] of [
      ["have no quorum", {}],
      ["have hung machines", {
        members: [memberAt(1)],
        tuning: { stallTicks: 0 },
      }],
    ] as const
  ) {
    it(`is not shed if they ${cause}`, () =>
      withWorld(2, async (world) => {
        const { members: [local, remote] } = await world.ledGroup();
        const stuck = await startStuck(world, options);
        for (let second = 0; second < 8; second++) {
          for (const member of stuck) {
            member.propose("a", { timeoutMs: 1_500 }).catch(noop);
          }
          await world.value(present(remote).propose("a"));
          await world.advance(1_000);
        }
        await world.value(present(local).propose("a"));
      }));
  }

  it("accepts a large command although they have filled the host's queue", () =>
    withWorld(2, async (world) => {
      const limits = { maxPendingBytes: 1 << 20, maxPendingCount: 100 };
      const { members: [local] } = await world.ledGroup({ limits });
      const stuck = await startStuck(world, { limits });
      const command = "a".repeat(100_000);
      const [first, second] = [present(stuck[0]), present(stuck[1])];
      for (let count = 0; count < 6; count++) {
        for (const member of [first, second]) {
          member.propose(command).catch(noop);
        }
      }
      assert(
        isRaftError(await world.error(first.propose(command)), "overloaded"),
      );
      await world.value(present(local).propose(command));
    }));
});
