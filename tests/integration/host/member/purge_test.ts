/** Tests that old rows and the history of watches do not outlast a purge. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { formatCursor } from "../../../../src/codec/cursor.ts";
import type { AnyGroup } from "../../../../src/host/raft_group.ts";
import { KvMachine } from "../../../../src/machines/kv/machine.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { MemoryNetwork, MemoryStorage } from "../../../../src/testing/mod.ts";
import { FeedReader } from "../../../support/host/feeds.ts";
import { Journal } from "../../../support/host/machines.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { withWorld } from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";
import { newMigratedInbox } from "../../../support/rpc/inbox.ts";
import { type LiveWorld, test } from "../../../support/rpc/live_world.ts";
import { sleep } from "../../../support/waiting.ts";

const SECRET = "a secret";

async function fill({ leader }: LiveWorld, thousands: number): Promise<void> {
  const tenants = Array.from({ length: 1_000 }, (_, at) => `${at}`);
  for (let id = 0; id < thousands; id++) {
    await leader.commands.put([tenants, id, SECRET]);
  }
}

async function deploy(
  { members, restart }: LiveWorld,
  migrate: (text: string) => string,
  options: object = {},
): Promise<void> {
  for (const member of members) await member.stop();
  for (const at of members.keys()) {
    await restart(at, { machine: newMigratedInbox(migrate), ...options });
  }
}

async function hasSecret(member: AnyGroup): Promise<boolean> {
  const backup = await member.backup({ consistency: "stale" });
  const chunks: Uint8Array[] = [];
  for await (const chunk of backup.chunks()) chunks.push(chunk.slice());
  return Buffer.concat(chunks).includes(SECRET);
}

describe("A purge during a migration", () => {
  test("waits until the last row is rewritten", async (world) => {
    await fill(world, 10);
    assert(await hasSecret(world.leader));
    await deploy(world, () => "");
    const found = world.members.map(async (member) => {
      await member.purge({ timeoutMs: 60_000 });
      return await hasSecret(member);
    });
    assertEquals(await Promise.all(found), [false, false, false]);
  });

  test("names a full store, and succeeds once there is room", async (world) => {
    await fill(world, 2);
    const grow = () => "x".repeat(100);
    // Earlier growth would make the members refuse the release.
    const growLater = () =>
      world.members.some((it) => it.status().versions?.stored === 2)
        ? grow()
        : "";
    await deploy(world, growLater, { limits: { maxStateBytes: 10_000 } });
    for (const member of world.members) {
      await assertRejects(() => member.purge(), RaftError, "store is full");
    }
    await deploy(world, grow);
    await present(world.members[0]).purge();
    assert(!await hasSecret(present(world.members[0])));
  }, { tuning: { quiesceTicks: 20 } });

  test("names the error of the migration", async (world) => {
    await fill(world, 2);
    const isUpgraded = () =>
      world.members.every((it) => it.status().versions?.stored === 2);
    const leader = () =>
      world.members.find((it) => it.status().role === "leader");
    // An earlier failure would make the members refuse the release.
    await deploy(world, () => {
      if (leader()?.status().versions?.stored !== 2) return "";
      throw new Error("a bad row");
    });
    await sleep(10_000);
    assert(isUpgraded());
    await assertRejects(
      () => present(leader()).purge(),
      RaftError,
      "a bad row",
    );
  });

  test("names an incomplete rollout, and ends with its signal or its member", async (world) => {
    await fill(world, 1);
    const at = world.follower.id - 1;
    await world.restart(at, { machine: newMigratedInbox(() => "") });
    const member = present(world.members[at]);
    await assertRejects(() => member.purge(), RaftError, "has not begun");
    const ending = new AbortController();
    const ends = [ending.signal, undefined].map((signal) =>
      member.purge({ signal }).catch((error) => error.code ?? error)
    );
    await sleep(1_000);
    ending.abort("aborted");
    await member.stop();
    assertEquals(await Promise.all(ends), ["aborted", "stopped"]);
  });
});

describe("A purge in two steps", () => {
  for (const kind of ["an old", "a used"]) {
    it(`relies on a recent preparation, but not on ${kind} one`, () =>
      withWorld(1, async (world) => {
        const tuning = { quiesceTicks: 20 };
        const { leader } = await world.ledGroup({ tuning });
        const finish = () => world.value(leader.purge({ step: "finish" }));
        await world.value(leader.purge({ step: "prepare" }));
        const { index } = await world.value(leader.propose("a"));
        await world.advance(3_000_000);
        await (kind === "a used" ? finish() : world.advance(600_000));
        assert(leader.status().snapshotIndex < index);
        await finish();
        assert(leader.status().snapshotIndex > index);
      }));
  }

  test("does not rely on a preparation before one that has failed", async ({ leader }) => {
    await leader.purge({ step: "prepare" });
    const index = leader.status().snapshotIndex;
    const signal = AbortSignal.abort(new Error("aborted"));
    await assertRejects(() => leader.purge({ step: "prepare", signal }));
    await leader.purge({ step: "finish" });
    assert(leader.status().snapshotIndex > index);
  });
});

describe("After a purge", () => {
  test("no member serves an earlier event, to a new or a stalled watch", async ({ client, leader, members }) => {
    const after = formatCursor(null, 0);
    const stalled = leader.watch()[Symbol.asyncIterator]();
    await leader.commands.put([["a"], 0, "first"]);
    await stalled.next();
    await leader.commands.put([["a"], 0, SECRET]);
    await Promise.all(members.map((it) => it.purge()));
    const readers = [
      ...[...members, client()].map((it) => it.watch({ after })),
      { [Symbol.asyncIterator]: () => stalled },
    ].map((feed) => new FeedReader(feed));
    await sleep(5_000);
    for (const { events, state } of readers) {
      assertEquals([events, state], [[], "compacted"]);
    }
  });

  test("a watch that was briefly busy goes on, and later events remain", async ({ leader }) => {
    const busy = leader.watch()[Symbol.asyncIterator]();
    await leader.commands.put([["a"], 0, "first"]);
    await busy.next();
    await leader.commands.put([["a"], 0, "before"]);
    const purged = leader.purge();
    await sleep(300);
    await leader.commands.put([["a"], 0, "after"]);
    const reader = new FeedReader({ [Symbol.asyncIterator]: () => busy });
    await purged;
    const late = new FeedReader(
      leader.watch({ after: reader.items[0]?.cursor }),
    );
    await sleep(500);
    assertEquals(
      [reader.events, late.events],
      [["before", "after"], ["after"]],
    );
  });

  it("a KvMachine keeps no changes for a stalled watch, but a busy one goes on", () =>
    withVirtualTime(async () => {
      const machine = new KvMachine();
      await using member = await startCustomMember({
        id: 1,
        members: ["a:1"],
        machine,
        storage: new MemoryStorage(),
        transport: new MemoryNetwork().transport(),
        log: false,
      });
      const put = () =>
        member.propose({ type: "put", key: "k", value: Uint8Array.of(1) });
      const watch = (after: number) =>
        machine.watch({ after })[Symbol.asyncIterator]();
      const [busy, stalled] = [watch(0), watch(0)];
      await put();
      await Promise.all([busy.next(), stalled.next()]);
      await put();
      const purged = Promise.all([
        member.purge(),
        put(),
        sleep(100).then(put).then(() => member.purge()),
      ]);
      await sleep(300);
      assertEquals(Object((await busy.next()).value).revision, 2);
      await purged;
      for (const it of [watch(1), stalled]) {
        assertEquals((await it.next()).value, { compacted: 4 });
      }
    }));
});

it("rejects a purge whose member fails in the turn that applies its entry", () =>
  withWorld(1, async (world) => {
    let isBroken = false;
    const machine = Object.assign(new Journal(), {
      dueCommands: () => void assert(!isBroken),
    });
    const member = await world.member(1, machine);
    await world.value(member.propose("a"));
    isBroken = true;
    assert(await world.error(member.purge()) instanceof RaftError);
    assertEquals(member.status().stopped?.code, "machineFailed");
  }));
