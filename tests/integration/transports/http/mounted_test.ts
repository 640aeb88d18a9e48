/** Tests an HTTP transport that is mounted on another HTTP server. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { transportCases } from "../../../../src/testing/mod.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { PATH } from "../../../support/transports/http/http_peer.ts";
import {
  denoServe,
  Mounted,
  nodeServe,
  type Serve,
} from "../../../support/transports/http/mounted.ts";
import { freeAddress } from "../../../support/ports.ts";
import { SECRET } from "../../../support/transports/link/secret_peer.ts";

function cases(serve: Serve): void {
  const create = (setup: object) => new Mounted(serve, setup);
  for (const { name, run } of transportCases({ create, freeAddress })) {
    it(name, run);
  }
}

function secretCases(serve: Serve): void {
  const secret = [SECRET];
  const create = (setup: object) => new Mounted(serve, { ...setup, secret });
  const options = { create, freeAddress };
  for (const { name, run } of transportCases(options)) it(name, run);
}

if ("Deno" in globalThis) {
  describe("HttpTransport mounted on Deno.serve", () => cases(denoServe));
  describe("HttpTransport mounted on Deno.serve with a shared secret", () => {
    secretCases(denoServe);
  });
}
describe("HttpTransport mounted on @hono/node-server", () => cases(nodeServe));
describe("HttpTransport mounted on @hono/node-server with a shared secret", () => {
  secretCases(nodeServe);
});

describe("HttpTransport.fetch()", () => {
  it("refuses unknown routes, wrong methods and web pages, and all requests before start()", async () => {
    const transport = new HttpTransport({ mounted: true });
    const status = async (path: string, init?: RequestInit) => {
      const request = new Request(`http://host${path}`, init);
      const response = await transport.fetch(request);
      await response.body?.cancel();
      return [response.status, response.headers.get("allow")];
    };
    assertEquals(await status("/elsewhere"), [404, null]);
    assertEquals(await status(PATH), [405, "POST"]);
    assertEquals(await status(PATH, { method: "POST" }), [400, null]);
    const body = new Uint8Array([1]);
    assertEquals(await status(PATH, { method: "POST", body }), [503, null]);
    const headers = { origin: "http://host" };
    const page = { method: "POST", body, headers };
    assertEquals(await status(PATH, page), [403, null]);
  });
});
