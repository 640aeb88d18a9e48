import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Message } from "../../../../src/core/message.ts";
import type { MemberAddress } from "../../../../src/core/types.ts";
import type { RaftHostOptions } from "../../../../src/host/options.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  lines,
  type TestGroup,
  type TestOptions,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

type HostOptions = Pick<RaftHostOptions, "recovery">;

const MOVED = { recovery: { moved: true } } as const;

function newAddress(id: number): string {
  return `new-${id}:1`;
}

function toMembers(
  ids: readonly number[],
  address: (id: number) => string,
): MemberAddress[] {
  return ids.map((id) => ({ id, address: address(id) }));
}

/**
 * Starts a group and writes data. Waits until the configuration contains the
 * data directory ids of all members.
 */
async function bootstrap(
  world: World,
  ids: readonly number[] = [1, 2, 3],
): Promise<TestGroup[]> {
  world.network.sendsStorageIds = true;
  const members = toMembers(ids, addressOf);
  const groups: TestGroup[] = [];
  for (const id of ids) {
    groups.push(await world.member(id, new Journal(), { members }));
  }
  await write(world, await world.leader(groups), lines("a", 5));
  await world.until(
    "all members are registered",
    () =>
      groups.every((it) => it.status().conf.storageIds.length === ids.length),
  );
  return groups;
}

/** Restarts a member with its disk at another address. */
async function startAt(
  world: World,
  id: number,
  address: string | undefined,
  { host = {}, group = {} }: { host?: HostOptions; group?: TestOptions } = {},
): Promise<TestGroup> {
  const place = world.place(id);
  place.events.length = 0;
  place.host = await world.startHost(address, place.disk, place.events, host);
  return await world.member(id, new Journal(), group);
}

function addressesIn(member: TestGroup): string[] {
  return member.status().conf.addresses.map(({ address }) => address);
}

async function untilAllKnow(
  world: World,
  members: readonly TestGroup[],
  addresses: readonly string[],
): Promise<void> {
  await world.until(
    `all members know ${addresses}`,
    () => members.every((it) => `${addressesIn(it)}` === `${addresses}`),
  );
}

