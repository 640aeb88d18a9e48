/**
 * Symptom: a group with one voter entered a joint configuration with
 * `leave: "explicit"`. It answered no reads until it left this configuration.
 *
 * Cause: a single voter can confirm its reads without other members. The code
 * checked for a single voter only outside of joint configurations. In a joint
 * configuration, the voter waited for heartbeat responses of other voters, even
 * if both halves contained only itself.
 *
 * Found by: random calls of the public API in virtual time.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import { addressOf, withWorld } from "../../../support/host/world.ts";

const SINGLE_MEMBER = { members: [{ id: 1, address: addressOf(1) }] };

describe("a single voter in a joint configuration", () => {
  it("answers reads, because it is a quorum of both halves (H97)", () =>
    withWorld(2, async (world) => {
      const member = await world.member(1, new Journal(), SINGLE_MEMBER);
      await world.leader([member]);
      await world.value(member.propose("a"));
      const learner = {
        id: 2,
        address: addressOf(2),
        role: "learner",
      } as const;
      await world.value(
        member.changeMembership({ add: [learner] }, { leave: "explicit" }),
      );
      const { conf } = member.status();
      assertEquals([conf.voters, conf.votersOutgoing], [[1], [1]]);
      for (const consistency of ["linearizable", "lease"] as const) {
        assertEquals(
          await world.value(member.read(null, { consistency })),
          ["a"],
        );
      }
      await world.value(member.leaveJoint());
      assertEquals(await world.value(member.read(null)), ["a"]);
    }));
});
