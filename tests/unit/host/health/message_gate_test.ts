import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { EMPTY_CONF } from "../../../../src/core/types.ts";
import type { Message } from "../../../../src/core/message.ts";
import type { HostEvent } from "../../../../src/contracts/status.ts";
import {
  addressOf,
  type Place,
  watch,
  withWorld,
} from "../../../support/host/world.ts";
import { Journal } from "../../../support/host/machines.ts";

/** Returns the events of one type that a host has reported. */
function reported<T extends HostEvent["type"]>(
  place: Place,
  type: T,
): Extract<HostEvent, { type: T }>[] {
  const found: Extract<HostEvent, { type: T }>[] = [];
  for (const event of place.events) {
    if (isType(event, type)) found.push(event);
  }
  return found;
}

function isType<T extends HostEvent["type"]>(
  event: HostEvent,
  type: T,
): event is Extract<HostEvent, { type: T }> {
  return event.type === type;
}

describe("messages that a member must not accept (H131)", () => {
  const vote: Message = {
    type: "requestVote",
    from: 2,
    to: 1,
    term: 9,
    lastLogIndex: 99,
    lastLogTerm: 8,
    transfer: true,
  };

  for (
    const [what, address, group, message, reason] of [
      ["of an unknown group", addressOf(2), 7, vote, "unknownGroup"],
      [
        "for another member",
        addressOf(2),
        1,
        { ...vote, to: 3 },
        "wrongReceiver",
      ],
      [
        "from an unknown sender that requests a read",
        "eighth:1",
        1,
        { type: "readIndex", from: 8, to: 1, term: 0, context: 1 },
        "unknownSender",
      ],
      [
        "with the receiver as the sender",
        addressOf(2),
        1,
        { ...vote, from: 1 },
        "unknownSender",
      ],
      ["with another member's address", addressOf(3), 1, vote, "wrongAddress"],
      ["from an unknown address", "evil:1", 1, vote, "wrongAddress"],
      [
        "with a snapshot outside the snapshot channel",
        addressOf(2),
        1,
        {
          type: "installSnapshot",
          from: 2,
          to: 1,
          term: 9,
          snapshot: {
            index: 5,
            term: 1,
            conf: { ...EMPTY_CONF, voters: [1, 2, 3] },
          },
        },
        "unsupported",
      ],
    ] as const
  ) {
    it(`are ignored, counted and reported: ${what} (${reason})`, () =>
      withWorld(3, async (world) => {
        const member = await world.member(1);
        world.network.inject(address, addressOf(1), [{ group, message }]);
        await world.settle();
        assertEquals(member.status().term, 0);
        const place = world.place(1);
        assertEquals(
          reported(place, "ignored").map((
            event,
          ) => [event.address, event.reason]),
          [[address, reason]],
        );
        assertEquals(place.host.status().ignoredCount, 1);
      }));
  }

  it("do not affect the other messages of the same frame", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      world.network.inject(addressOf(2), addressOf(1), [
        { group: 7, message: vote },
        { group: 1, message: vote },
      ]);
      await world.settle();
      assertEquals(member.status().term, 9);
    }));
});

describe("a message that violates an invariant", () => {
  it("stops only the member that receives it, with invariantBroken (H136)", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1, new Journal(), { group: 1 });
      const other = await world.member(1, new Journal(), { group: 2 });
      // The append's first entry is missing, which no frame can express.
      world.network.inject(addressOf(2), addressOf(1), [{
        group: 1,
        message: {
          type: "appendEntries",
          from: 2,
          to: 1,
          term: 3,
          prevLogIndex: 0,
          prevLogTerm: 0,
          commitIndex: 1,
          entries: [{ type: "noop", term: 3, index: 2 }],
        },
      }]);
      const proposal = watch(member.propose("a"));
      await world.settle();
      assertEquals(member.status().stopped?.code, "invariantBroken");
      assertEquals(proposal().type, "rejected");
      assertEquals(member.pendingCount, 0);
      await world.advance(1_000);
      assertEquals(other.status().stopped, null);
    }));
});