describe("a cluster that is stopped and gets new addresses for all members", () => {
  const moved = toMembers([1, 2, 3], newAddress);
  const addresses = moved.map(({ address }) => address);

  it("continues with its data if every member is started with `moved` (H88)", () =>
    withWorld(3, async (world) => {
      await bootstrap(world);
      for (const id of [1, 2, 3]) await world.crash(id);
      const members: TestGroup[] = [];
      for (const id of [1, 2, 3]) {
        const options = { host: MOVED, group: { members: moved } };
        members.push(await startAt(world, id, newAddress(id), options));
      }
      const leader = await world.leader(members);
      await write(world, leader, ["b"]);
      await untilAllKnow(world, members, addresses);
      assertEquals(
        await world.value(leader.read(null)),
        [...lines("a", 5), "b"],
      );
      // Now each member knows its new address and does not need `moved`.
      for (const id of [1, 2, 3]) await world.crash(id);
      const again: TestGroup[] = [];
      const group = { members: toMembers([1, 2, 3], addressOf) };
      for (const id of [1, 2, 3]) {
        // Without `moved`, the host ignores `address` and uses the stored one.
        const address = id === 1 ? undefined : addressOf(id);
        again.push(await startAt(world, id, address, { group }));
        assertEquals(world.place(id).host.address, newAddress(id));
      }
      await write(world, await world.leader(again), ["c"]);
    }));

  it("accepts a member that was first started without `moved` by mistake", () =>
    withWorld(3, async (world) => {
      await bootstrap(world);
      for (const id of [1, 2, 3]) await world.crash(id);
      const options = { host: MOVED, group: { members: moved } };
      const one = await startAt(world, 1, newAddress(1), options);
      const two = await startAt(world, 2, newAddress(2), options);
      // The third member knows only the old addresses, where no member runs.
      const forgotten = await startAt(world, 3, addressOf(3));
      await write(world, await world.leader([one, two]), ["b"]);
      await world.advance(5_000);
      assertEquals(forgotten.status().leader, null);
      await world.crash(3);
      const three = await startAt(world, 3, newAddress(3), options);
      await world.value(three.ready);
      await untilAllKnow(world, [one, two, three], addresses);
    }));

  it("reaches a member that moves again, although other members still start with its previous address", () =>
    withWorld(3, async (world) => {
      await bootstrap(world);
      for (const id of [1, 2, 3]) await world.crash(id);
      const options = { host: MOVED, group: { members: moved } };
      const members: TestGroup[] = [];
      for (const id of [1, 2, 3]) {
        members.push(await startAt(world, id, newAddress(id), options));
      }
      const leader = await world.leader(members);
      await write(world, leader, ["b"]);
      await untilAllKnow(world, members, addresses);
      const update = [{ id: 2, address: "newer-2:1" }];
      await world.value(leader.changeMembership({ update }));
      const newest = addresses.with(1, "newer-2:1");
      const others = members.filter(({ id }) => id !== 2);
      await untilAllKnow(world, others, newest);
      for (const id of [1, 2, 3]) await world.crash(id);
      const one = await startAt(world, 1, newAddress(1), options);
      const two = await startAt(world, 2, "newer-2:1", {
        host: MOVED,
        group: { members: toMembers([1, 2, 3], (id) => newest[id - 1] ?? "") },
      });
      await write(world, await world.leader([one, two]), ["c"]);
      await untilAllKnow(world, [one, two], newest);
    }));

  it("continues if one of its two members has kept its address", () =>
    withWorld(2, async (world) => {
      await bootstrap(world, [1, 2]);
      for (const id of [1, 2]) await world.crash(id);
      const places = [addressOf(1), newAddress(2)];
      const given = toMembers([1, 2], (id) => places[id - 1] ?? "");
      const options = { host: MOVED, group: { members: given } };
      const one = await startAt(world, 1, addressOf(1), options);
      const two = await startAt(world, 2, newAddress(2), options);
      const leader = await world.leader([one, two]);
      if (leader !== one) await world.value(leader.transferLeadership(1));
      await write(world, one, ["b"]);
      await untilAllKnow(world, [one, two], places);
    }));

  it("can swap the addresses of its members", () =>
    withWorld(3, async (world) => {
      await bootstrap(world);
      for (const id of [1, 2, 3]) await world.crash(id);
      const next = (id: number) => addressOf(id % 3 + 1);
      const swapped = toMembers([1, 2, 3], next);
      const members: TestGroup[] = [];
      for (const id of [1, 2, 3]) {
        const options = { host: MOVED, group: { members: swapped } };
        members.push(await startAt(world, id, next(id), options));
      }
      await write(world, await world.leader(members), ["b"]);
      await untilAllKnow(world, members, [1, 2, 3].map(next));
    }));
});

describe("a moved host with several groups", () => {
  it("needs `moved` until all groups have recorded the new address", () =>
    withWorld(1, async (world) => {
      const first = await world.member(1);
      await world.member(1, new Journal(), { group: 2 });
      await world.leader([first]);
      const update = toMembers([1], newAddress);
      await world.value(first.changeMembership({ update }));
      await world.crash(1);
      const again = await startAt(world, 1, newAddress(1));
      assertEquals(addressesIn(again), [newAddress(1)]);
      const second = { group: 2 };
      const error = await world.error(world.member(1, new Journal(), second));
      assertEquals(Reflect.get(Object(error), "code"), "identityMismatch");
      await world.crash(1);
      const options = { host: MOVED, group: second };
      const other = await startAt(world, 1, newAddress(1), options);
      await untilAllKnow(world, [other], [newAddress(1)]);
    }));
});

