/** Tests hosts that start with the same options, and without ids. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { isRaftError, messageOf } from "../../../../src/contracts/errors.ts";
import { isForMember } from "../../../../src/contracts/envelopes.ts";
import type { Message } from "../../../../src/core/message.ts";
import {
  decideToJoin,
  type FoundMember,
} from "../../../../src/host/startup/discovery/decision.ts";
import { JOIN } from "../../../../src/host/startup/discovery/protocol.ts";
import { GUARDED_BOOTSTRAP } from "../../../../src/host/initial_members.ts";
import { Journal } from "../../../support/host/machines.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import {
  addressOf,
  lines,
  memberAt,
  type PromiseState,
  type TestGroup,
  type TestOptions,
  TICK_MS,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

type Start = () => PromiseState<TestGroup>;

/** Long enough for many rounds of probes. */
const WHILE_MS = 10_000;
const DNS = { dns: "service:1", expect: 3 };

function toAddresses(...hosts: readonly number[]): string[] {
  return hosts.map(addressOf);
}

/** Starts the group on a host, which by default lists itself and hosts 1 to 3. */
function start(world: World, host: number, options: TestOptions = {}): Start {
  world.network.sendsStorageIds = true;
  return watch(
    world.place(host).host.startGroup({
      group: 1,
      members: toAddresses(...new Set([1, 2, 3, host])),
      machine: new Journal(),
      ...options,
    }),
  );
}

async function started(world: World, ...starts: readonly Start[]) {
  const members: TestGroup[] = [];
  for (const one of starts) members.push(await world.value(one));
  return members;
}

/** Bootstraps a group on hosts 1 to 3, and writes "a". */
async function cluster(world: World, options: TestOptions = {}) {
  const starts = [1, 2, 3].map((host) => start(world, host, options));
  const members = await started(world, ...starts);
  const leader = await world.leader(members);
  await write(world, leader, ["a"]);
  await world.advance(1_000);
  return { leader, members };
}

async function wipe(world: World, host: number): Promise<void> {
  await world.crash(host);
  const place = world.place(host);
  place.host = await world.startHost(place.address, new MemoryDisk(), []);
}

async function assertVoters(world: World, member: TestGroup, ids: number[]) {
  await world.until(`the voters are ${ids}`, () => {
    const { voters, votersOutgoing } = member.status().conf;
    return `${voters}` === `${ids}` && votersOutgoing.length === 0;
  });
}

async function assertWaits(world: World, host: number, ...parts: string[]) {
  await world.advance(WHILE_MS);
  const [waiting] = world.place(host).host.status().waiting;
  assert(waiting !== undefined, `host ${host} does not wait`);
  for (const part of parts) assertStringIncludes(waiting.reason, part);
}

/** Drops the Raft messages that match `isLost`. */
function lose(world: World, isLost: (message: Message) => boolean): void {
  world.network.drop = ({ envelopes }) =>
    envelopes.some((one) => isForMember(one) && isLost(one.message));
}

async function assertGivesUp(world: World, member: TestGroup, why: string) {
  const { code, message } = await world.value(member.closed);
  assertEquals(code, "stranded");
  assertStringIncludes(message, why);
}

function hasEntries(member: TestGroup): boolean {
  return member.status().lastIndex > 0;
}

function readLines(world: World, member: TestGroup): Promise<string[]> {
  return world.value(member.read(null));
}

/** The options with which host 1 would bootstrap a group by itself. */
const ALONE: Readonly<Record<string, TestOptions>> = {
  "a list": { members: toAddresses(1) },
  "an id": { id: 1, members: toAddresses(1) },
  "a list with ids": { members: [memberAt(1)] },
  "a DNS name": { members: { ...DNS, expect: 1 } },
};

