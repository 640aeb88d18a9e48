/** Version 1 of the remote protocol, as the client and a member of 0.1.0 spoke it. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertEquals, assertObjectMatch, assertRejects } from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError } from "@balsa/raft";
import type { ClientFor } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { decodeOwnCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import type { HttpContext } from "../../../src/rpc/client/http.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import { systemClock } from "../../../src/util/clock.ts";
import golden from "../../support/golden/rpc_v1.json" with { type: "json" };
import goldenCbor from "../../support/golden/rpc_v1_cbor.json" with {
  type: "json",
};
import goldenNumbered from "../../support/golden/rpc_v1_numbered.json" with {
  type: "json",
};
import { present } from "../../support/present.ts";

const CBOR = "application/cbor";
const EVENTS = "text/event-stream";
const VALUE = [
  { at: new Date(1_234), big: 2n ** 70n, bytes: Uint8Array.of(1, 2), $date: 1 },
  [new Map([["a", 1.5]]), new Set([-0.5]), NaN, undefined, null, "é"],
];

const newMachine = defineMachine({
  state: { count: 0 },
  event: z.date(),
  commands: {
    put: {
      input: z.unknown(),
      run: (_, input, ctx) => (ctx.emit(new Date(0)), input),
    },
    fail: {
      input: z.boolean(),
      run() {
        throw new HandlerError("taken", "No", 7n);
      },
    },
  },
  queries: {
    get: { input: z.unknown(), run: (_, input) => input ?? { a: undefined } },
  },
});

async function startApp() {
  const cluster = await startTestCluster(newMachine, { size: 1 });
  const member = await cluster.leader();
  const app = rpcApp(member, {
    expose: ["put", "fail", "get", "$watch"],
    authorize: ({ input }) => input !== "secret" && "ada",
  });
  return { app, member, [Symbol.asyncDispose]: () => cluster.stop() };
}

/** Makes the calls whose exchanges the golden file holds. */
async function makeCalls(fetch: HttpContext["fetch"]): Promise<void> {
  const client = createHttpClient({
    addresses: [""],
    clock: systemClock(),
    fetch,
    headers: undefined,
    sharing: "task",
  }) as ClientFor<typeof newMachine>;
  const { commands, live, queries } = client;
  const fails = async (
    call: Promise<unknown>,
    expected: Record<string, unknown>,
  ) =>
    assertObjectMatch({ ...Object(await assertRejects(() => call)) }, expected);
  const first = async <T>(items: AsyncIterable<T>) => {
    for await (const item of items) return item;
    throw new Error("The stream has ended");
  };
  assertEquals(await commands.put(VALUE, { idempotencyKey: "k" }), VALUE);
  assertEquals(await queries.get(VALUE, { consistency: "stale" }), VALUE);
  assertEquals(await Promise.all([queries.get(1), queries.get(2)]), [1, 2]);
  await Promise.all([
    fails(commands.fail(true), { code: "taken", data: 7n }),
    fails(commands.fail(7 as never), {
      code: "invalidCommand",
      outcome: "notAppended",
    }),
  ]);
  await fails(queries.get("secret"), { code: "forbidden" });
  assertEquals(Object.keys(Object(await queries.get(null))), ["a"]);
  assertEquals(Object.keys(Object(await first(live.get(null)))), ["a"]);
  assertEquals(await first(live.get(VALUE)), VALUE);
  assertEquals((await first(client.watch())).event, new Date(0));
}

/** Returns CBOR as hex, and a stream up to its first result. */
async function readBody(
  response: Response,
  emit: () => unknown,
): Promise<string> {
  const type = response.headers.get("content-type");
  if (type !== EVENTS) {
    return Buffer.from(await response.arrayBuffer()).toString(
      type === CBOR ? "hex" : "utf8",
    );
  }
  let text = "";
  for await (const chunk of response.body ?? []) {
    text += Buffer.from(chunk).toString();
    if (text.includes("data: {")) break;
    await emit();
  }
  return text;
}

function decode(type: string, body: string): Record<string, unknown> {
  if (type === CBOR) return Object(decodeOwnCbor(Buffer.from(body, "hex")));
  if (type !== EVENTS) return JSON.parse(body);
  return { events: body.replace(/id: .*/g, "id: CURSOR") };
}

