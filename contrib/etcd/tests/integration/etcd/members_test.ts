import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { until } from "../../../../../tests/support/waiting.ts";
import { memberMethods } from "../../../etcd/members.ts";
import { JSON_FORMAT } from "../../../etcd/json.ts";
import { EtcdStore } from "../../../etcd/store.ts";
import { describeOutcome, rpc, Status } from "../../support/etcd/client.ts";
import {
  onOneMember,
  startHost,
  withMembers,
} from "../../support/etcd/cluster.ts";

describe("the list of members for etcd clients", () => {
  it(
    "is up to date if the request is linearizable",
    onOneMember(async ({ group, machine }) => {
      /** Learns of member 2 only when it catches up with the group. */
      class LateStore extends EtcdStore {
        override async catchUp(): Promise<void> {
          const learner = {
            id: 2,
            address: "member:2",
            role: "learner",
          } as const;
          await group.changeMembership({ add: [learner] }, { force: true });
          await super.catchUp();
        }
      }
      await group.propose({ type: "put", key: "a", value: new Uint8Array() });
      const store = new LateStore({ group, machine });
      const method = memberMethods(store, () => []).MemberList;
      assert(method?.type === "unary");
      const { signal } = new AbortController();
      const counts: number[] = [];
      for (const linearizable of [false, true]) {
        const request = { linearizable };
        const response = await method.respond(JSON_FORMAT, request, { signal });
        counts.push(JSON.stringify(response).split("member-").length - 1);
      }
      assertEquals(counts, [1, 2]);
    }),
  );
});

const add = rpc("Cluster/MemberAdd", "MemberAddRequest", "MemberAddResponse");
const change = (name: string) =>
  rpc(`Cluster/Member${name}`, "MemberRequest", "MemberListResponse");

describe("membership changes by etcd clients", () => {
  it("add a learner, move it, promote it and remove it", () =>
    withMembers(2, async (first, second) => {
      assert(first !== undefined && second !== undefined);
      const { client, group } = first.group.status().role === "leader"
        ? second
        : first;
      const request = { peerUrls: ["http://wrong:3"], isLearner: true };
      const { member } = await client.call(add, request);
      assertEquals([member?.id, member?.isLearner], [3, true]);
      const id = 3;
      await client.call(change("Update"), {
        id,
        peerUrls: ["https://member:3"],
      });
      const host = await startHost(first.network, "member:3");
      await host.startGroup({
        group: 1,
        id,
        join: true,
        machine: new KvMachine(),
      });
      await client.call(change("Promote"), { id });
      assertEquals(group.status().conf.voters, [1, 2, 3]);
      const { members } = await client.call(change("Remove"), { id });
      assertEquals(members.map(({ id }) => id), [1, 2]);
      await host.stop();
    }, { timeoutMs: 60_000 }));

  it("remove the member that serves the call", () =>
    withMembers(3, async ({ client, group }, { group: other }) => {
      const { members } = await client.call(change("Remove"), { id: group.id });
      assertEquals(members.map(({ id }) => id), [2, 3]);
      await until(() => other.status().members.length === 2);
    }, { timeoutMs: 60_000 }));

  it(
    "add a member that votes as soon as it has caught up",
    onOneMember(async ({ client, group, network }) => {
      await client.call(add, { peerUrls: ["http://member:2"] });
      assertEquals(group.status().conf.voters, [1]);
      const host = await startHost(network, "member:2");
      await host.startGroup({
        group: 1,
        id: 2,
        join: true,
        machine: new KvMachine(),
      });
      await until(() => group.status().conf.voters.length === 2);
      await host.stop();
    }),
  );

  it(
    "fail with etcd's errors",
    onOneMember(async ({ client }) => {
      const calls = [
        client.call(change("Remove"), { id: 5 }),
        client.call(change("Promote"), { id: 1 }),
        client.call(add, { peerUrls: ["http://member:1"] }),
        client.call(add, { peerUrls: ["http://a:1", "http://b:1"] }),
      ];
      assertEquals(await Promise.all(calls.map(describeOutcome)), [
        `${Status.NotFound} etcdserver: member not found`,
        `${Status.FailedPrecondition} etcdserver: can only promote a learner member`,
        `${Status.FailedPrecondition} etcdserver: Peer URLs already exists`,
        `${Status.InvalidArgument} etcdserver: given member URLs are invalid`,
      ]);
    }),
  );
});
