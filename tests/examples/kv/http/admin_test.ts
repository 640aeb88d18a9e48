/** Tests the requests of operators: backups and membership changes. */
import { after, before, describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertNotEquals,
  assertStringIncludes,
} from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryStorage } from "@balsa/raft/testing";
import { BackupReader } from "../../../../src/codec/backup_format.ts";
import { EventReader } from "../../../support/event_reader.ts";
import { present } from "../../../support/present.ts";
import { assertError, getField, Trio } from "../support/trio.ts";

let trio: Trio;

function useTrio(): void {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
  });
  after(async () => {
    await trio.stop();
  });
}

async function* whole(
  bytes: Uint8Array,
): AsyncGenerator<Uint8Array, void, undefined> {
  await Promise.resolve();
  yield bytes;
}

describe("GET /backup", () => {
  useTrio();

  it("streams a backup of all acknowledged writes from any member", async () => {
    for (let i = 0; i < 20; i++) {
      const path = `/kv/key${i}`;
      await trio.call(path, { method: "PUT", body: "v".repeat(10_000) });
    }
    for (const member of [1, 2, 3]) {
      const response = await trio.call("/backup", { member });
      assertEquals(response.status, 200);
      const reader = await BackupReader.open(whole(response.bytes));
      for await (const _ of reader.chunks());
      assert(reader.digest !== null && reader.bytes > 200_000);
      const { index, deployment } = reader.manifest;
      assertEquals(deployment, "trio");
      assertEquals(response.headers.get("balsa-applied"), `${index}`);
    }
  });

  it("refuses other methods and invalid parameters", async () => {
    const posted = await trio.call("/backup", { method: "POST" });
    assertError(posted, 405, "wrongMethod");
    assertEquals(posted.headers.get("allow"), "GET, HEAD");
    assertError(await trio.call("/backup?x=1"), 400, "badRequest");
    const lease = await trio.call("/backup?consistency=lease");
    assertError(lease, 400, "badRequest");
  });

  it("responds to HEAD without creating a backup", async () => {
    const head = await trio.call("/backup", { method: "HEAD" });
    assertEquals(head.status, 200);
    const type = head.headers.get("content-type");
    assertEquals(type, "application/octet-stream");
  });
});

describe("the dashboard", () => {
  useTrio();

  it("counts data requests, but not admin requests", async () => {
    const own = await Trio.start({ timeoutMs: 20_000 });
    const paths = ["/status", "/healthz", "/kvs"];
    paths.push("/kv/a", "/kv?prefix=a", "/groups/1/kv/a");
    for (const path of paths) await own.call(path);
    for (const path of ["/batch?consistency=stale", "/batch", "/snapshot"]) {
      await own.call(path, { method: "POST", body: "{}" });
    }
    await own.put("/kv/a", "x");
    const request = new Request("http://127.0.0.1/dashboard/stream");
    const reader = new EventReader(
      await present(own.members[0]).app.fetch(request),
    );
    // The charts show only completed two-second slots.
    let found = [0, 0];
    while ((found[1] ?? 0) < 2) {
      const event = await reader.next();
      found = ["reads", "writes"].map((kind) => {
        const rates = getField(event?.data, kind, "rate") ?? [];
        assert(Array.isArray(rates));
        return rates.reduce((sum: number, rate: number) => sum + 2 * rate, 0);
      });
    }
    await reader.cancel();
    await own.stop();
    assertEquals(found, [4, 2]);
  });
});

describe("DELETE /clients/{client}", () => {
  useTrio();

  it("blocks further writes from that client, but not from others", async () => {
    const put = (key: string, body: string) =>
      trio.call("/kv/cleared", {
        method: "PUT",
        body,
        headers: { "idempotency-key": key },
      });
    assertEquals((await put("till 4/1", "1")).status, 400);
    assertEquals((await put("till~4/1", "1")).status, 200);
    for (const member of [1, 2]) {
      const path = "/clients/till%7E4";
      const cleared = await trio.call(path, { method: "DELETE", member });
      assertEquals(cleared.json, { client: "till~4", cleared: true });
    }
    assertError(await put("till~4/1", "1"), 409, "sessionExpired");
    assertError(await put("till~4/2", "2"), 409, "sessionExpired");
    assertEquals((await put("till~5/1", "1")).status, 200);
    const wrong = await trio.call("/clients/%C3%A9", { method: "DELETE" });
    assertError(wrong, 400, "invalidCommand");
  });
});

