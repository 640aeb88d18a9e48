import { assert, assertEquals, assertMatch } from "@std/assert";
import { connect } from "node:net";
import { describe, it } from "node:test";
import { connect as connectTls, createSecureContext } from "node:tls";
import { Api } from "../../../../examples/kv/etcd/api.ts";
import { Clients } from "../../../../examples/kv/etcd/clients.ts";
import { createGateway } from "../../../../examples/kv/etcd/gateway.ts";
import { HeldData } from "../../../../transports/http/http2/held_data.ts";
import { HOSTS } from "../../../support/certificates.ts";
import { type EtcdMember, onOneMember } from "./cluster.ts";

describe("the JSON gateway", () => {
  const post = async (
    { server }: EtcdMember,
    path: string,
    body: unknown,
    headers: Readonly<Record<string, string>> = {},
  ) => {
    const text = typeof body === "string" ? body : JSON.stringify(body);
    const url = `http://127.0.0.1:${server.port}${path}`;
    const response = await fetch(url, { method: "POST", body: text, headers });
    return [response.status, await response.json()];
  };

  it(
    "reads and writes with the names and forms of etcd",
    onOneMember(async (member) => {
      const header = (revision: string) => ({
        cluster_id: "1",
        member_id: "1",
        revision,
        raft_term: `${member.group.status().term}`,
      });
      const key = btoa("a");
      const value = btoa("x");
      assertEquals(await post(member, "/v3/kv/put", { key, value }), [200, {
        header: header("2"),
      }]);
      assertEquals(await post(member, "/v3beta/kv/range", { key }), [200, {
        header: header("2"),
        kvs: [{
          key,
          create_revision: "2",
          mod_revision: "2",
          version: "1",
          value,
        }],
        count: "1",
      }]);
      const compare = [{ key, target: "MOD", modRevision: 9 }];
      const failure = [{ requestRange: { key, keysOnly: true } }];
      const [, response] = await post(member, "/v3/kv/txn", {
        compare,
        failure,
      });
      assertEquals(Object.keys(response), ["header", "responses"]);
      for (const body of ["{", "[]", { key: "?" }]) {
        const [status, { code }] = await post(member, "/v3/kv/range", body);
        assertEquals([status, code], [400, 3]);
      }
      const unknown = Array(50_000).fill({});
      const [status, { message }] = await post(member, "/v3/kv/range", {
        key,
        unknown,
      });
      const tooMany = "etcdserver: too many operations in txn request";
      assertEquals([status, message], [400, tooMany]);
      const lease = { ID: "77" };
      assertEquals((await post(member, "/v3/lease/revoke", lease))[0], 404);
      assertEquals((await post(member, "/v3/nothing", {}))[0], 404);
      const page = { origin: "http://evil.example" };
      assertEquals((await post(member, "/v3/kv/put", { key }, page))[0], 403);
    }),
  );

  it(
    "serves even long ranges after the client has closed its sending side, but grants no lock",
    onOneMember(async (member) => {
      const send = async (start: string, body = "") => {
        const { port } = member.server;
        const host = "127.0.0.1";
        const socket = connect({ port, host, allowHalfOpen: true });
        socket.end(
          `${start} HTTP/1.1\r\nhost: x\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
        );
        let text = "";
        for await (const chunk of socket) text += chunk;
        return text;
      };
      assertMatch(await send("GET /health"), /^HTTP\/1.1 200 .*"true"/s);
      const value = new Uint8Array();
      for (let first = 0; first < 3_000; first += 1_000) {
        const commands = Array.from(
          { length: 1_000 },
          (_, at) => ({ type: "put", key: `k${first + at}`, value }) as const,
        );
        await member.group.propose({ type: "batch", commands });
      }
      const all = JSON.stringify({ key: btoa("k"), rangeEnd: btoa("l") });
      const found = await send("POST /v3/kv/range", all);
      assertMatch(found, /^HTTP\/1.1 200 .*"count":"3000"/s);
      const name = btoa("a");
      await post(member, "/v3/lock/lock", { name });
      const waiting = await send("POST /v3/lock/lock", `{"name":"${name}"}`);
      assertMatch(waiting, /^HTTP\/1.1 503 /);
      const range = { key: btoa("a/"), rangeEnd: btoa("a0") };
      const [, { count }] = await post(member, "/v3/kv/range", range);
      assertEquals(count, "1");
    }),
  );

  it(
    "serves TLS clients over HTTP/1.1 if they support it, and leaves HTTP/2 to gRPC clients",
    onOneMember(async ({ server }) => {
      const protocols = [["h2", "http/1.1"], ["h2"]].map((ALPNProtocols) =>
        new Promise((resolve) => {
          const options = { ALPNProtocols, rejectUnauthorized: false };
          const socket = connectTls(server.port, "127.0.0.1", options, () => {
            resolve(socket.alpnProtocol);
            socket.destroy();
          });
        })
      );
      assertEquals(await Promise.all(protocols), ["http/1.1", "h2"]);
    }, { tls: () => createSecureContext(HOSTS.host) }),
  );

  it(
    "sends events as lines after the request has ended",
    onOneMember(async (member) => {
      const key = btoa("a");
      const response = await fetch(
        `http://127.0.0.1:${member.server.port}/v3/watch`,
        {
          method: "POST",
          body: JSON.stringify({ create_request: { key } }, null, 2),
        },
      );
      const reader = response.body?.pipeThrough(new TextDecoderStream())
        .getReader();
      assert(reader !== undefined);
      /** Reads one line, which can arrive in several parts. */
      const readLine = async () => {
        let line = "";
        while (!line.endsWith("\n")) {
          const { done, value = "" } = await reader.read();
          assert(!done, "the stream has ended");
          line += value;
        }
        return line;
      };
      assertEquals(JSON.parse(await readLine()).result.created, true);
      await post(member, "/v3/kv/put", { key, value: btoa("x") });
      assertEquals(
        JSON.parse(await readLine()).result.events[0].kv.value,
        btoa("x"),
      );
      await reader.cancel();
    }),
  );
});

describe("The JSON gateway with clients that do not read", () => {
  it(
    "closes their connections if the server holds too many responses",
    onOneMember(async ({ group, machine }) => {
      const value = new Uint8Array(1_000_000);
      await Promise.all(
        Array.from(
          { length: 12 },
          (_, at) => group.propose({ type: "put", key: `k${at}`, value }),
        ),
      );
      const api = new Api({ group, machine });
      // The idle client gets 16 MB in base64.
      const held = new HeldData(17_000_000);
      const gateway = createGateway(api, new Clients({ held }));
      await new Promise<void>((resolve) =>
        gateway.listen(0, "127.0.0.1", resolve)
      );
      const address = gateway.address();
      assert(typeof address === "object" && address !== null);
      const { port } = address;
      const request = (key: string) => {
        const body = JSON.stringify({ key: btoa(key), range_end: "AA==" });
        return [
          "POST /v3/kv/range HTTP/1.1",
          "host: localhost",
          `content-length: ${body.length}`,
          "",
          body,
        ].join("\r\n");
      };
      const idle = connect(port, "127.0.0.1");
      idle.on("error", () => {});
      idle.pause();
      idle.write(request("k"));
      const wait = () => new Promise((resolve) => setTimeout(resolve, 5));
      while (held.bytes === 0) await wait();
      const body = JSON.stringify({ key: btoa("k1") });
      const url = `http://127.0.0.1:${port}/v3/kv/range`;
      const response = await fetch(url, { method: "POST", body });
      assertEquals((await response.json()).count, "1");
      // The response does not fit into the socket buffers of the idle client.
      let received = 0;
      idle.on("data", (chunk: Uint8Array) => received += chunk.length);
      const closed = new Promise((resolve) => idle.once("close", resolve));
      idle.resume();
      await closed;
      assert(received < 12_000_000, `the client got ${received} bytes`);
      while (held.bytes > 0) await wait();
      await new Promise((resolve) => gateway.close(resolve));
      api.close();
    }),
  );
});
