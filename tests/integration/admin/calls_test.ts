/** Tests the counts of calls by name, in the admin app, the metrics and `balsa`. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { getRequestListener } from "@hono/node-server";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { addressOf, Hosts } from "../../support/catalog/hosts.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { newShop } from "../../support/machines/shop.ts";
import { sleep, until } from "../../support/waiting.ts";

const OPTIONS = { token: TOKEN, anonymous: "read" };

/** Runs a test on three members, of which the first `appCount` have an admin app. */
function withShop(test, { appCount = 3, realIo = false } = {}) {
  return withVirtualTime(async () => {
    const network = new Hosts(3);
    const hosts = await Promise.all(
      [1, 2, 3].map((id) => network.startHost(id, { tuning: { tickMs: 500 } })),
    );
    try {
      const all = await Promise.all(hosts.map((host, at) =>
        host.startGroup({
          group: 1,
          id: at + 1,
          members: [1, 2, 3].map(addressOf),
          machine: newShop(),
        })
      ));
      await Promise.all(all.map(({ ready }) => ready));
      await test(
        all,
        all.slice(0, appCount).map((one) => adminApp(one, OPTIONS)),
      );
    } finally {
      await Promise.all(hosts.map((host) => host.stop()));
    }
  }, { realIo });
}

async function listCalls(app, ...fields) {
  const { calls } = (await call(app, "GET /calls")).json;
  return Object.fromEntries(
    calls.map((
      one,
    ) => [`${one.kind} ${one.name}`, fields.map((key) => one[key])]),
  );
}

async function listSeries(app, metric) {
  const { text } = await call(app, "GET /metrics");
  const prefix = `balsa_raft_handler_${metric}`;
  return text.split("\n").filter((line) => line.startsWith(prefix))
    .map((line) => line.slice(prefix.length));
}

describe("The counts of calls", () => {
  it("have each call once, on whichever member it ran or is looked up", () =>
    withShop(async (all, apps) => {
      for (const member of all) await member.commands.add(member.id);
      for (const member of all) {
        await member.queries.scan(2);
        await assertRejects(() => member.commands.add(-1));
        await assertRejects(() => member.commands.add("invalid"));
        await assertRejects(() => member.queries.scan("invalid"));
      }
      await all[0].commands.addLater(4);
      await until(async () => "timer add" in await listCalls(apps[0]));
      await all[0].commands.addLater(-1);
      await until(async () =>
        (await listCalls(apps[0], "errors"))["timer add"][0] > 0
      );
      for (const app of apps) {
        const calls = await listCalls(app, "calls", "errors", "rows");
        assertEquals(calls["command add"].slice(0, 2), [9, 6]);
        assertEquals(calls["query scan"], [6, 3, 18]);
        assertEquals(calls["timer add"][0] - calls["timer add"][1], 1);
      }
      for (const app of apps) {
        const series = await listSeries(app, "rows_total");
        assert(series.includes('{kind="query",name="scan"} 6'), `${series}`);
      }
    }));

  it("never take a name from a caller", () =>
    withShop(async ([member], apps) => {
      for (const name of ["unknown", "constructor", "$unknown"]) {
        await assertRejects(() => member.propose({ name }));
        await assertRejects(() => member.read({ name }));
      }
      assertEquals(await listCalls(apps[0]), {});
      for (const app of apps) {
        assertEquals(await listSeries(app, "calls_total"), [
          '{kind="command",name="add"} 0',
          '{kind="command",name="addLater"} 0',
          '{kind="query",name="scan"} 0',
          '{kind="query",name="text"} 0',
        ]);
      }
    }));

  it("mark a call above half of a limit until a restart, and no other", () =>
    withShop(async ([member], [app]) => {
      const used = async (name) =>
        (await listCalls(app, "limitUsed"))[`query ${name}`][0];
      const isWarned = (name) =>
        member.problems().some(({ subject }) => subject === name);
      await Promise.all(
        Array.from({ length: 100 }, (_, id) => member.commands.add(id)),
      );
      for (const [name, first] of [["scan", 200], ["text", 3 << 20]]) {
        let marks = 0;
        for (let size = first;; size = Math.round(size * 1.6)) {
          const error = await member.queries[name](size).then(
            () => {},
            (e) => e,
          );
          if (error) {
            assertEquals([error.code, await used(name)], ["tooLarge", 1]);
            break;
          }
          assertEquals(await used(name) > 0.5, isWarned(name));
          if (isWarned(name)) marks++;
          else assertEquals(marks, 0);
        }
        assert(marks > 0);
      }
      const totals = await listSeries(app, "errors_total");
      await sleep(121_000);
      assertEquals(await listCalls(app, "calls", "limitUsed"), {
        "query scan": [0, 1],
        "query text": [0, 1],
      });
      assertEquals(await listSeries(app, "errors_total"), totals);
      for (const line of await listSeries(app, "limit_ratio")) {
        assertMatch(line, / 0$/);
      }
    }));

  it("appear in balsa calls, which names the members that report none", () =>
    withShop(async ([member], [app]) => {
      await member.queries.text(10 << 20);
      await member.queries.scan(1);
      const options = { overrideGlobalObjects: false };
      await withServer(getRequestListener(app.fetch, options), async (url) => {
        const { out } = await balsa("calls", "--endpoint", url);
        assertMatch(out, /^query +1 +0 .* 62% ! +text$/m);
        assertMatch(out, /^query +1 +0 [^!]* scan$/m);
        assertMatch(out, /^member 3 is not included$/m);
        const titles = (text) => /^KIND.*/m.exec(text)?.[0].split(/ +/);
        const runbook = readFileSync("docs/runbooks/slow.md", "utf8");
        assertEquals(titles(out), titles(runbook));
        const json = await balsa("calls", "--json", "--endpoint", url);
        assertEquals(JSON.parse(json.out).missing, [3]);
      });
    }, { appCount: 2, realIo: true }));

  it("sum all groups in one time series, which outlives them", () =>
    withVirtualTime(async () => {
      await using host = await new Hosts(1).startHost(1);
      const options = { members: [addressOf(1)], newMachine: newShop };
      const catalog = await startCatalog(host, options);
      const app = adminApp(catalog, OPTIONS);
      for (const name of ["a", "b", "c"]) {
        await (await catalog.create(name)).commands.add(1);
      }
      await catalog.delete("a");
      const series = await listSeries(app, "calls_total");
      assertEquals(series.length, 4);
      assertEquals(series[0], '{kind="command",name="add"} 3');
    }));
});
