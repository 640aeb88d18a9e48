/**
 * An application's global settings of cbor-x and zod do not affect Balsa, and Balsa
 * leaves them alone. They cannot be undone, so this file needs its own process.
 */
import assert from "node:assert/strict";
import { it } from "node:test";
import * as cborX from "cbor-x";
import * as fc from "fast-check";
import * as z from "zod/mini";
import { defineMachine, Table } from "../../../mod.ts";
import { decodeOwnCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import * as tags from "../../../src/codec/cbor_writer.ts";
import { decodeResponse } from "../../../src/codec/client_cbor.ts";
import { parseKvCommand } from "../../../src/machines/kv/schema.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { property } from "../../support/core/properties/property.ts";
import {
  assertSameData,
  plainData,
  plainSamples,
} from "../../support/plain_data.ts";

const TAGS = [
  ...Object.values(tags.TAG_OF),
  tags.RAW_TEXT_TAG,
  tags.LONG_BIGINT_TAG,
  tags.NULL_PROTOTYPE_TAG,
];
for (const tag of TAGS) {
  cborX.addExtension({ tag, decode: () => "own" } as never);
}
cborX.setSizeLimits({ maxArraySize: 1, maxMapSize: 1, maxObjectSize: 1 });
const config = {
  ...z.config({
    customError: () => "own",
    localeError: () => "own",
    jitless: true,
  }),
};

const newStore = defineMachine({
  state: { rows: new Table<number, { value: unknown }>() },
  commands: {
    put: {
      input: z.array(z.unknown()),
      run: ({ rows }, values) =>
        values.forEach((value, key) => rows.set(key, { value })),
    },
  },
  queries: { all: ({ rows }) => [...rows.values()].map(({ value }) => value) },
});

it("members and clients keep all plain data, whatever the settings", async () => {
  await using cluster = await startTestCluster(newStore);
  const app = rpcApp(cluster.member(1), {
    expose: ["put", "all"],
    authorize: () => "ada",
  });
  const client = connect<typeof newStore>("http://member", {
    fetch: async (url, init) => await app.request(url, init),
  });
  const values = await plainSamples(300);
  await client.commands.put(values);
  await cluster.member(2).snapshot();
  await cluster.restart(2);
  for (const reader of [client, cluster.member(2), cluster.member(3)]) {
    assertSameData(await reader.queries.all(), values);
  }
  assert.throws(() => cborX.decode(encodeCbor([1, 2])), /exceeds 1/);
  assert.equal(cborX.decode(encodeCbor(Object.create(null))), "own");
  assert.deepEqual({ ...z.config() }, config);
});

it("errors keep their own words", () => {
  const grant = { type: "grant", ttlMs: "1" };
  assert.throws(() => parseKvCommand(grant), /expected number/);
  const options = { fetch: 1 } as never;
  assert.throws(() => connect("http://member", options), /expected (?!own)/);
});

it("a malformed response does not affect what is decoded next", async () => {
  await property(
    fc.property(plainData, fc.nat(), fc.nat(255), (value, at, byte) => {
      const bytes = encodeCbor([new Map([[{}, value]]), { value }]);
      const end = at % bytes.length;
      for (const bad of [bytes.slice(0, end), bytes.with(end, byte)]) {
        try {
          decodeResponse(bad);
        } catch {
          // Most of these fail, and only the next result matters.
        }
        for (const decode of [decodeOwnCbor, decodeResponse]) {
          assertSameData(decode(encodeCbor({ value })), { value });
        }
      }
    }),
    500,
  );
});
