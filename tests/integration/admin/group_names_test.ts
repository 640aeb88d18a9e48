/** A name means that name, whatever it looks like and whether or not it exists. */
import { it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { defineMachine } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import * as fc from "fast-check";
import { request } from "../../../src/catalog/list/changes.ts";
import { formatLabels } from "../../../src/metrics/text.ts";
import { assertRefused, call, TOKEN } from "../../support/admin/cluster.ts";
import { addressOf, withHosts } from "../../support/catalog/hosts.ts";
import { scaled } from "../../support/effort.ts";
import { until } from "../../support/waiting.ts";
import { runCli } from "./operator_view.ts";

const members = [addressOf(1)];
const NAME = fc.string({
  unit: fc.constantFrom(...'017e-+ /?#%"\\\né', "%31", "%25", "number", "data"),
  minLength: 1,
  maxLength: 4,
});
const newMachine = defineMachine({
  state: { total: 0 },
  commands: {
    add: { run: (state) => ++state.total },
    start: { run: (_state, _, ctx) => void ctx.after(0, "fail") },
    fail: { run: () => JSON.parse("") },
  },
});

it("a name selects its own group or none, on every route", () =>
  withHosts(1, async (hosts) => {
    const host = await hosts.startHost(1);
    await host.startGroup({ group: 7, members, machine: newMachine() });
    const catalog = await startCatalog(host, { members, newMachine });
    const other = await catalog.create("other");
    const app = adminApp(host, { insecure: true });
    const requests: [string, string, object?][] = [
      ...["status", "readyz", "explain", "members", "data", "backup"]
        .map((route): [string, string] => ["GET", route]),
      ["GET", "data/rows?table=t"],
      ["POST", "data/call", { name: "add" }],
      ["POST", "members", { remove: [9] }],
      ["POST", "leader", {}],
      ["POST", "snapshot", {}],
      ["POST", "purge", {}],
      ["DELETE", "clients/a"],
    ];
    const generated = await fc.sample(NAME, { numRuns: scaled(200), seed: 1 });
    for (const name of [`${other.group}`, "1", "7", "007", ...generated]) {
      const path = `/groups/${encodeURIComponent(name)}`;
      const assertAbsent = async () => {
        for (const [method, route, body] of requests) {
          const answer = await call(app, `${method} ${path}/${route}`, body);
          assertRefused(answer, 404, "noSuchGroup");
        }
      };
      await assertAbsent();
      // As an earlier release did, which accepted spaces and line breaks.
      await catalog.member.propose(request(name, undefined));
      const { commands, group } = await catalog.create(name, {
        ifMissing: true,
      });
      await call(app, `POST ${path}/data/call`, { name: "add" });
      assertEquals(await commands.add(), 2, name);
      for (const text of [name, `number:${group}`]) {
        const status = await runCli(app, "status", "--json", `--group=${text}`);
        assertEquals(JSON.parse(status).group, group);
      }
      assertEquals(
        (await call(app, "GET /metrics")).text.match(/^balsa_raft_ready.*/gm),
        ["number:1", "number:7", "other", name]
          .map((group) => `balsa_raft_ready${formatLabels({ group })} 1`),
      );
      assertEquals((await call(app, `DELETE ${path}`)).status, 200);
      await assertAbsent();
    }
    assertEquals(await other.commands.add(), 1);
  }));

it("a suggested command selects the group that has the problem", () =>
  withHosts(1, async (hosts) => {
    const host = await hosts.startHost(1);
    const machine = newMachine();
    const own = await host.startGroup({ group: 7, members, machine });
    const catalog = await startCatalog(host, { members, newMachine });
    const groups = { "number:7": own, "7": await catalog.create("7") };
    for (const [selector, group] of Object.entries(groups)) {
      await group.commands.start();
      const { message } = await until(() =>
        group.problems().find(({ code }) => code === "timerFailed")
      );
      assertStringIncludes(message, `--group=${selector}\``);
    }
  }));

it("a name selects no other group before the catalog has started", () =>
  withHosts(1, async (hosts) => {
    await (await hosts.start(1)).catalog.create("7");
    await hosts.stop();
    const host = await hosts.startHost(1);
    await host.startGroup({ group: 7, members, machine: new KvMachine() });
    const answer = await call(
      adminApp(host, { token: TOKEN }),
      "GET /groups/7/status",
    );
    assertRefused(answer, 503, "starting");
  }));

it("names that no URL could select are refused, and names cannot be probed", () =>
  withHosts(1, async (hosts) => {
    const { catalog } = await hosts.start(1);
    const app = adminApp(catalog, { token: TOKEN });
    for (const group of ["..", "number:1"]) {
      const answer = await call(app, "POST /groups", { group });
      assertRefused(answer, 400, "badRequest");
    }
    await catalog.create("1");
    const statuses = { "1": 401, "2": 401, "number:1": 200 };
    for (const [selector, status] of Object.entries(statuses)) {
      const path = `/groups/${selector}/readyz`;
      assertEquals((await app.request(path)).status, status);
    }
  }));

it("readiness names a failed tenant only to callers with read access", () =>
  withHosts(1, async (hosts) => {
    const { group } = await (await hosts.start(1)).catalog.create("acme");
    await hosts.stop();
    const { catalog } = await hosts.start(1, {
      newMachine: () => JSON.parse(""),
    });
    await catalog.ready;
    const app = adminApp(catalog, { token: TOKEN });
    for (
      const path of ["/readyz?groups=all", `/groups/number:${group}/readyz`]
    ) {
      assertStringIncludes((await call(app, `GET ${path}`)).text, "acme");
      const { status, text } = await call(app, `GET ${path}`, undefined, {});
      assertEquals([status, text.includes("acme")], [503, false], text);
    }
  }));
