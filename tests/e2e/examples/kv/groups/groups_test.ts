/** Tests the groups that clients create and delete, with real processes. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { until } from "../../../../support/waiting.ts";
import { temporaryDirectory } from "../../../../support/temporary_directory.ts";
import { KvCluster } from "../../../../support/e2e/examples/kv/cluster.ts";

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

/** Writes the key `a` of a group, and asserts that this succeeds. */
async function put(
  member: number,
  group: unknown,
  value: string,
): Promise<void> {
  const { text } = await call(
    member,
    "PUT",
    `/cluster/${group}?key=a&value=${value}`,
  );
  assertEquals(text, "completed:OK");
}

/** Returns the key `a` of a group, or the status of a failure. */
async function get(member: number, group: number): Promise<string | number> {
  const { status, text } = await call(member, "GET", `/cluster/${group}?key=a`);
  return status === 200 ? text.replace("completed:", "") : status;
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

describe("groups of the key-value example", () => {
  it("have separate keyspaces, and start empty even when reusing a deleted group's number", async () => {
    const created = await call(1, "POST", "/groups", '{"group":7}');
    assertEquals(created.status, 201, created.text);
    const again = await call(2, "POST", "/groups", '{"group":7}');
    assertEquals(
      [again.status, again.text.includes("groupExists")],
      [409, true],
    );
    await put(2, 7, "seven");
    assertEquals(await get(3, 7), "seven");
    assertEquals((await call(3, "GET", "/kv/a")).status, 404);
    const { text } = await call(3, "GET", "/groups");
    const { groups } = JSON.parse(text);
    assertEquals(
      groups.map(({ members, name }: Record<string, unknown>) => [
        name,
        members,
      ]),
      [[undefined, [1, 2, 3]], ["7", [1, 2, 3]]],
    );
    assertEquals((await call(3, "DELETE", "/groups/7")).status, 200);
    for (const member of [1, 2, 3]) {
      assertEquals(await get(member, 7), 404);
    }
    assertEquals((await call(3, "DELETE", "/groups/7")).status, 404);
    const reused = await call(3, "POST", "/groups", '{"group":7}');
    assertEquals(reused.status, 201, reused.text);
    assertEquals(await get(1, 7), "NOT FOUND");
  });

  it("are deleted and created on a restarted member that missed the requests", async () => {
    assertEquals((await call(1, "POST", "/groups", '{"group":8}')).status, 201);
    await put(1, 8, "8");
    // Member 3 is killed below. If it were the leader, the outcome of the
    // deletion could be unknown.
    await untilStatus(200, 1, "POST", "/leader", '{"to":1}');
    await cluster.kill([3]);
    const deleted = await call(1, "DELETE", "/groups/8");
    assertEquals(deleted.status, 200, deleted.text);
    const created = await call(1, "POST", "/groups", '{"group":9}');
    assertEquals(created.status, 201, created.text);
    await put(2, 9, "9");
    await cluster.start(3);
    // The member responds when it has started the group.
    assertEquals(await get(3, 9), "9");
    await until(async () => await get(3, 8) === 404);
  });

  it("are created while a member does not respond", async () => {
    await cluster.caughtUp();
    await untilStatus(200, 1, "POST", "/leader", '{"to":1}');
    cluster.process(3).send("SIGSTOP");
    try {
      // Noticing the silence and electing a leader can take four of the request's
      // five seconds. The catalog's unit tests bound that in virtual time.
      await untilStatus(201, 2, "POST", "/groups", '{"group":10}');
    } finally {
      cluster.process(3).send("SIGCONT");
    }
    await put(3, 10, "10");
  });

  it("cannot be changed without the admin token", async () => {
    const routes: [string, string, string?][] = [
      ["POST", "/groups", '{"group":5}'],
      ["POST", "/clusters", '{"clusterId":5}'],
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
    const termOf = async (id: number) =>
      JSON.parse((await call(id, "GET", "/status")).text).term;
    await cluster.caughtUp();
    for (const member of [1, 2, 3]) {
      const before = await termOf(member);
      // A transfer fails if it takes longer than an election timeout.
      const { text } = await untilStatus(200, member, "POST", "/leader", "{}");
      const { leader } = JSON.parse(text);
      // Each transfer begins a new term.
      assert(await termOf(leader) > before, text);
      const unknown = await call(member, "POST", "/leader", '{"to":9}');
      assertEquals(unknown.status, 400, unknown.text);
      assertStringIncludes(unknown.text, "the group has no such member");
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
    const { groups }: { groups: { name?: string }[] } = JSON.parse(text);
    assert(groups.length > 1);
    assertEquals((await call(1, "PUT", "/kv/last", "x")).status, 200);
    for (const { name } of groups.slice(1)) await put(1, name, "x");
  });
});
