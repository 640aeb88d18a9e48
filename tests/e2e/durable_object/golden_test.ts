/**
 * The calls, object names and storage keys of 0.1.0. During a deployment, old
 * Workers call new objects, and a renamed object or key would appear empty.
 */
import { it } from "node:test";
import { assert, assertEquals, assertObjectMatch } from "@std/assert";
import { decodeOwnCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { Workerd } from "./workerd.ts";

type Fields = Record<string, unknown>;

const NAMES = ["enam", "weur", "wnam"];
const ADDRESSES = NAMES.map((name) => `ws://durable-object.invalid/${name}`);
const script = await bundleWorker(
  new URL("./golden_worker.ts", import.meta.url),
);

async function call(
  edge: Workerd,
  name: string,
  operation: Fields,
): Promise<Fields> {
  const response = await edge.fetch(`/${name}`, {
    method: "POST",
    body: new Uint8Array(encodeCbor({ ...operation, timeoutMs: 60_000 })),
  });
  assertEquals(response.status, 200);
  return decodeOwnCbor(await response.bytes()) as Fields;
}

it("serves calls from a 0.1.0 Worker", async () => {
  await using edge = new Workerd(script);
  const send = (operation: Fields) => call(edge, "weur", operation);
  const { value: afterIndex } = await send({ type: "commitIndex" });
  assertEquals(typeof afterIndex, "number");

  const add = (input: unknown, sequence: number) =>
    send({
      type: "propose",
      command: { name: "add", input },
      client: "c",
      options: { sequence, afterIndex },
    });
  const committed = (await add(5, 1)).value as Fields;
  assertEquals(typeof committed.index, "number");
  assertObjectMatch(committed, { result: { value: 5 } });
  // A retry returns the first result.
  assertObjectMatch(await add(5, 1), { value: { result: { value: 5 } } });
  assertObjectMatch(await add("five", 2), {
    error: { code: "invalidCommand", outcome: "notAppended" },
  });

  const read = await send({
    type: "read",
    query: { name: "total" },
    options: { consistency: "linearizable", minIndex: afterIndex },
  });
  assertObjectMatch(read, { value: { value: 5 } });
  assert("leader" in read);

  assertObjectMatch(await send({ type: "status" }), { value: { id: 2 } });
  assertObjectMatch(await send({ type: "remove", id: 3 }), {
    value: { conf: { voters: [1, 2] } },
  });
});

it("registers its objects where 0.1.0 did", async () => {
  await using edge = new Workerd(script);
  for (const [index, name] of NAMES.entries()) {
    await call(edge, name, { type: "status" });
    const own = await edge.json(`/${name}/stored`, "balsa:registered");
    assertEquals(own, ADDRESSES[index]);
  }
  const all = await edge.json<string[]>("/registry/stored", "balsa:addresses");
  assertEquals(all.toSorted(), ADDRESSES);
  assertEquals(await edge.json("/registry/registry"), all);
});
