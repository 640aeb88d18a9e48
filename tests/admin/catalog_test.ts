/** Tests the admin app of a host with a catalog. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { until } from "../support/waiting.ts";
import { untilMembers, withHosts } from "../catalog/hosts.ts";
import { present } from "../support/present.ts";
import { assertRefused, call, Cluster, TOKEN } from "./cluster.ts";

const OPTIONS = { token: TOKEN, timeoutMs: 60_000 };

it("operators create, list and delete the groups of a catalog", () =>
  withHosts(1, async (hosts) => {
    const { catalog, host } = await hosts.start(1);
    const app = adminApp(host, { ...OPTIONS, namesAreNumbers: true });
    const create = (group: unknown) => call(app, "POST /groups", { group });
    const { group } = await catalog.create("a/b");
    const { json, status } = await create(7);
    assertEquals(status, 201);
    assertEquals(json, { group: 7, name: "7", leader: 1, members: [1] });
    assertRefused(await create(7), 409, "groupExists");
    assertRefused(await create("c"), 400, "badRequest");
    const own = { leader: 1, members: [1], voters: [1] };
    assertEquals((await call(app, "GET /groups")).json.groups, [
      { group: 1, ...own },
      { group: 7, ...own },
      { group, name: "a/b", ...own },
    ]);
    const change = await call(app, `POST /groups/${group}/members`, {
      remove: [1],
    });
    assertRefused(change, 409, "notFirstGroup");
    assertEquals((await call(app, "DELETE /groups/7", null, {})).status, 401);
    assertEquals((await call(app, "DELETE /groups/a%2Fb")).status, 200);
    assertRefused(await call(app, "DELETE /groups/a%2Fb"), 404, "noSuchGroup");
    await catalog.get("7")?.stop();
    const backup = await call(app, "GET /backup");
    assertStringIncludes(backup.text, "Cannot back up group 7: ");
  }));

it("operators can address a group by name, and names never shadow numbers", () =>
  withHosts(1, async (hosts) => {
    const { catalog } = await hosts.start(1);
    const app = adminApp(catalog, OPTIONS);
    const create = async (group: unknown) =>
      (await call(app, "POST /groups", { group })).json.group;
    const groupAt = async (text: unknown) =>
      (await call(app, `GET /groups/${text}/status`)).json.group;
    const named = await create("a/b");
    assertEquals(named, catalog.get("a/b")?.group);
    const dots = await call(app, "POST /groups", { group: ".." });
    assertRefused(dots, 400, "badRequest");
    const numbers = [await create(named), await create(1), await create(7)];
    assertEquals(new Set([1, named, ...numbers]).size, 5);
    for (const number of [1, named, ...numbers]) {
      assertEquals(await groupAt(number), number);
    }
    assertEquals([await groupAt("a%2Fb"), await groupAt(7)], [
      named,
      numbers[2],
    ]);
    assertRefused(await call(app, "GET /groups/b/status"), 404, "noSuchGroup");
    assertEquals((await call(app, "GET /groups/a%2Fb/readyz")).status, 404);
    await Promise.all(
      catalog.list().map(({ name }) => catalog.get(name)?.ready),
    );
    assertEquals((await call(app, "GET /readyz?groups=all")).status, 200);
    const { text } = await call(app, "GET /metrics");
    for (const label of ["a/b", 1, ...numbers]) {
      assertStringIncludes(text, `balsa_raft_ready{group="${label}"} 1`);
    }
  }));

it("a removal succeeds only once it has reached every group of the catalog", () =>
  withHosts(2, async (hosts) => {
    const [{ catalog, host }, second] = await hosts.startAll();
    const group = await catalog.create("a");
    await untilMembers(group, [1, 2]);
    const app = adminApp(host, OPTIONS);
    const removed = adminApp(present(second).host, OPTIONS);
    const { text, status } = await call(app, "POST /members", { remove: [2] });
    assertEquals(status, 200, text);
    assertEquals(group.status().members.map(({ id }) => id), [1]);
    await second?.catalog.member.closed;
    const ready = await call(removed, "GET /readyz");
    assertStringIncludes(ready.text, "the member has stopped: removed");
  }));

it("a host with an empty disk is not ready until it has joined all groups", () =>
  withHosts(3, async (hosts) => {
    const [{ catalog }, , third] = await hosts.startAll();
    const group = await catalog.create("a");
    await untilMembers(group, [1, 2, 3]);
    await third?.host.stop();
    hosts.disks.delete(3);
    let canStart = false;
    const { host } = await hosts.start(3, {
      id: undefined,
      newMachine() {
        if (canStart) return new KvMachine();
        throw new Error("not yet");
      },
    });
    const app = adminApp(host, OPTIONS);
    await until(async () =>
      (await call(app, "GET /readyz")).text.includes("has not joined group")
    );
    canStart = true;
    await until(async () => (await call(app, "GET /readyz")).status === 200);
    assertEquals(host.member(group.group)?.status().conf.voters, [1, 2, 4]);
  }));

it("a program without a catalog refuses to create a group", async () => {
  const cluster = await new Cluster().start(1);
  const answer = await call(cluster.at(1).app, "POST /groups", { group: "a" });
  await cluster.stop();
  assertRefused(answer, 409, "noCatalog");
});
