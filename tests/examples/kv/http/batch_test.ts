import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { reservedKey } from "../../../../src/machines/kv/key_order.ts";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import {
  type BatchRequest,
  decodeResponse,
  encodeOperation,
  encodeRequest,
  type KvOutcome,
} from "../../../../contrib/etcd/client/format.ts";
import {
  KV_LIMITS,
  type KvSingleCommand,
} from "../../../../src/machines/kv/mod.ts";
import {
  assertError,
  type Call,
  clientAddress,
  type TestResponse,
  Trio,
} from "../support/trio.ts";

let trio: Trio;

function post(body: Call["body"], path = "/batch"): Promise<TestResponse> {
  return trio.call(path, { method: "POST", body });
}

async function outcomeTypes(
  batch: BatchRequest,
): Promise<readonly (KvOutcome | null)[]> {
  const response = await post(new Uint8Array(encodeRequest(batch)));
  assertEquals(response.status, 200, response.text);
  assertEquals(response.headers.get("content-type"), "application/cbor");
  return decodeResponse(response.bytes).outcomes;
}

/** Returns the codes of the errors, and the types of the other outcomes. */
async function run(
  client: string,
  commands: readonly KvSingleCommand[],
): Promise<string[]> {
  const outcomes = await outcomeTypes({
    once: { client, sequence: 1 },
    operations: commands.map(encodeCbor),
  });
  return outcomes.map((one) =>
    one?.type === "refused" ? one.code : `${one?.type}`
  );
}

/** Counts how often other tasks can run during `work`. */
async function countPauses<T>(
  work: () => Promise<T>,
): Promise<{ pauses: number; result: T }> {
  let isOver = false;
  let pauses = 0;
  const count = () => {
    pauses++;
    if (!isOver) setImmediate(count);
  };
  count();
  const result = await work();
  isOver = true;
  return { pauses, result };
}

const value = new Uint8Array([1]);

