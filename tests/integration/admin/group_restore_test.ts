/** Tests uploads, and what operators see of drafts and fenced groups. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { defineMachine } from "@balsa/raft";
import { adminApp, scheduleBackups } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { RaftMetrics } from "@balsa/raft/metrics";
import type { Hono } from "hono";
import type { MovePlan } from "../../../src/catalog/list/entries.ts";
import { assertRefused, call } from "../../support/admin/cluster.ts";
import {
  addressOf,
  has,
  type Hosts,
  put,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { sleep, until } from "../../support/waiting.ts";
import { readDashboard, runCli } from "./operator_view.ts";

async function start(hosts: Hosts) {
  const metrics = hosts.ids.map(() => new RaftMetrics());
  const all = await hosts.startAll((id) => ({
    host: { metrics: metrics[id - 1] },
  }));
  const apps: Hono[] = all.map(({ host }) =>
    adminApp(host, { insecure: true })
  );
  const [{ catalog, host }] = all;
  await put(await catalog.create("a"), "key");
  const app = present(apps[0]);
  const backup = await (await app.request("/groups/a/backup")).arrayBuffer();
  return { all, app, apps, backup, catalog, host, metrics };
}

/** Returns a function that sends a range of the backup. */
async function begin(
  app: Hono,
  name: string,
  backup: ArrayBuffer,
  move?: MovePlan,
) {
  const options = {
    bytes: backup.byteLength,
    ...move ? { move } : { from: "a", replace: name === "a" },
  };
  const { json } = await call(app, `POST /groups/${name}/restore`, options);
  return async (from: number, to?: number) => {
    const init = { method: "PUT", body: backup.slice(from, to) };
    const response = await app.request(
      `/uploads/${json.upload}?offset=${from}`,
      init,
    );
    return { status: response.status, ...await response.json() };
  };
}

async function assertOperable(
  { all, apps, metrics }: Awaited<ReturnType<typeof start>>,
) {
  const texts = metrics.map((one) => one.text());
  for (const app of apps) {
    texts.push(await runCli(app, "metrics"));
    await runCli(app, "ready");
    const { members } = (await call(app, "GET /restart-plan")).json;
    for (const { reason } of members) assertEquals(reason, null);
  }
  for (const text of texts) {
    assertEquals(text.match(/(?<=^balsa_raft_)(ready|groups_without).*/gm), [
      "groups_without_leader 0",
      'ready{group="number:1"} 1',
      'ready{group="a"} 1',
    ]);
  }
  const backups: string[] = [];
  for (const { catalog } of all) {
    void scheduleBackups(catalog, {
      everyMs: 5_000,
      to: async (_, stream) => backups.push(await new Response(stream).text()),
    });
  }
  await until(() => backups.length > 0);
  assertMentions(present(backups[0]), "BALSASET", "key");
}

describe("An upload", () => {
  it("ignores repeated and misplaced parts", () =>
    withHosts(1, async (hosts) => {
      const { app, backup, catalog } = await start(hosts);
      const send = await begin(app, "b", backup);
      const results = await Promise.all([send(0, 9), send(0, 9), send(20, 30)]);
      assertEquals(results.map(({ offset }) => offset), [9, 9, 9]);
      assertEquals((await send(backup.byteLength + 1)).status, 400);
      const { group } = await send((await send(9)).offset);
      assertEquals(group, catalog.get("b")?.group);
      assert(await has(catalog.get("b"), "key"));
    }));

  it("of an incomplete backup is the client's fault", () =>
    withHosts(1, async (hosts) => {
      const { app, backup } = await start(hosts);
      const send = await begin(app, "a", backup.slice(0, -1));
      const { error, status } = await send((await send(0)).offset);
      assertEquals(
        [status, error.code, error.outcome],
        [422, "corrupt", "notAppended"],
      );
    }));

  it("that stalls is canceled, and frees its place", () =>
    withHosts(1, async (hosts) => {
      const { app, backup, catalog, host } = await start(hosts);
      const before = [catalog.list(), host.groups()];
      const send = await begin(app, "a", backup);
      const { offset } = await send(0, -40);
      for (const name of "bcd") await begin(app, name, backup);
      const another = () => call(app, "POST /groups/e/restore", { bytes: 1 });
      assertRefused(await another(), 503, "overloaded");
      await sleep(35_000);
      assertEquals((await send(offset)).error.code, "noSuchUpload");
      assertEquals([catalog.list(), host.groups()], before);
      assertEquals((await another()).status, 200);
    }));
});

