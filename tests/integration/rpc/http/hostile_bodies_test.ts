import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { limitBodies } from "../../../../src/admin/mod.ts";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { startTargets } from "../../../support/hostile/targets.ts";
import { placesIn } from "../../../support/hostile/values.ts";

/** Converting one of these to a string or a number throws. */
const UNCONVERTIBLE = [
  '{"toString":1,"valueOf":1}',
  '[{"toString":null}]',
  "[".repeat(9_000) + "]".repeat(9_000),
];
const VALUES = [
  ...["null", "true", "-1", "1e999", '""', '"\\ud800"', "[]", "[null]", "{}"],
  ...['"__proto__"', '{"__proto__":null}', '{"constructor":1}', '{"length":1}'],
  ...UNCONVERTIBLE,
  ...["length", "$date", "$bigint", "$bytes", "$map"].flatMap((key) =>
    UNCONVERTIBLE.map((value) => `{"${key}":${value}}`)
  ),
];

function* varyBody(sample: unknown): Generator<[string, Uint8Array]> {
  yield ["CBOR", encodeCbor(sample)];
  for (const [path, fill] of placesIn(sample)) {
    const json = JSON.stringify((fill("HOLE") as { body: unknown }).body);
    for (const value of VALUES) {
      const body = new TextEncoder().encode(json.replace('"HOLE"', value));
      yield [`${value.slice(0, 24)} at ${path}`, body];
    }
  }
}

describe("The routes of rpcApp, adminApp and the KV example", () => {
  it("answer no body with status 500", () =>
    withVirtualTime(async () => {
      await using stack = new AsyncDisposableStack();
      const failures: string[] = [];
      let refusedCount = 0;
      for (const { name, run, sample } of await startTargets(stack)) {
        if (!name.endsWith("(body)")) continue;
        await run(sample);
        for (const [what, body] of varyBody(sample)) {
          try {
            await run({ body });
          } catch (error) {
            if (/ got (?!500)/.test(`${error}`)) refusedCount++;
            else failures.push(`${what}: ${error}`);
          }
        }
      }
      assertEquals(failures, []);
      assert(refusedCount > 1_000);
    }));
});

describe("limitBodies", () => {
  it("ends a body that stalls", () =>
    withVirtualTime(async () => {
      for (const headers of [{}, { "content-length": "2" }]) {
        const body = new ReadableStream({
          start: (stream) => stream.enqueue(Uint8Array.of(1)),
        });
        const init = { method: "POST", headers, body, duplex: "half" };
        const request = new Request("http://host", init);
        const error = await assertRejects(() =>
          limitBodies({}, 9).bytes(request)
        );
        assert(isRaftError(error, "timeout"));
      }
    }));

  it("does not blame the caller for a bug in `parse`, whose text may be secret", async () => {
    for (const type of [TypeError, RangeError, SyntaxError]) {
      const request = new Request("http://host", { method: "POST", body: "1" });
      const parse = () => {
        throw new type("secret");
      };
      await assertRejects(() => limitBodies({}, 9).json(request, parse), type);
    }
  });
});
