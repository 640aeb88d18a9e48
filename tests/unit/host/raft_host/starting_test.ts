import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertRejects,
} from "@std/assert";
import { MemoryStorage } from "@balsa/raft/testing";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { EMPTY_CONF } from "../../../../src/core/mod.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { Journal } from "../../../support/host/machines.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  addressOf,
  collectEvents,
  followerOf,
  memberAt,
  type TestOptions,
  TICK_MS,
  withGroup,
  withLoggedWorld,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";
import { freePorts } from "../../../support/ports.ts";

const PLACES = [1, 2].map(memberAt);

/**
 * Restarts a host with its member. Checks that the member becomes ready and
 * that its configuration still contains both voters.
 */
async function restartsWith(
  world: World,
  id: number,
  options: TestOptions,
): Promise<void> {
  const again = await world.restart(id, new Journal(), options);
  await world.until("the member is ready", () => again.status().ready);
  assertEquals(again.status().conf.voters, [1, 2]);
}

async function refusal(world: World, options: TestOptions): Promise<unknown> {
  return await world.error(world.member(1, new Journal(), options));
}

describe("RaftHost.startGroup() refuses", () => {
  const two = [
    memberAt(1),
    memberAt(2),
  ];
  for (
    const [what, options, message] of [
      ["a group id below 1", { group: 0 }, "group is 0"],
      ["a group id that is not an integer", { group: 1.5 }, "group is 1.5"],
      ["an id below 1 (H15)", { id: 0 }, "id is 0"],
      [
        "an id that is missing from the members",
        { id: 7 },
        "member 7 is missing from members",
      ],
      [
        "a member id below 1",
        { members: [...two, { id: -1, address: "x:1" }] },
        "id is -1",
      ],
      [
        "a member listed twice",
        { members: [...two, { id: 2, address: "x:1" }] },
        "member 2 is listed twice",
      ],
      [
        "two members at one address",
        { members: [...two, { id: 3, address: addressOf(2) }] },
        `share the address "${addressOf(2)}"`,
      ],
      [
        "a member without address",
        { members: [...two, { id: 3, address: "" }] },
        "address is empty",
      ],
      [
        "an ill-formed address",
        { members: [...two, { id: 3, address: "\ud800:1" }] },
        "expected well-formed text",
      ],
      ["an empty list of members", { members: [] }, "member 1 is missing from"],
      [
        "commands that are too large for the transport",
        { limits: { maxEntryBytes: 17 << 20 } },
        "16777216 bytes",
      ],
      [
        "appends that are too large for the transport",
        { tuning: { maxAppendBytes: 17 << 20 } },
        "maxAppendBytes is 17825792",
      ],
      [
        "appends that can have more entries than a message",
        { tuning: { maxAppendBytes: 9 << 20 } },
        "maxAppendBytes is 9437184",
      ],
      ["a timeout of 0", { limits: { timeoutMs: 0 } }, "timeoutMs is 0"],
      [
        "a limit of 0 proposals",
        { limits: { maxPendingCount: 0 } },
        "maxPendingCount is 0",
      ],
      [
        "contradicting limits of the core",
        { tuning: { heartbeatTicks: 10, electionTicks: 10 } },
        "heartbeatTicks is 10",
      ],
    ] satisfies [string, TestOptions, string][]
  ) {
    it(what, () =>
      withWorld(2, async (world) => {
        const error = await refusal(world, options);
        assertInstanceOf(error, RangeError);
        assert(error.message.includes(message), error.message);
        // The refused call started nothing, so the group can still be started.
        const member = await world.member(1);
        assertEquals(member.status().stopped, null);
      }));
  }

  it("data of another member, with the error code identityMismatch (H80)", () =>
    withWorld(2, async (world) => {
      await world.member(1);
      await world.restartHost(1);
      const error = await refusal(world, { id: 2 });
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "identityMismatch");
    }));

  it("a new member that `members` lists elsewhere, until the list is corrected", () =>
    withWorld(1, async (world) => {
      const error = await refusal(world, {
        members: [{ id: 1, address: "elsewhere:1" }],
      });
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "identityMismatch");
      assertMentions(
        error.message,
        "`members`",
        "elsewhere:1",
        "`address`",
        addressOf(1),
      );
      await world.restartHost(1);
      await world.leader([await world.member(1)]);
    }));

  it("a host that is stopping, with the error code stopped", () =>
    withWorld(1, async (world) => {
      const stopping = world.place(1).host.stop();
      const error = await refusal(world, {});
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "stopped");
      await world.value(stopping);
    }));

  it("a log without its snapshot, with the error code corrupt", () =>
    withWorld(1, async (world) => {
      const { disk, host } = world.place(1);
      await world.value(host.stop());
      const storage = disk.storage();
      await storage.open({ deployment: "tests" });
      const conf = { ...EMPTY_CONF, voters: [1] };
      const create = { id: 1, snapshot: { index: 5, term: 1, conf } };
      await storage.write([{ group: 1, create, entries: [] }]);
      await storage.close();
      await world.restartHost(1);
      const error = await refusal(world, {});
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "corrupt");
    }));
});

