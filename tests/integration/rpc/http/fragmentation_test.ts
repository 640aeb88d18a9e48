/** What `rpcApp` and `connect` read must not depend on how it is split. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { connect } from "../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../src/rpc/mod.ts";
import { MAX_JSON_BYTES } from "../../../../src/rpc/protocol.ts";
import { startTestCluster } from "../../../../src/testing/mod.ts";
import { drawSize, multibyteText } from "../../../support/checked_values.ts";
import { scaled } from "../../../support/effort.ts";
import { FragmentingRelay } from "../../../support/fragmenting_relay.ts";
import { serveNatively } from "../../../support/native_server.ts";
import { freeAddress } from "../../../support/ports.ts";
import { Random } from "../../../support/random.ts";
import { newTexts } from "../../../support/texts_machine.ts";
import { framed, FRAMINGS, sendCutShort } from "../../../support/uploads.ts";

const JSON_TYPE = { "content-type": "application/json" };

/** Serves a new machine while `use` runs, and passes the relay's address. */
async function withRelay(use: (address: string) => Promise<void>) {
  const cluster = await startTestCluster(newTexts, { size: 1 });
  const app = rpcApp(cluster.member(1), {
    expose: ["add", "cursor", "echo", "$watch"],
    authorize: () => "ada",
  });
  const address = await freeAddress();
  const close = await serveNatively(address, app);
  const relay = await FragmentingRelay.open(address, { seed: 1 });
  try {
    await use(relay.address);
  } finally {
    await relay.close();
    await cluster.stop();
    await close();
  }
}

for (const framing of FRAMINGS) {
  const connectTo = (address: string) =>
    connect<typeof newTexts>(`http://${address}`, {
      fetch: (url, init) =>
        fetch(url, {
          ...init,
          ...init.body
            ? framed(framing, init.body as Uint8Array<ArrayBuffer>)
            : {},
        }),
    });

  describe(`rpcApp() behind a fragmenting relay, with ${framing}`, () => {
    it("carries commands, queries and the feed unchanged", () =>
      withRelay(async (address) => {
        const { commands, queries, watch } = connectTo(address);
        const random = new Random(1);
        const sizes = [
          ...Array.from(
            { length: scaled(150) },
            () => drawSize(random, 70_000),
          ),
          ...[0, MAX_JSON_BYTES - 1_000],
        ];
        const feed = watch({ after: await queries.cursor() });
        const events = feed[Symbol.asyncIterator]();
        try {
          for (const [at, size] of sizes.entries()) {
            const text = multibyteText(size);
            assertEquals(await commands.add(text), at + 1);
            const { value } = await events.next();
            assert(value.event === text, `the event of ${size} bytes differs`);
            const echo = await queries.echo(text);
            assert(echo === text, `the result of ${size} bytes differs`);
          }
        } finally {
          await events.return?.();
        }
      }));

    it("does not run a command whose body is cut short", () =>
      withRelay(async (address) => {
        const head = ["POST /v1", "content-type: application/json"];
        for (const size of [10, 20_000]) {
          // The part that arrives is valid JSON.
          const body = JSON.stringify({
            name: "add",
            input: multibyteText(size),
          });
          await sendCutShort(address, framing, head, body);
        }
        assertEquals(await connectTo(address).commands.add("whole"), 1);
      }));

    it("refuses a body that ends within a character", () =>
      withRelay(async (address) => {
        const whole = Buffer.from('{"name":"add","input":""}€');
        const body = new Uint8Array(whole).slice(0, -1);
        const response = await fetch(`http://${address}/v1`, {
          method: "POST",
          headers: JSON_TYPE,
          ...framed(framing, body),
        });
        const text = await response.text();
        assertEquals(response.status, 400, text);
      }));
  });
}
