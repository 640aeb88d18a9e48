import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { adminApp } from "../../../../src/admin/mod.ts";
import { call, TOKEN } from "../../../support/admin/cluster.ts";
import { assertMentions } from "../../../support/messages.ts";
import {
  addressOf,
  lines,
  TICK_MS,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const FAILURES = [
  { type: "unreachable", reason: "timed out", refused: false },
  { type: "unreachable", reason: "refused", refused: true },
  { type: "handshakeRefused", reason: "handshakeRefused" },
] as const;
const CONNECTED = {
  type: "connected",
  clientAddress: null,
  storageId: null,
} as const;
const QUIESCE_TICKS = 20;

interface Partition {
  readonly direction: "to" | "from" | "to and from";
  readonly failure: typeof FAILURES[number];
  readonly quiesced: boolean;
}

async function checkPartition(
  world: World,
  { direction, failure, quiesced }: Partition,
): Promise<void> {
  const tuning = { quiesceTicks: quiesced ? QUIESCE_TICKS : 0 };
  const { members, leader } = await world.ledGroup({ tuning });
  const [follower, other] = members.filter((one) => one !== leader);
  assert(follower !== undefined && other !== undefined);
  for (const { id } of [leader, other]) {
    world.network.peerState(addressOf(follower.id), addressOf(id), CONNECTED);
  }
  const app = adminApp(follower, { token: TOKEN });
  await world.advance(5_000);
  const { term } = leader.status();
  assertEquals(follower.status().quiesced, quiesced);

  const cut = (from: number, to: number) => {
    world.network.breakLink(addressOf(from), addressOf(to));
    world.network.peerState(addressOf(from), addressOf(to), failure);
  };
  if (direction !== "from") cut(follower.id, leader.id);
  if (direction !== "to") cut(leader.id, follower.id);
  if (direction === "from") {
    // A link reports the end of the peer's connection, and then its next pong.
    for (const state of [{ ...FAILURES[0], isOpen: true }, CONNECTED]) {
      world.network.peerState(
        addressOf(follower.id),
        addressOf(leader.id),
        state,
      );
    }
  }

  const written = lines("a", 3);
  for (const line of written) {
    await world.advance(5_000);
    assertEquals(follower.status().ready, false);
    const { status, text } = await call(app, "GET /readyz");
    assertEquals(status, 503);
    assertMentions(text, "leader");
    const { reasons, serving } = follower.explain();
    assertEquals(serving, false);
    if (direction !== "to") assertMentions(reasons.join(), "cut off");
    assertMentions(reasons.join(), addressOf(leader.id));
    assert(leader.status().ready && other.status().ready);
    await world.value(other.propose(line));
  }

  await world.advance(5_000);
  world.network.heal();
  await world.until("the follower is ready", () => follower.status().ready);
  assertEquals((await call(app, "GET /readyz")).status, 200);
  await world.value(follower.propose("b"));
  assertEquals(await world.value(follower.read(null)), [...written, "b"]);
  await world.advance(5_000);
  for (const status of members.map((member) => member.status())) {
    assertEquals([status.leader, status.term], [leader.id, term]);
    assertEquals(status.quiesced, quiesced);
  }
}

describe("A follower in a partial partition", () => {
  for (const direction of ["to", "from", "to and from"] as const) {
    for (const failure of FAILURES) {
      for (const quiesced of [false, true]) {
        const state = quiesced ? "quiesced" : "awake";
        it(`is unready but not disruptive while the link ${direction} the leader is down (${failure.reason}, ${state})`, () =>
          withWorld(
            3,
            (world) => checkPartition(world, { direction, failure, quiesced }),
          ));
      }
    }
  }

  it("recovers without a call if the link failed just before the group quiesced", () =>
    withWorld(3, async (world) => {
      const tuning = { quiesceTicks: QUIESCE_TICKS };
      const { follower, leader } = await world.ledGroup({ tuning });
      await world.value(leader.propose("a"));
      await world.advance((QUIESCE_TICKS - 3) * TICK_MS);
      world.network.breakLink(addressOf(follower.id), addressOf(leader.id));
      await world.advance(20_000);
      assertEquals(follower.status().ready, false);
      world.network.heal();
      await world.until("the follower is ready", () => follower.status().ready);
    }));
});