for (const [name, options] of Object.entries(ALONE)) {
  describe(`A host that counts only itself in ${name} (H146)`, () => {
    async function bootstrap(world: World): Promise<TestGroup> {
      world.network.names.set(DNS.dns, toAddresses(1));
      const first = await world.value(start(world, 1, options));
      await write(world, first, ["a"]);
      return first;
    }

    it("adds no member until it has restarted with `join`", () =>
      withWorld(3, async (world) => {
        const first = await bootstrap(world);
        const joining = [start(world, 2), start(world, 3)];
        await assertWaits(world, 2, "counts only itself", "`join`");
        const add = [{ ...memberAt(9), role: "learner" } as const];
        for (
          const call of [
            () => first.admit({ address: addressOf(9) }),
            () => first.changeMembership({ add }),
          ]
        ) assert(isRaftError(await world.error(call()), "invalidChange"));
        assertEquals(first.status().members.length, 1);
        await world.restartHost(1);
        const again = await world.value(
          start(world, 1, { ...options, join: true }),
        );
        await started(world, ...joining);
        await assertVoters(world, again, [1, 2, 3]);
        assertEquals(await readLines(world, again), ["a"]);
      }));

    it("starts again while it is alone, but not once the group has grown", () =>
      withWorld(3, async (world) => {
        await bootstrap(world);
        await world.restartHost(1);
        await world.value(start(world, 1, options));
        await world.restartHost(1);
        const first = await world.value(start(world, 1));
        await started(world, start(world, 2), start(world, 3));
        await assertVoters(world, first, [1, 2, 3]);
        await world.restartHost(1);
        const error = await world.error(start(world, 1, options));
        assert(error instanceof RangeError);
        assertStringIncludes(error.message, "counts only itself");
        const again = await world.value(start(world, 1));
        assertEquals(await readLines(world, again), ["a"]);
      }));
  });
}