describe("The views of an operator", () => {
  it("hide drafts", () =>
    withHosts(3, async (hosts) => {
      const started = await start(hosts);
      const { all, app, backup } = started;
      for (const name of "ab") await (await begin(app, name, backup))(0, -40);
      await sleep(1_000);
      assertEquals(all[1]?.host.groups().length, 4);
      await assertOperable(started);
      assertMentions(await runCli(app, "groups"), "with problems  none");
      assertEquals(await runCli(app, "explain"), "this member can serve");
      // A draft may contain the data that is to be erased.
      assertMentions((await call(app, "POST /purge")).text, "restored");
    }));

  it("list a restore that is under way, and cancel it by its number", () =>
    withHosts(3, async (hosts) => {
      const { all, app, backup, catalog, host } = await start(hosts);
      const [listed, stored] = [catalog.list(), host.groups()];
      const send = await begin(app, "a", backup);
      const { offset } = await send(0, -40);
      await sleep(1_000);
      const [, command = ""] =
        /^Group "a" is being restored by member 1\. To cancel, run `balsa (groups delete number:\d+.*)`$/m
          .exec(await runCli(app, "groups")) ?? [];
      await runCli(app, ...command.split(" "), "--yes");
      await sleep(1_000);
      for (const { host } of all) assertEquals(host.groups(), stored);
      assertEquals(catalog.list(), listed);
      assertEquals((await send(offset)).error.code, "groupDeleted");
      assertEquals((await call(app, "GET /groups")).json.pending, []);
    }));

  it("list the upload of a move as an arrival, and advise no deletion", () =>
    withHosts(3, async (hosts) => {
      const { app, apps, catalog, host } = await start(hosts);
      const { clusterId } = catalog.member.status().conf;
      const to = (await call(app, "GET /groups")).json.deployment;
      const { plan } = await holdMove(host, "a", { clusterId, to });
      const response = await app.request("/groups/a/backup");
      const backup = await response.arrayBuffer();
      await (await begin(app, "b", backup, plan))(0, -40);
      await sleep(1_000);
      for (const app of apps) {
        const { pending } = (await call(app, "GET /groups")).json;
        assertEquals(pending.filter((it: string) => it.includes('"b"')), [
          'Group "b" is arriving from another cluster. If its move was interrupted, finish or cancel it in that source cluster, which lists the command',
        ]);
      }
    }));

  it("let a new version be deployed while a group is fenced", () =>
    withHosts(1, async (hosts) => {
      const deploy = async (version: number) => {
        await hosts.stop();
        const newMachine = defineMachine({
          version,
          migrations: version === 2 ? { 2: {} } : {},
          state: { count: 0 },
          commands: { add: { run: (state) => ++state.count } },
        });
        const host = await hosts.startHost(1);
        const catalog = await startCatalog(host, {
          members: [addressOf(1)],
          newMachine: () => newMachine(),
        });
        return { catalog, host };
      };
      const { catalog, host } = await deploy(1);
      await (await catalog.create("a")).commands.add();
      await holdMove(host, "a");
      const app = adminApp((await deploy(2)).catalog, { insecure: true });
      await runCli(app, "ready", "--wait=10s");
      // The group will never migrate, so waiting for that would not help.
      assertMentions((await call(app, "POST /groups/a/purge")).text, "moving");
    }));

  it("show a fenced group, which blocks nothing", () =>
    withHosts(3, async (hosts) => {
      const started = await start(hosts);
      const { app, host } = started;
      await holdMove(host, "a");
      await sleep(1_000);
      await assertOperable(started);
      for (const command of ["groups", "explain", "metrics"]) {
        assertMentions(await runCli(app, command), "groupMoving");
      }
      assertMentions(await readDashboard(app), "groupMoving");
      assertMentions(await runCli(app, "status", "--group=a"), "fenced");
      assertRefused(
        await call(app, "GET /groups/a/readyz"),
        503,
        "groupMoving",
      );
      assertMentions(await runCli(app, "purge"), "group a on members 1, 2, 3");
      await runCli(app, "transfer", "--group=a");
    }));
});
