/** Tests the creation and deletion of named groups. */
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { describe, it } from "node:test";
import { type CommittedCommand, RaftError } from "@balsa/raft";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import { once } from "../../../src/catalog/list/changes.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import { reservedKey } from "../../../src/machines/kv/key_order.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  addressOf,
  has,
  put,
  untilMembers,
  withHosts,
} from "../../support/catalog/hosts.ts";

describe("a catalog", () => {
  it("runs a new group on all hosts, and gives a reused name an empty group", () =>
    withHosts(3, async (hosts) => {
      const signals: AbortSignal[] = [];
      const all = await hosts.startAll(() => ({
        onStart: ({ signal }) => signals.push(signal),
      }));
      const [{ catalog }] = all;
      const orders = await catalog.create("orders");
      await put(orders, "a");
      assertEquals(catalog.list(), [{ name: "orders", group: orders.group }]);
      for (const { catalog } of all) {
        assertEquals(await has(await catalog.open("orders"), "a"), true);
      }
      assertEquals(await catalog.delete("orders"), true);
      assertEquals(await catalog.delete("orders"), false);
      assertEquals(await catalog.open("orders"), undefined);
      await until(() => all.every(({ host }) => host.groups().length === 1));
      assertEquals(signals.map(({ aborted }) => aborted), [true, true, true]);
      assertEquals(await has(await catalog.create("orders"), "a"), false);
    }));

  it("is not woken by writes to the application's keys", () =>
    withHosts(1, async (hosts) => {
      const machine = new KvMachine();
      const [{ catalog }] = await hosts.startAll(() => ({ machine }));
      const changed = machine.changed.bind(machine);
      let wakeUps = 0;
      machine.changed = (...args) =>
        changed(...args).then(() => void wakeUps++);
      await catalog.create("before");
      await sleep(100);
      wakeUps = 0;
      for (let n = 0; n < 50; n++) await put(catalog.member, `key-${n}`);
      assert(wakeUps < 5, `${wakeUps} wake-ups`);
      assert(await catalog.create("after"));
    }));

  it("lets all its groups quiesce, unless their options turn that off", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll(() => ({
        groupOptions: (name) => ({
          tuning: name === "awake"
            ? { quiesceTicks: 0 }
            : { electionTicks: 110 },
        }),
      }));
      const awake = await catalog.create("awake");
      const idle = [catalog.member, await catalog.create("idle")];
      await until(() => idle.every((member) => member.status().quiesced));
      assertEquals(awake.status().quiesced, false);
    }));

  it("refuses an existing name unless ifMissing is set", () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll();
      const groups = await Promise.all(
        all.map(({ catalog }) => catalog.create("a", { ifMissing: true })),
      );
      assertEquals(new Set(groups.map(({ group }) => group)).size, 1);
      const { code, outcome } = await assertRejects(
        () => all[0].catalog.create("a"),
        RaftError,
        'Cannot create group "a": it already exists',
      );
      assertEquals([code, outcome], ["groupExists", "notAppended"]);
    }));

  it("applies a client's retry only once", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const key = (number: number) => ({ idempotencyKey: `key ${number}` });
      const first = await catalog.create("a", key(1));
      assertEquals(await catalog.create("a", key(1)), first);
      await catalog.delete("a", key(2));
      const second = await catalog.create("a");
      assertEquals(await catalog.delete("a", key(2)), true);
      assertEquals(catalog.get("a"), second);
      await assertRejects(() => catalog.create("a", key(1)), Error, "deleted");
    }));

  it("gives the retry of a refused call the same refusal, even after a restart", () =>
    withHosts(1, async (hosts) => {
      const { catalog: before, host } = await hosts.start(1);
      const early = { idempotencyKey: "early" };
      const twice = { idempotencyKey: "twice".repeat(1_000) };
      assertEquals(await before.delete("a", early), false);
      await before.create("a");
      await assertRejects(() => before.create("a", twice), Error, "exists");
      await host.stop();
      const { catalog } = await hosts.start(1);
      await catalog.ready;
      assertEquals(await catalog.delete("a", early), false);
      assertEquals(await catalog.delete("a"), true);
      await assertRejects(() => catalog.create("a", twice), Error, "exists");
      assertEquals(catalog.list(), []);
    }));

  it("keeps a late retry away from a later group of the same name", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const missed = { force: true, idempotencyKey: "missed" };
      const joined = { force: true, idempotencyKey: "joined" };
      const found = { ifMissing: true, idempotencyKey: "found" };
      assertEquals(await catalog.delete("a", missed), false);
      await catalog.create("a");
      await catalog.create("a", found);
      const deletions = [catalog.delete("a"), catalog.delete("a", joined)];
      assertEquals(await Promise.all(deletions), [true, true]);
      assertEquals(await catalog.delete("a", joined), true);

      await catalog.create("a");
      await assertRejects(() => catalog.create("a", found), Error, "deleted");
      const retries = [catalog.delete("a"), catalog.delete("a", missed)];
      assertEquals(await Promise.all(retries), [true, false]);
    }));

  it("remembers a key for a day at any hour, and drops its receipt later", () => {
    const HOUR_MS = 3_600_000;
    const machine = new KvMachine();
    const entries = new Entries(machine);
    let index = 0;
    const isNew = (key: string, hour: number) => {
      const keyed = { key, call: "create a", now: hour * HOUR_MS };
      const expired = entries.expiredReceipts(keyed.now);
      const command = once(keyed, { type: "txn", then: [] }, expired);
      const [result] = machine.apply([{ index: ++index, term: 1, command }]);
      return result?.type === "txn" && result.succeeded;
    };
    for (let hour = 100; hour < 400; hour++) {
      assertEquals(isNew(`key ${hour}`, hour), true);
      // Other hosts retry, whose clocks are behind or ahead.
      for (const skew of [-23, 0, 23]) {
        assertEquals(isNew(`key ${hour}`, hour + skew), false);
        if (hour < 124) continue;
        assertEquals(isNew(`key ${hour - 24}`, hour + skew), false);
      }
    }
    const receipts = [...machine.entries({ key: reservedKey(""), end: null })];
    assert(receipts.length >= 48 && receipts.length <= 72);
  });

  it("creates one group for concurrent calls with one key", () =>
    withHosts(3, async (hosts) => {
      const groups = await Promise.all(
        (await hosts.startAll()).map(({ catalog }) =>
          catalog.create("a", { idempotencyKey: "k" })
        ),
      );
      assertEquals(new Set(groups.map(({ group }) => group)).size, 1);
    }));

  it("refuses a key that is missing or was used for another call", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const key = { idempotencyKey: "k" };
      const missing: object = { idempotencyKey: undefined };
      await catalog.create("a", key);
      for (
        const [call, expected] of [
          [() => catalog.create("b", key), "keyReused"],
          [() => catalog.delete("a", key), "keyReused"],
          [() => catalog.create("b", missing), "invalidCommand"],
          [() => catalog.delete("a", missing), "invalidCommand"],
        ] as const
      ) {
        const { code, outcome } = await assertRejects(call, RaftError);
        assertEquals([code, outcome], [expected, "notAppended"]);
      }
      assertEquals(catalog.list().map(({ name }) => name), ["a"]);
    }));

  it("rejects invalid names and options", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      await assertRejects(() => catalog.create(""), RangeError, "name");
      await assertRejects(() => catalog.open("a".repeat(257)), RangeError);
      const wrong = { timeoutMs: 1, ifMissing: true };
      await assertRejects(() => catalog.delete("a", wrong), TypeError);
      const noFunction = JSON.parse('{"newMachine":1}');
      await assertRejects(() => hosts.start(2, noFunction), TypeError);
    }));

  it("refuses application groups in its reserved range of numbers", () =>
    withHosts(1, async (hosts) => {
      const { host } = await hosts.start(1);
      const start = (group: number) =>
        host.startGroup({
          group,
          members: [host.address],
          machine: new KvMachine(),
        });
      await start(1_000_000);
      await assertRejects(() => start(1_000_001), RangeError, "the catalog");
    }));

  it("creates a group despite a host failure, and adds that host later", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll();
      await catalog.ready;
      await until(() =>
        catalog.member.transferLeadership(1).then(() => true, () => false)
      );
      hosts.network.partition([1, 2].map(addressOf), [addressOf(3)]);
      const group = await catalog.create("a");
      assertEquals(group.status().conf.voters, [1, 2]);
      hosts.network.heal();
      await untilMembers(group, [1, 2, 3]);
    }));

  it("stops its groups when its own member stops", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const group = await catalog.create("a");
      await catalog.member.stop();
      assertEquals((await group.closed).code, "stopped");
    }));

  it("reports once that a group cannot start, and keeps trying", () =>
    withHosts(1, async (hosts) => {
      let tries = 0;
      const { catalog, problems } = await hosts.start(1, {
        newMachine() {
          if (++tries < 3) throw new Error("no memory");
          return new KvMachine();
        },
      });
      await catalog.create("a");
      assertEquals(problems, ['Cannot start group "a": no memory']);
      assertEquals(catalog.member.problems(), []);
    }));

  it("reports once that files of a deleted group cannot be removed", () =>
    withHosts(1, async (hosts) => {
      const { catalog, problems } = await hosts.start(1);
      await catalog.create("a");
      let calls = 0;
      Object.assign(hosts.disks.get(1) ?? {}, {
        destroyGroup: () => Promise.reject(new Error(`read-only ${++calls}`)),
      });
      await catalog.delete("a");
      assert(calls >= 2, "the deletion was confirmed without a retry");
      await catalog.create("a");
      assertEquals(problems, ['Cannot delete group "a": read-only 1']);
      assertEquals(catalog.member.problems().map((it) => it.message), problems);
    }));
});

