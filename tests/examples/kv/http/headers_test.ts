/** Tests request and response headers on a real connection. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertNotMatch,
  assertStringIncludes,
} from "@std/assert";
import { after, before, describe, it } from "node:test";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import {
  type HttpServer,
  listen,
} from "../../../../contrib/etcd/http/listen.ts";
import { startKv } from "../../../e2e/kv/program.ts";
import { exchange } from "../../../support/raw_client.ts";
import { Trio } from "../support/trio.ts";
import { freePorts } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

let trio: Trio;
let app: KvApp;
let server: HttpServer;

function useServer(): void {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000, realIo: true });
    app = new KvApp({ timeoutMs: 20_000, hostNames: ["KV.example", "node-1"] });
    for (const { catalog, machine } of trio.members.slice(0, 1)) {
      app.attach(catalog, machine);
    }
    server = await listen({ host: "127.0.0.1", port: 0 }, app.fetch);
  });
  after(async () => {
    app.close();
    await server.close(0);
    await trio.stop();
  });
}

/** Sends a request. Each line after the first is a header. */
function send(lines: readonly string[], body?: string): Promise<string> {
  const host = lines.some((line) => /^host:/i.test(line))
    ? []
    : ["Host: localhost"];
  const length = body === undefined ? [] : [`Content-Length: ${body.length}`];
  const head = [...lines, ...host, ...length, "Connection: close"];
  return exchange(server, `${head.join("\r\n")}\r\n\r\n${body ?? ""}`);
}

describe("a request body", () => {
  useServer();

  const refused: readonly [string, string][] = [
    ["Content-Range: bytes 3-5/6", "400"],
    ["Content-Encoding: gzip", "415"],
    ["Content-Encoding: identity, br", "415"],
    ["Content-Type: multipart/form-data; boundary=x", "415"],
    ["Content-Type: Multipart/ByteRanges; boundary=x", "415"],
  ];
  for (const [header, status] of refused) {
    it(`is refused if the request has the header ${header}, and does not replace the stored value`, async () => {
      await send(["PUT /kv/whole HTTP/1.1"], "abcdef");
      const response = await send(["PUT /kv/whole HTTP/1.1", header], "def");
      assertStringIncludes(response, `HTTP/1.1 ${status} `);
      assertStringIncludes(response, `"outcome":"notAppended"`);
      const read = await send(["GET /kv/whole HTTP/1.1"]);
      assertMatch(read, /\r\n\r\nabcdef$/);
    });
  }

  const taken: readonly string[] = [
    "Content-Encoding: identity",
    "Content-Type: application/x-www-form-urlencoded",
    "Content-Type: text/plain; charset=utf-8",
    "Range: bytes=0-1",
  ];
  for (const header of taken) {
    it(`is accepted with ${header}`, async () => {
      const response = await send(["PUT /kv/taken HTTP/1.1", header], "abc");
      assertStringIncludes(response, "HTTP/1.1 200 ");
    });
  }
});

describe("Host", () => {
  useServer();

  const hosts = [
    "NODE-1:8001",
    "[0:0:0:0:0:0:0:1]:8001",
    "[::FFFF:1.2.3.4]:80",
  ];
  for (const host of hosts) {
    it(`can be ${host}`, async () => {
      for (const [path, status] of [["/kv/none", 404], ["/healthz", 200]]) {
        const request = `GET ${path} HTTP/1.1\r\nHost: ${host}\r\n\r\n`;
        const response = await exchange(server, request);
        assertStringIncludes(response, `HTTP/1.1 ${status} `);
      }
    });
  }
});

describe("Cache-Control", () => {
  useServer();

  const noStore: readonly [string, string][] = [
    ["GET /kv?prefix=a", "200"],
    ["GET /kv/missing", "404"],
    ["GET /kv/a?x=1", "400"],
    ["GET /nowhere", "404"],
    ["GET /backup", "200"],
    ["HEAD /backup", "200"],
    ["GET /status", "200"],
    ["GET /healthz", "200"],
    ["GET /readyz", "200"],
    ["GET /metrics", "200"],
    ["PUT /kv/cached", "200"],
    ["DELETE /kv/missing", "200"],
    ["POST /members?x=1", "400"],
    ["PATCH /status", "405"],
    ["OPTIONS /kv/a", "204"],
  ];
  for (const [request, status] of noStore) {
    it(`forbids caches to store the ${status} response to ${request}`, async () => {
      const response = await send([`${request} HTTP/1.1`]);
      assertStringIncludes(response, `HTTP/1.1 ${status} `);
      assertMatch(response, /^cache-control: no-store\r$/im);
    });
  }

  it("makes caches revalidate a value before each use", async () => {
    const written = await send(["PUT /kv/cached HTTP/1.1"], "x");
    const tag = /^etag: (.*)\r$/im.exec(written)?.[1] ?? "none";
    for (const method of ["GET", "HEAD"]) {
      const fresh = await send([`${method} /kv/cached HTTP/1.1`]);
      assertStringIncludes(fresh, "HTTP/1.1 200 ");
      assertMatch(fresh, /^cache-control: no-cache, no-transform\r$/im);
      const kept = await send([
        `${method} /kv/cached HTTP/1.1`,
        `If-None-Match: ${tag}`,
      ]);
      assertStringIncludes(kept, "HTTP/1.1 304 ");
      assertMatch(kept, /^cache-control: no-cache, no-transform\r$/im);
      assertMatch(kept, /^etag: /im);
    }
  });
});

