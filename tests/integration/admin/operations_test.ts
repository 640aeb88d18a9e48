/** Tests the routes that change a group or copy its data, through any member. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { afterEach, describe, it, mock } from "node:test";
import { RaftError } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { BackupReader } from "../../../src/codec/backup_format.ts";
import { Journal } from "../../support/host/machines.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
} from "../../support/admin/cluster.ts";

const cluster = new InMemoryCluster();

function follower() {
  return present(
    cluster.servers.find(({ member }) => member.status().role !== "leader"),
  );
}

describe("POST /snapshot", () => {
  afterEach(() => cluster.stop());

  it("snapshots the local member, or the member named in the query", async () => {
    const { app, member } = (await cluster.start(3)).at(1);
    await member.propose("x".repeat(50_000));
    for (const [id, query] of [[1, ""], [3, "?member=3"]] as const) {
      await cluster.at(id).member.barrier();
      const { json } = await call(app, `POST /snapshot${query}`);
      const { snapshotBytes, snapshotIndex } = cluster.at(id).member.status();
      assertEquals(json, { index: snapshotIndex, bytes: snapshotBytes });
      assert(snapshotBytes > 50_000);
    }
    assertEquals(cluster.at(2).member.status().snapshotIndex, 0);
    const unknown = await call(app, "POST /snapshot?member=9");
    assertRefused(unknown, 400, "unknownMember");
  });

  it("reports that another member's snapshot continues in the background", async () => {
    const { app } = (await cluster.start(2)).at(1);
    const late = () => Promise.reject(new RaftError("timeout", "Too late"));
    mock.method(cluster.at(2).member, "snapshot", late);
    const answer = await call(app, "POST /snapshot?member=2");
    assertRefused(answer, 503, "timeout");
    assertMatch(answer.text, /longer than 60 s.*continues/);
    assertEquals(answer.headers.get("retry-after"), "1");
  });

  it("explains why the host at a member's address cannot take the snapshot", async () => {
    const { app, member } = (await cluster.start(1)).at(1);
    const host = await cluster.startHost(2);
    const { address } = host;
    await member.changeMembership({
      add: [{ id: 2, address, role: "learner" }],
    });
    const take = () => call(app, "POST /snapshot?member=2");
    assertMentions((await take()).text, "no admin app");
    const members = [{ id: 2, address }];
    const machine = new Journal();
    adminApp(await host.startGroup({ group: 1, id: 2, members, machine }));
    assertMentions((await take()).text, "another cluster");
  });

  it("is refused by the other member if the sender is not a member", async () => {
    const { host, member } = (await cluster.start(1)).at(1);
    const request = { group: 1, id: 1, clusterId: 0, input: null };
    const response = await (await cluster.startHost(2))
      .request(host.address, "balsa.admin.1.snapshot", request);
    assertMentions(JSON.stringify(response), "notMember");
    assertEquals(member.status().snapshotIndex, 0);
  });
});

describe("The routes that need the leader", () => {
  afterEach(() => cluster.stop());

  it("list the progress of the members through a follower", async () => {
    await cluster.start(3);
    await until(async () => {
      const { json: { members } } = await call(follower().app, "GET /members");
      return members.every(({ match }: { match: number }) => match > 0);
    });
  });

  it("forward a step-down from a follower, and let the leader choose its successor", async () => {
    await cluster.start(3);
    const { app, member } = follower();
    const { term } = member.status();
    const { json, text } = await call(app, "POST /leader");
    assert([1, 2, 3].includes(json.leader), text);
    await until(() => member.status().term > term);
  });

  it("ignore a delayed duplicate of a step-down request", async () => {
    await cluster.start(3);
    const { host, member } = follower();
    const { leader: id, term } = member.status();
    const request = { group: 1, id, clusterId: 0, input: term - 1 };
    const name = "balsa.admin.1.stepDown";
    const response = await host.request(`host-${id}:1`, name, request);
    assertMentions(JSON.stringify(response), "leader has changed");
  });

  it("admit a server through a witness", async () => {
    const { member } = (await cluster.start(2)).at(1);
    const host = await cluster.startHost(3);
    const machine = new Journal();
    const witness = await host.startGroup({
      group: 1,
      id: 3,
      join: true,
      machine,
    });
    const { address } = host;
    await member.changeMembership({
      add: [{ id: 3, address, role: "witness" }],
    });
    await until(() => witness.status().conf.witnesses.includes(3));
    const app = adminApp(witness, { token: TOKEN });
    const change = { admit: "host-4:1" };
    const { json, text } = await call(app, "POST /members", change);
    assertEquals(json.addresses?.at(-1), { id: 4, address: "host-4:1" }, text);
    assertEquals(json.id, 4);
    const code = async () => (await call(app, "GET /readyz")).json.error.code;
    await until(async () => await code() === "witness");
  });

  it("refuse a change that is malformed or too large", async () => {
    const { app } = (await cluster.start(1)).at(1);
    const post = (body: unknown) => call(app, "POST /members", body);
    const add = (id: unknown, address: string) => ({ add: [{ id, address }] });
    const addresses = ["", "abc", "a:b", "a:0", "a:70000", "a b:1", "a\nb:1"];
    const notChanges = ["", "{", "[]", "{}", "null", "[".repeat(5_000)];
    const bodies = [
      ...notChanges,
      ...[0, -1, 1.5, 2 ** 60, "4", null].map((id) => add(id, "a:1")),
      ...[...addresses, "x".repeat(999)].map((address) => add(4, address)),
      { add: [], remove: [] },
      { add: [{ id: 4 }] },
      { admit: "0.0.0.0:1" },
      { admit: "a:1", remove: [1] },
      { remove: ["1"] },
      { remove: Array.from({ length: 101 }, (_, at) => at + 1) },
    ];
    for (const body of bodies) {
      assertRefused(await post(body), 400, "badChange");
    }
    assertRefused(await post(" ".repeat(1 << 20)), 413, "tooLarge");
    assertRefused(await post("[".repeat(100_000)), 413, "tooLarge");
  });
});

describe("POST /leader", () => {
  afterEach(() => cluster.stop());

  it("makes the named member the leader, through any member", async () => {
    await cluster.start(3);
    for (const { app } of cluster.servers) {
      const { member } = follower();
      const { json, text } = await call(app, "POST /leader", { to: member.id });
      assertEquals(json.leader, member.id, text);
      await until(() =>
        cluster.servers.every((it) => it.member.status().leader === member.id)
      );
    }
  });

  it("says why a member cannot become the leader", async () => {
    const { member } = (await cluster.start(3)).at(1);
    const assertAllRefuse = async (status: number, code: string) => {
      for (const { app } of cluster.servers) {
        assertRefused(await call(app, "POST /leader", { to: 9 }), status, code);
      }
    };
    await assertAllRefuse(400, "unknownMember");
    await member.changeMembership({
      add: [{ id: 9, address: "host-9:1", role: "learner" }],
    });
    await assertAllRefuse(409, "notVoter");
  });
});

describe("POST /members", () => {
  afterEach(() => cluster.stop());

  const post = (change: object) =>
    call(follower().app, "POST /members", change);
  const add = (id: number) => post({ add: [{ id, address: `host-${id}:1` }] });

  it("adds and removes a member through a follower, and never reuses its id", async () => {
    await cluster.start(3);
    const host = await cluster.startHost(4);
    await host.startGroup({
      group: 1,
      id: 4,
      join: true,
      machine: new Journal(),
    });
    assertEquals((await add(4)).json.voters, [1, 2, 3, 4]);
    const { json, text } = await post({ remove: [4] });
    assertEquals(json.voters, [1, 2, 3], text);
    assertRefused(await add(4), 409, "removedMember");
  });

  it("refuses a change while another one waits for a new voter", async () => {
    const { member } = (await cluster.start(3)).at(1);
    const waiting = add(5);
    await until(() => member.status().conf.learners.includes(5));
    assertRefused(await add(6), 409, "changePending");
    assertEquals((await post({ remove: [5] })).status, 200);
    assertRefused(await waiting, 409, "conflict");
  });

  it("reports the name of an unknown field", async () => {
    await cluster.start(3);
    const changes = [
      { remove: [1], drop: [1] },
      { add: [{ id: 4, address: "a:1", drop: 1 }] },
    ];
    for (const change of changes) {
      const answer = await post(change);
      assertRefused(answer, 400, "badRequest");
      assertMentions(answer.json.error.message, 'unknown field "drop"');
    }
  });

  it("refuses impossible changes with 409", async () => {
    await cluster.start(3);
    assertRefused(await post({ remove: [99] }), 409, "unknownMember");
    assertRefused(await post({ remove: [1, 2, 3] }), 409, "invalidChange");
  });

  it("fails without any effect if there is no quorum", async () => {
    const { app } = (await cluster.start(3)).at(1);
    await Promise.all([2, 3].map((id) => cluster.at(id).host.stop()));
    const { headers, json, status } = await call(app, "POST /members", {
      remove: [3],
    });
    assertEquals(
      [status, headers.get("retry-after"), json.error.outcome],
      [503, "1", "notAppended"],
    );
    assertMatch(json.error.message, /^Cannot change the members: /);
    assertEquals((await call(app, "GET /livez")).status, 200);
    assertRefused(await call(app, "GET /readyz"), 503, "notReady");
  });
});

describe("GET /backup", () => {
  afterEach(() => cluster.stop());

  it("streams all acknowledged writes from any member", async () => {
    const { member } = (await cluster.start(3)).at(1);
    for (const { app } of cluster.servers) {
      const written = await member.propose("v".repeat(100_000));
      const { body, headers } = await app.request("/backup", {
        headers: { authorization: `Bearer ${TOKEN}` },
      });
      const reader = await BackupReader.open(present(body ?? undefined));
      for await (const _ of reader.chunks());
      const { deployment, index } = reader.manifest;
      assert(reader.digest !== null && index >= written.index);
      assertEquals(
        [deployment, headers.get("balsa-applied")],
        ["admin", `${index}`],
      );
    }
  });

  it("responds to HEAD without creating a backup", async () => {
    const { app, member } = (await cluster.start(1)).at(1);
    const backup = mock.method(member, "backup");
    const { headers, status } = await call(app, "HEAD /backup");
    assertEquals(
      [status, headers.get("content-type")],
      [200, "application/octet-stream"],
    );
    assertEquals(backup.mock.callCount(), 0);
  });
});

describe("DELETE /clients/{client}", () => {
  afterEach(() => cluster.stop());

  it("blocks further writes from that client, but not from others", async () => {
    const { member } = (await cluster.start(3)).at(1);
    const write = (client: string, sequence: number) =>
      member.session(client).propose("a", { sequence });
    await write("till~4", 1);
    for (const { app } of cluster.servers) {
      const { json } = await call(app, "DELETE /clients/till%7E4");
      assertEquals(json, { client: "till~4", cleared: true });
    }
    for (const sequence of [1, 2]) {
      const { code } = await assertRejects(
        () => write("till~4", sequence),
        RaftError,
      );
      assertEquals(code, "sessionExpired");
    }
    await write("till~5", 1);
    assertRefused(
      await call(follower().app, "DELETE /clients/%C3%A9"),
      400,
      "invalidCommand",
    );
  });
});
