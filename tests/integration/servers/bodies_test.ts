/** Whatever the server, a body counts as a whole or not at all. */
import { Buffer } from "node:buffer";
import { connect } from "node:http2";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { limitBodies } from "@balsa/raft/admin";
import { TOKEN } from "../../support/admin/cluster.ts";
import { multibyteText } from "../../support/checked_values.ts";
import {
  call,
  chunk,
  head,
  post,
  ROUTES,
  statusOf,
  withService,
} from "../../support/service.ts";
import { sleep, until } from "../../support/waiting.ts";

const CHUNKED = "transfer-encoding: chunked";
/** A small body is read at once, and a large one as a stream. */
const SIZES = [10, 20_000];

for (const [name, path] of Object.entries(ROUTES)) {
  const chunkedHead = head(`POST ${path}`, CHUNKED);
  /** Requests that are cut short, although their body is valid JSON. */
  const truncated = SIZES.map((size) => call("x".repeat(size))).flatMap(
    (body) => [
      post(path, `${body} `).slice(0, -1),
      chunkedHead + chunk(body),
      chunkedHead + chunk(`${body} `).slice(0, -3),
    ],
  );

  describe(`${name}() on the runtime's server`, () => {
    it("joins a body that is split within characters", () =>
      withService(async ({ connect, listTexts }) => {
        const texts = SIZES.flatMap((size) => [size, size]).map(multibyteText);
        for (const [at, text] of texts.entries()) {
          const request = Buffer.from(
            at % 2 === 0
              ? post(path, call(text))
              : chunkedHead + chunk(call(text)) + chunk(""),
          );
          const client = connect().send(request.subarray(0, -16));
          for (const byte of request.subarray(-16)) {
            await sleep(1);
            client.send(Uint8Array.of(byte));
          }
          assertEquals(statusOf(await client.answer), 200);
        }
        assertEquals(await listTexts(), texts);
      }));

    it("stores nothing of a truncated body", () =>
      withService(async ({ connect, countRequests, listTexts }) => {
        const clients = [...truncated, ...truncated]
          .map((request) => connect().send(request));
        await until(() => countRequests() === clients.length);
        await Promise.all(clients.map(async (client, at) => {
          await (at < truncated.length ? client.finish().closed : client.end());
          assert(statusOf(client.text) !== 200, client.text);
        }));
        await connect().ask(post(path, call("whole")));
        assertEquals(await listTexts(), ["whole"]);
      }));

    it("refuses an endless body", () =>
      withService(async ({ connect, listTexts }) => {
        const client = connect().send(chunkedHead, chunk(call("endless")));
        const spaces = chunk(" ".repeat(64 << 10));
        await until(() => client.send(spaces).text !== "");
        assertEquals(statusOf(client.text), 413);
        assertEquals(await listTexts(), []);
      }));

    it("reads a short body in chunks of one byte", () =>
      withService(async ({ connect, listTexts }) => {
        const text = "x".repeat(200);
        const chunks = [...call(text), ""].map(chunk).join("");
        assertEquals(statusOf(await connect().ask(chunkedHead + chunks)), 200);
        assertEquals(await listTexts(), [text]);
      }));

    // Only `Deno.serve` accepts HTTP/2 by default.
    if (!("Deno" in globalThis)) return;
    it("stores nothing of a body whose HTTP/2 stream is reset", () =>
      withService(async ({ address, countRequests, listTexts }) => {
        const session = connect(`http://${address}`);
        const open = (headers: object) =>
          session.request({
            ":method": "POST",
            ":path": path,
            authorization: `Bearer ${TOKEN}`,
            "content-type": "application/json",
            ...headers,
          }).on("error", () => {}).resume();
        for (const body of SIZES.map((size) => call("x".repeat(size)))) {
          for (const headers of [{}, { "content-length": body.length + 1 }]) {
            const count = countRequests();
            const stream = open(headers);
            await new Promise((resolve) => stream.write(body, resolve));
            await until(() => countRequests() > count);
            stream.destroy();
          }
        }
        const whole = call("whole");
        await new Promise((resolve) =>
          open({ "content-length": whole.length }).on("close", resolve).end(
            whole,
          )
        );
        session.destroy();
        assertEquals(await listTexts(), ["whole"]);
      }));
  });
}

describe("limitBodies()", () => {
  it("refuses a short body even if the server reports no error", async () => {
    for (const size of SIZES) {
      const request = new Request("http://host", {
        method: "POST",
        headers: { "content-length": `${size + 1}` },
        body: "x".repeat(size),
      });
      const read = () => limitBodies({}, 1 << 20).bytes(request);
      await assertRejects(read, RaftError, "cut short");
    }
  });
});
