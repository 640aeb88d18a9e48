import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { RaftGroup } from "../../../../src/host/raft_group.ts";
import {
  KV_LIMITS,
  type KvAnswer,
  type KvCommand,
  KvMachine,
  type KvQuery,
  type KvResult,
} from "../../../../src/machines/kv/mod.ts";
import { withWorld, type World } from "../../../support/host/world.ts";
import { utf8 } from "../../../support/rsm/support.ts";

/** How late a lease may end while the group has a leader. */
const MOST_LATE_MS = 2_000;
const EMPTY = new Uint8Array();

/** A member with its machine. */
class Store {
  readonly world: World;
  readonly id: number;
  readonly group: RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;
  readonly machine: KvMachine;

  constructor(
    world: World,
    { group, id, machine }: Pick<Store, "group" | "id" | "machine">,
  ) {
    this.world = world;
    this.id = id;
    this.group = group;
    this.machine = machine;
  }

  async run(command: KvCommand): Promise<KvResult> {
    const { result } = await this.world.value(this.group.propose(command));
    return result;
  }

  /** Grants a lease and attaches a key with the same name as the lease's id. */
  async grant(ttlMs: number): Promise<number> {
    const granted = await this.run({ type: "grant", ttlMs });
    assert(granted.type === "lease");
    const lease = Number(granted.lease);
    const value = utf8("value");
    await this.run({ type: "put", key: `${lease}`, value, lease });
    return lease;
  }

  /** Takes a lock, or waits for it. Returns the lease. */
  async lock(owner: string): Promise<number> {
    const command = { type: "lock", name: "l", owner, wait: true } as const;
    const result = await this.run({ ...command, ttlMs: 30_000 });
    assert(result.type === "lock");
    return result.lease;
  }

  hasLease(lease: number): boolean {
    const answer = this.machine.query({ type: "leases", lease });
    return answer.type === "leases" && answer.leases.length === 1;
  }

  /** Runs the clock until a lease has ended. Returns the time. */
  async ended(lease: number): Promise<number> {
    while (this.hasLease(lease)) await this.world.advance(10);
    return this.world.clock.now();
  }
}

async function startMember(
  world: World,
  id: number,
  options: { readonly maxPendingCount?: number } = {},
): Promise<Store> {
  const machine = new KvMachine();
  const starting = world.place(id).host.startGroup({
    group: 1,
    id,
    members: world.places.map(({ address }, at) => ({ id: at + 1, address })),
    machine,
    limits: options,
  });
  await world.settle();
  return new Store(world, { id, group: await starting, machine });
}

/** Starts a member on every host. Returns the leader first. */
async function start(
  world: World,
  options?: { readonly maxPendingCount?: number },
): Promise<[Store, ...Store[]]> {
  const stores: Store[] = [];
  for (const [position] of world.places.entries()) {
    stores.push(await startMember(world, position + 1, options));
  }
  return await leaderFirst(world, stores);
}

async function leaderFirst(
  world: World,
  stores: readonly Store[],
): Promise<[Store, ...Store[]]> {
  const find = () =>
    stores.find(({ group }) =>
      group.status().role === "leader" && group.status().ready
    );
  await world.until("one member leads", () => find() !== undefined);
  const leader = find();
  assert(leader !== undefined);
  return [leader, ...stores.filter((store) => store !== leader)];
}

function assertInTime(passedMs: number, ttlMs: number): void {
  assert(passedMs >= ttlMs, `the lease ended after ${passedMs} ms`);
  assert(passedMs <= ttlMs + MOST_LATE_MS, `it ended after ${passedMs} ms`);
}

