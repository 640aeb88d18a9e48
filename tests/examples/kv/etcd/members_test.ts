import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { clusterServices } from "../../../../examples/kv/etcd/cluster.ts";
import { JSON_FORMAT } from "../../../../examples/kv/etcd/json.ts";
import { EtcdStore } from "../../../../examples/kv/etcd/store.ts";
import { onOneMember } from "./cluster.ts";

describe("the list of members for etcd clients", () => {
  it(
    "contains the newest members if the client asks for a linearizable answer",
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
      const services = clusterServices(new LateStore({ group, machine }), {});
      const method = services["etcdserverpb.Cluster"]?.MemberList;
      assert(method?.type === "unary");
      const { signal } = new AbortController();
      const counts: number[] = [];
      for (const linearizable of [false, true]) {
        const request = { linearizable };
        const response = await method.respond(JSON_FORMAT, request, signal);
        counts.push(JSON.stringify(response).split("member-").length - 1);
      }
      assertEquals(counts, [1, 2]);
    }),
  );
});
