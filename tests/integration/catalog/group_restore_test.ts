/** Restores, clones and moves of one named group. */
import { createReadStream } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  combineBackups,
  defineMachine,
  type GroupBackup,
  RaftError,
  Table,
} from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import * as z from "zod/mini";
import {
  backupChunks,
  BackupReader,
} from "../../../src/codec/backup_format.ts";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import { joinBytes } from "../../../src/util/bytes.ts";
import { noop } from "../../../src/util/tasks.ts";
import {
  addressOf,
  has,
  type Hosts,
  type KvGroup,
  put,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { startTenants } from "../../support/catalog/tenants.ts";
import { KvMachine } from "@balsa/raft/machines/kv";
import { faultyMachine } from "../../support/catalog/faulty_machines.ts";
import { present } from "../../support/present.ts";
import { sleep, until } from "../../support/waiting.ts";

const RESTORE = { replace: true, timers: "keep" } as const;

/** Its second version makes each row a tenth longer. */
function newPadded(version: number) {
  const rows = (row: string) => row.padEnd(11_000);
  return defineMachine({
    version,
    migrations: version > 1 ? { 2: { rows } } : {},
    state: { rows: new Table({ key: z.int(), row: z.string() }) },
    commands: {
      fill: {
        run({ rows }) {
          for (let n = 0; n < 30; n++) rows.set(n, "x".repeat(10_000));
        },
      },
    },
    queries: { size: ({ rows }) => rows.get(0)?.length },
  })();
}

async function toBytes(backup: GroupBackup): Promise<Uint8Array> {
  const chunks = [];
  for await (const chunk of backup.chunks()) chunks.push(chunk.slice());
  return joinBytes(chunks);
}

/** Holds back the end of the bytes until `resumed` resolves. */
async function* stream(bytes: Uint8Array, resumed?: Promise<void>) {
  yield bytes.subarray(0, -40);
  await resumed;
  yield bytes.subarray(-40);
}

async function assertCode(call: Promise<unknown>, code: string): Promise<void> {
  const error = await assertRejects(() => call, RaftError);
  assertEquals(error.code, code, error.message);
}

async function backUpWithKey(group: KvGroup, key: string): Promise<Uint8Array> {
  await put(group, key);
  return await toBytes(await group.backup());
}

/** Frees a snapshot on release, as a machine with a database cursor does. */
class ByteList {
  readonly command = z.int();
  #bytes: number[] = [];
  apply(entries: readonly { command: number }[]) {
    return entries.map(({ command }) => this.#bytes.push(command));
  }
  query(_: void) {
    return this.#bytes.length;
  }
  snapshot() {
    const bytes = [...this.#bytes];
    return {
      chunks: () => stream(Uint8Array.from(bytes)),
      release: () => void bytes.splice(0),
    };
  }
  async restore(chunks: AsyncIterable<Uint8Array>) {
    this.#bytes = [];
    for await (const chunk of chunks) this.#bytes.push(...chunk);
  }
}

const newShop = defineMachine({
  state: { reminders: 0 },
  tasks: { charge: { input: z.int() } },
  event: z.int(),
  commands: {
    order: {
      input: z.int(),
      run(_, order, ctx) {
        ctx.emit(order);
        ctx.after(0, "charge", order);
        ctx.after(3_000, "remind");
      },
    },
    remind: { run: (state) => ++state.reminders },
  },
  queries: { reminders: (state) => state.reminders },
});

/** Starts a cluster of one host, whose tasks never finish. */
async function startShop(hosts: Hosts, id: number) {
  const host = await hosts.startHost(id, { deployment: `shop-${id}` });
  const charges: { name: string; key: string; signal: AbortSignal }[] = [];
  const catalog = await startCatalog(host, {
    members: [addressOf(id)],
    newMachine: () => newShop(),
    onStart: ({ member, name }) =>
      void member.work({
        charge(_, { key, signal }) {
          charges.push({ name, key, signal });
          return new Promise((resolve) => signal.onabort = resolve);
        },
      }),
  });
  return { catalog, charges, host };
}

describe("catalog.create() with a backup", () => {
  it("does not share its idempotency key with a concurrent deletion", () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll();
      const bytes = await backUpWithKey(await all[0].catalog.create("a"), "k");
      for (const [at, { catalog }] of all.entries()) {
        for (let delayMs = 0; delayMs < 10; delayMs++) {
          const name = `${at} ${delayMs}`;
          const options = { idempotencyKey: name };
          const results = await Promise.allSettled([
            catalog.create(name, { ...options, backup: stream(bytes) }),
            sleep(delayMs).then(() => all[0].catalog.delete(name, options)),
          ]);
          assertEquals(results.map(({ status }) => status).sort(), [
            "fulfilled",
            "rejected",
          ]);
        }
      }
    }));

  for (
    const [what, options] of [
      ["voters", {}],
      ["a witness", WITH_WITNESS],
    ] as const
  ) {
    it(`replaces a group without a gap, with ${what}`, () =>
      withHosts(3, async (hosts) => {
        const all = await hosts.startAll(() => options);
        const [{ catalog }] = all;
        const old = await catalog.create("a");
        const bytes = await backUpWithKey(old, "yesterday");
        await put(old, "today");
        const restoring = catalog.create("a", {
          backup: stream(bytes),
          replace: true,
        });
        const other = present(all[1]).catalog;
        await until(() => {
          assertEquals(other.list().map(({ name }) => name), ["a"]);
          return other.list()[0]?.group !== old.group;
        }, { everyMs: 1 });
        const { group } = await restoring;
        await assertCode(put(old, "late"), "stopped");
        await until(() =>
          all.every(({ host }) => `${host.groups()}` === `1,${group}`)
        );
        assertEquals(all.flatMap(({ problems }) => problems), []);

        await hosts.stop();
        const [again] = await hosts.startAll(() => options);
        const restored = await again.catalog.open("a");
        assertEquals(await has(restored, "yesterday"), true);
        assertEquals(await has(restored, "today"), false);
        assertEquals(restored?.status().conf.voters.length, 3);
      }));
  }

  it("does not count a witness that has not joined towards the majority", () =>
    withHosts(5, async (hosts) => {
      const members = [1, 2, 3, 4, 5].map((id) =>
        id === 3
          ? { address: addressOf(id), role: "witness" as const }
          : addressOf(id)
      );
      const [{ catalog }, , ...others] = await hosts.startAll(() => ({
        members,
      }));
      const bytes = await backUpWithKey(await catalog.create("a"), "key");
      for (const { host } of others) {
        host.startGroup = () => new Promise<never>(noop);
      }
      await assertCode(
        catalog.create("b", { backup: stream(bytes), timeoutMs: 20_000 }),
        "timeout",
      );
      assertEquals(await catalog.open("b"), undefined);
    }));

  it("outlasts a start that fails once on the other hosts", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll((id) => {
        let attempts = 0;
        const newMachine = (name: string) => {
          assert(id === 1 || name === "a" || attempts++ > 0, "fails once");
          return new KvMachine();
        };
        return { newMachine };
      });
      const backup = stream(
        await backUpWithKey(await catalog.create("a"), "key"),
      );
      assertEquals(
        await has(await catalog.create("b", { backup }), "key"),
        true,
      );
    }));

  for (
    const [delayMs, members] of [
      [0, {}],
      [30, {}],
      [500, {}],
      [400, WITH_WITNESS],
    ] as const
  ) {
    it(`keeps the old group if the other hosts fail to load the backup after ${delayMs} ms`, () =>
      withHosts(3, async (hosts) => {
        let isBroken = false;
        const fail = async () => {
          await sleep(delayMs);
          throw new Error("Cannot restore");
        };
        const [{ catalog }] = await hosts.startAll((id) => ({
          ...members,
          newMachine: () =>
            faultyMachine(isBroken && id > 1 ? "restore" : undefined, fail),
        }));
        const old = await catalog.create("a");
        const backup = stream(await backUpWithKey(old, "key"));
        isBroken = true;
        await assertCode(
          catalog.create("a", { backup, replace: true }),
          "machineFailed",
        );
        await put(old, "later");
        assertEquals(await catalog.open("a"), old);
      }));
  }

  it("waits for the old group to elect a leader if the election timeout is long", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }] = await hosts.startAll(() => ({
        host: { tuning: { tickMs: 600 } },
      }));
      const old = await catalog.create("a");
      const backup = stream(await backUpWithKey(old, "key"));
      await catalog.member.transferLeadership(1);
      await old.transferLeadership(3);
      hosts.network.partition([addressOf(1), addressOf(2)], [addressOf(3)]);
      const restored = await catalog.create("a", { backup, replace: true });
      assertEquals(await has(restored, "key"), true);
    }));

  it("keeps the old group under the name until it has committed its fence", () =>
    withHosts(3, async (hosts) => {
      let stalled: number | undefined;
      const [{ catalog }] = await hosts.startAll(() => {
        const transport = hosts.network.transport();
        const send = transport.send.bind(transport);
        transport.send = (address, envelopes) =>
          send(
            address,
            envelopes.filter(({ group, message }) =>
              group !== stalled ||
              !("entries" in message && message.entries.length > 0)
            ),
          );
        return { host: { transport } };
      });
      const old = await catalog.create("a");
      const backup = stream(await backUpWithKey(old, "key"));
      stalled = old.group;
      const restoring = catalog.create("a", { backup, replace: true });
      await sleep(2_000);
      assertEquals(catalog.list(), [{ name: "a", group: old.group }]);
      stalled = undefined;
      assertEquals(await has(await restoring, "key"), true);
    }));

  it("does not show an empty member on a host that was down", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog }, , third] = await hosts.startAll();
      const bytes = await backUpWithKey(await catalog.create("a"), "key");
      await third?.host.stop();
      await catalog.create("b", { backup: stream(bytes) });
      const indexes = new Map<string, number>();
      await hosts.start(3, {
        onStart: ({ member, name }) =>
          indexes.set(name, member.status().appliedIndex),
      });
      await until(() => indexes.has("b"));
      assert(present(indexes.get("b")) > 0);
    }));

  it("serves other groups while it reads a backup that never waits", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const group = await catalog.create("a");
      const value = new Uint8Array(500_000);
      for (const key of "abcdefgh") {
        await group.propose({ type: "put", key, value });
      }
      const bytes = await toBytes(await group.backup());
      async function* backup() {
        yield bytes.subarray(0, value.length);
        let isServed = false;
        put(group, "key").then(() => isServed = true, noop);
        yield bytes.subarray(value.length);
        assert(isServed);
      }
      await catalog.create("b", { backup: backup() });
    }));

  it("does not ask for a task worker while the group is hidden", () =>
    withHosts(2, async (hosts) => {
      const warnings: string[] = [];
      const warn = (line: string) => void warnings.push(line);
      const log = { info: noop, warn, error: warn };
      const started = await Promise.all(
        hosts.ids.map((id) => hosts.startHost(id, { log })),
      );
      const [first] = await Promise.all(
        started.map((host) =>
          startCatalog(host, {
            members: hosts.ids.map(addressOf),
            newMachine: () => newShop(),
            onStart: ({ member }) => void member.work({ charge: noop }),
          })
        ),
      );
      const catalog = present(first);
      const backup = await (await catalog.create("a")).backup();
      // This keeps the draft from a majority.
      present(started[1]).startGroup = () => new Promise<never>(noop);
      await assertCode(
        catalog.create("b", { backup, timers: "keep", timeoutMs: 15_000 }),
        "timeout",
      );
      assertEquals(warnings.filter((it) => it.includes("noTaskWorker")), []);
    }));

  it("finds a group in a cluster's backup", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const [a, b] = [await catalog.create("a"), await catalog.create("b")];
      await put(b, "of b");
      const backUp = async (...groups: KvGroup[]) =>
        combineBackups(
          await Promise.all(
            [catalog.member, ...groups].map((it) => it.backup()),
          ),
        );
      const clone = await catalog.create("c", {
        backup: await backUp(a, b),
        from: "b",
        idempotencyKey: "clone",
      });
      const retry = { backup: await backUp(a, b), idempotencyKey: "clone" };
      await assertCode(
        catalog.create("c", { ...retry, from: "a" }),
        "keyReused",
      );
      assertEquals(await has(clone, "of b"), true);
      for (const backup of [await backUp(a), await backUp()]) {
        await assertRejects(
          () => catalog.create("b", { backup, replace: true }),
          RangeError,
        );
      }
      assertEquals(await has(b, "of b"), true);
    }));

  it("never repeats a revision, a term or a history under one name", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      let group = await catalog.create("a");
      const backups = [await backUpWithKey(group, "key")];
      const measure = async () => {
        const { result } = await group.propose({
          type: "put",
          key: "key",
          value: Uint8Array.of(),
        });
        assert(result.type === "put");
        return { ...group.status(), revision: result.revision };
      };
      for (const [round, at] of [0, 0, 2, 0, 1, 5, 0, 0].entries()) {
        const before = await measure();
        const replace = round % 2 === 0;
        if (!replace) await catalog.delete("a");
        const backup = stream(present(backups[at]));
        group = await catalog.create("a", { backup, replace });
        const after = await measure();
        assert(after.revision > before.revision + 1e6, `round ${round}`);
        assert(
          after.term > before.term && after.historyId !== before.historyId,
        );
        backups.push(await backUpWithKey(group, "key"));
      }
    }));

  it("leaves the old group intact if it refuses the backup", () =>
    withHosts(1, async (hosts) => {
      const groupOptions = { limits: { maxStateBytes: 1e6 } };
      const { catalog, servers, tenants } = await startTenants(hosts, 2, {
        groupOptions,
      });
      const [old, large] = [present(tenants[0]), present(tenants[1])];
      await old.commands.save({ key: 1, bytes: 50 });
      await large.commands.save({ key: 1, bytes: 400_000 });
      groupOptions.limits.maxStateBytes = 100_000;
      const refuse = (
        backup: GroupBackup | AsyncIterable<Uint8Array>,
        code: string,
        from?: string,
      ) =>
        assertCode(
          catalog.create("tenant-0", { backup, from, ...RESTORE }),
          code,
        );
      const asTenant = async (group: { backup(): Promise<GroupBackup> }) => {
        const reader = await BackupReader.open((await group.backup()).chunks());
        const manifest = { ...reader.manifest, name: "tenant-0" };
        return backupChunks(manifest, reader.chunks());
      };
      await refuse(await large.backup(), "storeFull", "tenant-1");
      await refuse(await asTenant(catalog.member), "unsupportedFormat");

      const bytes = await toBytes(await old.backup());
      for (let at = 12; at < bytes.length; at += 23) {
        await refuse(stream(bytes.with(at, ~present(bytes[at]))), "corrupt");
        await refuse(stream(bytes.subarray(0, at)), "corrupt");
      }

      const other = await hosts.startHost(2);
      for (
        const [version, code] of [
          [1, "machineFailed"],
          [2, "unsupportedFormat"],
        ] as const
      ) {
        const machine = defineMachine({
          version,
          state: { users: new Table({ key: z.int(), row: z.int() }) },
          commands: { add: { run: ({ users }) => void users.set(1, 1) } },
        })();
        const members = [other.address];
        const group = await other.startGroup({
          group: version,
          machine,
          members,
        });
        await group.commands.add();
        await refuse(await asTenant(group), code);
      }
      assertEquals(await old.queries.size(1), 50);
      await until(() => servers[0]?.host.groups().length === 3);
    }));

  it("refuses a backup without state, or whose counters would overflow", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await startShop(hosts, 1);
      const old = await catalog.create("a");
      const max = Number.MAX_SAFE_INTEGER;
      const conf = { ...old.status().conf, version: max };
      for (
        const change of [{ index: 0 }, { index: max }, { term: max }, { conf }]
      ) {
        const reader = await BackupReader.open((await old.backup()).chunks());
        const manifest = { ...reader.manifest, ...change };
        const backup = backupChunks(manifest, reader.chunks());
        await assertCode(
          catalog.create("a", { backup, ...RESTORE }),
          "corrupt",
        );
      }
      await old.commands.order(1);
    }));

  it("refuses a backup whose state an earlier call has released", () =>
    withHosts(1, async (hosts) => {
      const catalog = await startCatalog(await hosts.startHost(1), {
        members: [addressOf(1)],
        newMachine: () => new ByteList(),
      });
      const old = await catalog.create("a");
      await old.propose(1);
      const backup = await old.backup();
      await assertCode(catalog.create("a", { backup }), "groupExists");
      const options = { replace: true, idempotencyKey: "key" };
      await catalog.create("a", { backup, ...options }).catch(noop);
      assertEquals(await catalog.get("a")?.read(), 1);

      // The retry of a call that has succeeded needs no state.
      const fresh = { backup: await old.backup(), ...options };
      const { group } = await catalog.create("a", fresh);
      assertEquals((await catalog.create("a", fresh)).group, group);
    }));

  it("counts a clone against the host's quota, but not a replacement", () =>
    withHosts(1, async (hosts) => {
      const host = () => ({ limits: { maxStateBytes: 500_000 } });
      const { catalog, tenants } = await startTenants(hosts, 1, { host });
      const old = present(tenants[0]);
      await old.commands.save({ key: 1, bytes: 300_000 });
      const restore = async (name: string) =>
        await catalog.create(name, {
          backup: await old.backup(),
          from: "tenant-0",
          replace: name === "tenant-0",
          timers: "keep",
        });
      await assertCode(restore("clone"), "storeFull");
      assertEquals(await (await restore("tenant-0")).queries.size(1), 300_000);
    }));

  it("lets a replacement migrate in the room of the group that it replaces", () =>
    withHosts(1, async (hosts) => {
      const start = async (version: number) => {
        const limits = { maxStateBytes: 500_000 };
        const host = await hosts.startHost(1, { limits });
        const members = [addressOf(1)];
        const newMachine = () => newPadded(version);
        return {
          host,
          catalog: await startCatalog(host, { members, newMachine }),
        };
      };
      const old = await start(1);
      const group = await old.catalog.create("a");
      await group.commands.fill();
      const backup = stream(await toBytes(await group.backup()));
      await old.host.stop();
      const { catalog } = await start(2);
      const restored = await catalog.create("a", { ...RESTORE, backup });
      assertEquals(await restored.queries.size(), 11_000);
    }));

  it("does not migrate before a slow host with the old release has responded", () =>
    withHosts(3, async (hosts) => {
      const start = async (id: number, version: number) =>
        await startCatalog(await hosts.startHost(id), {
          members: hosts.ids.map(addressOf),
          newMachine: () => newPadded(version),
        });
      const [catalog] = await Promise.all([
        start(1, 2),
        start(2, 2),
        start(3, 1),
      ]);
      const group = await catalog.create("a");
      await group.commands.fill();
      assertEquals(group.status().versions?.stored, 1);
      const backup = stream(await toBytes(await group.backup()));
      hosts.network.partition([addressOf(3)], [addressOf(1), addressOf(2)]);
      const [restored] = await Promise.all([
        catalog.create("b", { backup, from: "a", timers: "keep" }),
        sleep(1_500).then(() => hosts.network.heal()),
      ]);
      await sleep(5_000);
      assertEquals(restored.status().versions?.stored, 1);
    }));

  it("replaces a group with another one's data only if `from` names it", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      // This catalog has no groups yet, so its backup passes for a plain store's.
      const nameless = await backUpWithKey(catalog.member, "nameless");
      const names = ["a", "b", "c"];
      for (const name of names) await put(await catalog.create(name), name);
      const files = new Map([["", nameless]]);
      for (const name of names) {
        files.set(
          name,
          await toBytes(await present(catalog.get(name)).backup()),
        );
      }
      for (const [owner, bytes] of files) {
        for (const from of [undefined, ...names]) {
          const old = present(catalog.get("a"));
          const restoring = catalog.create("a", {
            backup: stream(bytes),
            from,
            replace: true,
          });
          if (owner === (from ?? "a")) {
            assert(await has(await restoring, owner));
          } else {
            await assertRejects(
              () => restoring,
              RangeError,
              owner ? `"${owner}"` : "not from a named group",
            );
            assertEquals(catalog.get("a")?.group, old.group);
            await put(old, "still writable");
          }
        }
      }
    }));

  it("refuses options that make no sense, and closes the backup", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1);
      const bytes = await backUpWithKey(await catalog.create("a"), "key");
      for (
        const options of [
          { replace: true },
          { backup: undefined },
          { backup: "a.backup" },
        ]
      ) {
        await assertRejects(
          () => catalog.create("b", Object(options)),
          TypeError,
        );
      }
      for (
        const options of [
          { ifMissing: true },
          { from: "c" },
          { timers: "drop" },
        ] as const
      ) {
        const backup = stream(bytes);
        await assertRejects(
          () => catalog.create("b", { backup, ...options }),
          RangeError,
        );
        assert((await backup.next()).done);
      }
      await assertCode(
        catalog.create("a", { backup: stream(bytes) }),
        "groupExists",
      );
      const backup = createReadStream("no such file");
      await assertRejects(
        () => catalog.create("b", { backup }),
        Error,
        "ENOENT",
      );
      assertEquals(catalog.list().length, 1);
    }, { realIo: true }));

  for (const name of ["existing", "new"]) {
    it(`is canceled by a deletion of the ${name} name`, () =>
      withHosts(3, async (hosts) => {
        const all = await hosts.startAll();
        const [{ catalog }, second] = all;
        const bytes = await backUpWithKey(
          await catalog.create("existing"),
          "key",
        );
        const backup = stream(bytes, new Promise(noop));
        const failed = assertCode(
          catalog.create(name, {
            backup,
            from: "existing",
            replace: name === "existing",
          }),
          "groupDeleted",
        );
        await sleep(500);
        assertEquals(await catalog.open("new"), undefined);
        assertEquals(await second?.catalog.delete(name), true);
        await failed;
        assertEquals(await catalog.open(name), undefined);
        await until(() =>
          all.every(({ host }) =>
            host.groups().length === catalog.list().length + 1
          )
        );
        assertEquals(all.flatMap(({ problems }) => problems), []);
      }));
  }

  it("takes effect once per idempotency key, even if the first host stops", () =>
    withHosts(3, async (hosts) => {
      const [first, ...others] = await hosts.startAll();
      const bytes = await backUpWithKey(await first.catalog.create("a"), "key");
      const { promise, resolve } = Promise.withResolvers<void>();
      const restore = ({ catalog }: typeof first) =>
        catalog.create("b", {
          backup: stream(bytes, promise),
          from: "a",
          idempotencyKey: "clone",
        });
      const failed = assertCode(restore(first), "stopped");
      await sleep(500);
      const retries = Promise.all(others.map(restore));
      await first.host.stop();
      await failed;
      resolve();
      const [one, two] = await retries;
      assertEquals(one?.group, two?.group);
      await put(present(one), "later");
      assertEquals(
        await has(await restore(await hosts.start(1)), "later"),
        true,
      );
    }));

  it("makes the caller choose whether a clone runs timers and tasks", () =>
    withHosts(1, async (hosts) => {
      const { catalog, charges } = await startShop(hosts, 1);
      const original = await catalog.create("original");
      await original.commands.order(1);
      const clone = async (timers?: "keep" | "drop") =>
        await catalog.create(`${timers}`, {
          backup: await original.backup(),
          timers,
        });
      await assertRejects(() => clone(), TypeError, "`timers`");
      const [kept, dropped] = [await clone("keep"), await clone("drop")];
      await sleep(5_000);
      assertEquals(
        [await kept.queries.reminders(), await dropped.queries.reminders()],
        [1, 0],
      );
      assertEquals(charges.map(({ name }) => name), ["original", "keep"]);
      await dropped.commands.order(2);
      await until(() => charges.length === 3);
      assertEquals(new Set(charges.map(({ key }) => key)).size, 2);
    }));
});

