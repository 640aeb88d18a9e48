/** Tests that every call that fails because of a refused release says so. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { defineMachine, RaftError, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { connect } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import * as z from "zod/mini";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { assertMentions } from "../../support/messages.ts";
import { until } from "../../support/waiting.ts";

const SECRET = "secret-key";
const URLS = ["http://a", "http://b", "http://c"];

const release = (max: number) =>
  defineMachine({
    state: {
      rows: new Table({ key: z.string(), row: z.int().check(z.lte(max)) }),
    },
    commands: {
      set: { input: z.int(), run: ({ rows }, n) => void rows.set(SECRET, n) },
    },
    queries: { get: ({ rows }) => rows.get(SECRET) },
  });

/** Stores a row, and deploys a release that refuses it to these members. */
async function withRefused(ids: number[], test) {
  await using cluster = await startTestCluster(release(100));
  await cluster.member(1).commands.set(50);
  for (const id of ids) await cluster.stop(id);
  await Promise.all(ids.map((id) => cluster.restart(id, release(10))));
  await until(() =>
    ids.every((id) => cluster.member(id).status().versions.problem)
  );
  const options = { expose: ["set", "get"], authorize: () => "ada" };
  const apps = cluster.members.map((member) => rpcApp(member, options));
  const fetch = async (url, init) =>
    await apps[URLS.findIndex((one) => url.startsWith(one))].request(url, init);
  await test({ apps, cluster, client: connect(URLS, { fetch }) });
}

const callsOf = ({ commands, live, queries }) => [
  () => commands.set(1),
  () => commands.set(1, { idempotencyKey: "key" }),
  () => queries.get(),
  () => live.get()[Symbol.asyncIterator]().next(),
];

function assertPublic({ code, message }) {
  assertEquals(code, "noState");
  assertMentions(message, "release was refused", "balsa explain");
  assert(!message.includes(SECRET) && !message.includes("witness"), message);
}

describe("a refused release", () => {
  it("tells the callers on leaders and followers why", () =>
    withRefused([1, 2, 3], async ({ cluster }) => {
      for (const run of cluster.members.flatMap(callsOf)) {
        const { code, message } = await assertRejects(run, RaftError);
        assertEquals(code, "releaseRefused");
        assertMentions(message, "release was refused", SECRET);
      }
    }));

  it("tells remote callers where to look, without quoting stored data", () =>
    withRefused([1, 2, 3], async ({ apps, client, cluster }) => {
      for (const run of callsOf(client)) {
        assertPublic(await assertRejects(run, RaftError));
      }
      const headers = { "content-type": "application/json" };
      for (const app of apps) {
        for (const body of [{ name: "set", input: 1 }, { name: "get" }]) {
          const { json, status } = await call(app, "POST /v1", body, headers);
          assertEquals(status, 503);
          assertPublic(json.error);
        }
      }
      const admin = adminApp(cluster.member(1), { token: TOKEN });
      const { status, text } = await call(admin, "GET /readyz");
      assertEquals([status, text.includes(SECRET)], [503, false]);
      assertMentions(text, "release was refused", "balsa explain");
    }));

  it("lets a client fail over to a member that can serve", () =>
    withRefused([1], async ({ client }) => {
      assertEquals(await client.queries.get(), 50);
      for await (const value of client.live.get()) {
        assertEquals(value, 50);
        break;
      }
      await client.commands.set(60);
      assertEquals(await client.queries.get(), 60);
    }));
});
