import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RaftHost } from "../../../../mod.ts";
import { EventStream } from "../../../../src/host/reports/event_stream.ts";
import type {
  GroupEvent,
  HostEvent,
} from "../../../../src/contracts/status.ts";
import type { StorageObserver } from "../../../../src/contracts/storage.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import {
  addressOf,
  collectEvents,
  microtasks,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";

function follower(term: number): GroupEvent {
  return { type: "role", role: "follower", term };
}

const LOST = { type: "unreachable", reason: "lost", refused: false } as const;
const CONNECTED = {
  type: "connected",
  clientAddress: null,
  storageId: null,
} as const;

describe("RaftHost.events()", () => {
  it("yields damage that the storage found before the call", async () => {
    const reason = "a wrong checksum";
    const damage = { group: 1, file: "log", offset: 7, reason };
    class DamagedStorage extends MemoryStorage {
      observe({ damaged }: StorageObserver): void {
        // The storage repeats the report until the damage is gone.
        damaged(damage);
        damaged({ ...damage });
        damaged({ ...damage, offset: 8 });
      }
    }
    const host = await RaftHost.start({
      log: false,
      deployment: "shop",
      address: "host-1:1",
      storage: new DamagedStorage(),
      transport: new MemoryNetwork().transport(),
    });
    const events = host.events();
    await host.stop();
    const found: HostEvent[] = [];
    for await (const event of events) found.push(event);
    assertEquals(found, [
      { type: "damaged", damage },
      { type: "damaged", damage: { ...damage, offset: 8 } },
    ]);
  });

  it("never drops the events `stopped` and `damaged`, even if the reader is slow", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { address, disk, host } = world.place(1);
      const events = host.events()[Symbol.asyncIterator]();
      const types: string[] = [];
      const first = events.next();
      const damage = { group: 9, file: "log", offset: 7, reason: "a gap" };
      for (let count = 0; count < 2; count++) disk.observer?.damaged(damage);
      await first;
      await world.value(member.stop());
      for (let count = 0; count < 1_000; count++) {
        for (const state of [LOST, CONNECTED]) {
          world.network.peerState(address, "host-2:1", state);
        }
      }
      await world.value(host.stop());
      for (let next = await events.next(); !next.done;) {
        if (next.value.type !== "peer") types.push(next.value.type);
        next = await events.next();
      }
      assertEquals(types, ["dropped", "damaged", "stopped"]);
    }));

  it("reports messages to unknown groups only once per sending host", () =>
    withWorld(2, async (world) => {
      const { address, events } = world.place(1);
      const message = { type: "timeoutNow", from: 2, to: 1, term: 1 } as const;
      for (let group = 1; group <= 100; group++) {
        world.network.inject(addressOf(2), address, [{ group, message }]);
      }
      await world.settle();
      const ignored = events.filter(({ type }) => type === "ignored");
      assertEquals(ignored.length, 1);
      assertEquals(world.place(1).host.status().ignoredCount, 100);
    }));
});

