import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { startEtcd } from "../../server/etcd.ts";
import { readServeConfig } from "../../config/config.ts";
import { listen } from "../../http/listen.ts";
import { memberList, status, TestClient } from "../etcd/client.ts";
import { onOneMember } from "../etcd/cluster.ts";

describe("The list of members for etcd clients", () => {
  it(
    "includes a member's URL even while an earlier lookup is still pending",
    onOneMember(async ({ group, machine }) => {
      const url = "http://member-2:2379";
      let answer = () => {};
      const answered = new Promise<void>((resolve) => answer = resolve);
      const at = { host: "127.0.0.1", port: 0 };
      const other = await listen(at, async () => {
        await answered;
        return Response.json({ url }, {
          headers: { "balsa-sender": "2.0.kv" },
        });
      });
      const clientAddress = `127.0.0.1:${other.address.port}`;
      const two = new Proxy(group, {
        get(target, name) {
          const value: unknown = Reflect.get(target, name, target);
          if (typeof value !== "function") return value;
          if (name !== "status") return value.bind(target);
          return () => {
            const status = target.status();
            const [own] = status.members;
            assert(own !== undefined);
            const members = [own, { ...own, id: 2, clientAddress }];
            return { ...status, members };
          };
        },
      });
      const server = await startEtcd({
        ...readServeConfig({
          flags: new Map([["id", "1"], ["raft", "a:1"], ["timeout", "10s"]]),
          env: {},
        }),
        etcd: at,
      }, {
        refusesAdmin: false,
        app: { etcdUrl: null, renderMetrics: () => Promise.resolve("") },
        clientAddress: "127.0.0.1:1",
        credentials: {
          tokens: {},
          http: undefined,
          clientCa: undefined,
          ca: undefined,
          tls: undefined,
          secret: undefined,
          readChanged: () => Promise.resolve(),
          httpExpiresAt: () => undefined,
        },
        group: two,
        machine,
        maxConnections: 10,
        warn: () => {},
      });
      assert(server !== undefined);
      const client = new TestClient(server.port);
      const lists = [1, 2].map(() => client.call(memberList, {}));
      // The server handles the requests of a connection in their order.
      await client.call(status, {});
      answer();
      for (const { members } of await Promise.all(lists)) {
        assertEquals(members[1]?.clientUrls, [url]);
      }
      client.close();
      await server.close();
      await other.close(0);
    }),
  );
});
