/** Tests the admin app of a host with a catalog. */
import {
  assert,
  assertEquals,
  assertObjectMatch,
  assertStringIncludes,
} from "@std/assert";
import { it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { setInternals } from "../../../src/contracts/machine_internals.ts";
import { assertMentions } from "../../support/messages.ts";
import { until } from "../../support/waiting.ts";
import {
  has,
  type KvGroup,
  put,
  untilMembers,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { present } from "../../support/present.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
  untilShown,
} from "../../support/admin/cluster.ts";

const OPTIONS = { token: TOKEN, timeoutMs: 60_000 };

it("operators create, list and delete the groups of a catalog", () =>
  withHosts(1, async (hosts) => {
    const { catalog, host } = await hosts.start(1);
    const app = adminApp(host, OPTIONS);
    const create = (group: unknown) => call(app, "POST /groups", { group });
    const { group } = await catalog.create("a/b");
    const { json, status } = await create(7);
    assertEquals(status, 201);
    const seven = catalog.get("7")?.group;
    assertEquals(json, { group: seven, name: "7", leader: 1, members: [1] });
    assertRefused(await create(7), 409, "groupExists");
    assertRefused(await create(0), 400, "badRequest");
    const own = { leader: 1, members: [1], voters: [1] };
    const { json: list } = await call(app, "GET /groups");
    assertEquals(list.groups.length, 3);
    assertObjectMatch(list, {
      groups: [
        { group: 1, selector: "number:1", ...own },
        { group: seven, name: "7", selector: "7", ...own },
        { group, name: "a/b", selector: "a/b", ...own },
      ],
    });
    const change = await call(app, `POST /groups/number:${group}/members`, {
      remove: [1],
    });
    assertRefused(change, 409, "notFirstGroup");
    assertEquals((await call(app, "DELETE /groups/7", null, {})).status, 401);
    assertEquals((await call(app, "DELETE /groups/a%2Fb")).status, 200);
    assertRefused(await call(app, "DELETE /groups/a%2Fb"), 404, "noSuchGroup");
    await catalog.get("7")?.stop();
    const backup = await call(app, "GET /backup");
    assertStringIncludes(
      backup.json.error.message,
      'Cannot back up group "7": ',
    );
  }));

it("the dashboard, problems and errors call a group by its name", () =>
  withHosts(1, async (hosts) => {
    const { catalog } = await hosts.start(1, {
      newMachine: () =>
        setInternals(new KvMachine(), {
          quota: {
            stateBytes: () => 2 ** 50,
            stateParts: () => [],
            reservedBytes: () => 0,
            limitState() {},
          },
        }),
    });
    const app = adminApp(catalog, OPTIONS);
    const shop = await catalog.create("shop");
    await untilShown(app, /in group shop: storeFull/);
    const texts = [
      JSON.stringify(shop.problems()),
      (await call(app, "POST /groups/shop/members", { remove: [1] })).text,
      (await call(app, "GET /groups/shop/data")).text,
    ];
    assertMentions(`${texts[0]}`, "storeFull", "stateNearQuota");
    await shop.stop();
    texts.push(await shop.barrier().then(String, String));
    for (const text of texts) {
      assertMentions(text, "group shop");
      assert(!text.includes(`${shop.group}`), text);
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
  const cluster = await new InMemoryCluster().start(1);
  const answer = await call(cluster.at(1).app, "POST /groups", { group: "a" });
  await cluster.stop();
  assertRefused(answer, 409, "noCatalog");
});

it("a group is created and deleted once if the operator retries the request", () =>
  withHosts(3, async (hosts) => {
    const [first, second] = await hosts.startAll();
    const once = (key: unknown) => ({
      authorization: `Bearer ${TOKEN}`,
      "idempotency-key": `${key}`,
    });
    const [one, other] = [
      adminApp(first.catalog, OPTIONS),
      adminApp(present(second).catalog, OPTIONS),
    ];
    const create = (key: unknown) =>
      call(one, "POST /groups", { group: "a" }, once(key));
    const remove = (key: unknown) =>
      call(other, "DELETE /groups/a", undefined, once(key));
    assertEquals(
      [(await create(1)).status, (await create(1)).status],
      [201, 201],
    );
    assertEquals(
      [(await remove(2)).status, (await remove(2)).status],
      [200, 200],
    );
    assertRefused(await remove(3), 404, "noSuchGroup");
    const late = await create(1);
    assertRefused(late, 409, "groupDeleted");
    // The first request has created the group.
    assertEquals(late.json.error.outcome, "unknown");
    assertEquals((await create(4)).status, 201);
    assertEquals((await remove(2)).status, 200);
    assert(await first.catalog.open("a") !== undefined);
    assertRefused(await remove(4), 422, "keyReused");
    assertRefused(await create(""), 400, "badRequest");
    // The typed client's routes accept the same keys.
    for (const key of [crypto.randomUUID(), "till-4/17", "a b/c/d"]) {
      assertEquals((await remove(`delete ${key}`)).status, 200);
      assertEquals((await create(key)).status, 201);
      assertEquals((await create(key)).status, 201);
    }
  }));

it("a host that restarts without a quorum serves stale reads of its groups, and creates none", () =>
  withHosts(3, async (hosts) => {
    const [{ catalog }] = await hosts.startAll();
    const group = await catalog.create("a");
    // The commit index reaches the disk with the next entry.
    for (const key of ["kept", "next"]) await put(group, key);
    await put(catalog.member, "next");
    assert(await has(group, "next") && await has(catalog.member, "next"));
    await hosts.stop();
    const started: KvGroup[] = [];
    const { catalog: alone } = await hosts.start(1, {
      onStart: ({ member }) => void started.push(member),
    });
    const query = { type: "get", key: "kept" } as const;
    await until(async () => {
      const answer = await started[0]?.read(query, {
        consistency: "stale",
      });
      return answer?.type === "get" && answer.item !== null;
    });
    const app = adminApp(alone, { ...OPTIONS, timeoutMs: 200 });
    const { json, status, text } = await call(app, "POST /groups", {
      group: "b",
    });
    assertEquals([status, json.error.outcome], [503, "notAppended"], text);
  }));

it("a backup fails instead of leaving out a group", () =>
  withHosts(1, async (hosts) => {
    const { catalog } = await hosts.start(1);
    const app = adminApp(catalog, { ...OPTIONS, timeoutMs: 200 });
    const group = await catalog.create("a");
    await group.stop();
    for (const query of ["", "?consistency=stale"]) {
      const { json, status } = await call(app, `GET /backup${query}`);
      assertEquals(status, 503);
      assertStringIncludes(json.error.message, 'Cannot back up group "a": ');
    }
  }));

it("readiness and metrics follow a group until it is deleted", () =>
  withHosts(1, async (hosts) => {
    const { catalog } = await hosts.start(1);
    const app = adminApp(catalog, OPTIONS);
    const hasMetrics = async () =>
      (await call(app, "GET /metrics")).text.includes('group="a"');
    const group = await catalog.create("a");
    assert(await hasMetrics());
    await group.stop();
    assertEquals((await call(app, "GET /readyz")).status, 200);
    assertRefused(await call(app, "GET /readyz?groups=all"), 503, "notReady");
    assertEquals((await call(app, "DELETE /groups/a?force=yes")).status, 200);
    assertEquals((await call(app, "GET /readyz?groups=all")).status, 200);
    assert(!await hasMetrics());
  }));
