/** No route stores another integer than the one in a request's JSON. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { getRequestListener } from "@hono/node-server";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, Table } from "@balsa/raft";
import { adminApp, limitBodies } from "@balsa/raft/admin";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { findJsonLoss } from "../../../src/codec/kinds/json.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { scaled } from "../../support/effort.ts";

const RUNS = { seed: 1, numRuns: scaled(1_000) };
const ROUNDED = "123456789012345671";
const REFUSAL = /123456789012345671 would become 123456789012345660.*\$bigint/;

/** Puts a value among others, which may contain quotes and backslashes. */
const surround = fc.tuple(
  fc.json({ maxDepth: 2 }),
  fc.constantFrom("", " ", "\n", "\t"),
).chain(([other, space]) =>
  fc.constantFrom(
    (text: string) => space + text,
    (text: string) => `[${space}${text},${other}]`,
    (text: string) => `[${other},"\\\\",${space}${text}]`,
    (text: string) => `{"\\"":${other},"a":${space}${text}}`,
  )
);

describe("findJsonLoss", () => {
  it("finds an integer unless it stays equal or is written back the same", async () => {
    const integers = fc.integer({ min: 50, max: 80 }).chain((bits) =>
      fc.bigInt(-(2n ** BigInt(bits)), 2n ** BigInt(bits))
    );
    await fc.assert(
      fc.property(integers, surround, (integer, wrap) => {
        const read = JSON.parse(`${integer}`);
        const isKept = BigInt(read) === integer ||
          JSON.stringify(read) === `${integer}`;
        const change = findJsonLoss(wrap(`${integer}`));
        assert.equal(change === undefined, isKept);
      }),
      RUNS,
    );
  });

  it("finds a number that would become infinite", () => {
    for (const text of ["1e400", "-1.5E+309", "9".repeat(1e6)]) {
      const change = findJsonLoss(`[${text}]`) ?? "";
      assert.match(change, /^the number .{1,41} would become -?Infinity/);
    }
  });

  it("accepts what JSON.stringify writes, floats and strings", async () => {
    const texts = fc.oneof(
      fc.oneof(
        fc.double(),
        fc.bigInt(-(2n ** 75n), 2n ** 75n).map(Number),
        fc.constantFrom(2 ** 53, 2 ** 60, 1e21, 1.5e300, Number.MAX_VALUE),
        fc.string().map((text) => `${text}", ${ROUNDED}, 1e400${text}`),
      ).map((value) => JSON.stringify(value)),
      fc.constantFrom(`0.${ROUNDED}`, `${ROUNDED}.5`, `${ROUNDED}e0`, "1e-400"),
    );
    await fc.assert(
      fc.property(texts, surround, (text, wrap) => {
        assert.equal(findJsonLoss(wrap(text)), undefined);
        // The second number makes it scan the whole text.
        const json = `[${wrap(text)},${2 ** 53}]`;
        assert.equal(findJsonLoss(json), undefined);
      }),
      RUNS,
    );
  });
});

const newMachine = defineMachine({
  state: { rows: new Table<number, unknown>(), names: new Table<string, 1>() },
  commands: {
    put: {
      input: z.unknown(),
      run({ names, rows }, value) {
        rows.set(Number(ROUNDED), value);
        names.set(ROUNDED, 1);
      },
    },
  },
  queries: { get: ({ rows }) => rows.get(Number(ROUNDED)) },
});

describe("An integer that would change", () => {
  const post = (input: string) =>
    ({
      method: "POST",
      headers: { "content-type": "application/json" },
      body: `{"name":"put","input":${input}}`,
    }) as const;

  it("is refused by every route, unlike those that stay", async () => {
    await using cluster = await startTestCluster(newMachine);
    const member = cluster.member(1);
    const rpc = rpcApp(member, { expose: ["put"], authorize: () => "ada" });
    const admin = adminApp(member, { insecure: true });
    for (const [app, path] of [[rpc, "/v1"], [admin, "/data/call"]] as const) {
      for (const value of [2 ** 53, 2 ** 60, 1e21, 1.5e300]) {
        const response = await app.request(path, post(JSON.stringify(value)));
        assert(response.ok, await response.text());
        assert.equal(await member.queries.get(), value);
      }
      await app.request(path, post(`{"$bigint":"${ROUNDED}"}`));
      const response = await app.request(path, post(ROUNDED));
      assert.equal(response.status, 400);
      assert.match(await response.text(), REFUSAL);
      assert.equal(await member.queries.get(), BigInt(ROUNDED));
    }
    const request = new Request("http://localhost", post(ROUNDED));
    await assert.rejects(limitBodies(member, 100).json(request, String), {
      code: "invalidCommand",
      message: REFUSAL,
    });
  });

  it("is refused by the command line, unless it is a string key", async () => {
    await using cluster = await startTestCluster(newMachine);
    await cluster.member(1).commands.put(0);
    const { fetch } = adminApp(cluster.member(1), { insecure: true });
    const options = { overrideGlobalObjects: false };
    await withServer(getRequestListener(fetch, options), async (address) => {
      const run = (line: string) =>
        balsa(...line.split(" "), "--endpoint", address);
      for (
        const line of [
          `call put ${ROUNDED}`,
          `row set rows 1 [${ROUNDED}] --expect x`,
          `row delete rows ${ROUNDED} --expect x`,
          `data rows --key ${ROUNDED}`,
        ]
      ) assert.match((await run(line)).err, REFUSAL);
      const { out } = await run(`data names --key ${ROUNDED} --json`);
      assert.equal(JSON.parse(out).key, ROUNDED);
    });
  });
});