describe("Hosts without data and without ids", () => {
  it("do not join if they expect only themselves behind a DNS name (H146)", () =>
    withWorld(4, async (world) => {
      await cluster(world);
      world.network.names.set(DNS.dns, toAddresses(1, 2, 3, 4));
      start(world, 4, { members: { ...DNS, expect: 1 } });
      await assertWaits(world, 4, "counts only itself");
    }));

  it("bootstrap again once an empty host replaces a first leader that replicated nothing", () =>
    withWorld(3, async (world) => {
      lose(world, ({ type }) => type === "appendEntries");
      const starts = [1, 2, 3].map((host) => start(world, host));
      const members = await started(world, ...starts);
      await world.until("a member leads", () => members.some(hasEntries));
      const lost = members.findIndex(hasEntries);
      await wipe(world, lost + 1);
      world.network.heal();
      members[lost] = await world.value(start(world, lost + 1));
      await write(world, await world.leader(members), ["a"]);
    }));

  it("bootstrap once all are up, whatever the order of their lists", () =>
    withWorld(3, async (world) => {
      const early = [
        start(world, 3, { members: toAddresses(3, 1, 2) }),
        start(world, 1),
      ];
      await assertWaits(world, 1, `"${addressOf(2)}" does not run the group`);
      assert(world.place(1).events.some(({ type }) => type === "waiting"));
      const members = await started(world, ...early, start(world, 2));
      assertEquals(members.map(({ id }) => id), [3, 1, 2]);
      await world.leader(members);
      assertEquals(world.place(1).host.status().waiting, []);
    }));

  it("wait while their lists differ", () =>
    withWorld(3, async (world) => {
      start(world, 1, { members: toAddresses(1, 2) });
      start(world, 2);
      start(world, 3);
      await assertWaits(world, 1, "has different `members`", addressOf(3));
      await assertWaits(world, 3, `"${addressOf(1)}" has different`);
    }));

  it("adopt the member ids of a host that sets `id`", () =>
    withWorld(3, async (world) => {
      const starts = [
        start(world, 1),
        start(world, 2),
        start(world, 3, { id: 1, members: toAddresses(3, 2, 1) }),
      ];
      const members = await started(world, ...starts);
      assertEquals(members.map(({ id }) => id), [3, 2, 1]);
      await world.leader(members);
    }));

  it("take their ids from `members` if it lists them", () =>
    withWorld(1, async (world) => {
      const members = [{ id: 7, address: addressOf(1) }];
      assertEquals((await world.value(start(world, 1, { members }))).id, 7);
    }));

  it("never bootstrap with `join`", () =>
    withWorld(1, async (world) => {
      start(world, 1, { members: toAddresses(1), join: true });
      await assertWaits(world, 1, "no host in `members` has a group");
    }));

  it("require `join` if they are not listed in `members`", () =>
    withWorld(2, async (world) => {
      const members = toAddresses(1);
      await world.leader([await world.value(start(world, 1, { members }))]);
      await world.restartHost(1);
      await world.value(start(world, 1, { members, join: true }));
      const error = await world.error(start(world, 2, { members }));
      assertStringIncludes(
        messageOf(error),
        "does not include this host's address",
      );
      const joined = start(world, 2, { members, join: true });
      assertEquals((await world.value(joined)).id, 2);
    }));

  it("grow a group from 1 to 3 to 5 voters", () =>
    withWorld(5, async (world) => {
      const alone = start(world, 1, { members: toAddresses(1) });
      await write(world, await world.value(alone), ["a"]);
      const joining = [start(world, 2), start(world, 3)];
      await assertWaits(world, 2, "counts only itself");
      await world.restartHost(1);
      const first = await world.value(start(world, 1));
      await started(world, ...joining);
      await assertVoters(world, first, [1, 2, 3]);
      const members = toAddresses(1, 2, 3, 4, 5);
      const added = await started(
        world,
        start(world, 4, { members }),
        start(world, 5, { members }),
      );
      await assertVoters(world, first, [1, 2, 3, 4, 5]);
      for (const member of added) {
        assertEquals(await readLines(world, member), ["a"]);
      }
    }));

  it("find a leader that is not listed in `members`", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      const members = toAddresses(leader.id % 3 + 1, 4);
      assertEquals((await world.value(start(world, 4, { members }))).id, 4);
    }));

  it("keep the same id when responses are lost", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      let lost = 0;
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) =>
          message.type === "host" &&
          new TextDecoder().decode(message.data).startsWith('{"id"')
        ) && lost++ < 2;
      const starting = start(world, 4);
      await world.until("two responses are lost", () => lost === 2);
      assertEquals((await world.value(starting)).id, 4);
      assertEquals([lost, leader.status().conf.removed], [3, []]);
    }));

  it("bootstrap again if the only entry of the first leader is lost", () =>
    withWorld(3, async (world) => {
      lose(world, ({ type }) => type === "appendEntries");
      const all = [1, 2, 3];
      const first = await started(world, ...all.map((it) => start(world, it)));
      await world.until("a member leads", () => first.some(hasEntries));
      const leader = first.findIndex(hasEntries) + 1;
      const follower = leader % 3 + 1;
      await wipe(world, follower);
      world.network.isolate(addressOf(follower % 3 + 1));
      const waiting = start(world, follower);
      await assertWaits(world, follower, "needs a quorum");
      await wipe(world, leader);
      world.network.heal();
      lose(world, () => false);
      const again = await started(world, waiting, start(world, leader));
      await world.until("they have entries", () => again.every(hasEntries));
    }));

  it("stop waiting when the signal aborts or the host stops", () =>
    withWorld(2, async (world) => {
      const controller = new AbortController();
      const aborted = start(world, 1, { signal: controller.signal });
      const stopped = start(world, 2);
      await assertWaits(world, 1);
      controller.abort("enough");
      assertEquals(await world.error(aborted), "enough");
      assertEquals(world.place(1).host.groups(), []);
      await world.value(world.place(2).host.stop());
      assert(isRaftError(await world.error(stopped), "stopped"));
    }));

  it("need `members`", () =>
    withWorld(1, async (world) => {
      const error = await world.error(start(world, 1, { members: undefined }));
      assertStringIncludes(messageOf(error), "`members` is missing");
    }));
});

