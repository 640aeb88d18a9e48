/** Tests who may use the admin app. */
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { adminApp, type AdminOptions } from "@balsa/raft/admin";
import { MOVE_STEPS } from "../../../src/catalog/moves.ts";
import { assertMentions } from "../../support/messages.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
} from "../../support/admin/cluster.ts";

const READER = "token-of-readers";
const PROBES = ["GET /livez", "GET /readyz"];
const OPEN = ["GET /", ...PROBES, "GET /openapi.json"];
const READ = [
  "GET /status",
  "GET /groups/1/status",
  "GET /groups",
  "GET /metrics",
  "GET /calls",
  "HEAD /dashboard/stream",
];
const INSPECT = ["GET /members", "GET /explain", "GET /restart-plan"];
const OPERATE = [
  "POST /members",
  "POST /leader",
  "POST /groups/1/snapshot",
  "POST /purge",
  "POST /restart-plan",
  "GET /backup",
  "GET /groups/1/backup",
  "DELETE /clients/:client",
  "GET /data",
  "GET /groups/1/data/rows",
  "POST /data/repair",
  "POST /data/call",
  "POST /sql",
  "POST /groups",
  "DELETE /groups/:name",
  "POST /groups/:name/restore",
  "PUT /uploads/:upload",
  ...Object.keys(MOVE_STEPS).map((step) => `POST /groups/:name/move/${step}`),
];
const ALL = [...OPEN, ...READ, ...INSPECT, ...OPERATE];

const cluster = new InMemoryCluster();

const appWith = (options: AdminOptions) =>
  adminApp(cluster.at(1).member, options);

/** Returns the requests that an app accepts with these headers. */
async function acceptedBy(
  options: AdminOptions,
  headers: Record<string, string>,
): Promise<string[]> {
  const app = appWith(options);
  const accepted = [];
  for (const line of ALL) {
    const body = line === "POST /leader" ? { to: 1 } : undefined;
    const { status } = await call(app, line, body, headers);
    if (status !== 401 && status !== 403) accepted.push(line);
  }
  return accepted;
}

