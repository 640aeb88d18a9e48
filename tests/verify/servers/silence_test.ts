/** Cases that wait for real timeouts. They run at once, to share the wait. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import {
  call,
  chunk,
  head,
  post,
  ROUTES,
  type Service,
  SLOW_MS,
  statusOf,
  withService,
} from "../../support/service.ts";
import { sleep, withTimeout } from "../../support/waiting.ts";

const CHUNKED = "transfer-encoding: chunked";
const cases = new Map<string, () => Promise<void>>();

function add(name: string, use: (service: Service) => Promise<void>) {
  cases.set(name, () => withService(use));
}

for (const [name, path] of Object.entries(ROUTES)) {
  add(`${name} ends half a body`, async ({ connect, listTexts }) => {
    const requests = [
      post(path, `${call("small")} `).slice(0, -1),
      post(path, `${call("x".repeat(20_000))} `).slice(0, -1),
      head(`POST ${path}`, CHUNKED) + chunk(call("chunked")),
    ];
    await Promise.all(requests.map(async (request) => {
      const client = connect().send(request);
      if ("Deno" in globalThis) {
        // `Deno.serve` leaves it to the client to close the connection.
        await client.includes("\r\n\r\n");
        assertMatch(client.text, /^connection: close/im);
      } else await client.closed;
      // The idle timeout of `Bun.serve` may come first.
      if ("Bun" in globalThis && client.text === "") return;
      assertEquals(statusOf(client.text), 503);
    }));
    assertEquals(await listTexts(), []);
  });

  add(`${name} survives a flood of tiny chunks`, async (service) => {
    const text = "x".repeat(20_000);
    const client = service.connect()
      .send(
        head(`POST ${path}`, CHUNKED),
        [...call(text), ""].map(chunk).join(""),
      );
    const other = await service.connect().ask(post(path, call("other")));
    assertEquals(statusOf(other), 200);
    await Promise.race([client.includes("\r\n\r\n"), client.closed]);
    // A server that joins the chunks makes them harmless.
    const expected = statusOf(client.text) === 200 ? [text] : [];
    const texts = await service.listTexts();
    assertEquals(texts.filter((it) => it !== "other"), expected);
  });
}

add("a feed and a live query outlast silence", async ({ connect, member }) => {
  const calls = [{ name: "text", input: 1 }];
  const clients = [
    connect().send(head("GET /rpc/v1")),
    connect().send(post("/rpc/v1", JSON.stringify({ type: "live", calls }))),
  ];
  await sleep(SLOW_MS);
  await member.commands.add("at last");
  for (const client of clients) {
    await Promise.race([client.includes("at last"), client.closed]);
    assert(client.text.includes("at last"), client.text);
  }
});

add("rpcApp answers a slow call", async ({ connect }) => {
  const response = await connect().ask(post("/rpc/v1", call("a"), "slow: 1"));
  assertEquals(statusOf(response), 200);
});

cases.set(
  "adminApp answers after waiting for a quorum",
  () =>
    withService(async ({ connect }) => {
      const responses = await Promise.all([
        head("GET /admin/backup"),
        post("/admin/leader", ""),
        post("/admin/data/call", call("a")),
      ].map((request) => connect().ask(request)));
      for (const response of responses) assertMatch(response, /^HTTP\/1.1 503/);
    }, { hasQuorum: false }),
);

describe("The apps on the runtime's server", () => {
  it("end silent bodies, but no silent streams or slow responses", async () => {
    const failures = await Promise.all(
      [...cases].map(([name, run]) =>
        withTimeout(run(), 60_000, "finish")
          .then(() => [], (error) => [`${name}: ${error}`])
      ),
    );
    assertEquals(failures.flat(), []);
  });
});