/** Reads that foreign pages must not cause. */
const costly = [
  "/backup",
  "/explain",
  "/restart-plan",
  "/dashboard/stream",
];

describe("a web page", () => {
  useServer();

  it("cannot load a value as a script", async () => {
    await send(["PUT /kv/script HTTP/1.1"], "password=1234");
    const response = await send(["GET /kv/script HTTP/1.1"]);
    assertMatch(response, /^content-type: application\/octet-stream\r$/im);
    assertMatch(response, /^x-content-type-options: nosniff\r$/im);
  });

  const changes: readonly string[] = [
    "POST /members",
    "PUT /kv/page",
    "DELETE /kv/page",
    "POST /a-route-to-come",
  ];
  const foreign: readonly [string, readonly string[]][] = [
    ["on another site", [
      "Host: 127.0.0.1:8001",
      "Origin: http://evil.example",
    ]],
    ["on another port", [
      "Host: 127.0.0.1:8001",
      "Origin: http://127.0.0.1:3000",
    ]],
    ["without an origin of its own", ["Host: 127.0.0.1:8001", "Origin: null"]],
    ["that is cross-site for its browser", [
      "Host: 127.0.0.1:8001",
      "Sec-Fetch-Site: cross-site",
    ]],
    ["that is same-site for its browser", [
      "Host: kv.example",
      "Sec-Fetch-Site: same-site",
    ]],
    ["whose host name points at this server", [
      "Host: evil.example:8001",
      "Origin: http://evil.example:8001",
    ]],
    ["whose host name points at this server, with Sec-Fetch-Site", [
      "Host: evil.example:8001",
      "Origin: http://evil.example:8001",
      "Sec-Fetch-Site: same-origin",
    ]],
    ["whose host name looks like an address", [
      "Host: 127.0.0.1.evil.example",
      "Origin: http://127.0.0.1.evil.example",
    ]],
  ];
  for (const [where, headers] of foreign) {
    it(`${where} cannot change data on any route`, async () => {
      for (const request of changes) {
        const response = await send([`${request} HTTP/1.1`, ...headers], "{}");
        assertStringIncludes(response, "HTTP/1.1 403 ", request);
        assertStringIncludes(response, `"code":"foreignPage"`);
      }
      const backup = await send(["GET /backup HTTP/1.1", ...headers]);
      assertStringIncludes(backup, "HTTP/1.1 403 ");
    });
  }

  const own: readonly (readonly string[])[] = [
    ["Host: 127.0.0.1:8001", "Origin: http://127.0.0.1:8001"],
    ["Host: [::1]:8001", "Origin: http://[::1]:8001"],
    ["Host: LOCALHOST", "Origin: http://localhost"],
    ["Host: kv.example", "Origin: https://kv.example"],
    [
      "Host: 127.0.0.1:8001",
      "Origin: https://kv.example",
      "Sec-Fetch-Site: same-origin",
    ],
    ["Host: kv.example:8001", "Sec-Fetch-Site: none"],
  ];
  for (const headers of own) {
    it(`of this server can change data: ${headers.join(", ")}`, async () => {
      const response = await send(["PUT /kv/page HTTP/1.1", ...headers], "x");
      assertStringIncludes(response, "HTTP/1.1 200 ");
    });
  }

  it("reaches only the health checks under an unknown host name", async () => {
    const evil = "Host: evil.example";
    const reads = [
      "/",
      "/kv/livez",
      "/kv",
      "/watch",
      "/status",
      "/metrics",
      "/groups/1/kv/a",
    ];
    for (const line of [...changes, ...reads.map((path) => `HEAD ${path}`)]) {
      const response = await send([`${line} HTTP/1.1`, evil]);
      assertStringIncludes(response, "HTTP/1.1 403 ", line);
    }
    for (const path of ["/healthz", "/livez", "/readyz", "/groups/1/readyz"]) {
      const response = await send([`GET ${path} HTTP/1.1`, evil]);
      assertStringIncludes(response, "HTTP/1.1 200 ", path);
    }
  });

  // A browser sends neither Origin nor Sec-Fetch-Site with a GET request to the
  // page's own server if the page uses HTTP.
  for (const path of costly) {
    it(`cannot read ${path} through DNS rebinding, even without Origin and Sec-Fetch-Site`, async () => {
      const evil = "Host: evil.example:8001";
      const refused = await send([`HEAD ${path} HTTP/1.1`, evil]);
      assertStringIncludes(refused, "HTTP/1.1 403 ");
      for (
        const host of ["127.0.0.1:8001", "[::1]", "localhost", "kv.example"]
      ) {
        const response = await send([`HEAD ${path} HTTP/1.1`, `Host: ${host}`]);
        assertStringIncludes(response, "HTTP/1.1 200 ", host);
      }
    });
  }

  it("gets no CORS headers that allow reading", async () => {
    const asked = ["Origin: http://evil.example", "Host: 127.0.0.1:8001"];
    const preflight = await send([
      "OPTIONS /kv/a HTTP/1.1",
      "Access-Control-Request-Method: PUT",
      ...asked,
    ]);
    const read = await send(["GET /kv?prefix=a HTTP/1.1", ...asked]);
    for (const response of [preflight, read]) {
      assertNotMatch(response, /^access-control-/im);
    }
  });
});

