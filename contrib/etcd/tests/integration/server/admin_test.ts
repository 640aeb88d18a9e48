/** Tests which requests the admin port accepts, and what it adds to the admin app. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { assertMentions } from "../../../../../tests/support/messages.ts";
import { AdminPort, type AdminPortOptions } from "../../../server/admin.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

const client = () => ["token-of-clients", "next-token-of-clients"];
const admin = () => ["token-of-operators"];

/**
 * Each case has the server's tokens, the token sent, and the statuses of a
 * client and an admin request.
 */
const CASES = [
  ["no tokens", {}, "", 200, 200],
  ["client tokens", { client }, "", 401, 401],
  ["client tokens", { client }, "wrong-token", 401, 401],
  ["client tokens", { client }, "token-of-clients", 200, 200],
  ["client tokens", { client }, "next-token-of-clients", 200, 200],
  ["an administrator's token", { admin }, "", 200, 401],
  ["an administrator's token", { admin }, "wrong-token", 200, 401],
  ["an administrator's token", { admin }, "token-of-operators", 200, 200],
  ["both", { client, admin }, "", 401, 401],
  ["both", { client, admin }, "wrong-token", 401, 401],
  ["both", { client, admin }, "token-of-clients", 200, 403],
  ["both", { client, admin }, "token-of-operators", 200, 200],
] as const;

function createPort(options: Partial<AdminPortOptions> = {}): AdminPort {
  const port = new AdminPort({
    hostNames: ["etcd.example"],
    refusesAdmin: false,
    timeoutMs: 60_000,
    tokens: {},
    ...options,
  });
  const help = "A metric of the server.";
  port.metrics.add({ name: "own", type: "gauge", help, read: () => 7 });
  return port;
}

/** Sends a request such as `GET /status`, and reads the whole response. */
async function send(
  port: AdminPort,
  line: string,
  headers: Record<string, string> = {},
) {
  const [method = "", path] = line.split(" ");
  const request = new Request(`http://127.0.0.1${path}`, { method, headers });
  const response = await port.fetch(request);
  const text = await response.text();
  return { status: response.status, headers: response.headers, text };
}

/** Returns a test of a port whose member is running. */
function onPort(
  options: Partial<AdminPortOptions>,
  test: (port: AdminPort) => Promise<void>,
): () => Promise<void> {
  return onOneMember(({ host }) => {
    const port = createPort(options);
    port.serve(host);
    return test(port);
  });
}

describe("The admin port", () => {
  for (const [what, tokens, sent, ofClient, ofAdmin] of CASES) {
    it(
      `with ${what} responds with ${ofClient} to clients and ${ofAdmin} to operators that send "${sent}"`,
      onPort({ tokens }, async (port) => {
        const expected = {
          "GET /status": ofClient,
          "GET /metrics": ofClient,
          "GET /members": ofAdmin,
          "GET /groups/1/backup": ofAdmin,
          "POST /snapshot": ofAdmin,
        };
        for (const [line, wanted] of Object.entries(expected)) {
          const authorization = `Bearer ${sent}`;
          const { headers, status } = await send(port, line, { authorization });
          assertEquals(status, wanted, line);
          const challenge = headers.get("www-authenticate");
          assertEquals(challenge, status === 401 ? "Bearer" : null);
        }
      }),
    );
  }

  it(
    "needs no token for health checks, and reveals no metrics without one",
    onPort({ tokens: { client, admin } }, async (port) => {
      assertEquals((await send(port, "GET /livez")).status, 200);
      assertEquals((await send(port, "GET /readyz")).status, 200);
      assert(!(await send(port, "GET /metrics")).text.includes("own"));
    }),
  );

  it(
    "names its own flags when it refuses admin requests",
    onPort({ refusesAdmin: true }, async (port) => {
      assertEquals((await send(port, "GET /status")).status, 200);
      assertStringIncludes(await port.renderMetrics(), "\nbalsa_");
      assertEquals((await send(port, "GET /explain")).status, 403);
      assertEquals((await send(port, "HEAD /backup")).status, 403);
      const { headers, status, text } = await send(port, "POST /members");
      const { code, message, outcome } = JSON.parse(text).error;
      assertEquals([status, code, outcome], [403, "forbidden", "notAppended"]);
      assertMentions(message, "--admin-token-file", "--insecure");
      assertEquals(headers.get("content-length"), `${text.length}`);
      assertEquals(headers.get("content-type"), "application/json");
    }),
  );

  for (const refusesAdmin of [false, true]) {
    it(
      `refuses foreign pages ${refusesAdmin ? "without" : "with"} --insecure`,
      onPort({ refusesAdmin }, async (port) => {
        for (
          const [line, headers] of [
            ["GET /metrics", { host: "evil.example" }],
            ["GET /status", { host: "evil.example" }],
            ["POST /snapshot", { origin: "https://evil.example" }],
          ] as const
        ) {
          const { status, text } = await send(port, line, headers);
          const { code } = JSON.parse(text).error;
          const isClosed = refusesAdmin && line.startsWith("POST");
          const expected = isClosed ? "forbidden" : "foreignPage";
          assertEquals([status, code], [403, expected], line);
        }
        const known = await send(port, "GET /status", { host: "etcd.example" });
        assertEquals(known.status, 200);
      }),
    );
  }

  it(
    "serves the metrics of the server and of the host",
    onPort({ tokens: { client, admin } }, async (port) => {
      port.metrics.include(() => Promise.resolve("included 1\n"));
      const authorization = "Bearer token-of-clients";
      const { headers, text } = await send(port, "GET /metrics?", {
        authorization,
      });
      for (const metrics of [text, await port.renderMetrics()]) {
        for (const line of ["\nown 7\n", "\nincluded 1\n", "\nbalsa_"]) {
          assertStringIncludes(metrics, line);
        }
      }
      assertEquals(headers.get("content-length"), `${text.length}`);
      assertEquals(headers.get("content-type"), "text/plain; version=0.0.4");
      assertEquals(headers.get("cache-control"), "no-store");
    }),
  );

  it(
    "describes an unknown route and a wrong method as JSON",
    onPort({}, async (port) => {
      const codeOf = async (line: string) =>
        JSON.parse((await send(port, line)).text).error.code;
      assertEquals(await codeOf("GET /kv/metrics"), "unknownRoute");
      assertEquals(await codeOf("POST /metrics"), "wrongMethod");
    }),
  );

  it("is alive while the host reads its log, and tells other clients to retry", async () => {
    const port = createPort({ tokens: { client } });
    assertEquals((await send(port, "GET /livez")).status, 200);
    for (
      const [line, expected] of [
        ["GET /readyz", undefined],
        ["GET /metrics", undefined],
        ["POST /members", "notAppended"],
      ] as const
    ) {
      const { headers, status, text } = await send(port, line);
      const { code, message, outcome } = JSON.parse(text).error;
      assertEquals([status, code, outcome], [503, "starting", expected]);
      assertMentions(message, "starting");
      assertEquals(headers.get("retry-after"), "1");
      assertEquals(headers.get("cache-control"), "no-store");
    }
  });
});