describe("A host without an id", () => {
  it("restarts with its stored id, without contacting other hosts", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      await world.restartHost(2);
      world.network.isolate(addressOf(2));
      assertEquals((await world.value(start(world, 2))).id, 2);
    }));

  it("needs the ids in `members` if all hosts have moved", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      const moved = [1, 2, 3].map((id) => ({ id, address: `new-${id}:1` }));
      for (const { address, id } of moved) {
        await world.crash(id);
        const place = world.place(id);
        const options = { recovery: { moved: true } };
        place.host = await world.startHost(address, place.disk, [], options);
      }
      const members = moved.map(({ address }) => address);
      const error = await world.error(start(world, 1, { members }));
      assertStringIncludes(messageOf(error), `2 at "${addressOf(2)}"`);
      const starts = moved.map(({ id }) =>
        start(world, id, { members: moved })
      );
      await world.leader(await started(world, ...starts));
    }));

  it("replaces its former member after losing its disk", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      await wipe(world, 2);
      const member = await world.value(start(world, 2));
      await assertVoters(world, member, [1, 3, 4]);
      assertEquals(await readLines(world, member), ["a"]);
      assertEquals(member.status().conf.removedAddresses, undefined);
    }));

  it("stays unready after a disk loss until another voter can safely stop", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      for (const host of [1, 2, 3, 1]) {
        await wipe(world, host);
        const member = await world.value(start(world, host));
        await world.until("it is ready", () => member.status().ready);
        const { voters, votersOutgoing } = member.status().conf;
        assertEquals([voters.length, votersOutgoing], [3, []]);
      }
    }));

  it("does not join a second time under another name", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      const old = leader.id % 3 + 1;
      await world.crash(old);
      world.network.names.set(addressOf(old), toAddresses(4));
      const renamed = start(world, 4);
      await assertWaits(world, 4, `of member ${old} leads to this host`);
      assertEquals(leader.status().members.length, 3);
      await world.value(leader.changeMembership({ remove: [old] }));
      assertEquals((await world.value(renamed)).id, 4);
    }));

  it("gets a new id for a new disk, although the leader has not heard from the old one", () =>
    withWorld(4, async (world) => {
      await cluster(world);
      lose(world, ({ from }) => from === 4);
      assertEquals((await world.value(start(world, 4))).id, 4);
      await wipe(world, 4);
      assertEquals((await world.value(start(world, 4))).id, 5);
    }));

  it("gets a new id if it has lost only the data of the group", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      await world.restartHost(2);
      await world.value(world.place(2).host.destroyGroup(1));
      assertEquals((await world.value(start(world, 2))).id, 4);
    }));

  it("does not inherit the id of a staging member that has acknowledged entries", () =>
    withWorld(4, async (world) => {
      const tuning = { maxAppendBytes: 0 };
      const { leader } = await cluster(world, { tuning });
      await write(world, leader, lines("b", 200));
      await world.value(start(world, 4, { id: 4, join: true, members: [] }));
      // Without storage ids, the leader registers no disk.
      world.network.sendsStorageIds = false;
      lose(
        world,
        (it) => it.to === 4 && "prevLogIndex" in it && it.prevLogIndex === 3,
      );
      await world.value(leader.admit({ address: addressOf(4) }));
      await world.until(
        "member 4 has acknowledged entries",
        () => (leader.status().members[3]?.matchIndex ?? 0) > 0,
      );
      await wipe(world, 4);
      assertEquals((await world.value(start(world, 4))).id, 5);
    }));

  it("does not inherit the id of a voter whose disk is not registered", () =>
    withWorld(3, async (world) => {
      // Without storage ids, the leader registers no disk.
      const starts = [1, 2, 3].map((id) => start(world, id, { id }));
      world.network.sendsStorageIds = false;
      // Member 3 votes, but neither campaigns nor acknowledges an entry.
      lose(
        world,
        ({ from, type }) => from === 3 && !type.endsWith("VoteResponse"),
      );
      const members = await started(world, ...starts);
      await write(world, await world.leader(members.slice(0, 2)), ["a"]);
      await wipe(world, 3);
      assertEquals((await world.value(start(world, 3))).id, 4);
    }));

  it("does not replace a member that responds", () =>
    withWorld(3, async (world) => {
      const { leader } = await cluster(world);
      const { version } = leader.status().conf;
      const response = world.place(leader.id % 3 + 1).host.request(
        addressOf(leader.id),
        JOIN,
        { group: 1, storageId: "another", version },
      );
      const text = JSON.stringify(await world.value(response));
      assertStringIncludes(text, "has just responded");
    }));

  it("does not replace a member that is slow to wake", () =>
    withWorld(3, async (world) => {
      const { leader } = await cluster(world, { tuning: { quiesceTicks: 20 } });
      await world.advance(5_000);
      const slow = leader.id % 3 + 1;
      const wakesAt = world.clock.now() + 2 * TICK_MS;
      lose(world, ({ to }) => to === slow && world.clock.now() < wakesAt);
      const response = world.place(slow).host.request(
        addressOf(leader.id),
        JOIN,
        {
          group: 1,
          storageId: "another",
          version: leader.status().conf.version,
        },
      );
      const text = JSON.stringify(await world.value(response));
      assertStringIncludes(text, "has just responded");
    }));

  it("gets no id from a leader that has no quorum", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      lose(world, ({ to }) => to === 4);
      await world.value(start(world, 4));
      await world.restartHost(4);
      lose(world, () => true);
      start(world, 4);
      await assertWaits(world, 4, "needs a quorum");
      assertEquals(leader.status().conf.staging, [4]);
    }));

  it("requests its id from the leader with the highest term", () => {
    const leaderInTerm = (term: number): FoundMember => ({
      address: addressOf(term),
      clusterId: 1,
      term,
      version: 0,
      hasCommitted: true,
      isLeader: true,
      members: [],
      removed: [],
      type: "member",
    });
    assertEquals(decideToJoin([1, 3, 2].map(leaderInTerm)), {
      type: "join",
      leader: leaderInTerm(3),
    });
  });

  it("stops if it was removed before its first entry, and then waits to be admitted", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      lose(world, ({ to }) => to === 4);
      const member = await world.value(start(world, 4));
      await world.value(leader.changeMembership({ remove: [4] }));
      await assertGivesUp(world, member, "removed it");
      start(world, 4);
      await assertWaits(world, 4, "was removed from the group");
    }));

  it("inherits its former member's role, even in a group with a witness", () =>
    withWorld(4, async (world) => {
      const first = await world.value(
        start(world, 1, { members: toAddresses(1), ...GUARDED_BOOTSTRAP }),
      );
      await world.leader([first]);
      const roles = [[2, "voter"], [3, "witness"], [4, "learner"]] as const;
      for (const [id, role] of roles) {
        await world.value(
          start(world, id, { id, join: true, members: undefined }),
        );
        await world.value(
          first.changeMembership({ add: [{ ...memberAt(id), role }] }),
        );
      }
      for (const [host, role] of roles) {
        await world.advance(1_000);
        await wipe(world, host);
        const { id } = await world.value(start(world, host));
        assertEquals(id, host + 3);
        await world.until(
          `member ${id} is a ${role}`,
          () =>
            first.status().members.some((it) =>
              it.id === id && it.role === role
            ),
        );
      }
      await assertVoters(world, first, [1, 5, 6]);
    }));

  it("waits for a quorum after it has lost its disk, and says so", () =>
    withWorld(3, async (world) => {
      await cluster(world);
      await wipe(world, 2);
      await wipe(world, 3);
      start(world, 2);
      start(world, 3);
      await assertWaits(world, 2, "needs a quorum", "is not the leader");
    }));

  it("does not bootstrap after it has seen a group", () =>
    withWorld(2, async (world) => {
      const members = toAddresses(1, 2);
      await world.leader(
        await started(
          world,
          start(world, 1, { members }),
          start(world, 2, { members }),
        ),
      );
      await wipe(world, 2);
      start(world, 2, { members });
      await assertWaits(world, 2, "needs a quorum");
      await wipe(world, 1);
      start(world, 1, { members });
      await assertWaits(world, 1, "is not ready to bootstrap");
    }));

  it("is not replaced by a delayed copy of its own request", () =>
    withWorld(4, async (world) => {
      const { leader } = await cluster(world);
      await world.value(start(world, 4));
      await assertVoters(world, leader, [1, 2, 3, 4]);
      world.network.isolate(addressOf(4));
      await world.advance(2_000);
      const requests = world.network.sent.filter(({ envelopes, from }) =>
        from === addressOf(4) && envelopes[0]?.message.type === "host"
      );
      world.network.heal();
      for (const { envelopes, from, to } of requests) {
        world.network.inject(from, to, envelopes);
      }
      world.network.drop = (frame) =>
        frame.to === addressOf(4) || frame.envelopes[0]?.message.from === 4;
      await world.advance(2_000);
      assertEquals(leader.status().conf.removed, []);
    }));

  it("stays out after its removal, even with an empty disk, until it is admitted", () =>
    withWorld(3, async (world) => {
      const { leader } = await cluster(world);
      const host = leader.id % 3 + 1;
      await world.value(leader.changeMembership({ remove: [host] }));
      await world.restartHost(host);
      const old = await world.value(start(world, host));
      assertEquals((await world.value(old.closed)).code, "removed");
      await wipe(world, host);
      const returning = start(world, host);
      await assertWaits(world, host, "was removed from the group");
      const { id } = await world.value(
        leader.admit({ address: addressOf(host) }),
      );
      assertEquals((await world.value(returning)).id, id);
    }));

  it("does not choose between two clusters", () =>
    withWorld(3, async (world) => {
      for (const host of [1, 2]) {
        const alone = start(world, host, { members: toAddresses(host) });
        await world.leader([await world.value(alone)]);
      }
      start(world, 3);
      await assertWaits(world, 3, "belong to different clusters");
    }));
});

