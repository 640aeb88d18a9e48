/**
 * Symptom: one of two voters had moved, and the other one had restarted. No
 * leader could be elected.
 *
 * Cause: the restarted member had the entry with the new address, but did not
 * know that it was committed. The moved voter's response said that the entry
 * was committed. But the restarted member ignored all responses from the new
 * address.
 *
 * Found by: the simulator, seed 1347.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Message } from "../../../../src/core/message.ts";
import { EMPTY_CONF } from "../../../../src/core/types.ts";
import { Peers } from "../../../../src/host/peers/peers.ts";
import { ReceivedRequests } from "../../../../src/host/peers/received_requests.ts";

const NEW_ADDRESS = "new:1";

/**
 * Creates the `Peers` of member 1. The member does not know that the entry with
 * the new address is committed.
 */
function view(): Peers {
  const conf = {
    ...EMPTY_CONF,
    voters: [1, 2],
    addresses: [{ id: 1, address: "one:1" }, { id: 2, address: "old:1" }],
  };
  return new Peers(
    {
      ...{ id: 1, conf, term: 5, leader: null, lastIndex: 24 },
      ...{ vote: null, isAlone: false },
      termAt: () => 5,
      uncommittedChanges: [{
        transition: "simple",
        steps: [{ type: "update", id: 2, address: NEW_ADDRESS }],
      }],
    },
    { index: 0, members: [] },
    new ReceivedRequests(),
  );
}

describe("the response of a voter that has moved", () => {
  const message: Message = {
    type: "requestPreVoteResponse",
    from: 2,
    to: 1,
    term: 6,
    reject: false,
    committed: { index: 24, term: 5 },
  };

  it("is accepted if the new address is in the log", () => {
    const peers = view();
    const sender = { address: NEW_ADDRESS, storageId: "disk" };
    assertEquals(peers.admit(sender, { message }, 0), null);
    assertEquals(peers.addressOf(2), NEW_ADDRESS);
  });

  it("is ignored if it comes from an unknown address", () => {
    const sender = { address: "other:1", storageId: "disk" };
    assertEquals(view().admit(sender, { message }, 0), "wrongAddress");
  });
});

describe("a member that replays its log", () => {
  it("dials new members, but none that a later entry has removed", () => {
    const confOf = (...voters: number[]) => ({
      ...EMPTY_CONF,
      voters,
      addresses: voters.map((id) => ({ id, address: `host:${id}` })),
    });
    const members = confOf(1, 2).addresses.map((member) => (
      { ...member, stored: member.address }
    ));
    const peers = new Peers(
      {
        ...{ id: 1, conf: confOf(1, 2, 3), term: 5, leader: null },
        ...{ lastIndex: 9, vote: null, isAlone: false },
        termAt: () => 5,
        uncommittedChanges: [],
      },
      { index: 9, members },
      new ReceivedRequests(),
    );
    assertEquals(peers.addresses, ["host:2"]);
    peers.update(confOf(1, 2, 4), 8);
    assertEquals(peers.addresses, ["host:2"]);
    peers.update(confOf(1, 2, 5), 10);
    assertEquals(peers.addresses, ["host:2", "host:5"]);
  });
});
