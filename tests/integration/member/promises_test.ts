/**
 * Checks the promises of the guarantees, the production guide and the runbooks,
 * once for a single group and once for a named group of a catalog.
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { isRaftError, RaftError, runAutopilot } from "@balsa/raft";
import { adminApp, scheduleBackups } from "@balsa/raft/admin";
import { shutDownOnSignal } from "@balsa/raft/member";
import { forceNewClusterFrom, restore } from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import { streamEntries } from "../../../src/recovery/groups/source.ts";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { addressOf } from "../../support/catalog/hosts.ts";
import {
  KINDS,
  newNotes,
  newStrictNotes,
  SERVERS,
  Service,
  type ServiceSettings,
} from "../../support/catalog/service.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until, withTimeout } from "../../support/waiting.ts";

const SOON = { timeoutMs: 500 };
const NO_EXIT = { drainMs: 0, exit: false } as const;
const LIMITS: ServiceSettings["limits"] = {
  maxPendingCount: 8,
  maxStateBytes: 100_000,
};

/** Each check begins with an idle group that server 1 leads, and the note "a". */
const PROMISES: Record<string, (service: Service) => Promise<void>> = {
  async "an acknowledged write survives a crash of all members"(service) {
    await service.at(2).commands.add("b");
    await service.crash(...SERVERS);
    await service.start(2, 3);
    await assertNotes(service, 3, "a", "b");
  },

  async "a deposed leader serves only stale reads, and commits nothing"(
    service,
  ) {
    service.isolate(1);
    await service.at(2).commands.add("b");
    const { commands, queries } = service.at(1);
    await assertRejects(() => queries.all(undefined, SOON), RaftError);
    await assertRejects(() => commands.add("minority", SOON), RaftError);
    assertEquals(await queries.all(undefined, { consistency: "stale" }), ["a"]);
    service.network.heal();
    await assertNotes(service, 1, "a", "b");
  },

  async "a live query continues after a failover, and throws without a quorum"(
    service,
  ) {
    const results = service.at(2).live.all()[Symbol.asyncIterator]();
    assertEquals((await results.next()).value, ["a"]);
    await service.crash(1);
    await service.at(3).commands.add("b");
    assertEquals((await results.next()).value, ["a", "b"]);
    await service.untilIdle(2);
    service.isolate(2);
    await assertRejects(() => results.next(), RaftError);
  },

  async "a command is atomic, and takes effect once across a failover"(
    service,
  ) {
    await assertRejects(() => service.at(2).commands.add("throw"));
    service.network.block(addressOf(1), addressOf(2));
    const adding = service.at(2).commands.add("b");
    await until(async () => (await service.at(1).queries.all()).length === 2);
    await service.crash(1);
    await adding;
    await assertNotes(service, 3, "a", "b");
  },

  async "a write with an unknown outcome can be retried with its key"(service) {
    const idempotencyKey = "key";
    for (const n of [2, 3]) service.network.block(addressOf(n), addressOf(1));
    const add = () =>
      service.at(1).commands.add("b", { ...SOON, idempotencyKey });
    assertEquals((await assertRejects(add, RaftError)).outcome, "unknown");
    service.network.heal();
    await service.at(3).commands.add("b", { idempotencyKey });
    await assertNotes(service, 1, "a", "b");
  },

  async "an overloaded member rejects calls, which then have no effect"(
    service,
  ) {
    const calls = await Promise.allSettled(
      Array.from({ length: 100 }, () => service.at(1).commands.add("b")),
    );
    const refused = calls.filter((one) => one.status === "rejected");
    assertEquals(
      new Set(refused.map(({ reason }) => `${reason.code} ${reason.outcome}`)),
      new Set(["overloaded notAppended"]),
    );
    assertEquals(
      (await service.at(2).queries.all()).length,
      101 - refused.length,
    );
  },

  async "a full state refuses new rows and says so, until one is deleted"(
    service,
  ) {
    const { commands } = service.at(2);
    const large = await commands.add("x".repeat(101_000));
    assert(
      isRaftError(await assertRejects(() => commands.add("b")), "storeFull"),
    );
    assertMentions((await ask(service, 1, "GET /explain")).text, "storeFull");
    await commands.remove(large);
    await commands.add("c");
    await assertNotes(service, 3, "a", "c");
  },

  async "timers and tasks run without callers, even after a failover"(service) {
    await service.at(1).commands.plan(3_000);
    await service.untilIdle(2);
    await service.crash(1);
    const read = () =>
      service.at(2).queries.all(undefined, { consistency: "stale" });
    await until(async () => (await read()).length === 3);
    assertEquals((await read()).toSorted(), ["a", "task", "timer"]);
  },

  async "a graceful shutdown hands over the leadership, and exits with 0"(
    service,
  ) {
    const options = { ...NO_EXIT, signal: AbortSignal.abort() };
    assertEquals(await shutDownOnSignal(service.server(1).owner, options), 0);
    assert([2, 3].some((n) => service.at(n).status().role === "leader"));
  },

  async "a release that rejects stored data never becomes ready, and can be rolled back"(
    service,
  ) {
    await service.crash(3);
    service.settings.newMachine = newStrictNotes;
    const server = await service.launch(3);
    await until(() => server.member?.status().versions?.problem);
    assertMentions(
      (await ask(service, 3, "GET /explain")).text,
      "releaseRefused",
    );
    assertEquals((await ask(service, 3, "GET /readyz?groups=all")).status, 503);
    await service.crash(3);
    service.settings.newMachine = newNotes;
    await service.start(3);
    await assertNotes(service, 3, "a");
  },

  async "a full disk ends the process with 1, and loses nothing"(service) {
    const exit = shutDownOnSignal(service.server(1).owner, NO_EXIT);
    service.fullDisks.add(1);
    await service.at(2).commands.add("b");
    assertEquals(await exit, 1);
    assertEquals(service.at(1).status().stopped?.code, "storageFailed");
    service.fullDisks.clear();
    await service.start(1);
    await assertNotes(service, 1, "a", "b");
  },

  async "a member with damaged data does not start, and can be replaced"(
    service,
  ) {
    const { group, lastIndex } = service.at(3).status();
    service.disks.get(3)?.damage(group, lastIndex);
    await service.crash(3);
    const failure = await service.launch(3)
      .then(({ failures }) => until(() => failures[0]), (error) => error);
    assert(isRaftError(failure, "corrupt"), `${failure}`);
    await service.crash(3);
    service.disks.delete(3);
    await service.start(3);
    await untilVoters(service, 3, [1, 2, 4]);
    await assertNotes(service, 3, "a");
  },

  async "a diverged member stops, and a recheck revives it"(service) {
    await service.crash(3);
    service.settings.newMachine = () =>
      Object.assign(newNotes(), { checksum: () => 7 });
    await service.start(3);
    await service.at(1).commands.add("b");
    const { code, message } = await service.at(3).closed;
    assertEquals(code, "diverged", message);
    assertEquals((await ask(service, 3, "GET /readyz?groups=all")).status, 503);
    await service.crash(3);
    service.settings.newMachine = newNotes;
    service.settings.recheck = Number(
      /entry from \d+ to (\d+)/.exec(message)?.[1],
    );
    await service.start(3);
    await assertNotes(service, 3, "a", "b");
  },

  async "the restart plan lets no server stop that the quorum needs"(service) {
    const [app] = SERVERS.map((n) =>
      adminApp(service.server(n).owner, { token: TOKEN })
    );
    const mayStop = async () => {
      const { json } = await call(present(app), "GET /restart-plan");
      return json.members.find(({ id }: { id: number }) => id === 2).reason ===
        null;
    };
    await until(mayStop);
    await service.at(3).stop();
    assertEquals(await mayStop(), false);
  },

  async "a server can be added, and a removed one exits with 3"(service) {
    await service.start(4);
    const exit = shutDownOnSignal(service.server(1).owner, NO_EXIT);
    await service.server(2).first.changeMembership({ remove: [1] });
    assertEquals(await exit, 3);
    await untilVoters(service, 4, [2, 3, 4]);
    await assertNotes(service, 4, "a");
  },

  async "autopilot removes a voter that is gone"(service) {
    await service.start(4);
    for (const n of SERVERS) {
      void runAutopilot(service.server(n).first, { voters: 3, goneMs: 10_000 });
    }
    await service.untilIdle(2);
    await service.crash(4);
    await untilVoters(service, 1, SERVERS);
  },

  async "one member can move to another address"(service) {
    await service.crash(1);
    const moved = SERVERS.map((id) => ({
      id,
      address: addressOf(id === 1 ? 11 : id),
    }));
    await service.at(2).commands.add("b");
    await service.server(2).first.changeMembership({
      update: moved.slice(0, 1),
    });
    service.settings.moved = moved;
    await service.start(1);
    await assertNotes(service, 1, "a", "b");
  },

  async "all members can move to other addresses"(service) {
    await service.crash(...SERVERS);
    service.settings.moved = SERVERS.map((id) => ({
      id,
      address: `new:${id}`,
    }));
    await service.start(...SERVERS);
    await until(() =>
      service.at(1).status().members.every(({ address, id }) =>
        address === `new:${id}`
      )
    );
    await assertNotes(service, 2, "a");
  },

  async "a scheduled backup can be restored on one server, which the others join"(
    service,
  ) {
    let bytes: ArrayBuffer | undefined;
    for (const n of SERVERS) {
      void scheduleBackups(service.server(n).owner, {
        everyMs: 1_000,
        to: async (_, stream) =>
          bytes = await new Response(stream).arrayBuffer(),
      });
    }
    await restoreFrom(service, await until(() => bytes));
  },

  async "a member that restarts without a quorum serves stale reads"(service) {
    await service.server(1).stop();
    await service.crash(2, 3);
    const server = await service.launch(1);
    const { queries } = await until(() => server.member);
    const read = () => queries.all(undefined, { consistency: "stale" });
    await until(async () => `${await read()}` === "a");
  },

  async "a stale backup needs no quorum"(service) {
    await service.crash(2, 3);
    const server = service.server(1);
    const response = await adminApp(server.owner, { token: TOKEN }).request(
      "/backup?consistency=stale",
      { headers: { authorization: `Bearer ${TOKEN}` } },
    );
    await restoreFrom(service, await response.arrayBuffer());
  },

  async "one survivor can become a new cluster"(service) {
    await service.crash(...SERVERS);
    const old = present(service.disks.get(1));
    const { storageId } = await old.copy().open({ deployment: "notes" });
    await recover(service, (target) =>
      forceNewClusterFrom({
        ...target,
        from: { storage: old, deployment: "notes", storageId },
      }));
  },

  async "a purge erases deleted data from every disk"(service) {
    const { commands } = service.at(1);
    await commands.remove(await commands.add("secret"));
    for (const n of SERVERS) {
      await assertNotes(service, n, "a");
      assert((await readDisk(service, n)).includes("secret"));
    }
    for (const n of SERVERS) await service.at(n).purge();
    for (const n of SERVERS) {
      assert(!(await readDisk(service, n)).includes("secret"));
    }
  },
};

