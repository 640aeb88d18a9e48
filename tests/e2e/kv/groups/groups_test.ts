/** Tests the groups that clients create and delete, with real processes. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { KvCluster } from "../cluster.ts";

const TOKEN = "token-of-operators";
const WITH_TOKEN = { authorization: `Bearer ${TOKEN}` };

interface Reply {
  readonly status: number;
  readonly text: string;
}

let cluster: KvCluster;
let directory: string;

before(async () => {
  directory = temporaryDirectory();
  const file = join(directory, "token");
  writeFileSync(file, `${TOKEN}\n`);
  const flags = ["--admin-token-file", file];
  cluster = await KvCluster.create({ flags });
  await cluster.startAll();
  await cluster.caughtUp();
});

after(async () => {
  await cluster.close();
});

let lastSequence = 0;

/**
 * Returns headers with an idempotency key, so that the write survives an
 * election, which a stall of the test machine can cause at any time.
 */
function once(): Record<string, string> {
  return { ...WITH_TOKEN, "idempotency-key": `groups-test/${++lastSequence}` };
}

async function call(
  member: number,
  method: string,
  path: string,
  body?: string,
  headers: Record<string, string> = once(),
): Promise<Reply> {
  const response = await fetch(`${cluster.url(member)}${path}`, {
    method,
    headers,
    ...(body === undefined ? {} : { body }),
  });
  return { status: response.status, text: await response.text() };
}

/** Retries the same request until it returns this status. */
async function untilStatus(
  status: number,
  member: number,
  method: string,
  path: string,
  body?: string,
): Promise<Reply> {
  const headers = once();
  return await until(async () => {
    const reply = await call(member, method, path, body, headers);
    return reply.status === status && reply;
  }, { everyMs: 50 });
}