describe("a move that mixes up the data directories of two clusters", () => {
  it("does not combine members of both clusters into one (H87)", () =>
    withWorld(6, async (world) => {
      world.network.sendsStorageIds = true;
      /** Creates a cluster with the members 1 to 3 on three hosts. */
      const found = async (hosts: readonly number[], text: string) => {
        const members = hosts.map((host, at) => ({
          id: at + 1,
          address: addressOf(host),
        }));
        const groups: TestGroup[] = [];
        for (const [at, host] of hosts.entries()) {
          const options = { id: at + 1, members };
          groups.push(await world.member(host, new Journal(), options));
        }
        await write(world, await world.leader(groups), [text]);
        await world.until(
          "all members are registered",
          () => groups.every((it) => it.status().conf.storageIds.length > 2),
        );
      };
      await found([1, 2, 3], "first");
      await found([4, 5, 6], "second");
      for (const host of [1, 2, 3, 4, 5, 6]) await world.crash(host);
      // Host 1 has member 1 of the first cluster. Hosts 5 and 6 have members 2
      // and 3 of the second cluster.
      const hosts = [1, 5, 6];
      const members = hosts.map((host, at) => ({
        id: at + 1,
        address: newAddress(host),
      }));
      const groups: TestGroup[] = [];
      for (const [at, host] of hosts.entries()) {
        const options = { host: MOVED, group: { id: at + 1, members } };
        groups.push(await startAt(world, host, newAddress(host), options));
      }
      const [unknownPeer, ...rest] = groups;
      const leader = await world.leader(rest);
      await write(world, leader, ["third"]);
      await world.advance(5_000);
      assertEquals(await world.value(leader.read(null)), ["second", "third"]);
      assertEquals(unknownPeer?.status().leader, null);
      const stale = { consistency: "stale" } as const;
      assertEquals(await unknownPeer?.read(null, stale), ["first"]);
    }));
});

