/** Tests the groups that clients create, with the HTTP API of three members. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { type GroupStatus, RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryStorage } from "@balsa/raft/testing";
import { KvApp, type KvGroup } from "../../../../examples/kv/server/app.ts";
import { raftGroupOf } from "../../../../examples/kv/http/group_list.ts";
import {
  type HttpServer,
  listen,
} from "../../../../examples/kv/http/listen.ts";
import { assertError, Trio } from "../support/trio.ts";

const PATIENCE_MS = 20_000;

describe("groups that clients create", () => {
  it("are created once all reachable members run them, or a majority at the end of the timeout", async () => {
    const trio = await Trio.start({ timeoutMs: 20_000 });
    const [{ group, machine } = {}] = trio.members;
    assert(group !== undefined && machine !== undefined);
    /** Internal number of the new group 7. */
    const raftGroup = raftGroupOf(machine.revision + 1);
    /**
     * What each of the other members reports about group 7. Member 3 still runs
     * an earlier group 7.
     */
    const reports = new Map<number, { group: number; leader: number | null }>([
      [2, { group: raftGroup, leader: 1 }],
      [3, { group: raftGroup - 1, leader: 1 }],
    ]);
    const senders = new Map([[2, 2], [3, 3]]);
    let requests = 0;
    const servers = new Map<number, HttpServer>();
    for (const id of reports.keys()) {
      const at = { host: "127.0.0.1", port: 0 };
      const answer = () => {
        // Member 3 starts the group after some requests.
        if (id === 3 && ++requests === 4) {
          reports.set(3, { group: raftGroup, leader: 1 });
        }
        const headers = { "balsa-sender": `${senders.get(id)}.0.` };
        return Response.json(reports.get(id), { headers });
      };
      servers.set(id, await listen(at, () => Promise.resolve(answer())));
    }
    const status = () => {
      const status = group.status();
      const members = status.members.map((member) => {
        const port = servers.get(member.id)?.address.port ?? 1;
        return { ...member, clientAddress: `127.0.0.1:${port}` };
      });
      return { ...status, members };
    };
    const withStatus = (status: () => GroupStatus): KvGroup =>
      new Proxy(group, {
        get(target, name) {
          if (name === "status") return status;
          const value: unknown = Reflect.get(target, name, target);
          return typeof value === "function" ? value.bind(target) : value;
        },
      });
    const first = withStatus(status);
    const seventh = withStatus(() => ({ ...status(), group: raftGroup }));
    const create = async (timeoutMs: number) => {
      const app = new KvApp({ timeoutMs });
      app.attach(first, machine);
      app.attach(seventh, machine, 7);
      const response = await app.fetch(
        new Request("http://127.0.0.1/groups", {
          method: "POST",
          body: '{"group":7}',
          headers: { "idempotency-key": "operator/1" },
        }),
      );
      app.close();
      return await response.text();
    };
    assertStringIncludes(await create(PATIENCE_MS), '"leader":');
    assert(requests >= 4, "the server did not wait for member 3");
    reports.set(3, { group: raftGroup, leader: null });
    assertStringIncludes(await create(3_000), '"leader":');
    await servers.get(3)?.close(0);
    assertStringIncludes(await create(3_000), '"leader":');
    senders.set(2, 1);
    assertStringIncludes(await create(3_000), "run it: member 1 responds at");
    await servers.get(2)?.close(0);
    assertStringIncludes(await create(1_000), "only 1 of 3 members run it");
    await trio.stop();
  });

  it("are not created by a member that does not know the newest members yet", async () => {
    const trio = await Trio.start({
      timeoutMs: 10_000,
      snapshotEntries: 5,
      snapshotTrailing: 0,
    });
    for (let i = 0; i < 10; i++) await trio.put("/kv/a", `${i}`);
    const address = "member-4:1";
    const joined = await trio.call("/join", {
      method: "POST",
      body: JSON.stringify({ address }),
    });
    assertEquals(joined.status, 200, joined.text);
    const host = await RaftHost.start({
      log: false,
      deployment: "trio",
      address,
      storage: new MemoryStorage(),
      transport: trio.network.transport(),
      tuning: { tickMs: 10 },
    });
    const machine = new KvMachine();
    // This member knows the leader, but it has not installed the first snapshot.
    let release = () => {};
    const restoring = new Promise<void>((resolve) => {
      machine.restore = () => {
        resolve();
        return new Promise((done) => release = done);
      };
    });
    const options = { group: 1, id: 4, join: true, machine };
    const group = await host.startGroup(options);
    await restoring;
    const app = new KvApp({ timeoutMs: 300 });
    app.attach(group, machine);
    const request = new Request("http://127.0.0.1/groups", {
      method: "POST",
      body: '{"group":7}',
    });
    const response = await (await app.fetch(request)).text();
    assertStringIncludes(response, "Cannot create group 7: ");
    assertStringIncludes(response, '"outcome":"notAppended"');
    const { text } = await trio.call("/groups");
    assertEquals(text.includes('"group":7'), false, text);
    release();
    app.close();
    await host.stop();
    await trio.stop();
  });

  it("stay reachable if the deletion of an earlier group with the same number ends later", async () => {
    const trio = await Trio.start({ timeoutMs: 10_000 });
    const [{ app, host } = {}] = trio.members;
    const members = [{ id: 1, address: "member-1:1" }];
    const attach = async (number: number) => {
      const machine = new KvMachine();
      const options = { group: number, id: 1, members, machine };
      const group = await host?.startGroup(options);
      if (group === undefined) throw new Error("no host");
      await group.propose({ type: "startAt", revision: number });
      app?.attach(group, machine, 7);
      return { group, machine };
    };
    app?.trustGroups();
    const deleted = await attach(8);
    const created = await attach(9);
    app?.detach(deleted);
    const put = { method: "PUT", body: "new" };
    assertEquals((await trio.call("/groups/7/kv/a", put)).status, 200);
    app?.detach(created);
    assertError(await trio.call("/groups/7/kv/a"), 404, "noSuchGroup");
    await trio.stop();
  });
});
