/** Tests `rpcApp` and `adminApp` behind a middleware that has read the body. */
import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { connect } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { Hono } from "hono";
import { validator } from "hono/validator";
import { TOKEN } from "../../../support/admin/cluster.ts";
import { listen } from "../../../support/admin/listener/servers.ts";
import { assertMentions } from "../../../support/messages.ts";
import { newCounter, OPTIONS } from "../../../support/rpc/machine.ts";

const HEADERS = {
  authorization: `Bearer ${TOKEN}`,
  "content-type": "application/json",
  user: "ada",
};

const reading = (read) => async (c, next) => {
  await read(c.req);
  await next();
};

async function withMiddleware(middleware, test) {
  await using cluster = await startTestCluster(newCounter, { size: 1 });
  const member = cluster.member(1);
  const app = new Hono().use(middleware)
    .route("/rpc", rpcApp(member, OPTIONS))
    .route("/admin", adminApp(member, { token: TOKEN }))
    .onError((_, c) => c.text("The middleware has failed", 500));
  const server = await listen(app.fetch);
  const url = `http://127.0.0.1:${server.address.port}`;
  const post = async (path, body) => {
    const init = { method: "POST", headers: HEADERS, body };
    const response = await fetch(url + path, init);
    return { status: response.status, ...await response.json() };
  };
  try {
    const client = connect(`${url}/rpc`, { headers: { user: "ada" } });
    await test({ client, member, post });
  } finally {
    await server.close(0);
  }
}

const ADD = JSON.stringify({ name: "add", input: 1 });
const greet = (input) => JSON.stringify({ name: "greet", input });

describe("behind a middleware that reads the body", () => {
  const middlewares = {
    "c.req.json()": reading((req) => req.json().catch(() => {})),
    "c.req.text()": reading((req) => req.text()),
    "c.req.arrayBuffer()": reading((req) => req.arrayBuffer()),
    "c.req.blob()": reading((req) => req.blob()),
    "a clone": reading((req) => req.raw.clone().text()),
    "a validator": validator("json", (value) => value),
  };
  for (const [name, middleware] of Object.entries(middlewares)) {
    it(`calls work, and limits hold, after ${name}`, () =>
      withMiddleware(middleware, async ({ client, post }) => {
        const text = "é\uFFFD😀";
        assertEquals(await client.commands.greet(text), `${text}!`);
        assertEquals((await post("/rpc/v1", greet(text))).value, `${text}!`);
        assertEquals((await post("/admin/snapshot", "{}")).status, 200);
        const large = greet("x".repeat(1_100_000));
        for (const path of ["/rpc/v1", "/admin/snapshot"]) {
          assertEquals((await post(path, large)).status, 413);
        }
      }));
  }

  it("an empty body of an admin request counts as an empty object", () =>
    withMiddleware(middlewares["c.req.text()"], async ({ post }) => {
      assertEquals((await post("/admin/snapshot", "")).status, 200);
    }));

  it("a body that the middleware's decoding has changed is refused", () =>
    withMiddleware(middlewares["c.req.text()"], async ({ post }) => {
      const bytes = new TextEncoder().encode(greet("?"));
      bytes[bytes.indexOf(0x3f)] = 0xff;
      assertMentions(
        (await post("/rpc/v1", bytes)).error.message,
        "middleware",
      );
    }));

  it("the error names the middleware if it has consumed c.req.raw", () =>
    withMiddleware(reading((req) => req.raw.text()), async (served) => {
      const { client, member, post } = served;
      const errors = [
        await assertRejects(() => client.commands.add(1), RaftError),
        (await post("/rpc/v1", ADD)).error,
        (await post("/admin/snapshot", "{}")).error,
      ];
      for (const { code, message } of errors) {
        assertEquals(code, "unsupported");
        assertMentions(message, "middleware", "clone");
      }
      assertEquals(await member.queries.total(), 0);
    }));

  it("a client's error names the cause if the middleware expects JSON", () =>
    withMiddleware(reading((req) => req.json()), async ({ client }) => {
      const call = () => client.queries.total(undefined, { timeoutMs: 1_000 });
      assertMentions((await assertRejects(call)).message, "middleware", "CBOR");
    }));
});