describe("The admin app", () => {
  before(() => cluster.start(1));
  after(() => cluster.stop());

  it("treats a token with and without quotes as the same", async () => {
    const statusOf = async (token: string, sent: string) => {
      const headers = { authorization: `Bearer ${sent}` };
      return (await appWith({ token }).request("/status", { headers })).status;
    };
    const forms = [TOKEN, `"${TOKEN}"`, `'${TOKEN}'`];
    for (const token of forms) {
      for (const sent of forms) assertEquals(await statusOf(token, sent), 200);
      for (const sent of ['""', `"${TOKEN}`, `"${TOKEN}'`, `"${READER}"`]) {
        assertEquals(await statusOf(token, sent), 401);
      }
    }
    assertEquals(await statusOf('"123456"', '"123456"'), 200);
    assertEquals(await statusOf('"123456"', "123456"), 401);
  });

  it("refuses a request whose token is revoked before its body arrives", async () => {
    for (const path of ["/members", "/leader", "/data/repair", "/data/call"]) {
      let tokens = [TOKEN];
      const body = new ReadableStream(
        {
          pull(controller) {
            tokens = [READER];
            controller.close();
          },
        },
        { highWaterMark: 0 },
      );
      const headers = { authorization: `Bearer ${TOKEN}` };
      const init = { method: "POST", headers, body, duplex: "half" };
      const response = await appWith({ token: () => tokens })
        .request(path, init);
      assertEquals([response.status, tokens], [401, [READER]], path);
    }
  });

  it("ends a backup whose token is revoked", async () => {
    let tokens = [TOKEN];
    const headers = { authorization: `Bearer ${TOKEN}` };
    const response = await appWith({ token: () => tokens })
      .request("/backup", { headers });
    assertEquals(response.status, 200);
    tokens = [READER];
    await assertRejects(() => response.arrayBuffer(), Error, "token");
  });

  const both = { token: TOKEN, readToken: READER };
  const missing = () => ["", undefined as unknown as string];
  const reading = [...OPEN, ...READ];
  const cases: readonly [string, AdminOptions, string, string[]][] = [
    ["without a token", {}, "", PROBES],
    ["without a token", {}, "undefined", PROBES],
    ["with a token", { token: TOKEN }, "", OPEN],
    ["with a token", { token: TOKEN }, TOKEN.slice(0, -1), OPEN],
    ["with a token", { token: TOKEN }, TOKEN + TOKEN, OPEN],
    ["with a token", { token: TOKEN }, TOKEN, ALL],
    ["with two tokens", both, READER, reading],
    ["with two tokens", both, TOKEN, ALL],
    ["with only a readToken", { readToken: READER }, READER, reading],
    ["with missing tokens in a list", { token: missing }, "", OPEN],
    ["with missing tokens in a list", { token: missing }, "undefined", OPEN],
    ["that all may read", { token: TOKEN, anonymous: "read" }, "", reading],
    ["that all may only read", { anonymous: "read" }, "", reading],
    ["that is open to all", { insecure: true }, "", ALL],
    ["that is open to nobody", { anonymous: "none" }, TOKEN, PROBES],
  ];
  for (const [what, options, sent, expected] of cases) {
    it(`${what} accepts ${expected.length} kinds of requests with "${sent}"`, async () => {
      const headers = { authorization: `Bearer ${sent}` };
      assertEquals(await acceptedBy(options, headers), expected);
    });
  }

  it("has no routes beyond those tested here", () => {
    const { routes } = appWith({});
    for (const { method, path } of routes) {
      if (method === "ALL") continue;
      const end = path.replace("/groups/:groupSelector", "").replace(
        /:empty.*/,
        "",
      );
      const isOwn = (line: string) =>
        line.replace("HEAD", "GET").replace("/groups/1/", "/") ===
        `${method} ${end}`;
      assert(ALL.some(isOwn), `${method} ${path}`);
    }
  });

  it("challenges a request without a valid token, but not one with too weak a token", async () => {
    const app = appWith({
      token: TOKEN,
      readToken: () => ["older-token", READER],
    });
    const respond = async (token: string) => {
      const { headers, status } = await call(app, "GET /backup", undefined, {
        authorization: `Bearer ${token}`,
      });
      return [status, headers.get("www-authenticate")];
    };
    assertEquals(await respond("wrong-token"), [401, "Bearer"]);
    assertEquals(await respond("older-token"), [403, null]);
    assertEquals(await respond(READER), [403, null]);
  });

  it("explains how to enable changes if no token is configured", async () => {
    const answer = await call(appWith({ anonymous: "read" }), "POST /snapshot");
    assertRefused(answer, 403, "forbidden");
    assertMentions(answer.text, "no token", "option `token`");
  });

  it("serves the dashboard behind a proxy that rewrites Host, but only with a token", async () => {
    const page = {
      host: "127.0.0.1:8001",
      origin: "http://admin.example",
      "content-type": "application/json",
    };
    const withToken = { ...page, authorization: `Bearer ${TOKEN}` };
    const harmless = reading.slice(0, -2);
    assertEquals(await acceptedBy({ token: TOKEN }, withToken), ALL);
    // This could be DNS rebinding through the proxy.
    for (const headers of [page, withToken, { ...page, cookie: "id=1" }]) {
      assertEquals(await acceptedBy({ insecure: true }, headers), harmless);
    }
    // The page asks for another token after a 401.
    const answer = await call(appWith(both), "POST /snapshot", {}, page);
    assertRefused(answer, 401, "unauthorized");
    // Another site can send these, and a proxy may add the token for a cookie.
    for (
      const foreign of [
        { "content-type": "text/plain; application/json" },
        { "content-type": "application/json; a, text/plain" },
        { "content-type": "application/x-www-form-urlencoded" },
        { "content-type": "multipart/form-data" },
        { "sec-fetch-site": "cross-site" },
      ]
    ) {
      const headers = { ...withToken, ...foreign };
      assertEquals(await acceptedBy({ token: TOKEN }, headers), harmless);
    }
  });

  it("refuses cross-origin requests, even with the token", async () => {
    const authorization = `Bearer ${TOKEN}`;
    const host = "service.example";
    const own = { authorization, host, origin: `https://${host}` };
    assertEquals(await acceptedBy({ token: TOKEN }, own), ALL);
    for (
      const foreign of [
        { origin: "https://other.example" },
        { "sec-fetch-site": "cross-site" },
      ]
    ) {
      const accepted = await acceptedBy(
        { token: TOKEN },
        { ...own, ...foreign },
      );
      assertEquals(accepted, reading.slice(0, -2));
    }
  });

  it("blocks DNS rebinding when it needs no token", async () => {
    const page = { host: "evil.example", origin: "http://evil.example" };
    const options = { insecure: true } as const;
    for (
      const open of [options, {}, { token: TOKEN, anonymous: "read" } as const]
    ) {
      assertEquals(await acceptedBy(open, page), PROBES);
      assertEquals(await acceptedBy(open, { host: page.host }), PROBES);
    }
    const read = await call(appWith(options), "GET /backup", undefined, {
      host: page.host,
    });
    assertRefused(read, 403, "foreignPage");
    const hostNames = ["Evil.example"];
    assertEquals(await acceptedBy({ ...options, hostNames }, page), ALL);
  });

  it("refuses a missing or short token without revealing it", () => {
    for (const name of ["token", "readToken"]) {
      assertThrows(
        () => appWith({ [name]: undefined }),
        TypeError,
        "environment",
      );
      for (const value of ["", "s3cret", "with a s3cret"]) {
        const { message } = assertThrows(
          () => appWith({ [name]: value }),
          Error,
        );
        assertMentions(message, name, "8 to 1000");
        assert(!message.includes("s3cret"), message);
      }
    }
    for (
      const other of [
        { token: TOKEN },
        { readToken: READER },
        { anonymous: "none" } as const,
      ]
    ) {
      const options = { ...other, insecure: true };
      assertThrows(() => appWith(options), RangeError, "no effect");
    }
  });

  it("refuses host names that could never match", () => {
    for (const name of ["a.example:8001", "https://a.example", "*.example"]) {
      assertThrows(() => appWith({ hostNames: [name] }), Error, "hostNames[0]");
    }
    appWith({ hostNames: ["a.example", "::1", "*"] });
  });
});
