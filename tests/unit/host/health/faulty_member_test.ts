/**
 * Messages that no correct member sends. A member with broken memory or a bug
 * can send them. They must not stop the healthy members.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { withRequestHeader } from "../../../../src/codec/request_header.ts";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import type { Message } from "../../../../src/core/message.ts";
import { ReceivedRequests } from "../../../../src/host/peers/received_requests.ts";
import { encodeControlEntry } from "../../../../src/rsm/control_entries.ts";
import {
  addressOf,
  type LedGroup,
  withGroup,
} from "../../../support/host/world.ts";

/** Sends a message as if `from` had sent it to `to`. */
async function inject(
  { world }: LedGroup,
  message: Message,
): Promise<void> {
  const { from, to } = message;
  const envelopes = [{ group: 1, message }];
  world.network.inject(addressOf(from), addressOf(to), envelopes);
  await world.settle();
}

describe("a proposal of a faulty member", () => {
  const entries: readonly (readonly [string, Uint8Array])[] = [
    ["no array", new Uint8Array([0])],
    ["no CBOR", new Uint8Array([0xff, 0xff])],
    [
      "the request header of another member",
      withRequestHeader(encodeCbor(["a"]), { member: 9, requestId: 1 }),
    ],
    ["an unknown form", encodeCbor(["c", 1, 0, "a", 5])],
    ["an unknown control entry", encodeCbor([99, 0])],
    [
      "an unknown command version",
      encodeControlEntry({ type: "version", version: 2 }),
    ],
  ];
  for (const [what, data] of entries) {
    it(`is not appended if it contains an entry that harms other members: ${what}`, () =>
      withGroup(3, async (group) => {
        const { follower, leader, members, world } = group;
        const { lastIndex } = leader.status();
        await inject(group, {
          type: "propose",
          from: follower.id,
          to: leader.id,
          term: 0,
          requestId: 1,
          commands: [encodeCbor(["a"]), data],
          change: null,
        });
        assertEquals(leader.status().lastIndex, lastIndex);
        await world.value(follower.propose("b"));
        assertEquals(members.map((one) => one.status().stopped), [
          null,
          null,
          null,
        ]);
      }));
  }

  it("cannot report the checksums of other members", () =>
    withGroup(3, async (group) => {
      const { follower, leader } = group;
      const { lastIndex } = leader.status();
      const report = async (member: number, requestId: number) => {
        const control = { index: 1, member, checksum: 7 };
        await inject(group, {
          type: "propose",
          from: follower.id,
          to: leader.id,
          term: 0,
          requestId,
          commands: [
            encodeControlEntry({
              type: "checksum",
              copiedFrom: [],
              ...control,
            }),
          ],
          change: null,
        });
        return leader.status().lastIndex - lastIndex;
      };
      assertEquals(await report(leader.id, 1), 0);
      assertEquals(await report(follower.id, 2), 1);
    }));
});

describe("the request ids of received proposals", () => {
  it("need limited memory, even if a faulty member invents sender ids", () => {
    const requests = new ReceivedRequests();
    const [active, silent] = [1, 2];
    requests.take(silent, 5);
    for (let id = 3; id < 1_000; id++) {
      requests.take(active, id);
      requests.take(id, 1);
    }
    // A repeated request id is recognised only if the sender is still known.
    assertEquals(requests.take(active, 999), false);
    assertEquals(requests.take(silent, 5), true);
  });
});
