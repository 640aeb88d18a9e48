/** Tests the protection against CSRF and DNS rebinding. */
import { assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { adminApp, refuseForeignPages } from "@balsa/raft/admin";
import { Hono } from "hono";
import { assertMentions } from "../../support/messages.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
} from "../../support/admin/cluster.ts";

type Headers = Record<string, string>;

const hostNames = ["KV.example"];
const LOCAL = "127.0.0.1:8001";

const CROSS_ORIGIN: Record<string, Headers> = {
  "on another site": { host: LOCAL, origin: "http://evil.example" },
  "on another port": { host: LOCAL, origin: "http://127.0.0.1:3000" },
  "without an origin of its own": { host: LOCAL, origin: "null" },
  "that is cross-site for its browser": {
    host: LOCAL,
    "sec-fetch-site": "cross-site",
  },
  "that is same-site for its browser": {
    host: "kv.example",
    "sec-fetch-site": "same-site",
  },
};

/** Host names that an attacker can point at this server. */
const REBOUND = [
  "evil.example:8001",
  "127.0.0.1.evil.example",
  "localhost.evil.example",
  "evil-localhost",
  "kv.example.evil.example",
];

const OWN: readonly Headers[] = [
  { host: LOCAL, origin: `http://${LOCAL}` },
  { host: "[::1]:8001", origin: "http://[::1]:8001" },
  { host: "LOCALHOST", origin: "http://localhost" },
  { host: "kv.example", origin: "https://kv.example" },
  {
    host: LOCAL,
    origin: "https://kv.example",
    "sec-fetch-site": "same-origin",
  },
  { host: "kv.example:8001", "sec-fetch-site": "none" },
  { host: "kv.example:8001" },
];

/** Declares the cases that hold for any app without tokens. */
function itRefusesForeignPages(
  app: () => Hono,
  changes: readonly string[],
  reads: readonly string[],
): void {
  async function assertForeign(lines: readonly string[], headers: Headers) {
    for (const line of lines) {
      assertRefused(
        await call(app(), line, undefined, headers),
        403,
        "foreignPage",
      );
    }
  }

  for (const [where, headers] of Object.entries(CROSS_ORIGIN)) {
    it(`refuses changes from a page ${where}`, () =>
      assertForeign(changes, headers));
  }

  for (const host of REBOUND) {
    it(`refuses changes and reads through DNS rebinding of ${host}`, async () => {
      const origin = `http://${host}`;
      // Over HTTP, a browser sends neither header with a read of its own origin.
      for (
        const more of [
          {},
          { origin },
          { origin, "sec-fetch-site": "same-origin" },
        ]
      ) {
        await assertForeign([...changes, ...reads], { host, ...more });
      }
    });
  }

  for (const headers of OWN) {
    it(`accepts ${JSON.stringify(headers)}`, async () => {
      for (const line of [...changes, ...reads]) {
        const { status, text } = await call(app(), line, undefined, headers);
        assertEquals(status, 200, `${line}: ${text}`);
      }
    });
  }

  it("sends no CORS headers that allow reading", async () => {
    const asked = {
      host: LOCAL,
      origin: "http://evil.example",
      "access-control-request-method": "GET",
    };
    for (
      const line of reads.flatMap((it) => [it, it.replace("GET", "OPTIONS")])
    ) {
      const { headers } = await call(app(), line, undefined, asked);
      assertEquals(headers.get("access-control-allow-origin"), null, line);
    }
  });

  it("names the option that allows another host name", async () => {
    const { text } = await call(app(), `${reads[0]}`, undefined, {
      host: "kv:8001",
    });
    assertMentions(text, "kv:8001", "hostNames");
  });
}

describe("refuseForeignPages()", () => {
  const app = new Hono().use(refuseForeignPages(hostNames))
    .all("/orders", (c) => c.text("ok"));
  const changes = ["POST /orders", "PUT /orders", "DELETE /orders"];
  itRefusesForeignPages(() => app, changes, ["GET /orders"]);
});

describe("The admin app without tokens", () => {
  const cluster = new InMemoryCluster();
  let app: Hono;
  before(async () => {
    const { member } = (await cluster.start(1)).at(1);
    app = adminApp(member, { insecure: true, hostNames });
  });
  after(() => cluster.stop());

  // A page cannot see these responses, but they cost the server much work.
  const costly = ["GET /backup", "GET /explain", "GET /restart-plan"];
  const changes = ["POST /snapshot", "DELETE /clients/a", ...costly];
  itRefusesForeignPages(() => app, changes, [
    "GET /status",
    "GET /metrics",
    "GET /",
  ]);

  it("answers health checks under any host name", async () => {
    for (const path of ["/livez", "/readyz", "/groups/1/readyz"]) {
      const { status } = await call(app, `GET ${path}`, undefined, {
        host: "evil.example",
      });
      assertEquals(status, 200, path);
    }
  });
});