describe("a member that has moved", () => {
  /**
   * Changes the address of member 1 in the configuration and restarts member 1
   * at the new address. Member 1 then leads.
   */
  async function move(
    world: World,
    members: readonly TestGroup[],
  ): Promise<TestGroup> {
    const leader = await world.leader(members);
    const update = toMembers([1], newAddress);
    await world.value(leader.changeMembership({ update }));
    await world.until(
      "all members know the new address",
      () => members.every((it) => addressesIn(it)[0] === newAddress(1)),
    );
    await world.crash(1);
    const one = await startAt(world, 1, newAddress(1), { host: MOVED });
    const rest = members.filter(({ id }) => id !== 1);
    const next = await world.leader([one, ...rest]);
    if (next !== one) await world.value(next.transferLeadership(1));
    await write(world, one, ["b"]);
    return one;
  }

  it("can lead a member that was down and knows only the old address", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      await world.crash(3);
      await move(world, members.slice(0, 2));
      const late = await startAt(world, 3, addressOf(3));
      assertEquals(addressesIn(late)[0], addressOf(1));
      await world.value(late.ready);
      assertEquals(late.status().leader, 1);
      assertEquals(addressesIn(late)[0], newAddress(1));
    }));

  it("gets the vote of a member that knows only the old address", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      await world.crash(3);
      await move(world, members.slice(0, 2));
      await world.crash(1);
      await world.crash(2);
      // Member 3 is behind, so it cannot lead and must vote for member 1.
      const late = await startAt(world, 3, addressOf(3));
      const one = await startAt(world, 1, newAddress(1), { host: MOVED });
      assertEquals(addressesIn(late)[0], addressOf(1));
      await write(world, await world.leader([one, late]), ["c"]);
      assertEquals(one.status().role, "leader");
      assertEquals(addressesIn(late)[0], newAddress(1));
    }));

  it("gets the vote of a member that has not applied the new address yet", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      const leader = await world.leader(members);
      if (leader.id !== 1) await world.value(leader.transferLeadership(1));
      const [one, two] = members;
      assert(one !== undefined && two !== undefined);
      await write(world, one, ["b"]);
      const { lastIndex } = one.status();
      await world.until(
        "member 2 has applied all",
        () => two.status().appliedIndex === lastIndex,
      );
      // Members 2 and 3 get the change, but do not learn that it is committed.
      world.network.drop = ({ from, envelopes }) =>
        from === addressOf(1) &&
        envelopes.some(({ message }) =>
          "commitIndex" in message && message.commitIndex > lastIndex
        );
      const update = toMembers([3], newAddress);
      await world.value(one.changeMembership({ update }));
      // Without member 3, member 2 cannot become leader while member 1 stops.
      await world.crash(3);
      await world.crash(1);
      world.network.drop = () => false;
      assertEquals(addressesIn(two)[2], addressOf(3));
      assertEquals(two.status().lastIndex, lastIndex + 1);
      const three = await startAt(world, 3, newAddress(3), { host: MOVED });
      await write(world, await world.leader([two, three]), ["c"]);
      assertEquals(addressesIn(two)[2], newAddress(3));
    }));

  it("learns of a newer term from a member that knows only the old address (H04)", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      await world.crash(3);
      const one = await move(world, members.slice(0, 2));
      const { term } = one.status();
      const vote = {
        type: "requestVote",
        from: 2,
        to: 3,
        term: term + 5,
        lastLogIndex: 0,
        lastLogTerm: 0,
        transfer: true,
      } as const;
      // Drop the leader's messages until member 3 has learned of the new term.
      world.network.drop = ({ from }) => from === newAddress(1);
      const late = await startAt(world, 3, addressOf(3));
      world.network.inject(addressOf(2), addressOf(3), [
        { group: 1, message: vote },
      ]);
      await world.settle();
      assertEquals(late.status().term, term + 5);
      world.network.drop = () => false;
      const answers: string[] = [];
      world.network.onSend = ({ from, to, envelopes }) => {
        if (from !== addressOf(3)) return;
        for (const { message: { type } } of envelopes) {
          answers.push(`${type} to ${to}`);
        }
      };
      const heartbeat = {
        type: "heartbeat",
        from: 1,
        to: 3,
        term,
        commitIndex: 0,
        round: 0,
        sentAt: 0,
      } as const;
      world.network.inject(newAddress(1), addressOf(3), [
        { group: 1, message: heartbeat },
      ]);
      await world.settle();
      assertEquals(answers[0], `appendEntriesResponse to ${newAddress(1)}`);
    }));

  it("can lead a new member that at first knows only the old address", () =>
    withWorld(4, async (world) => {
      const one = await move(world, await bootstrap(world));
      const group = { join: true, members: [] };
      const joined = await world.member(4, new Journal(), group);
      const add = toMembers([4], addressOf);
      await world.value(one.changeMembership({ add }));
      await world.until("the new member is ready", () => joined.status().ready);
      assertEquals(addressesIn(joined)[0], newAddress(1));
    }));

  it("keeps its new address in the configuration while it still leads from its old address", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      const leader = await world.leader(members);
      const { id } = leader;
      const update = toMembers([id], newAddress);
      await world.value(leader.changeMembership({ update }));
      await write(world, leader, ["b"]);
      assertEquals(leader.status().role, "leader");
      await world.value(leader.transferLeadership(id % 3 + 1));
      await world.advance(1_000);
      for (const member of members.filter((it) => it !== leader)) {
        assertEquals(addressesIn(member)[id - 1], newAddress(id));
      }
    }));

  it("is reached at its new address, even if it was the leader at its old address", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      const one = await world.leader(members);
      const { id } = one;
      const update = toMembers([id], newAddress);
      await world.value(one.changeMembership({ update }));
      await write(world, one, ["b"]);
      await world.value(one.transferLeadership(id % 3 + 1));
      await world.crash(id);
      const rest = members.filter((member) => member !== one);
      await write(world, await world.leader(rest), ["c"]);
      for (const { id: other } of rest) {
        world.network.peerState(world.place(other).address, addressOf(id), {
          type: "unreachable",
          reason: "refused",
          refused: true,
        });
      }
      // Drop the moved member's vote requests, so that the leader has to make
      // first contact, as it would if that member's configuration omitted the
      // leader.
      world.network.drop = ({ from, envelopes }) =>
        from === newAddress(id) &&
        envelopes.some(({ message }) => message.type === "requestPreVote");
      const moved = { host: MOVED };
      const again = await startAt(world, id, newAddress(id), moved);
      await world.value(again.ready);
    }));

  it("is not confused with a copy of its directory at the old address (H58)", () =>
    withWorld(3, async (world) => {
      const members = await bootstrap(world);
      const one = await move(world, members);
      const { lastIndex, term } = one.status();
      const place = world.place(2);
      place.events.length = 0;
      const { ignoredCount } = place.host.status();
      // These messages come from a process at the old address. It uses a copy
      // of member 1's directory, which has the same data directory id.
      const vote = {
        type: "requestVote",
        from: 1,
        to: 2,
        term: term + 9,
        lastLogIndex: lastIndex - 1,
        lastLogTerm: term,
        transfer: true,
      } as const;
      const heartbeat = {
        type: "heartbeat",
        from: 1,
        to: 2,
        term: term - 1,
        commitIndex: 1,
        round: 0,
        sentAt: 0,
      } as const;
      const inject = async (address: string, message: Message) => {
        const sent = [{ group: 1, message }];
        world.network.inject(address, place.address, sent);
        await world.settle();
      };
      await inject(addressOf(1), vote);
      await inject(addressOf(1), heartbeat);
      assertEquals(
        place.events.map((it) => it.type === "ignored" && it.reason),
        ["wrongAddress"],
      );
      assertEquals(place.host.status().ignoredCount, ignoredCount + 2);
      assertEquals(members[1]?.status().term, term);
      assertEquals(members[1]?.status().members[0]?.address, newAddress(1));
      // The copy may have a longer log and win member 2's vote, which the moved
      // member must then not get in the same term.
      const votes: string[] = [];
      const up = { ...vote, lastLogIndex: lastIndex + 1 };
      world.network.onSend = ({ to, envelopes }) => {
        for (const { message } of envelopes) {
          if (message.type === "requestVoteResponse") votes.push(to);
        }
      };
      await inject(addressOf(1), up);
      await inject(newAddress(1), up);
      assertEquals(votes, [addressOf(1)]);
    }));
});