describe("RaftHost.startGroup()", () => {
  it("creates a group with the given members, in any order", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1, new Journal(), {
        members: [3, 1, 2].map(memberAt),
      });
      const { conf } = member.status();
      assertEquals(conf.voters, [1, 2, 3]);
      assertEquals(conf.addresses.map(({ id }) => id), [1, 2, 3]);
      const [first] = world.place(1).disk.writes;
      assertEquals(first?.sync, true);
      assertEquals(first?.batch[0]?.create?.snapshot.conf, conf);
    }));

  it("ignores changes that the caller makes to its options after the call", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      const member = memberAt(1);
      const machines = [1, 2, 3].map(() => new Journal());
      const options = { id: 1, members: [member] };
      const starting = machines.map((machine, at) =>
        host.startGroup(Object.assign(options, { group: at + 1, machine }))
      );
      member.id = 9;
      for (const group of await world.value(Promise.all(starting))) {
        await world.value(group.propose(`group ${group.group}`));
      }
      const lines = machines.map(({ lines }) => lines);
      assertEquals(lines, [["group 1"], ["group 2"], ["group 3"]]);
    }));

  it("keeps the stored configuration, even if the `members` option of a later start differs", () =>
    withWorld(3, async (world) => {
      const { conf } = (await world.ledGroup()).leader.status();
      const after = await world.restart(1, new Journal(), {
        members: [memberAt(1)],
      });
      assertEquals(after.status().conf, conf);
    }));

  for (
    const [what, options] of [
      ["the options of its first start", { members: PLACES }],
      ["neither `members` nor `join`", { members: undefined }],
      ["`members` without itself", { members: [{ id: 9, address: "gone:1" }] }],
      ["`join` and `members`", { join: true, members: PLACES }],
    ] satisfies [string, TestOptions][]
  ) {
    it(`restarts an initial member with ${what}`, () =>
      withWorld(2, async (world) => {
        const { leader: first } = await world.ledGroup({ members: PLACES });
        await restartsWith(world, 1, options);
        assertEquals(first?.status().conf.voters, [1, 2]);
      }));

    it(`restarts a member that has joined, with ${what}`, () =>
      withWorld(2, async (world) => {
        const members = [memberAt(1)];
        const initial = await world.member(1, new Journal(), { members });
        await world.leader([initial]);
        const join = { join: true, members: undefined };
        const joined = await world.member(2, new Journal(), join);
        const add = [memberAt(2)];
        await world.value(initial.changeMembership({ add }));
        await world.value(joined.ready);
        await restartsWith(world, 2, options);
      }));
  }

  it("uses the stored address if `address` is wrong or missing, and warns if it is wrong", () =>
    withLoggedWorld(1, async (world, logger) => {
      await world.ledGroup();
      const place = world.place(1);
      for (const address of ["former:1", undefined]) {
        await world.value(place.host.stop());
        place.host = await world.startHost(address, place.disk, []);
        assertEquals(place.host.address, addressOf(1));
        await world.member(1);
      }
      assertEquals(
        logger.lines.filter((it) => /"former:1"/.test(it)).length,
        1,
      );
    }));

  it("passes only the core's options to the core", () =>
    // A sole voter would not wait for its election timeout.
    withWorld(2, async (world) => {
      world.clock.random = () => 0;
      const [member] = await world.group({ tuning: { electionTicks: 100 } });
      await world.advance(99 * 50);
      assertEquals(member?.status().term, 0);
      await world.advance(4 * 50);
      assertEquals(member?.status().term, 1);
    }));
});

