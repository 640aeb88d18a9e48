import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { HostEvent } from "../../../../src/contracts/status.ts";
import type { PeerState } from "../../../../src/contracts/transport.ts";
import {
  addressOf,
  type Place,
  withWorld,
} from "../../../support/host/world.ts";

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

describe("a host", () => {
  const refused: PeerState = {
    type: "unreachable",
    reason: "refused",
    refused: true,
  };

  it("reports only once per sender that it ignores messages to a stopped member", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const leader = await world.leader(members);
      const [stopped] = members.filter((member) => member !== leader);
      assert(stopped !== undefined);
      await world.value(stopped.stop());
      await world.advance(10_000);
      const place = world.place(stopped.id);
      const senders = reported(place, "ignored").map(({ from }) => from);
      assertEquals(new Set(senders).size, senders.length, `${senders}`);
      assert(place.host.status().ignoredCount > 20);
    }));

  it("reports an unreachable peer only once, even if the reason changes", () =>
    withWorld(3, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const lose = async (reason: string, isRefused = false) => {
        world.network.peerState(place.address, addressOf(2), {
          type: "unreachable",
          reason,
          refused: isRefused,
        });
        await world.settle();
      };
      await lose("timed out");
      const { turnCount } = place.host.status();
      for (let count = 0; count < 5; count++) {
        await lose("no route to host");
        await lose("timed out");
      }
      assertEquals(reported(place, "peer").length, 1);
      assertEquals(place.host.status().turnCount, turnCount);
      await lose("refused", true);
      assertEquals(reported(place, "peer").length, 2);
      await lose("timed out");
      await lose("refused", true);
      assertEquals(reported(place, "peer").length, 2);
    }));

  it("reports refused connections at most once a minute per server and code, even if the reasons differ", () =>
    withWorld(1, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const refuse = (machine: string, reason: string) =>
        world.network.refuse(place.address, machine, reason);
      const remotes = () =>
        reported(place, "refused").map(({ remote }) => remote);
      for (let port = 1; port <= 5_000; port++) {
        refuse(`10.0.0.1:${port}`, `it belongs to deployment ${port}`);
      }
      refuse("10.0.0.2:1", "it belongs to another deployment");
      world.network.peerState(place.address, addressOf(2), refused);
      refuse("10.0.0.2:2", "it belongs to another deployment");
      await world.advance(59_000);
      refuse("10.0.0.2:3", "it belongs to another deployment");
      await world.settle();
      assertEquals(remotes(), ["10.0.0.1:1", "10.0.0.2:1"]);
      await world.advance(1_000);
      refuse("10.0.0.2:4", "it belongs to another deployment");
      await world.settle();
      assertEquals(remotes().slice(2), ["10.0.0.2:4"]);
      assertEquals(place.host.status().refusedCount, 5_004);
    }));

  it("reports refused connections for up to eight peers per server and minute", () =>
    withWorld(1, async (world) => {
      await world.member(1);
      const place = world.place(1);
      const refuse = (machine: string, address: string) =>
        world.network.refuse(place.address, machine, address, address);
      const reasons = () =>
        reported(place, "refused").map(({ reason }) => reason);
      for (let count = 0; count < 3; count++) {
        refuse("10.0.0.1:1", "a:1");
        refuse("10.0.0.1:2", "b:1");
      }
      await world.settle();
      assertEquals(reasons(), ["a:1", "b:1"]);
      for (let port = 1; port <= 5_000; port++) {
        refuse("10.0.0.2:1", `unknown:${port}`);
      }
      refuse("10.0.0.3:1", "c:1");
      await world.settle();
      assertEquals(reasons().length, 2 + 8 + 1);
      assertEquals(reasons().at(-1), "c:1");
      await world.advance(60_000);
      refuse("10.0.0.1:1", "b:1");
      await world.settle();
      assertEquals(reasons().length, 2 + 8 + 1 + 1);
    }));
});