describe("a new member at the address of a removed one", () => {
  const joining = { join: true, members: [] };

  /** Replaces member 1 by member 9 at the same address. Member 9 then leads. */
  async function replaceFirst(
    world: World,
    members: readonly TestGroup[],
  ): Promise<TestGroup> {
    const first = await world.leader(members);
    if (first.id === 1) await world.value(first.transferLeadership(2));
    const leader = await world.leader(members.slice(1));
    await world.value(leader.changeMembership({ remove: [1] }));
    const nine = await world.replaceDisk(1, { ...joining, id: 9 });
    const add = [{ id: 9, address: addressOf(1) }];
    await world.value(leader.changeMembership({ add }));
    await world.value(leader.transferLeadership(9));
    await write(world, nine, ["b"]);
    return nine;
  }

  it("never connects to itself, not even after a restart", () =>
    withWorld(3, async (world) => {
      const nine = await replaceFirst(world, await bootstrap(world));
      await world.value(nine.stop());
      const again = await world.member(1, new Journal(), { id: 9 });
      await world.value(again.ready);
      const toItself = world.network.sent.filter(({ from, to }) => from === to);
      assertEquals(toItself, []);
    }));

  it("can lead a member that was down during the replacement", () =>
    withWorld(4, async (world) => {
      const members = await bootstrap(world, [1, 2, 3, 4]);
      await world.crash(4);
      await replaceFirst(world, members.slice(0, 3));
      const late = await startAt(world, 4, addressOf(4));
      await world.value(late.ready);
      assertEquals(late.status().leader, 9);
    }));

  it("can add a member whose first configuration still lists the removed one", () =>
    withWorld(4, async (world) => {
      const nine = await replaceFirst(world, await bootstrap(world));
      const joined = await world.member(4, new Journal(), joining);
      const add = toMembers([4], addressOf);
      await world.value(nine.changeMembership({ add }));
      await world.until("the new member is ready", () => joined.status().ready);
    }));
});