describe("POST /batch", () => {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
  });
  after(() => trio.stop());

  it("executes valid commands alongside malformed or forbidden ones", async () => {
    const put = { type: "put", value } as const;
    const key = reservedKey("revisions/7");
    const commands: KvSingleCommand[] = [
      { ...put, key: "a" },
      { ...put, key: "b", lease: 0 },
      { ...put, key },
      { type: "delete", key },
      { type: "txn", else: [{ type: "delete", key }] },
      { type: "txn", else: [{ type: "get", key }] },
      { type: "txn", if: [{ key, exists: true }] },
      { type: "txn", maxResultBytes: 1 << 28 },
      { type: "compact", revision: 1 },
      {
        type: "txn",
        if: [{ key: "", end: null, field: "lease", is: "equal", than: 0 }],
      },
      { type: "delete", key: "a" },
    ];
    assertEquals(await run("tester", commands), [
      "put",
      "badRequest",
      "badKey",
      "badKey",
      ...Array(4).fill("badRequest"),
      "badRequest",
      "badRequest",
      "delete",
    ]);
  });

  it("applies a retried command once", async () => {
    const commands: KvSingleCommand[] = [{ type: "put", key: "once", value }];
    assertEquals(await run("repeater", commands), ["put"]);
    assertEquals(await run("repeater", commands), ["put"]);
    const query = encodeOperation({ type: "get", key: "once" });
    const [response] = await outcomeTypes({ once: null, operations: [query] });
    assert(response?.type === "get");
    assertEquals(response.item?.version, 1);
    const others: KvSingleCommand[] = [{ type: "delete", key: "once" }];
    const body = encodeRequest({
      once: { client: "repeater", sequence: 1 },
      operations: others.map(encodeOperation),
    });
    assertError(await post(new Uint8Array(body)), 422, "sequenceReused");
  });

  it("answers only as many queries as fit into a response", async () => {
    const big = new Uint8Array(1 << 20);
    await run("writer", [{ type: "put", key: "big", value: big }]);
    const query = encodeOperation({ type: "get", key: "big" });
    const operations = Array.from({ length: 9 }, () => query);
    const outcomes = await outcomeTypes({ once: null, operations });
    const answered = outcomes.filter((outcome) => outcome !== null).length;
    assert(answered > 0 && answered < 9, `${answered} queries were answered`);
  });

  it("responds to a retried request although its commands read large values", async () => {
    const big = new Uint8Array(1 << 20);
    await run("writer-2", [{ type: "put", key: "big", value: big }]);
    const put = { type: "put", key: "large", value } as const;
    const get = { type: "get", key: "big" } as const;
    const txn: KvSingleCommand = { type: "txn", then: [get, get, get, get] };
    const commands = [put, ...Array.from({ length: 1_000 }, () => txn)];
    const outcomes = await run("reader", commands);
    assertEquals(outcomes, [
      "put",
      ...commands.slice(1).map(() => "undefined"),
    ]);
    assertEquals(await run("reader", commands), outcomes);
    assertEquals(await run("reader-2", [txn]), ["txn"]);
  });

  it("counts list items towards the response limit, even if their values are small", async () => {
    const keys = Array.from({ length: 1_000 }, (_, at) => `small/${at}`);
    await run("small", keys.map((key) => ({ type: "put", key, value })));
    const list = { type: "list", prefix: "small/", limit: 1_000 } as const;
    const query = encodeOperation(list);
    const operations = Array.from({ length: 60 }, () => query);
    const outcomes = await outcomeTypes({ once: null, operations });
    assert(outcomes.includes(null));
  });

  it("limits historical reads per response, and yields between them", async () => {
    const put = { type: "put", key: "past", value } as const;
    await run("past", [put, put]);
    const revision = (trio.members[0]?.machine.revision ?? 0) - 1;
    const list = { type: "list", prefix: "past", revision } as const;
    const query = encodeOperation(list);
    const operations = Array.from({ length: 1_000 }, () => query);
    const { pauses, result: outcomes } = await countPauses(() =>
      outcomeTypes({ once: null, operations })
    );
    const answered = outcomes.filter((outcome) => outcome !== null).length;
    assert(answered > 0 && answered < 100, `${answered} reads were answered`);
    assert(pauses >= answered, `${pauses} pauses for ${answered} reads`);
  });

  it("yields to the event loop while validating large commands", async () => {
    const conditions = Array.from({ length: 4_000 }, () => ({}));
    const operation = encodeCbor({ type: "txn", if: conditions });
    const operations = Array.from({ length: 1_000 }, () => operation);
    const once = { client: "large", sequence: 1 };
    const { pauses, result } = await countPauses(() =>
      outcomeTypes({ once, operations })
    );
    const codes = result.map((one) => one?.type === "refused" && one.code);
    assertEquals(codes, operations.map(() => "badRequest"));
    assert(pauses > 10, `${pauses} pauses`);
  });

  it("reserves memory for the whole response, although its parts are small", async () => {
    const medium = new Uint8Array(15_000);
    await run("reserving", [{ type: "put", key: "medium", value: medium }]);
    const query = encodeOperation({ type: "get", key: "medium" });
    const remove = encodeOperation({ type: "delete", key: "a" });
    const requests: BatchRequest[] = [
      { once: null, operations: Array.from({ length: 200 }, () => query) },
      { once: { client: "reserving", sequence: 2 }, operations: [remove] },
    ];
    const send = async (batch: BatchRequest, reserve: (_: number) => boolean) =>
      await trio.members[0]?.app.fetch(
        new Request(`http://${clientAddress(1)}/batch`, {
          method: "POST",
          body: new Uint8Array(encodeRequest(batch)),
        }),
        { reserve },
      );
    for (const batch of requests) {
      const reserved: number[] = [];
      const response = await send(batch, (bytes) => reserved.push(bytes) > 0);
      const bytes = await response?.arrayBuffer();
      assertEquals(reserved, [bytes?.byteLength]);
      assertEquals((await send(batch, () => false))?.status, 503);
    }
  });

  it("refuses a malformed request", async () => {
    const query = encodeOperation({ type: "get", key: "a" });
    const operations = Array.from(
      { length: KV_LIMITS.maxBatchCount + 1 },
      () => query,
    );
    const malformed = [
      new Uint8Array(),
      new Uint8Array([1]),
      new Uint8Array([0x84, 0xf6, 0x00, 0xf6, 0x01]),
      new Uint8Array(encodeRequest({ once: null, operations })),
      new Uint8Array(
        encodeRequest({
          once: { client: "a/b", sequence: 1 },
          operations: [query],
        }),
      ),
    ];
    for (const body of malformed) {
      assertError(await post(body), 400, "badRequest");
    }
    assertError(await post(malformed[1], "/batch?limit=1"), 400, "badRequest");
    const long = new Uint8Array(6 << 20);
    assertError(await post(long), 413, "tooLarge");
  });
});