describe("Hosts behind a DNS name", () => {
  it("bootstrap only when exactly the expected number responds", () =>
    withWorld(4, async (world) => {
      const starts = [1, 2, 3].map((host) =>
        start(world, host, { members: DNS })
      );
      await assertWaits(world, 1, "no such name");
      world.network.names.set(DNS.dns, toAddresses(1, 2));
      world.network.leftOut = "10.0.0.3:1: wrongSecret";
      await assertWaits(world, 1, "exactly 3 hosts", "found 2", "wrongSecret");
      world.network.names.set(DNS.dns, toAddresses(1, 2, 3, 4));
      await assertWaits(world, 1, "needs exactly 3 hosts", "found 4");
      world.network.names.set(DNS.dns, toAddresses(3, 2, 1));
      await world.leader(await started(world, ...starts));
    }));

  it("discard their initial members if DNS changes before they vote", () =>
    withWorld(4, async (world) => {
      const startOn = (...hosts: number[]) =>
        started(
          world,
          ...hosts.map((it) => start(world, it, { members: DNS })),
        );
      world.network.names.set(DNS.dns, toAddresses(1, 2, 3));
      // Only member 1 gets to vote, for itself.
      lose(
        world,
        ({ from, type }) =>
          type === "requestVote" || type === "requestPreVote" && from !== 1,
      );
      const [voter, second, third] = await startOn(1, 2, 3);
      assert(voter && second && third);
      await world.until("member 1 votes", () => voter.status().term > 0);
      world.network.names.set(DNS.dns, toAddresses(1, 2, 4));
      await assertGivesUp(world, second, "have changed");
      await world.advance(WHILE_MS);
      assertEquals(voter.status().stopped, null);

      world.network.names.set(DNS.dns, toAddresses(2, 3, 4));
      await assertGivesUp(world, third, "have changed");
      lose(world, () => false);
      await world.leader(await startOn(2, 3, 4));
      await assertGivesUp(world, voter, "with other initial members");
      assertEquals((await startOn(1)).map(({ id }) => id), [4]);
    }));

  it("join a running group regardless of the expected count", () =>
    withWorld(4, async (world) => {
      world.network.names.set(DNS.dns, toAddresses(1, 2, 3));
      const { leader } = await cluster(world, { members: DNS });
      world.network.names.set(DNS.dns, toAddresses(2, 4));
      await world.value(start(world, 4, { members: DNS }));
      await assertVoters(world, leader, [1, 2, 3, 4]);
    }));

  it("cannot have the option `id`", () =>
    withWorld(1, async (world) => {
      const error = await world.error(start(world, 1, { id: 1, members: DNS }));
      assertStringIncludes(messageOf(error), "`id` cannot be combined");
    }));
});