describe("RaftHost.start()", () => {
  it("ignores changes that the caller makes to its options after the call", () =>
    withWorld(0, async (world) => {
      const options = {
        deployment: "tests",
        address: addressOf(1),
        storage: new MemoryDisk().storage(),
        transport: world.network.transport(),
        clock: world.clock,
      };
      const starting = RaftHost.start(options);
      options.address = addressOf(2);
      const host = await world.value(starting);
      assertEquals(host.address, addressOf(1));
      await world.value(host.stop());
    }));
});

describe("RaftHost.start() with an empty storage refuses", () => {
  it("a missing address", () =>
    withWorld(0, async (world) => {
      const error = await world.error(
        world.startHost(undefined, new MemoryDisk(), []),
      );
      assertInstanceOf(error, RangeError);
    }));

  it("the option `moved`, because a host that has moved must still have its groups", () =>
    withWorld(0, async (world) => {
      const moved = { recovery: { moved: true } };
      const error = await world.error(
        world.startHost(addressOf(1), new MemoryDisk(), [], moved),
      );
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "identityMismatch");
    }));
});

describe("RaftHost.start() refuses", () => {
  for (
    const [what, options, kind] of [
      ["an empty deployment", { deployment: "" }, RangeError],
      ["an empty address", { address: "" }, RangeError],
      ["a name that is too long", { deployment: "x".repeat(300) }, RangeError],
      ["an ill-formed deployment", { deployment: "\ud800" }, RangeError],
      ["a byte order mark in an address", { address: "a\ufeff:1" }, RangeError],
      ["an empty client address", { clientAddress: "" }, RangeError],
      ["a tick of 0 ms", { tuning: { tickMs: 0 } }, RangeError],
      [
        "a tick that is not an integer",
        { tuning: { tickMs: 0.5 } },
        RangeError,
      ],
    ] as const
  ) {
    it(what, async () => {
      const disk = new MemoryDisk();
      const starting = RaftHost.start({
        log: false,
        deployment: "tests",
        address: "a:1",
        storage: disk.storage(),
        transport: new FakeNetwork().transport(),
        clock: new ManualClock(),
        ...options,
      });
      const error = await starting.then(() => null, (reason) => reason);
      assertInstanceOf(error, kind);
      assertEquals(disk.writes, []);
    });
  }
});