describe("a group that a move has fenced", () => {
  it("ends its readers, jobs, timers and tasks, and tells callers why", () =>
    withHosts(1, async (hosts) => {
      const { catalog, charges, host } = await startShop(hosts, 1);
      const old = await catalog.create("a");
      const seen: unknown[] = [];
      const follow = async (items: AsyncIterable<unknown>) => {
        for await (const item of items) seen.push(item);
      };
      const readers = [old.watch(), old.live.reminders()]
        .map((items) => assertCode(follow(items), "groupMoving"));
      const job = old.whileLeading(noop);
      await old.commands.order(1);
      await until(() => charges.length === 1);

      await holdMove(host, "a");
      await Promise.all([...readers, job]);
      assertEquals(seen.length, 2);
      await until(() => present(charges[0]).signal.aborted);
      await assertCode(
        old.commands.order(2, { idempotencyKey: "second" }),
        "groupMoving",
      );
      await assertCode(old.barrier(), "groupMoving");
      const { fenced, ready } = old.status();
      assertEquals(
        [fenced, ready, old.explain().serving],
        [true, false, false],
      );
      assertEquals(old.problems().map(({ code }) => code), ["groupMoving"]);
      await sleep(5_000);
      assertEquals([charges.length, old.status().quiesced], [1, true]);
    }));

  it("can be deleted at any moment after its move is canceled", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      const { moves } = present(findCatalog(host));
      for (let delayMs = 0; delayMs < 30; delayMs++) {
        await put(await catalog.create("a"), "key");
        await moves.cancel("a", (await holdMove(host, "a")).plan);
        await sleep(delayMs);
        assertEquals(await catalog.delete("a"), true);
      }
    }));

  it("gives no backup on a host that has missed the cancellation", () =>
    withHosts(3, async (hosts) => {
      const [{ catalog, host }, , third] = await hosts.startAll();
      await catalog.create("a");
      const old = present(await third?.catalog.open("a"));
      const move = await holdMove(host, "a");
      await until(() => old.status().fenced);
      hosts.network.partition([1, 2].map(addressOf), [addressOf(3)]);
      await move.cancel();
      await put(present(await catalog.open("a")), "key");
      await assertRejects(() => old.backup(), RaftError);
    }));

  it("outlasts snapshots and restarts, until the move is canceled", () =>
    withHosts(1, async (hosts) => {
      const first = await hosts.start(1);
      const group = await first.catalog.create("a");
      await put(group, "key");
      await holdMove(first.host, "a");
      await group.snapshot();
      await hosts.stop();
      const { catalog, host } = await hosts.start(1);
      const fenced = present(await catalog.open("a"));
      await assertCode(put(fenced, "late"), "groupMoving");
      await (await holdMove(host, "a")).cancel();
      const restored = present(await catalog.open("a"));
      await put(restored, "late");
      assertEquals(await has(restored, "key"), true);
    }));
});