/** A machine that pauses its replay when group "a" reaches `stage`. */
function heldMachine(stage: string) {
  const machine = new KvMachine();
  const entries = new Entries(machine);
  const apply = machine.apply.bind(machine);
  let [reach, release] = [() => {}, () => {}];
  const reached = new Promise<void>((resolve) => reach = resolve);
  const released = new Promise<void>((resolve) => release = resolve);
  const held = async (commands: readonly CommittedCommand<KvCommand>[]) => {
    const results = [];
    for (const command of commands) {
      results.push(...apply([command]));
      if (entries.all.get("a")?.stage !== stage) continue;
      reach();
      await released;
    }
    return results;
  };
  return { machine: Object.assign(machine, { apply: held }), reached, release };
}

describe("a host that restarts", () => {
  for (const stage of ["bootstrapping", "active"]) {
    it(`does not start a deleted group that log replay briefly shows as ${stage}`, () =>
      withHosts(1, async (hosts) => {
        const old = await hosts.start(1);
        await old.catalog.create("a");
        await old.catalog.delete("a");
        await put(await old.catalog.create("a"), "kept");
        const before = old.host.groups();
        await hosts.stop();
        const { machine, reached, release } = heldMachine(stage);
        const { catalog, host } = await hosts.start(1, { machine });
        try {
          await reached;
          // Give the host time to start the group by mistake.
          await sleep(200);
          assertEquals(host.groups(), before);
        } finally {
          release();
        }
        assertEquals(await has(await catalog.open("a"), "kept"), true);
      }));
  }

  it("does not hand out a deleted group whose data is still there", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      await old.catalog.create("a");
      // The host crashes before it has deleted the data.
      old.host.destroyGroup = () => Promise.resolve();
      await old.catalog.delete("a");
      await hosts.stop();
      const { machine, reached, release } = heldMachine("active");
      let hasResumed = false;
      const onStart = () => hasResumed = true;
      const { catalog, host } = await hosts.start(1, { machine, onStart });
      try {
        await reached;
        await until(() => hasResumed);
        assertEquals(catalog.get("a"), undefined);
      } finally {
        release();
      }
      await catalog.ready;
      assertEquals(host.groups(), [1]);
    }));

  it("keeps a group's data if its catalog entry is lost", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      const { group } = await old.catalog.create("a");
      // Like a repair of the log, this leaves no trace of the group.
      const { member } = old.catalog;
      const all = await member.read({ type: "list", prefix: reservedKey("") });
      for (const { key } of all.type === "list" ? all.items : []) {
        await member.propose({ type: "delete", key });
      }
      await hosts.stop();
      const { catalog, host, problems } = await hosts.start(1);
      await catalog.ready;
      assertEquals(host.groups(), [1, group]);
      assertStringIncludes(`${problems}`, `Keeping the data of group ${group}`);
    }));

  it("refuses a storage that has lost only the catalog", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      const group = await catalog.create("a");
      await Promise.all([catalog.member.stop(), group.closed]);
      await host.destroyGroup(1, { wholeGroup: true });
      await hosts.stop();
      await assertRejects(() => hosts.start(1), RaftError, "has lost group 1");
    }));

  it("does not bootstrap an active group again after losing its data", () =>
    withHosts(1, async (hosts) => {
      const old = await hosts.start(1);
      const group = await old.catalog.create("a");
      await group.stop();
      await old.host.destroyGroup(group.group, { wholeGroup: true });
      await hosts.stop();
      const { catalog } = await hosts.start(1);
      assertEquals((await catalog.open("a"))?.status().conf.voters, []);
    }));

  it("finds its groups after all hosts have moved", () =>
    withHosts(3, async (hosts) => {
      const [old] = await hosts.startAll();
      await put(await old.catalog.create("a"), "kept");
      await hosts.stop();
      const members = [1, 2, 3].map((id) => `moved-${id}:1`);
      const [{ catalog }] = await hosts.startAll((id) => ({
        members,
        host: { address: `moved-${id}:1`, recovery: { moved: true } },
      }));
      assertEquals(await has(await catalog.open("a"), "kept"), true);
    }));
});