describe("groups of the KV server", () => {
  it("have separate keyspaces, and start empty even when reusing a deleted group's number", async () => {
    const created = await call(1, "POST", "/groups", '{"group":7}');
    assertEquals(created.status, 201, created.text);
    const again = await call(2, "POST", "/groups", '{"group":7}');
    assertEquals([again.status, again.text.includes("groupExists")], [
      409,
      true,
    ]);
    assertEquals((await call(2, "PUT", "/groups/7/kv/a", "seven")).status, 200);
    assertEquals((await call(3, "GET", "/groups/7/kv/a")).text, "seven");
    assertEquals((await call(3, "GET", "/kv/a")).status, 404);
    const { text } = await call(3, "GET", "/groups");
    const { groups } = JSON.parse(text);
    assertEquals(
      groups.map(({ group, members }: Record<string, unknown>) => [
        group,
        members,
      ]),
      [[1, [1, 2, 3]], [7, [1, 2, 3]]],
    );
    const metrics = async () => (await call(1, "GET", "/metrics")).text;
    assertStringIncludes(await metrics(), 'balsa_raft_term{group="7"}');
    const roles = () =>
      cluster.log.filter((line) => line.includes(" of group "));
    // The log can arrive later than the response.
    await until(() => roles().length > 0);
    for (const line of roles()) assertStringIncludes(line, " of group 7 is ");
    assertEquals((await call(3, "DELETE", "/groups/7")).status, 200);
    assertEquals((await metrics()).includes('group="7"'), false);
    for (const member of [1, 2, 3]) {
      assertEquals((await call(member, "GET", "/groups/7/kv/a")).status, 404);
    }
    assertEquals((await call(3, "DELETE", "/groups/7")).status, 404);
    const reused = await call(3, "POST", "/groups", '{"group":7}');
    assertEquals(reused.status, 201, reused.text);
    assertEquals((await call(1, "GET", "/groups/7/kv/a")).status, 404);
  });

  it("are created and deleted once if a client retries its request", async () => {
    const create = (key = "1") =>
      call(1, "POST", "/groups", '{"group":9}', {
        ...WITH_TOKEN,
        "idempotency-key": `operator/${key}`,
      });
    const remove = (key: string, headers = {}) =>
      call(2, "DELETE", "/groups/9", undefined, {
        ...WITH_TOKEN,
        "idempotency-key": `operator/${key}`,
        ...headers,
      });
    assertEquals((await create()).status, 201);
    assertEquals((await create()).status, 201);
    assertEquals((await remove("2", { "if-match": '"3"' })).status, 412);
    assertEquals((await remove("2")).status, 200);
    assertEquals((await remove("2")).status, 200);
    assertEquals((await remove("3")).status, 404);
    const late = await create();
    assertEquals(late.status, 409, late.text);
    assertStringIncludes(late.text, "groupDeleted");
    // The first request has created the group.
    assertStringIncludes(late.text, '"outcome":"unknown"');
    assertEquals((await create("4")).status, 201);
    assertEquals((await remove("2")).status, 200);
    assertEquals((await call(1, "GET", "/groups/9/kv")).status, 200);
    assertEquals((await remove("5")).status, 200);
  });

  it("are deleted and created on a restarted member that missed the requests", async () => {
    assertEquals((await call(1, "POST", "/groups", '{"group":8}')).status, 201);
    assertEquals((await call(1, "PUT", "/groups/8/kv/a", "8")).status, 200);
    // Member 3 is killed below. If it were the leader, the outcome of the
    // deletion could be unknown.
    await untilStatus(200, 1, "POST", "/leader", '{"to":1}');
    await cluster.kill([3]);
    const deleted = await call(1, "DELETE", "/groups/8");
    assertEquals(deleted.status, 200, deleted.text);
    const created = await call(1, "POST", "/groups", '{"group":9}');
    assertEquals(created.status, 201, created.text);
    assertEquals((await call(2, "PUT", "/groups/9/kv/a", "9")).status, 200);
    await cluster.start(3);
    // The member responds when it has started the group.
    assertEquals((await call(3, "GET", "/groups/9/kv/a")).text, "9");
    assertEquals(
      (await untilStatus(404, 3, "GET", "/groups/8/kv/a")).status,
      404,
    );
  });

  it("are created while a member does not respond", async () => {
    await cluster.caughtUp();
    await untilStatus(200, 1, "POST", "/leader", '{"to":1}');
    cluster.process(3).send("SIGSTOP");
    try {
      const created = await call(2, "POST", "/groups", '{"group":10}');
      assertEquals(created.status, 201, created.text);
    } finally {
      cluster.process(3).send("SIGCONT");
    }
    assertEquals((await call(3, "PUT", "/groups/10/kv/a", "10")).status, 200);
  });

  it("cannot be changed without the admin token", async () => {
    const routes: [string, string, string?][] = [
      ["POST", "/groups", '{"group":5}'],
      ["DELETE", "/groups/7"],
      ["DELETE", "/clients/a"],
      ["POST", "/members", '{"admit":"127.0.0.1:1"}'],
      ["GET", "/members"],
      ["POST", "/leader", '{"to":1}'],
      ["POST", "/snapshot"],
      ["GET", "/backup"],
      ["GET", "/explain"],
    ];
    for (const [method, path, body] of routes) {
      for (const headers of [{}, { authorization: "Bearer wrong" }]) {
        const { status } = await call(1, method, path, body, headers);
        assertEquals([method, path, status], [method, path, 401]);
      }
    }
    assertEquals((await call(1, "GET", "/members")).status, 200);
    assertEquals((await call(1, "GET", "/status", undefined, {})).status, 200);
  });

  it("reject membership changes, because they mirror the first group's membership", async () => {
    await untilStatus(201, 1, "POST", "/groups", '{"group":30}');
    const path = "/groups/30/members";
    const { status, text } = await call(1, "POST", path, '{"remove":[3]}');
    assertEquals(status, 409, text);
    assertStringIncludes(text, "notFirstGroup");
    await untilStatus(200, 1, "DELETE", "/groups/30");
  });

  it("allow every member to transfer the leadership of the first group", async () => {
    await cluster.caughtUp();
    for (const member of [1, 2, 3]) {
      const before = (await cluster.view(member, 30_000))?.term ?? 0;
      // A transfer fails if it takes longer than an election timeout.
      const { text } = await untilStatus(200, member, "POST", "/leader", "{}");
      const { leader } = JSON.parse(text);
      // Each transfer begins a new term.
      const { term = 0 } = await cluster.view(leader, 30_000) ?? {};
      assert(term > before, text);
      const unknown = await call(member, "POST", "/leader", '{"to":9}');
      assertEquals(unknown.status, 400, unknown.text);
      assertStringIncludes(unknown.text, "the group has no such member");
    }
  });

  it("serve the demonstration with /clusters and /cluster/{id}", async () => {
    const body = (clusterId: number) =>
      JSON.stringify({
        clusterId,
        nodeId: 1,
        electionRTT: 50,
        heartbeatRTT: 5,
        snapshotInterval: 0,
        compactionOverhead: 0,
        peers: [{ nodeId: 1, address: "127.0.0.1:30615" }],
      });
    for (const id of [1, 20]) {
      const started = await call(2, "POST", "/clusters", body(id));
      assertEquals(started, {
        status: 200,
        text:
          `cluster_id: ${id}, node_id: 1, election_rtt: 50, heartbeat_rtt: 5, snapshot_interval: 0, compaction_overhead: 0`,
      });
      const path = `/cluster/${id}?key=hello`;
      assertEquals((await call(1, "GET", path)).text, "completed:NOT FOUND");
      const put = await call(2, "PUT", `${path}&value=world`);
      assertEquals(put.text, "completed:OK");
      assertEquals((await call(3, "GET", path)).text, "completed:world");
    }
  });

  it("keep working if a removed member is killed right after the response to POST /members", async () => {
    for (const id of [3, 2]) {
      const body = `{"remove":[${id}]}`;
      let reply = await call(1, "POST", "/members", body);
      // The leader refuses a change while it does not hear from a quorum.
      while (reply.text.includes("quorumAtRisk")) {
        reply = await call(1, "POST", "/members", body);
      }
      assertEquals(reply.status, 200, reply.text);
      await cluster.kill([id]);
    }
    const { text } = await call(1, "GET", "/groups");
    const { groups }: { groups: { group: number }[] } = JSON.parse(text);
    assert(groups.length > 1);
    for (const { group } of groups) {
      const put = await call(1, "PUT", `/groups/${group}/kv/a`, "x");
      assertEquals(put.status, 200, put.text);
    }
  });
});
