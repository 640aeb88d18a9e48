import { assertEquals } from "@std/assert";
import { connect } from "node:net";
import { describe, it } from "node:test";
import { EtcdServer } from "../../../etcd/server.ts";
import { KvMachine } from "@balsa/raft/machines/kv";
import { memberList } from "../../support/etcd/client.ts";
import { onOneMember, startHost } from "../../support/etcd/cluster.ts";

/** Sends a request. Returns everything that arrives until the connection ends. */
async function sendRawRequest(port: number): Promise<string> {
  const socket = connect(port, "127.0.0.1");
  let response = "";
  socket.on("data", (chunk) => response += chunk);
  socket.on("error", () => {});
  socket.write("GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
  await new Promise((resolve) => socket.once("close", resolve));
  return response;
}

describe("EtcdServer on a witness", () => {
  it(
    "refuses connections, and other members do not report its URLs",
    onOneMember(async ({ client, group: first, network }) => {
      const address = "member:2";
      const host = await startHost(network, address);
      const machine = new KvMachine();
      const joining = { group: 1, id: 2, join: true, machine };
      const group = await host.startGroup(joining);
      const listen = { host: "127.0.0.1", port: 0 };
      const server = await EtcdServer.listen({ group, machine, ...listen });
      const witness = { id: 2, address, role: "witness" } as const;
      // A new witness cannot prove that it has caught up.
      await first.changeMembership({ add: [witness] }, { force: true });
      await group.ready;
      assertEquals(await sendRawRequest(server.port), "");
      const { members } = await client.call(memberList, {});
      const urls = members.map(({ clientUrls }) => clientUrls);
      assertEquals(urls, [["http://client:1"], []]);
      await server.close();
      await host.stop();
    }, { clientUrls: (id) => [`http://client:${id}`] }),
  );
});