async function assertNotes(service: Service, n: number, ...notes: string[]) {
  assertEquals(await service.at(n).queries.all(), notes);
}

async function untilVoters(service: Service, n: number, voters: number[]) {
  await until(() => `${service.at(n).status().conf.voters}` === `${voters}`);
}

async function ask(service: Service, n: number, line: string) {
  return await call(adminApp(service.server(n).owner, { token: TOKEN }), line);
}

async function restoreFrom(service: Service, backup: ArrayBuffer) {
  const file = join(temporaryDirectory(), "backup");
  writeFileSync(file, new Uint8Array(backup));
  await service.crash(...SERVERS);
  const members = [{ id: 4, address: addressOf(1) }];
  await recover(service, (target) => restore({ ...target, file, members }));
}

/** Lets `fill` write the disk of server 1, and starts the others with empty ones. */
async function recover(
  service: Service,
  fill: (
    target: { storage: MemoryStorage; deployment: string; id: number },
  ) => Promise<unknown>,
) {
  const { historyId } = service.at(1).status();
  const [storage, deployment] = [new MemoryStorage(), "notes-2"];
  await fill({ storage, deployment, id: 4 });
  service.disks.clear();
  service.disks.set(1, storage);
  Object.assign(service.settings, { deployment, join: true });
  await service.start(...SERVERS);
  await service.at(2).commands.add("b");
  await assertNotes(service, 3, "a", "b");
  assert(service.at(3).status().historyId !== historyId);
}

/** Returns the durable commands and snapshots of all groups. */
async function readDisk(service: Service, n: number): Promise<Buffer> {
  const storage = present(service.disks.get(n)).copy();
  const parts: Uint8Array[] = [];
  for (const stored of (await storage.open({ deployment: "notes" })).groups) {
    for await (const entry of streamEntries(storage, stored)) {
      if (entry.type === "command") parts.push(entry.data);
    }
    const snapshot = await storage.snapshotReader(stored.group);
    for await (const chunk of snapshot?.chunks() ?? []) parts.push(chunk);
  }
  return Buffer.concat(parts);
}

for (const kind of KINDS) {
  describe(`the promises of ${kind}`, () => {
    for (const [promise, check] of Object.entries(PROMISES)) {
      it(promise, () =>
        withVirtualTime(async () => {
          const service = new Service(kind, { limits: LIMITS });
          try {
            await service.bootstrap();
            await service.at(1).commands.add("a");
            await service.untilIdle(1);
            await withTimeout(check(service), 90_000, "finish");
          } finally {
            await service.stop();
          }
        }));
    }
  });
}