describe("POST /leader", () => {
  useTrio();

  it("says why a member cannot become the leader", async () => {
    const lead = (to: number, member: number) =>
      trio.call("/leader", { method: "POST", body: `{"to":${to}}`, member });
    for (const member of [1, 2, 3]) {
      assertError(await lead(9, member), 400, "unknownMember");
    }
    const [first] = trio.members;
    await first?.group.changeMembership({
      add: [{ id: 9, address: "member-9:1", role: "learner" }],
    });
    for (const member of [1, 2, 3]) {
      assertError(await lead(9, member), 409, "notVoter");
    }
    await first?.group.changeMembership({ remove: [9] });
  });

  it("accepts an empty body, and refuses conditional requests", async () => {
    const before = trio.leader;
    const lead = (headers = {}) =>
      trio.call("/leader", { method: "POST", headers, member: before });
    assertError(await lead({ "if-match": '"3"' }), 412, "preconditionFailed");
    assertEquals(trio.leader, before);
    const response = await lead();
    assertEquals(response.status, 200, response.text);
    assertNotEquals(getField(response.json, "leader"), before);
  });
});

describe("POST /members", () => {
  useTrio();

  const post = (body: string, member: number) =>
    trio.call("/members", { method: "POST", body, member });
  const change = (body: string) => post(body, trio.leader);

  it("adds and removes members on the leader and on followers", async () => {
    const address = "member-4:1";
    const host = await RaftHost.start({
      log: false,
      deployment: "trio",
      address,
      storage: new MemoryStorage(),
      transport: trio.network.transport(),
      tuning: { tickMs: 10 },
    });
    const machine = new KvMachine();
    await host.startGroup({ group: 1, id: 4, join: true, machine });
    const add = JSON.stringify({ add: [{ id: 4, address }] });
    const added = await post(add, trio.follower);
    assertEquals(added.status, 200, added.text);
    const { json } = added;
    assert(typeof json === "object" && json !== null && "voters" in json);
    assertEquals(json.voters, [1, 2, 3, 4]);
    const removed = await change('{"remove":[4]}');
    assertEquals(removed.status, 200, removed.text);
    const back = await change(add);
    assertError(back, 409, "removedMember");
    await host.stop();
  });

  it("refuses a change while another one waits for a new voter", async () => {
    const { leader } = trio;
    const add = (id: number) =>
      post(`{"add":[{"id":${id},"address":"member-${id}:1"}]}`, leader);
    const waiting = add(5);
    const group = trio.members[leader - 1]?.group;
    for await (const event of group?.events() ?? []) {
      if (event.type === "membership" && event.conf.learners.includes(5)) break;
    }
    assertError(await add(6), 409, "changePending");
    assertEquals((await post('{"remove":[5]}', leader)).status, 200);
    assertError(await waiting, 409, "conflict");
  });

  it("refuses a change if its If-Match or If-None-Match condition does not hold", async () => {
    for (const name of ["If-Match", "If-None-Match"]) {
      const response = await trio.call("/members", {
        method: "POST",
        body: '{"remove":[1]}',
        headers: { [name]: name === "If-Match" ? '"4"' : "*" },
        member: trio.leader,
      });
      assertError(response, 412, "preconditionFailed");
    }
  });

  it("reports the name of an unknown field", async () => {
    const bodies = [
      '{"remove":[1],"drop":[1]}',
      '{"add":[{"id":4,"address":"a:1","drop":1}]}',
    ];
    for (const body of bodies) {
      const response = await change(body);
      assertError(response, 400, "badRequest");
      assertStringIncludes(response.text, `unknown field \\"drop\\"`);
    }
  });

  it("refuses impossible changes with 409", async () => {
    assertError(await change('{"remove":[99]}'), 409, "unknownMember");
    assertError(await change('{"remove":[1,2,3]}'), 409, "invalidChange");
  });
});
