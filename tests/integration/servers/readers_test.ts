/** Whatever the server, a reader that stalls or disappears harms nobody else. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertLess } from "@std/assert";
import { MAX_BACKUPS } from "../../../src/admin/backups/backups.ts";
import { MAX_SHARED_CALLS } from "../../../src/rpc/protocol.ts";
import type { RawClient } from "../../support/raw_client.ts";
import {
  head,
  post,
  type Service,
  statusOf,
  withService,
} from "../../support/service.ts";
import { until } from "../../support/waiting.ts";

/** Together, they exceed the buffers of a connection. */
const TEXTS = [..."abcdefghijkl"].map((letter) => letter.repeat(900_000));
/** Less than the time after which the member itself ends a stream. */
const RELEASE = { limitMs: 20_000, everyMs: 50 };

/** Sends a request, and reads no more than the start of its response. */
async function stall({ connect }: Service, request: string) {
  const client = connect().send(request);
  await client.includes("\r\n\r\n");
  return client.pause();
}

/** Returns as many stalled readers as the member admits. */
async function stallAll(service: Service, request: string) {
  const clients: RawClient[] = [];
  for (;;) {
    const client = await stall(service, request);
    if (statusOf(client.text) !== 200) return clients;
    clients.push(client);
  }
}

async function assertReleased(
  service: Service,
  request: string,
  clients: readonly RawClient[],
) {
  await Promise.all(clients.map((client) => client.end()));
  let count = 0;
  await until(async () => {
    count += (await stallAll(service, request)).length;
    return count >= clients.length;
  }, { ...RELEASE, what: "admit as many readers again" });
}

async function fill({ member }: Service) {
  for (const text of TEXTS) await member.commands.add(text);
}

describe("rpcApp() on the runtime's server", () => {
  it("sends only whole events, without gaps, to a reader that has stalled", () =>
    withService(async (service) => {
      const client = await stall(service, head("GET /rpc/v1"));
      await fill(service);
      await service.member.commands.add("the end");
      client.resume();
      // The reader may have fallen behind the member's history.
      await until(() => /the end|"compacted"/.test(client.text.slice(-500)));
      const events = client.text.replace(/\r\n[\da-f]+\r\n/gi, "")
        .split("\n").filter((line) => line.length > 1_000);
      assertLess(0, events.length);
      assert(events.every((event, at) => event === `data: "${TEXTS[at]}"`));
      assert(
        events.length === TEXTS.length || !client.text.includes("the end"),
      );
    }));

  it("releases the live queries of readers that disappear", () =>
    withService(async (service) => {
      // Gaps count toward the limit on readers, but cost no time.
      const gaps = Array(MAX_SHARED_CALLS - 1).fill(null);
      const calls = [{ name: "count" }, ...gaps];
      const request = post("/rpc/v1", JSON.stringify({ type: "live", calls }));
      const clients = await stallAll(service, request);
      assertLess(0, clients.length);
      await assertReleased(service, request, clients);
    }));
});

describe("adminApp() on the runtime's server", () => {
  const request = head("GET /admin/backup");

  it("releases the backups of readers that stall and disappear", () =>
    withService(async (service) => {
      await fill(service);
      const clients = await stallAll(service, request);
      assertEquals(clients.length, MAX_BACKUPS);
      await assertReleased(service, request, clients);
    }));

  it("does not end an aborted backup like a complete one", () =>
    withService(async (service) => {
      await fill(service);
      const client = await stall(service, request);
      await service.member.stop();
      await client.resume().closed;
      assertEquals(statusOf(client.text), 200);
      assert(!client.text.endsWith("\r\n0\r\n\r\n"));
    }));
});