describe("RaftGroup.events()", () => {
  it("yields the current state first, then every change in order", () =>
    withWorld(1, async (world) => {
      const [member] = await world.group();
      assert(member !== undefined);
      const collected = collectEvents(member);
      await world.leader([member]);
      await world.value(member.stop());
      await world.value(collected.ended);
      const { conf } = member.status();
      assertEquals(collected.events, [
        { type: "role", role: "follower", term: 0 },
        { type: "leader", leader: null, term: 0 },
        { type: "membership", conf, index: 0 },
        { type: "role", role: "preCandidate", term: 0 },
        { type: "role", role: "candidate", term: 1 },
        { type: "role", role: "leader", term: 1 },
        { type: "leader", leader: 1, term: 1 },
        { type: "leading", term: 1 },
        { type: "ready" },
        { type: "stopping" },
        {
          type: "stopped",
          reason: {
            code: "stopped",
            message: "The member was stopped",
          },
        },
      ]);
    }));

  it("yields the current state to late subscribers, and the stop reason if the member has stopped", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const late = collectEvents(member);
      await world.settle();
      assertEquals(late.events.map(({ type }) => type), [
        "role",
        "leader",
        "leading",
        "membership",
        "ready",
      ]);
      await world.value(member.stop());
      const after = collectEvents(member);
      await world.value(after.ended);
      assertEquals(after.events.map(({ type }) => type), [
        "role",
        "leader",
        "membership",
        "ready",
        "stopped",
      ]);
    }));

  it("reports a leadership that was lost and regained, with its new term", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const collected = collectEvents(leader);
      const { term } = leader.status();
      await world.value(leader.transferLeadership());
      await world.value(leader.transferLeadership(leader.id));
      await world.leader(members);
      const leading = collected.events.filter(({ type }) => type === "leading");
      assertEquals(leading, [
        { type: "leading", term },
        { type: "leading", term: term + 2 },
      ]);
      collected.stop();
      await world.value(collected.ended);
    }));

  it("reports every campaign with its term", () =>
    withWorld(3, async (world) => {
      const { follower, members } = await world.ledGroup({
        tuning: { preVote: false },
      });
      const { term } = follower.status();
      const collected = collectEvents(follower);
      for (const other of members) {
        if (other !== follower) await world.crash(other.id);
      }
      await world.until(
        "the member campaigned three times",
        () => follower.status().term === term + 3,
      );
      const roles = collected.events.filter(({ type }) => type === "role");
      assertEquals(roles, [
        { type: "role", role: "follower", term },
        { type: "role", role: "candidate", term: term + 1 },
        { type: "role", role: "candidate", term: term + 2 },
        { type: "role", role: "candidate", term: term + 3 },
      ]);
      collected.stop();
    }));

  it("reports each change of the connection to a peer once", () =>
    withWorld(3, async (world) => {
      const [member] = await world.group();
      assert(member !== undefined);
      const collected = collectEvents(member);
      await world.settle();
      const before = collected.events.length;
      const tell = (state: Parameters<typeof world.network.peerState>[2]) =>
        world.network.peerState(addressOf(1), addressOf(2), state);
      const unreachable = {
        type: "unreachable",
        reason: "refused",
        refused: true,
      } as const;
      tell(unreachable);
      tell(unreachable);
      tell({ type: "connected", clientAddress: "web:80", storageId: null });
      world.network.peerState(addressOf(1), "unknown:1", unreachable);
      await world.settle();
      assertEquals(collected.events.slice(before), [
        { type: "peer", id: 2, state: "unreachable", reason: "refused" },
        { type: "peer", id: 2, state: "connected", reason: null },
      ]);
      collected.stop();
    }));

  it("delivers every change of the leadership to a slow reader, although other events are dropped", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const fast = collectEvents(leader);
      const slow = leader.events()[Symbol.asyncIterator]();
      await slow.next();
      await world.value(leader.transferLeadership());
      for (let count = 0; count < 1_000; count++) {
        for (const state of [CONNECTED, LOST]) {
          world.network.peerState(
            addressOf(leader.id),
            addressOf(leader.id % 3 + 1),
            state,
          );
        }
        // Let the fast reader read these events.
        await microtasks();
      }
      await world.value(leader.transferLeadership(leader.id));
      await world.leader(members);
      await world.value(leader.stop());
      await world.value(fast.ended);
      const seen: GroupEvent[] = [];
      for (;;) {
        const next = await slow.next();
        if (next.done === true) break;
        seen.push(next.value);
      }
      const isLeadership = ({ type }: GroupEvent) =>
        type === "role" || type === "leader" || type === "leading";
      const all = fast.events.filter(isLeadership);
      assertEquals(seen.filter(isLeadership), all.slice(1));
      const dropped = seen.find((event) => event.type === "dropped");
      assertEquals(dropped?.count, fast.events.length - seen.length);
    }));

  it("ends when the signal aborts, and removes the subscription", () =>
    withWorld(1, async (world) => {
      const [member] = await world.group();
      assert(member !== undefined);
      const one = collectEvents(member);
      const two = collectEvents(member);
      await world.settle();
      one.stop();
      await world.value(one.ended);
      const before = one.events.length;
      await world.leader([member]);
      assertEquals(one.events.length, before);
      assert(two.events.length > before);
    }));
});

describe("EventStream", () => {
  it("drops the oldest events for a slow reader and reports their number", async () => {
    const events = new EventStream<GroupEvent>(() => []);
    const iterator = events.iterable(undefined)[Symbol.asyncIterator]();
    for (let term = 1; term <= 1_500; term++) events.emit(follower(term));
    assertEquals(await iterator.next(), {
      done: false,
      value: { type: "dropped", count: 476 },
    });
    for (let term = 477; term <= 1_500; term++) {
      assertEquals(await iterator.next(), {
        done: false,
        value: follower(term),
      });
    }
    events.emit(follower(9));
    assertEquals((await iterator.next()).value, follower(9));
  });

  it("never drops essential events, and delivers all events in order", async () => {
    const events = new EventStream<GroupEvent>(
      () => [],
      ({ type }) => type === "leading",
    );
    const iterator = events.iterable(undefined)[Symbol.asyncIterator]();
    for (let term = 1; term <= 3_000; term++) {
      events.emit({ type: "leading", term });
      events.emit(follower(term));
    }
    assertEquals((await iterator.next()).value, {
      type: "dropped",
      count: 1_976,
    });
    for (let term = 1; term <= 3_000; term++) {
      assertEquals((await iterator.next()).value, { type: "leading", term });
      if (term <= 1_976) continue;
      assertEquals((await iterator.next()).value, follower(term));
    }
  });

  it("resolves waiting calls in order", async () => {
    const events = new EventStream<GroupEvent>(() => []);
    const iterator = events.iterable(undefined)[Symbol.asyncIterator]();
    const waiting = [iterator.next(), iterator.next(), iterator.next()];
    events.emit(follower(1));
    events.emit(follower(2));
    events.end(follower(3));
    const values = (await Promise.all(waiting)).map(({ value }) => value);
    assertEquals(values, [follower(1), follower(2), follower(3)]);
    assertEquals((await iterator.next()).done, true);
    assertEquals(events.subscriberCount, 0);
  });

  it("removes the subscription when the reader leaves the loop", async () => {
    const events = new EventStream(() => [follower(1)]);
    for await (const event of events.iterable(undefined)) {
      assertEquals(event, follower(1));
      assertEquals(events.subscriberCount, 1);
      break;
    }
    assertEquals(events.subscriberCount, 0);
  });

  it("yields nothing if the signal was already aborted", async () => {
    const events = new EventStream(() => [follower(1)]);
    const seen: GroupEvent[] = [];
    for await (const event of events.iterable(AbortSignal.abort())) {
      seen.push(event);
    }
    assertEquals(seen, []);
    assertEquals(events.subscriberCount, 0);
  });

  it("subscribes when the iteration starts, not when the iterable is created", () => {
    const events = new EventStream<GroupEvent>(() => []);
    events.iterable(undefined);
    assertEquals(events.subscriberCount, 0);
  });
});
