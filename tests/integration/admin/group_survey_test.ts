/** What an operator sees of the tenants of a catalog. */
import { writeFileSync } from "node:fs";
import { it } from "node:test";
import { setImmediate } from "node:timers";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { adminApp, scheduleBackups } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import type { Hono } from "hono";
import type { GroupBody } from "../../../src/admin/schemas.ts";
import { LocalHost } from "../../../src/host/local_host.ts";
import {
  assertRefused,
  call,
  TOKEN,
  untilShown,
} from "../../support/admin/cluster.ts";
import {
  addressOf,
  put,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { startTenants } from "../../support/catalog/tenants.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";
import { readDashboard, runCli } from "./operator_view.ts";

/** Returns a line for each named group that has problems. */
async function listProblems(app: Hono): Promise<string> {
  const groups: GroupBody[] = (await call(app, "GET /groups")).json.groups;
  return groups.filter(({ name, problems }) => name && problems.length > 0)
    .map(({ name, problems }) => `${name}: ${problems.join("; ")}`).join("\n");
}

const OPEN = { insecure: true };

it("a busy and a large tenant stand out among many", () =>
  withHosts(1, async (hosts) => {
    const { catalog, host } = await hosts.start(1);
    const app = adminApp(catalog, OPEN);
    await Promise.all(
      Array.from({ length: 110 }, (_, at) => catalog.create(`${at}`)),
    );
    const large = await catalog.create("large");
    const busy = await catalog.create("busy");
    await large.propose({ type: "put", key: "a", value: new Uint8Array(9e5) });
    await call(app, "GET /metrics");
    for (let i = 0; i < 200; i++) {
      await Promise.all([put(busy, "a"), sleep(200)]);
    }

    const list = await runCli(app, "groups");
    assertMatch(list, /^largest +large \(8\d\d/m);
    assertMatch(list, /^busiest +busy \([45](\.\d)?\/s/m);
    assertMatch(list, /^with problems +none$/m);
    const total = host.groups().reduce(
      (sum, group) => sum + (host.member(group)?.status().stateBytes ?? 0),
      0,
    );
    assertMentions(
      (await call(app, "GET /metrics")).text,
      'balsa_raft_state_bytes{group="large"}',
      'balsa_raft_commit_index{group="busy"}',
      `balsa_raft_host_state_bytes ${total}`,
    );
    assertMatch(
      await runCli(app, "status"),
      /^catalog quota .*\nall groups +89\d.*\nhost quota/m,
    );
    await untilShown(app, new RegExp(`"stateBytes":${total},`));

    assert(host instanceof LocalHost);
    let reviewCount = 0;
    host.problems.add(() => (reviewCount++, []));
    for (const path of ["groups", "metrics", "explain"]) {
      await runCli(app, path);
    }
    assert(reviewCount < 10, `The host was reviewed ${reviewCount} times`);

    await hosts.stop();
    const { catalog: restarted } = await hosts.start(1);
    await (await restarted.open("busy"))?.ready;
    assertMatch(
      await runCli(adminApp(restarted, OPEN), "groups"),
      /^busiest +none/m,
    );
  }));

it("the write rate counts each call of a batch", () =>
  withHosts(1, async (hosts) => {
    const { catalog, tenants: [single, batched] } = await startTenants(
      hosts,
      2,
    );
    const texts = Array.from({ length: 100 }, (_, at) => `${at}`);
    for (const text of texts) await single?.commands.echo(text);
    await Promise.all(texts.map((text) => batched?.commands.echo(text)));
    const groups: GroupBody[] =
      (await call(adminApp(catalog, OPEN), "GET /groups")).json.groups;
    const [, a, b] = groups.map((one) => Math.round(one.writesPerSecond ?? 0));
    assert(a !== 0 && a === b, `${a} and ${b}`);
  }));

it("the dashboard and /readyz show no outage while a quiesced group wakes", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    await all[0].catalog.ready;
    const servers = all.map((one) => ({
      ...one,
      app: adminApp(one.host, OPEN),
    }));
    for (const { app, catalog } of servers) {
      for (let turns = 0; turns < 8; turns++) {
        await sleep(4_000);
        const written = put(catalog.member, "a");
        for (let i = 0; i < turns; i++) await new Promise(setImmediate);
        const ready = call(app, "GET /readyz?groups=all");
        assertEquals(await readDashboard(app), "Nothing to do.");
        assertEquals((await ready).status, 200);
        await written;
      }
    }
  }));

function fail(): never {
  throw new Error("broken");
}

const FAULTS: Record<string, (ended: Promise<void>) => object> = {
  "cannot start": fail,
  "hangs at its start": (ended) => ({ open: () => ended }),
  "fails": () => ({ apply: fail }),
  "hangs": (ended) => ({ apply: () => ended.then(fail) }),
};

for (const [fault, override] of Object.entries(FAULTS)) {
  it(`every server names a group that ${fault} on a new server`, () =>
    withHosts(2, async (hosts) => {
      const old = await hosts.startAll();
      const [{ catalog }] = old;
      for (const name of ["fine", "stuck"]) {
        await put(await catalog.create(name), "a");
      }
      const ended = sleep(15_000);
      const added = await hosts.start(3, {
        newMachine: (name) =>
          Object.assign(new KvMachine(), name === "stuck" && override(ended)),
      });
      await catalog.member.changeMembership({
        add: [{ id: 3, address: addressOf(3) }],
      });
      await sleep(8_000);
      const apps = [...old, added].map(({ host }) => adminApp(host, OPEN));
      for (const app of apps) {
        assertMatch(await listProblems(app), /^stuck: .*member 3.*$/);
        assertMatch(await runCli(app, "groups"), /^stuck .*member 3/m);
        for (const flags of [[], ["--group=stuck"]]) {
          const text = await runCli(app, "explain", ...flags);
          assertMatch(text, /group stuck: .*member 3/);
          assert(!/10000\d\d/.test(text), text);
        }
        assertMentions(
          (await call(app, "GET /restart-plan")).text,
          "member 3 is not ready in group stuck",
        );
        assertMentions(await readDashboard(app), "stuck");
      }
      const ready = await call(present(apps[2]), "GET /readyz?groups=all");
      assertMentions(ready.text, "group stuck");
      await ended;
    }));
}

it("errors and explanations lead to the server that cannot start a group", () =>
  withHosts(3, async (hosts) => {
    const [first, second] = await hosts.startAll();
    await first.catalog.create("a");
    await second?.host.stop();
    const { catalog } = await hosts.start(2, { newMachine: fail });
    const healthy = adminApp(first.host, OPEN);
    const broken = adminApp(catalog, { token: TOKEN, timeoutMs: 500 });
    await sleep(2_000);
    assertMentions(
      await runCli(healthy, "explain"),
      "catalogBlocked on member 2",
    );
    assertMentions(
      await runCli(healthy, "explain", "--group=a"),
      "not running on member 2",
      "on that member",
    );
    assertRefused(await call(broken, "GET /backup"), 503, "notMember");
    // Only the command line has that flag. The dashboard shows the server's text.
    const { text } = await call(broken, "GET /data");
    assert(text.includes("is the catalog") && !text.includes("--group"), text);
    const tokenFile = `${temporaryDirectory()}/token`;
    writeFileSync(tokenFile, TOKEN, { mode: 0o600 });
    const listing = runCli(broken, "data", `--token-file=${tokenFile}`);
    await assertRejects(
      () => listing,
      Error,
      "choose another group with --group",
    );

    await catalog.member.transferLeadership(2);
    void scheduleBackups(catalog, { to: async () => {}, everyMs: 1_000 });
    const overdue = () =>
      catalog.member.problems().find(({ code }) => code === "backupOverdue");
    await until(() => overdue() !== undefined, { everyMs: 500 });
    assertEquals(overdue()?.message.includes("destination"), false);
  }));

for (const options of [{}, WITH_WITNESS]) {
  const third = options === WITH_WITNESS ? "witness" : "voter";
  it(`looking at groups wakes none, and finds a fault only when a ${third} is down`, () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll(() => options);
      const tenant = await all[0].catalog.create("a");
      // The third host has no admin app.
      const apps = all.slice(0, 2).map(({ host }) => adminApp(host, OPEN));
      const isQuiesced = () =>
        all.every(({ host }) => host.member(tenant.group)?.status().quiesced);
      await sleep(3_000);
      for (const app of apps) {
        await until(isQuiesced);
        for (
          const line of ["groups", "metrics", "explain", "status", "events"]
        ) {
          await runCli(app, line);
          await sleep(20);
          assert(isQuiesced(), line);
        }
        for (let i = 0; i < 20; i++) {
          const [problems] = await Promise.all([
            listProblems(app),
            put(tenant, "a"),
          ]);
          assertEquals(problems, "");
        }
      }
      await until(isQuiesced);
      await all[2]?.host.stop();
      await sleep(3_000);
      for (const app of apps) {
        assertEquals(await listProblems(app), "a: member 3 does not respond");
      }
    }));
}

it("a problem that several members share is listed once", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    await all[0].catalog.create("a");
    for (const { host } of all.slice(1)) await host.stop();
    const restarted = await Promise.all(
      [2, 3].map((id) => hosts.start(id, { newMachine: fail })),
    );
    for (const { host } of restarted) adminApp(host, OPEN);
    await sleep(5_000);
    assertMentions(
      await runCli(adminApp(all[0].host, OPEN), "groups"),
      "not running on members 2, 3",
    );
  }));