describe("A lease", () => {
  it("expires after its TTL, and deletes all its keys at one revision", () =>
    withWorld(3, async (world) => {
      const [leader, follower] = await start(world);
      for (const ttlMs of [1_000, 1_234, 10_000]) {
        const lease = await leader.grant(ttlMs);
        const value = utf8("value");
        await leader.run({ type: "put", key: "other", value, lease });
        const { revision } = leader.machine;
        const renewed = await leader.run({ type: "renew", lease });
        assertEquals(renewed, { type: "lease", lease, ttlMs });
        const renewedAt = world.clock.now();
        assertInTime(await leader.ended(lease) - renewedAt, ttlMs);
        await follower?.ended(lease);
        const changes = follower?.machine.changesAfter(revision) ?? [];
        assertEquals(
          [...changes],
          [{
            revision: revision + 1,
            changes: [
              { type: "delete", key: `${lease}` },
              { type: "delete", key: "other" },
            ],
          }],
        );
      }
    }));

  it("lasts as long as it is renewed in time", () =>
    withWorld(3, async (world) => {
      const [leader, follower] = await start(world);
      assert(follower !== undefined);
      const lease = await leader.grant(1_000);
      for (let count = 0; count < 20; count++) {
        await world.advance(950);
        const { type } = await follower.run({ type: "renew", lease });
        assertEquals(type, "lease");
      }
    }));

  it("has its TTL reset by a new leader", () =>
    withWorld(3, async (world) => {
      const [former, ...others] = await start(world);
      const lease = await former.grant(5_000);
      await world.advance(4_500);
      world.network.isolate(world.place(former.id).address);
      const [leader] = await leaderFirst(world, others);
      const electedAt = world.clock.now();
      // `leaderFirst` looks for the leader every 25 ms.
      const passedMs = await leader.ended(lease) - electedAt + 25;
      assertInTime(passedMs, 5_000);
    }));

  it("has its TTL reset when all members restart", () =>
    withWorld(3, async (world) => {
      const stores = await start(world);
      const lease = await stores[0].grant(5_000);
      await world.advance(4_500);
      await world.value(
        Promise.all(world.places.map(({ host }) => host.stop())),
      );
      await world.advance(60_000);
      for (const place of world.places) {
        place.host = await world.startHost(place.address, place.disk, []);
      }
      const [leader] = await start(world);
      const electedAt = world.clock.now();
      const passedMs = await leader.ended(lease) - electedAt + 25;
      assertInTime(passedMs, 5_000);
    }));

  it("survives if the renewal arrived while the leader was suspended", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      const lease = await leader.grant(5_000);
      await world.advance(4_000);
      world.clock.skip(60_000);
      // The timers fire before the process reads its sockets.
      await world.advance(1);
      const { type } = await leader.run({ type: "renew", lease });
      assertEquals(type, "lease");
      const renewedAt = world.clock.now();
      assertInTime(await leader.ended(lease) - renewedAt, 5_000);
    }));

  it("survives if the renewal is in the log before the lease expires, however slow the disk is", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      const lease = await leader.grant(5_000);
      await world.advance(4_900);
      const { disk } = world.place(1);
      disk.hold = true;
      const renewal = leader.group.propose({ type: "renew", lease });
      await world.advance(4_000);
      disk.release();
      const { result } = await world.value(renewal);
      assertEquals(result, { type: "lease", lease, ttlMs: 5_000 });
      const renewedAt = world.clock.now();
      assertInTime(await leader.ended(lease) - renewedAt, 5_000);
    }));

  it("survives a stall in which a quorum's disks hang and the leader refuses renewals", () =>
    withWorld(3, async (world) => {
      const [leader, ...followers] = await start(world, { maxPendingCount: 1 });
      const disks = followers.map(({ id }) => world.place(id).disk);
      const renew = () =>
        world.outcome(leader.group.propose({ type: "renew", lease }));
      const lease = await leader.grant(6_000);
      await renew();
      for (const disk of disks) disk.hold = true;
      const write = leader.group.propose(
        { type: "put", key: "a", value: utf8("a") },
        { timeoutMs: 60_000 },
      );
      for (let count = 0; count < 10; count++) {
        await world.advance(2_000);
        const renewal = await renew();
        assert(renewal.type === "rejected" && isRaftError(renewal.error));
        assertEquals(renewal.error.code, "overloaded");
      }
      await world.advance(1_900);
      for (const disk of disks) disk.release();
      await world.value(write);
      await world.advance(2_000);
      const remainingMs = leader.machine.remainingMs(lease, world.clock.now());
      assert(remainingMs !== undefined && remainingMs > 0);
      const renewal = await renew();
      assert(renewal.type === "resolved");
      assertEquals(renewal.value.result, {
        type: "lease",
        lease,
        ttlMs: 6_000,
      });
      const renewedAt = world.clock.now();
      assertInTime(await leader.ended(lease) - renewedAt, 6_000);
    }));

  it("expires even if a quorum's disks take over a second per write", () =>
    withWorld(3, async (world) => {
      const [leader, ...followers] = await start(world);
      const disks = followers.map(({ id }) => world.place(id).disk);
      const [abandoned, renewed] = [
        await leader.grant(6_000),
        await leader.grant(6_000),
      ];
      for (let round = 0; round < 8; round++) {
        for (const disk of disks) disk.hold = true;
        const renewal = leader.group.propose({ type: "renew", lease: renewed });
        await world.advance(1_500);
        if (round < 4) assert(leader.hasLease(abandoned));
        for (const disk of disks) disk.release();
        await world.value(renewal);
      }
      assert(!leader.hasLease(abandoned));
      assert(leader.hasLease(renewed));
    }));

  it("is also extended by a second stall after the group has recovered", () =>
    withWorld(3, async (world) => {
      const [leader, ...followers] = await start(world);
      const disks = followers.map(({ id }) => world.place(id).disk);
      const lease = await leader.grant(14_000);
      for (let round = 0; round < 2; round++) {
        for (const disk of disks) disk.hold = true;
        const write = leader.group.propose(
          { type: "put", key: "a", value: utf8("a") },
          { timeoutMs: 60_000 },
        );
        await world.advance(20_000);
        for (const disk of disks) disk.release();
        await world.value(write);
        await world.advance(6_000);
      }
      assert(leader.hasLease(lease));
    }));

  it("has an accurate remaining time, which the leader never overstates", () =>
    withWorld(3, async (world) => {
      const [leader, follower] = await start(world);
      const lease = await leader.grant(5_000);
      const now = () => world.clock.now();
      const grantedAt = now();
      for (let count = 0; count < 60; count++) {
        const passedMs = now() - grantedAt;
        const remainingMs = leader.machine.remainingMs(lease, now());
        assert(remainingMs !== undefined && remainingMs >= 0);
        assert(remainingMs <= Math.max(0, 5_000 - passedMs));
        assert(remainingMs >= 4_900 - passedMs);
        const other = follower?.machine.remainingMs(lease, now()) ?? -1;
        assert(Math.abs(other - remainingMs) < 200, `${other} ${remainingMs}`);
        await world.advance(83);
      }
      await leader.ended(lease);
      assertEquals(leader.machine.remainingMs(lease, now()), undefined);
    }));
});

