import { assert, assertEquals, fail } from "@std/assert";
import { describe, it } from "node:test";
import { connect as connectTls } from "node:tls";
import { HOSTS } from "../../../../../tests/support/certificates.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { RawClient } from "../../../../../tests/support/raw_client.ts";
import { Status } from "../../support/etcd/client.ts";
import { type EtcdMember, onOneMember } from "../../support/etcd/cluster.ts";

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
    "uses etcd's field names and encodings",
    onOneMember(async (member) => {
      const [, first] = await post(member, "/v3/maintenance/status", {});
      const header = (revision: string) => ({
        cluster_id: first.header.cluster_id,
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
        assertEquals([status, code], [400, Status.InvalidArgument]);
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
    "refuses large requests at the same sizes as gRPC",
    onOneMember(async (member) => {
      const outcomes = [];
      for (const size of [1_000_000 - 24, 1_000_000 - 23, 1_600_000]) {
        const request = { key: btoa("a"), value: btoa("x".repeat(size)) };
        const [status, { code }] = await post(member, "/v3/kv/put", request);
        outcomes.push([status, code]);
      }
      assertEquals(outcomes, [
        [200, undefined],
        [400, Status.InvalidArgument],
        [429, Status.ResourceExhausted],
      ]);
    }, { maxRequestBytes: 1_000_000 }),
  );

  it(
    "keeps all digits of a lease id, whether it is a number or a string",
    onOneMember(async (member) => {
      const id = "9223372036854775806";
      await post(member, "/v3/lease/grant", `{"TTL": 60, "ID": ${id}}`);
      await post(member, "/v3/kv/put", { key: btoa("a"), lease: id });
      const [, { kvs }] = await post(member, "/v3/kv/range", {
        key: btoa("a"),
      });
      assertEquals(kvs[0].lease, id);
    }),
  );

  it(
    "keeps the connection open after responses and errors",
    onOneMember(async ({ server: { port } }) => {
      const client = new RawClient({ address: { host: "127.0.0.1", port } });
      for (
        const [start, expected] of [
          ["GET /health", `"health":"true"`],
          ["GET /v3/kv/put", "expected POST"],
          ["POST /v3/kv/put", "key is not provided"],
          ["GET /version", "etcdcluster"],
        ] as const
      ) {
        client.send(`${start} HTTP/1.1\r\nhost: localhost\r\n\r\n`);
        const closed = client.closed.then(() => fail(client.text));
        await Promise.race([client.includes(expected), closed]);
      }
      await client.end();
    }),
  );

  it(
    "dequeues a lock waiter that hangs up",
    onOneMember(async (member) => {
      const name = btoa("a");
      await post(member, "/v3/lock/lock", { name });
      const queued = (count: string) =>
        until(async () => {
          const range = { key: btoa("a/"), rangeEnd: btoa("a0") };
          return (await post(member, "/v3/kv/range", range))[1].count === count;
        });
      const body = JSON.stringify({ name });
      const address = { host: "127.0.0.1", port: member.server.port };
      const client = new RawClient({ address }).send(
        `POST /v3/lock/lock HTTP/1.1\r\nhost: localhost\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
      );
      await queued("2");
      await client.end();
      await queued("1");
    }),
  );

  it(
    "answers each streamed request while the body stays open, and reports an error as the last line",
    onOneMember(async (member) => {
      await post(member, "/v3/lease/grant", { ID: "7", TTL: "60" });
      const address = { host: "127.0.0.1", port: member.server.port };
      const client = new RawClient({ address }).send(
        "POST /v3/lease/keepalive HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n",
      );
      for (
        const [line, expected] of [
          [`{"ID":"7"}`, `"ID":"7","TTL":"60"`],
          [`{"ID":"8"}`, `"ID":"8"`],
          [
            "x".repeat(20_000),
            `too large","code":${Status.InvalidArgument}}}\n\r\n0\r\n\r\n`,
          ],
        ] as const
      ) {
        client.send(`${line.length.toString(16)}\r\n${line}\r\n`);
        await client.includes(expected);
      }
      await client.end();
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
    }, { tls: () => HOSTS.host }),
  );

  it(
    "keeps streaming events, one per line, after the request body has ended",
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