describe("RaftGroup.status()", () => {
  it("returns address, client address, progress and last contact of every member", () =>
    withGroup(3, async ({ world, leader }) => {
      world.network.peerState(
        addressOf(leader.id),
        addressOf(leader.id % 3 + 1),
        { type: "connected", clientAddress: "web:80", storageId: null },
      );
      await world.value(leader.propose("a"));
      await world.advance(200);
      const status = leader.status();
      assertEquals(status.ready, true);
      // A quorum has responded to heartbeats that are at most one tick old.
      assert(status.staleMs !== null && status.staleMs <= TICK_MS);
      assertEquals(status.members.map(({ id }) => id), [1, 2, 3]);
      for (const member of status.members) {
        assertEquals(member.address, addressOf(member.id));
        assertEquals(member.role, "voter");
        assertEquals(member.matchIndex, 2);
        assertEquals(member.state, "replicate");
        assert(member.lastContactMs !== null && member.lastContactMs <= 50);
      }
      const clients = new Map(
        status.members.map(({ id, clientAddress }) => [id, clientAddress]),
      );
      assertEquals(
        clients.get(leader.id),
        `client-of-${addressOf(leader.id)}`,
      );
      assertEquals(clients.get(leader.id % 3 + 1), "web:80");
    }));

  it("returns the maximum age of a follower's state", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      assertEquals(members[0]?.status().staleMs, null);
      const leader = await world.leader(members);
      const follower = followerOf(members, leader);
      await world.value(leader.propose("a"));
      await world.advance(1_000);
      const fresh = follower.status();
      assert(fresh.staleMs !== null && fresh.staleMs <= 3 * TICK_MS);
      assertEquals(fresh.members.map(({ matchIndex }) => matchIndex), [
        null,
        null,
        null,
      ]);
      world.network.isolate(addressOf(follower.id));
      await world.advance(5_000);
      const stale = follower.status();
      assert(stale.staleMs !== null && stale.staleMs >= 5_000);
      assertEquals(stale.ready, false);
    }));

  for (const quiesceTicks of [0, 20]) {
    it(`says that a learner without a leader is not ready, with quiesceTicks ${quiesceTicks}`, () =>
      withWorld(3, async (world) => {
        const { follower: learner, leader } = await world.ledGroup({
          tuning: { quiesceTicks },
        });
        const { id } = learner;
        await world.value(leader.changeMembership({ demote: [id] }));
        await world.advance(10_000);
        assertEquals(learner.status().quiesced, quiesceTicks > 0);
        assertEquals(learner.status().ready, true);
        const { events, ended, stop } = collectEvents(learner);
        world.network.isolate(addressOf(id));
        learner.propose("a").catch(() => {});
        await world.advance(10_000);
        const { leader: known, ready } = learner.status();
        assertEquals([known, ready], [null, false]);
        assertEquals(learner.explain().serving, false);
        world.network.heal();
        await world.until("the learner is ready", () => learner.status().ready);
        await world.settle();
        stop();
        await ended;
        const leaders = events.flatMap((event) =>
          event.type === "leader" ? [event.leader] : []
        );
        assertEquals(leaders, [leader.id, null, leader.id]);
      }));
  }

  it("returns an object that never changes", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const before = member.status();
      const copy = structuredClone(before);
      await world.leader([member]);
      await world.value(member.propose("a"));
      assertEquals(before, copy);
    }));
});

describe("an address that the transport cannot reach", () => {
  const deployment = "orders";
  const start = (address: string) => {
    const storage = new MemoryStorage();
    const transport = new TcpTransport();
    return RaftHost.start({ deployment, address, storage, transport });
  };

  it("is refused by RaftHost.start() before the storage is opened", async () => {
    for (const address of ["0.0.0.0:9000", "127.0.0.1", "127.0.0.1:99999"]) {
      await assertRejects(() => start(address), RangeError, address);
    }
  });

  it("is refused by startGroup() and changeMembership() without any change", async () => {
    const address = `127.0.0.1:${(await freePorts(1))[0]}`;
    const host = await start(address);
    try {
      const group = await host.startGroup({
        group: 1,
        id: 1,
        members: [{ id: 1, address }],
        machine: new Journal(),
      });
      await group.propose("a");
      for (const wrong of ["nohost", "http://a:9000", "a:99999", "[::]:9000"]) {
        const place = { id: 2, address: wrong };
        for (const change of [{ add: [place] }, { update: [place] }]) {
          const changing = () => group.changeMembership(change);
          await assertRejects(changing, RangeError, `"${wrong}"`);
        }
        const members = [{ id: 1, address }, place];
        const machine = new Journal();
        const other = { group: 2, id: 1, members, machine };
        await assertRejects(
          () => host.startGroup(other),
          RangeError,
          `"${wrong}"`,
        );
      }
      assertEquals(group.status().members.length, 1);
    } finally {
      await host.stop();
    }
  });
});