describe("Many leases that expire together", () => {
  /** Returns a machine with leases of one second, each with the same keys. */
  function machineWith(leases: number, keys: number, key = ""): KvMachine {
    const machine = new KvMachine();
    for (let lease = 1; lease <= leases; lease++) {
      apply(machine, [
        { type: "grant", ttlMs: 1_000 },
        ...Array.from({ length: keys }, (_, at) => (
          {
            type: "put",
            key: `${key}${lease}/${at}`,
            value: EMPTY,
            lease,
          } as const
        )),
      ]);
    }
    for (const now of [0, 1_500]) machine.dueCommands(now, 1);
    return machine;
  }

  function apply(machine: KvMachine, commands: readonly KvCommand[]): void {
    machine.apply(commands.map((command) => ({ index: 1, term: 1, command })));
  }

  for (
    const [leases, keys, key] of [
      [30_000, 1, ""],
      [8, 4_000, ""],
      // The names of these keys do not fit into the results of a batch.
      [3, 1_100, "k".repeat(1_000)],
    ] as const
  ) {
    it(`are revoked in small, back-to-back batches: ${leases} leases with ${keys} keys`, () => {
      const machine = machineWith(leases, keys, key);
      while (machine.size > 0) {
        const { size } = machine;
        const { commands = [] } = machine.dueCommands(1_600, 1) ?? {};
        assert(commands.length <= 10, `${commands.length} log entries`);
        // The next step waits for this one, so other commands come in between.
        assertEquals(machine.dueCommands(1_600, 1)?.commands, []);
        apply(machine, commands);
        const removed = size - machine.size;
        assert(
          removed > 0 && removed <= KV_LIMITS.maxLeaseKeys,
          `${removed} keys`,
        );
      }
    });
  }

  it("exclude a lease that is renewed before its revocation is applied", () => {
    const machine = machineWith(12_000, 1);
    const renew = (lease: number) => ({ type: "renew", lease } as const);
    const { commands = [] } = machine.dueCommands(1_600, 1) ?? {};
    apply(machine, [renew(2), renew(11_000), ...commands]);
    for (let step = 0; step < 3; step++) {
      apply(machine, machine.dueCommands(1_600, 1)?.commands ?? []);
    }
    const answer = machine.query({ type: "leaseIds" });
    assertEquals(answer, { type: "leaseIds", leases: [2, 11_000] });
  });

  it("have their TTLs reset if the leader changes between two batches", () => {
    const machine = machineWith(12_000, 1);
    apply(machine, machine.dueCommands(1_600, 1)?.commands ?? []);
    assert(machine.size > 0);
    for (const now of [1_600, 2_000, 2_600]) {
      assertEquals(machine.dueCommands(now, 2)?.commands, []);
    }
  });
});

describe("A client that waits for a lock", () => {
  it("leaves the queue soon if it does not renew its lease", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      const holder = await leader.lock("holder");
      const gone = await leader.lock("gone");
      const alive = await leader.lock("alive");
      const askedAt = world.clock.now();
      while (leader.hasLease(gone)) {
        await leader.run({ type: "renew", lease: alive });
        await world.advance(100);
      }
      assertInTime(world.clock.now() - askedAt, KV_LIMITS.waitingTtlMs);
      await leader.run({ type: "revoke", lease: holder });
      assertEquals(leader.machine.tokenOf(alive), leader.machine.revision);
    }));

  it("loses the lock soon unless it renews after acquiring it", () =>
    withWorld(1, async (world) => {
      const [leader] = await start(world);
      const holder = await leader.lock("holder");
      const gone = await leader.lock("gone");
      const alive = await leader.lock("alive");
      await leader.run({ type: "revoke", lease: holder });
      const gotAt = world.clock.now();
      assertEquals(leader.machine.tokenOf(gone), leader.machine.revision);
      while (leader.hasLease(gone)) {
        await leader.run({ type: "renew", lease: alive });
        await world.advance(100);
      }
      assertInTime(world.clock.now() - gotAt, KV_LIMITS.waitingTtlMs);
      assertEquals(leader.machine.tokenOf(alive), leader.machine.revision);
      // The first renewal as the holder grants the full TTL.
      await leader.run({ type: "renew", lease: alive });
      const renewedAt = world.clock.now();
      assertInTime(await leader.ended(alive) - renewedAt, 30_000);
    }));
});
