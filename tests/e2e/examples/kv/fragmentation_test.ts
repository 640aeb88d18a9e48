/** What the example stores must not depend on how a request is split or timed. */
import { Buffer } from "node:buffer";
import { connect } from "node:net";
import { text as readAll } from "node:stream/consumers";
import { after, before, describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as z from "zod";
import { parseAddress } from "../../../../transports/link/channel.ts";
import {
  assertValue,
  BOUNDARY_SIZES,
  checkedValue,
  drawSize,
} from "../../../support/checked_values.ts";
import { scaled } from "../../../support/effort.ts";
import { EventReader } from "../../../support/event_reader.ts";
import { FragmentingRelay } from "../../../support/fragmenting_relay.ts";
import { Random } from "../../../support/random.ts";
import { framed, FRAMINGS, sendCutShort } from "../../../support/uploads.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";

const item = z.object({
  value: z.base64().transform((it) => Buffer.from(it, "base64")),
});
const transaction = z.object({ results: z.tuple([z.unknown(), item]) });
const change = z.object({ changes: z.tuple([item]) });

function drawSizes(count: number): number[] {
  const random = new Random(count);
  return Array.from({ length: scaled(count) }, () => drawSize(random, 70_000));
}

describe("The example behind a fragmenting relay", () => {
  let cluster: KvCluster;
  let relay: FragmentingRelay;

  before(async () => {
    cluster = await KvCluster.create({ size: 1 });
    relay = await FragmentingRelay.open(cluster.address(1, "http"), {
      seed: 1,
    });
    await cluster.startAll();
    await cluster.caughtUp();
  });
  after(() => relay.close().finally(() => cluster.close()));

  /** Returns the body of a response that must be successful. */
  async function request(path: string, init?: RequestInit): Promise<Buffer> {
    const response = await fetch(`http://${relay.address}${path}`, init);
    const body = Buffer.from(await response.arrayBuffer());
    assertEquals(response.status, 200, response.ok ? "" : `${body}`);
    return body;
  }

  for (const framing of FRAMINGS) {
    it(`stores whole values that are sent with ${framing}`, async () => {
      // Only one request in thirty is split and timed so that a server which
      // reads a single chunk of a complete body loses the rest.
      const count = framing === "Content-Length" ? 1_500 : 100;
      const sizes = [...BOUNDARY_SIZES, ...drawSizes(count)];
      for (const [id, size] of sizes.entries()) {
        const body = framed(framing, checkedValue(size, id));
        await request("/kv/value", { method: "PUT", ...body });
        assertValue(await request("/kv/value"), size, id);
      }
    });

    it(`runs transactions with ${framing}, and streams their changes`, async () => {
      const key = "é€😀".repeat(100);
      const query = new URLSearchParams({ key });
      const watch = new EventReader(
        await fetch(`http://${relay.address}/watch?${query}`),
      );
      try {
        assertEquals((await watch.next())?.type, "ready");
        for (const [id, size] of [0, 750_000, ...drawSizes(100)].entries()) {
          const value = Buffer.from(checkedValue(size, id)).toString("base64");
          const then = [{ put: key, value }, { get: key }];
          const body = framed(framing, JSON.stringify({ then }));
          const text = await request("/txn", { method: "POST", ...body });
          const { results } = transaction.parse(JSON.parse(`${text}`));
          assertValue(results[1].value, size, id);
          const { changes } = change.parse((await watch.next())?.data);
          assertValue(changes[0].value, size, id);
        }
      } finally {
        await watch.cancel();
      }
    });

    it(`stores nothing of a body with ${framing} that is cut short`, async () => {
      for (const size of [1, 20_000, 100_000]) {
        const bytes = checkedValue(size);
        await sendCutShort(relay.address, framing, ["PUT /kv/cut"], bytes);
        // The part that arrives is valid JSON.
        const value = Buffer.from(bytes).toString("base64");
        const text = JSON.stringify({ then: [{ put: "cut", value }] });
        await sendCutShort(relay.address, framing, ["POST /txn"], text);
      }
      // Unlike a read, this is ordered after any write that was proposed.
      const text = await request("/kv/cut", { method: "DELETE" });
      assertEquals(JSON.parse(`${text}`).deleted, false);
      assertEquals(cluster.log.filter((line) => line.includes("Error")), []);
    });
  }

  it("runs pipelined requests in order, however they are framed", async () => {
    const random = new Random(2);
    const values = Array.from({ length: 30 }, (_, n) => `value-${n};`);
    const head = (method: string) =>
      `${method} /kv/piped HTTP/1.1\r\nHost: localhost\r\n`;
    const requests = values.map((value) => {
      const { length } = value;
      const body = random.chance(0.5)
        ? `Content-Length: ${length}\r\n\r\n${value}`
        : `Transfer-Encoding: chunked\r\n\r\n${
          length.toString(16)
        }\r\n${value}\r\n0\r\n\r\n`;
      return `${head("PUT")}${body}${head("GET")}\r\n`;
    });
    const socket = connect({ ...parseAddress(relay.address) });
    socket.write(
      `${requests.join("")}${head("HEAD")}Connection: close\r\n\r\n`,
    );
    assertEquals((await readAll(socket)).match(/value-\d+;/g), values);
  });
});