describe("a program that sends costly reads", () => {
  useServer();

  it("gets an error if its Host header contains an unknown name", async () => {
    const response = await send(["GET /explain HTTP/1.1", "Host: kv:8001"]);
    assertStringIncludes(response, `"code":"foreignPage"`);
    assertStringIncludes(response, "--host-names");
  });

  it("may use any host name if the server has tokens", async () => {
    const [first] = trio.members;
    assert(first !== undefined);
    const client = () => ["long-secret"];
    const guarded = new KvApp({ timeoutMs: 20_000, tokens: { client } });
    guarded.attach(first.catalog, first.machine);
    for (const path of costly) {
      const response = await guarded.fetch(
        new Request(`http://kv:8001${path}`, {
          method: "HEAD",
          headers: { host: "kv:8001", authorization: "Bearer long-secret" },
        }),
      );
      assertEquals(response.status, 200, path);
    }
    guarded.close();
  });
});

describe("serve --host-names", () => {
  useServer();

  it("sets the host names of the HTTP port and the etcd port", async () => {
    const directory = temporaryDirectory();
    const [raft = 0, etcd = 0] = await freePorts(2);
    const member = startKv([
      "serve",
      ...["--id", "1", "--members", `1=127.0.0.1:${raft}`, "--data", directory],
      ...["--http", "127.0.0.1:0", "--host-names", "kv.example,KV2.example"],
      ...["--etcd", `127.0.0.1:${etcd}`],
    ]);
    try {
      const [, port] = await member.line(/^ready .*http=127\.0\.0\.1:(\d+)/);
      const address = { host: "127.0.0.1", port: Number(port) };
      for (
        const [name, status] of [["kv2.example", 200], ["evil.example", 403]]
      ) {
        const response = await exchange(
          { address },
          `PUT /kv/a HTTP/1.1\r\nHost: ${name}\r\nOrigin: https://${name}\r\n`,
          "Content-Length: 1\r\n\r\nx",
        );
        assertStringIncludes(response, `HTTP/1.1 ${status} `);
        const askEtcd = (line: string) =>
          exchange(
            { address: { ...address, port: etcd } },
            `${line} HTTP/1.1\r\nHost: ${name}\r\nConnection: close\r\n\r\n`,
          );
        for (
          const line of [
            "GET /metrics",
            "GET /version",
            "POST /v3/maintenance/status",
          ]
        ) {
          assertStringIncludes(await askEtcd(line), `HTTP/1.1 ${status} `);
        }
        assertStringIncludes(await askEtcd("GET /livez"), "HTTP/1.1 200 ");
      }
    } finally {
      await member.signal("SIGKILL");
    }
  });
});

describe("OPTIONS", () => {
  useServer();

  const routes: readonly [string, string][] = [
    ["/kv/a", "GET, HEAD, PUT, DELETE"],
    ["/kv", "GET, HEAD"],
    ["/members", "GET, HEAD, POST"],
    ["/healthz", "GET, HEAD"],
    ["/", "GET, HEAD"],
  ];
  for (const [path, allow] of routes) {
    it(`returns the allowed methods of ${path}`, async () => {
      const response = await send([`OPTIONS ${path} HTTP/1.1`]);
      assertStringIncludes(response, "HTTP/1.1 204 ");
      const found = /^allow: (.*)\r$/im.exec(response)?.[1];
      assertEquals(found, allow);
    });
  }
});
