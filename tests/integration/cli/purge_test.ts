/** Runs `balsa purge`, and searches real data directories for deleted data. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { defineMachine, RaftHost, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { getRequestListener } from "@hono/node-server";
import * as z from "zod";
import { InMemoryCluster, TOKEN } from "../../support/admin/cluster.ts";
import { balsa, type Ran, withServer } from "../../support/cli/run.ts";
import { filesWith } from "../../support/file_search.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const newMachine = defineMachine({
  state: { customers: new Table<string, string>() },
  commands: {
    add: {
      input: z.string(),
      run({ customers }, name, context) {
        customers.set(name, name);
        context.emit(name);
        return name;
      },
    },
    remove: {
      input: z.string(),
      run: ({ customers }, name) => void customers.delete(name),
    },
  },
  event: z.string(),
});

const STORAGES = {
  "the write-ahead log": (directory: string) => new WalStorage({ directory }),
  SQLite: (directory: string) =>
    new KvStorage({ open: () => openSqliteKv({ path: `${directory}/db` }) }),
};

const MEMBERS = ["h:1", "h:2", "h:3"];

for (const [name, newStorage] of Object.entries(STORAGES)) {
  describe(`balsa purge with ${name}`, () => {
    const root = temporaryDirectory();
    const network = new MemoryNetwork();
    const hosts: RaftHost[] = [];
    const start = async (id: number) => {
      const host = await RaftHost.start({
        deployment: "purge",
        address: `h:${id}`,
        storage: newStorage(join(root, `${id}`)),
        transport: network.transport(),
        tuning: { tickMs: 10 },
        log: false,
      });
      hosts.push(host);
      const app = adminApp(host, { token: TOKEN });
      const catalog = await startCatalog(host, {
        ...id <= 3 ? { members: MEMBERS } : { id, join: true },
        limits: { timeoutMs: 60_000 },
        newMachine,
      });
      return { app, catalog };
    };

    const test = async () => {
      const [{ app, catalog }] = await Promise.all([
        start(1),
        start(2),
        start(3),
      ]);
      const [shop, gone] = await Promise.all([
        catalog.create("shop"),
        catalog.create("secret-name"),
      ]);
      await gone.commands.add("secret-group");
      await shop.commands.add("kept");
      await shop.commands.add("secret-row");
      await shop.snapshot();
      await shop.commands.remove("secret-row");
      await shop.snapshot();
      await catalog.delete("secret-name");
      for (const text of ["secret-name", "secret-group", "secret-row"]) {
        assert(filesWith(root, text).length > 0, text);
      }

      const token = join(root, "token");
      writeFileSync(token, TOKEN);
      const options = { overrideGlobalObjects: false };
      let beforeRequest = (_: Request) => Promise.resolve();
      const listener = getRequestListener(async (request) => {
        await beforeRequest(request);
        return app.fetch(request);
      }, options);
      await withServer(listener, async (at) => {
        const run = (...words: string[]) =>
          balsa(...words, "--endpoint", at, "--token-file", token);
        const { code, err, out } = await run("purge");
        assertEquals(code, 0, err);
        assertEquals(out.split("\n"), [
          "purged the first group on members 1, 2, 3",
          "purged group shop on members 1, 2, 3",
        ]);
        assertEquals(filesWith(root, "secret"), []);

        for (const step of ["prepare", "finish"]) {
          const tenant = await catalog.create("leaving");
          await tenant.commands.add("secret-row");
          await tenant.commands.remove("secret-row");
          beforeRequest = async (request) => {
            if (!request.url.endsWith("/leaving/purge")) return;
            if ((await request.clone().json()).step !== step) return;
            await tenant.commands.add("secret-group");
            await catalog.delete("leaving");
          };
          const ran = await run("purge");
          assertEquals([ran.code, ran.out], [0, out], ran.err);
          assertEquals(filesWith(root, "secret"), []);
        }

        const joining = start(4);
        await catalog.member.changeMembership({
          add: [{ id: 4, address: "h:4", role: "learner" }],
        });
        await joining;
        await until(() => filesWith(join(root, "4"), "kept").length > 0);
        const backup = join(root, "backup");
        assertEquals((await run("backup", backup)).code, 0);
        assert(filesWith(root, "kept").includes(backup));
        assertEquals(filesWith(root, "secret"), []);
      });
    };

    it("leaves nothing on members, on new members or in backups", () =>
      withVirtualTime(
        () => test().finally(() => Promise.all(hosts.map((it) => it.stop()))),
        { realIo: true },
      ));
  });
}

it("balsa purge names a member that it cannot reach, and fails", async () => {
  const cluster = await new InMemoryCluster({ realIo: true })
    .start(3, { timeoutMs: 500 });
  const token = join(temporaryDirectory(), "token");
  writeFileSync(token, TOKEN);
  const options = { overrideGlobalObjects: false };
  const listener = getRequestListener(cluster.at(1).app.fetch, options);
  try {
    await cluster.at(3).host.stop();
    await withServer(listener, async (at) => {
      const ran = await balsa("purge", "--endpoint", at, "--token-file", token);
      assertEquals([ran.code, ran.out], [1, ""]);
      assertStringIncludes(ran.err, "member 3 has not confirmed");
    });
  } finally {
    await cluster.stop();
  }
});

/** Runs the command against three groups, and records its requests to purge. */
async function purgeWith(
  statusOf: (request: string) => number,
  check: (ran: Ran, requests: string[]) => void,
): Promise<void> {
  const cluster = await new InMemoryCluster({ realIo: true }).start(1);
  const token = join(temporaryDirectory(), "token");
  writeFileSync(token, TOKEN);
  const requests: string[] = [];
  const listener = getRequestListener(async (request) => {
    const [, selector = "first", route] = new URL(request.url).pathname
      .match(/^(?:\/groups\/(\w+))?\/(\w+)$/) ?? [];
    if (route === "groups") {
      const body = await (await cluster.at(1).app.fetch(request)).json();
      const groups = ["first", "a", "b"].map((selector, group) => ({
        ...body.groups[0],
        group,
        selector,
      }));
      return Response.json({ ...body, groups });
    }
    const { step = "whole" } = await request.json();
    requests.push(`${step} ${selector}`);
    const status = statusOf(`${step} ${selector}`);
    const error = { code: "notPurged", message: `${selector} is stuck` };
    const body = status === 200 ? { members: [1] } : { error };
    return Response.json(body, { status });
  }, { overrideGlobalObjects: false });
  try {
    await withServer(listener, async (at) => {
      const ran = await balsa("purge", "--endpoint", at, "--token-file", token);
      check(ran, requests.sort());
    });
  } finally {
    await cluster.stop();
  }
}

it("balsa purge finishes the prepared groups although another one fails", () =>
  purgeWith((one) => one === "prepare a" ? 503 : 200, (ran, requests) => {
    assertEquals([ran.code, ran.out], [1, ""]);
    assertStringIncludes(ran.err, "a is stuck");
    assertEquals(requests.filter((one) => one.startsWith("finish")), [
      "finish b",
      "finish first",
    ]);
  }));
