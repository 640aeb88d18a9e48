/** Tests what proxies, caches and load balancers need from the example. */
import { assertEquals, assertMatch } from "@std/assert";
import { after, before, describe, it } from "node:test";
import * as fc from "fast-check";
import { Buffer } from "node:buffer";
import { balsa } from "../../../support/cli/run.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import {
  buildProgram,
  LISTENERS,
} from "../../../support/e2e/examples/kv/program.ts";
import {
  assertAnswersProbe,
  assertDrains,
  assertNotCached,
  CLOSE,
  targetOf,
} from "../../../support/e2e/proxy_requests.ts";
import { exchange, RawClient } from "../../../support/raw_client.ts";

for (const { flags, name, runtime } of LISTENERS) {
  describe(`examples/kv behind a proxy, with ${name}`, () => {
    let cluster: KvCluster;

    async function ask(id: number, path: string, init?: RequestInit) {
      const url = cluster.url(id) + path;
      const response = await fetch(url, { ...init, redirect: "manual" });
      const { headers, status } = response;
      return { headers, status, text: await response.text() };
    }

    // Both members listen on all interfaces, but only member 2 has --advertise.
    before(async () => {
      const programs = [buildProgram(runtime)];
      cluster = await KvCluster.create({ flags, programs, size: 2 });
      await Promise.all(cluster.ids.map((id) =>
        cluster.launch(id, [
          ...cluster.serveArguments(id),
          ...["--insecure", `--http=0.0.0.0:${cluster.port(id, "http")}`],
          ...id === 2 ? ["--advertise=kv-2.example:80"] : [],
        ]).line(/^ready/)
      ));
      await cluster.caughtUp();
    });
    after(() => cluster.close());

    it("refuses a partial PUT, and keeps the value", async () => {
      await ask(1, "/kv/a", { method: "PUT", body: "foobar" });
      const headers = { "content-range": "bytes 3-5/6" };
      const init = { method: "PUT", body: "bar", headers };
      for (const path of ["/kv/a", "/cluster/1?key=a&value=bar"]) {
        assertEquals((await ask(1, path, init)).status, 400);
      }
      assertEquals((await ask(1, "/kv/a")).text, "foobar");
    });

    /** Returns the key that a PUT has written, or `undefined` if it was refused. */
    async function putRaw(target: string | Buffer, headers: string) {
      const value = crypto.randomUUID();
      const response = await exchange(
        targetOf(cluster.url(1)),
        ...["PUT ", target, ` HTTP/1.0\r\n${headers}`],
        `Content-Length: ${value.length}\r\n\r\n${value}`,
      );
      const { items } = JSON.parse((await ask(1, "/kv?limit=1000")).text);
      const key = items.find((item: { value: string }) =>
        item.value === btoa(value)
      )?.key;
      assertEquals(/^HTTP\S+ 200 /.test(response), key !== undefined, response);
      return key;
    }

    it("resolves every spelling of a path as the URL standard does", async () => {
      const part = fc.constantFrom(
        ...["a", "b", "/", "/", "\\", ".", "..", "%2e", "%2E", "%2f", "%5c"],
        ...["%25", "%252e", "%C3%A9", "?", "+", ";"],
      );
      const key = fc.array(part, { maxLength: 6 }).map((all) => all.join(""));
      const host = fc.constantFrom("", "Host: localhost\r\n");
      const examples = [
        "a/%2e%2e/b",
        "a\\b",
        "a/../b",
        ".a/.",
        ".a/../b",
        ".a/./b",
      ]
        .map((key): [string, string] => [key, "Host: localhost\r\n"]);
      const property = fc.property(key, host, async (key, host) => {
        const { pathname, search } = new URL(`http://localhost/kv/${key}`);
        const expected = /^\/kv\/(.+)/.exec(decodeURIComponent(pathname))?.[1];
        // After a "?", the rest is an unknown parameter, which is refused.
        const stored = await putRaw(`/kv/${key}`, host);
        assertEquals(stored, search === "" ? expected : undefined);
      });
      await fc.assert(property, { examples, numRuns: 60, seed: 1 });
    });

    it("takes a key neither from the Host header nor from invalid UTF-8", async () => {
      for (const host of ["localhost/kv/evil?", "127.0.0.1\\kv", "a/kv/x#"]) {
        const key = await putRaw("/kv/own", `Host: ${host}\r\n`);
        assertEquals(key ?? "own", "own");
      }
      for (const path of ["/kv/é", "/kv/%E9", "/kv/\xc3\xa9"]) {
        const target = Buffer.from(path, "latin1");
        const key = await putRaw(target, "Host: localhost\r\n");
        assertEquals(key ?? "é", "é", path);
        if (key !== undefined) assertEquals(path, "/kv/\xc3\xa9");
      }
    });

    it("refuses a URL that is malformed or not HTTP", async () => {
      const requests = [
        ...["a:99999", "[", "1.2.3.4.5"].map((host) => ["/kv/a", host]),
        ["foo://localhost/kv/a\\b", "localhost"],
      ];
      for (const [target, host] of requests) {
        const response = await exchange(
          targetOf(cluster.url(1)),
          `DELETE ${target} HTTP/1.0\r\nHost: ${host}\r\n\r\n`,
        );
        assertMatch(response, /^HTTP\S+ 400 /);
      }
    });

    it("reports the length of a value to HEAD", async () => {
      await ask(1, "/kv/head", { method: "PUT", body: "four" });
      const { headers } = await ask(1, "/kv/head", { method: "HEAD" });
      assertEquals(headers.get("content-length"), "4");
    });

    it("accepts U+FFFD in the key of a transaction", async () => {
      const body = JSON.stringify({ then: [{ delete: "caf\ufffd" }] });
      const { text } = await ask(1, "/txn", { method: "POST", body });
      assertMatch(text, /"succeeded":true/);
    });

    // `Deno.serve` refuses this, which is why there is a flag.
    if (name !== "Deno.serve") {
      it("ignores an upgrade to HTTP/2 that Java's client offers", async () => {
        const headers = "Host: localhost\r\nUpgrade: h2c\r\n" +
          "Connection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: AAEAAEAA\r\n";
        const response = await exchange(
          targetOf(cluster.url(1)),
          `PUT /kv/java HTTP/1.1\r\n${headers}Content-Length: 2\r\n\r\nhi`,
        );
        assertMatch(response, /^HTTP\/1\.1 200 /);
        assertEquals((await ask(1, "/kv/java")).text, "hi");
      });
    }

    it("lets no cache store a value, its absence or a health check", async () => {
      const reads = ["/kv/a", "/kv/missing", "/kv", "/cluster/1?key=a"];
      for (const path of [...reads, "/healthz", "/readyz"]) {
        await assertNotCached(cluster.url(1) + path);
      }
    });

    it("answers health checks without a Host header", async () => {
      for (const path of ["/healthz", "/livez", "/readyz"]) {
        await assertAnswersProbe(cluster.url(1) + path);
      }
    });

    it("redirects to an advertised address, but never to a wildcard", async () => {
      const path = "/kv/a?forward=no";
      const askFollowerOf = async (leader: number) => {
        const endpoint = `--endpoint=${cluster.url(1)}`;
        const { code, err } = await balsa("transfer", `${leader}`, endpoint);
        assertEquals(code, 0, err);
        await cluster.caughtUp();
        return await ask(3 - leader, path, { method: "PUT" });
      };
      const refusal = await askFollowerOf(1);
      assertEquals(refusal.headers.get("location"), null);
      assertMatch(refusal.text, /"notLeader".*"notAppended"/);
      const { headers } = await askFollowerOf(2);
      assertEquals(headers.get("location"), `http://kv-2.example:80${path}`);
    });

    it("announces the end of every busy connection, and fails no request", async () => {
      const url = `${cluster.url(1)}/kv/a`;
      // This request begins before the signal, and ends after it.
      const slow = new RawClient(targetOf(url)).send(
        "PUT /kv/b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\na",
      );
      const [{ code }, response] = await assertDrains(url, () =>
        Promise.all([
          cluster.end(1, "SIGTERM"),
          cluster.process(1).line(/is stopping/, "err")
            .then(() => slow.send("b").answer),
        ]), "PUT");
      assertMatch(response, /^HTTP\/1\.1 200 /);
      assertMatch(response, CLOSE);
      assertEquals(code, 0);
    });
  });
}