/** Replaces the values that differ between runs or releases with their types. */
function mask(value: unknown, key = ""): unknown {
  if (/^(?:nonce|afterMs|timeoutMs|index|indexMs|message)$/.test(key)) {
    return typeof value;
  }
  if (Array.isArray(value)) return value.map((item) => mask(item));
  if (value?.constructor !== Object) return value;
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => [key, mask(item, key)]),
  );
}

/** Returns a response as a later release might send it. */
function extend(type: string, body: string): BodyInit {
  if (type === EVENTS) {
    return `event: later\ndata: {"at":0}\n\n${
      body.replace(`{"at":0`, `{"later":1,"at":0`)
    }`;
  }
  const fields = decode(type, body);
  for (const it of [fields, ...fields.results as object[]]) {
    Object.assign(it, { later: 1 });
  }
  return type === CBOR
    ? encodeCbor(fields) as BodyInit
    : JSON.stringify(fields);
}

function hasSession(body: unknown): boolean {
  return typeof Object(body).once === "object";
}

describe("Version 1 of the remote protocol", () => {
  for (const isLater of [false, true]) {
    const release = isLater ? "a later release" : "0.1.0";

    it(`lets the client read the responses of ${release}`, async () => {
      const sent: string[] = [];
      let count = 0;
      await makeCalls((_, init) => {
        const { body, status, type } = present(golden.client[count++]).response;
        if (init.body) {
          sent.push(Buffer.from(init.body as Uint8Array).toString("hex"));
        }
        const bytes = isLater
          ? extend(type, body)
          : Buffer.from(body, type === CBOR ? "hex" : "utf8");
        return new Response(bytes, {
          status,
          headers: { "content-type": type },
        });
      });
      const fieldsOf = (hex: string) => mask(decode(CBOR, hex));
      assertEquals(sent.map(fieldsOf), goldenNumbered.map(fieldsOf));
    });

    it(`lets a member serve the callers of ${release}`, async () => {
      await using served = await startApp();
      for (const { request, response } of [...golden.client, ...golden.curl]) {
        const { accept, body, path } = request;
        // A live result in plain JSON has no `undefined` properties.
        if (body && response.body.includes(`"a":{"$undefined"`)) continue;
        if (hasSession(body)) continue;
        const hints = isLater
          ? { hints: { ...Object(body).hints, later: 1 } }
          : {};
        const actual = await served.app.request(path, {
          headers: {
            accept: accept ?? "*/*",
            "content-type": "application/json",
          },
          ...body &&
            { method: "POST", body: JSON.stringify({ ...body, ...hints }) },
        });
        const type = `${actual.headers.get("content-type")}`;
        assertEquals([actual.status, type], [response.status, response.type]);
        const text = await readBody(
          actual,
          () => served.member.commands.put(0),
        );
        assertObjectMatch(
          Object(mask(decode(type, text))),
          Object(mask(decode(type, response.body))),
        );
      }
    });
  }
});

describe("The CBOR requests of version 1", () => {
  const posts = golden.client.filter(({ request }) => request.body);

  for (const requests of [goldenNumbered, goldenCbor]) {
    const isNumbered = requests === goldenNumbered;
    const name = isNumbered
      ? "get the same responses as their JSON"
      : "are refused only if they have commands without numbers";

    it(name, async () => {
      await using served = await startApp();
      for (const [at, { request, response }] of posts.entries()) {
        const actual = await served.app.request(request.path, {
          method: "POST",
          headers: { accept: request.accept ?? "*/*", "content-type": CBOR },
          body: Buffer.from(present(requests[at]), "hex"),
        });
        if (!isNumbered && hasSession(request.body)) {
          assertEquals((await actual.json()).error.code, "unsupportedProtocol");
          continue;
        }
        const { status, type } = response;
        assertEquals(actual.status, status);
        const text = await readBody(
          actual,
          () => served.member.commands.put(0),
        );
        assertObjectMatch(
          Object(mask(decode(type, text))),
          Object(mask(decode(type, response.body))),
        );
      }
    });
  }
});
