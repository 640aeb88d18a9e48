import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { lockKey } from "@balsa/raft/machines/kv";
import { after, before, describe, it } from "node:test";
import { reservedKey } from "../../../../src/machines/kv/key_order.ts";
import {
  assertError,
  type Call,
  clientAddress,
  parseRevision,
  redirectTarget,
  type TestResponse,
  Trio,
} from "../support/trio.ts";

/** A step of a transaction as JSON. */
type Step = Readonly<Record<string, unknown>>;

const MIB = 1 << 20;

let trio: Trio;

function useTrio(): void {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
  });
  after(() => trio.stop());
}

function post(body: Call["body"], call: Call = {}): Promise<TestResponse> {
  return trio.call("/txn", { method: "POST", body, ...call });
}

function txn(
  lists: { readonly [list in "if" | "then" | "else"]?: readonly Step[] },
  call?: Call,
): Promise<TestResponse> {
  return post(JSON.stringify(lists), call);
}

/** Returns the revision of the store. */
async function currentRevision(): Promise<number> {
  return parseRevision((await txn({})).json);
}

/** Returns the base64 of `bytes` equal bytes. */
function base64Filler(bytes: number): string {
  return btoa("v".repeat(bytes));
}

function repeat(step: Step, count: number): Step[] {
  return Array.from({ length: count }, () => step);
}

describe("POST /txn", () => {
  useTrio();

  it("runs the example from the documentation", async () => {
    const fresh = await Trio.start({ timeoutMs: 20_000 });
    for (const key of ["x", "x", "a", "c", "x", "x", "x", "x"]) {
      await fresh.call(`/kv/${key}`, { method: "PUT", body: "hi" });
    }
    const example = `{
      "if":   [ { "key": "a", "revision": 3 }, { "key": "b", "exists": false }, { "key": "c", "value": "aGk=" } ],
      "then": [ { "put": "a", "value": "MQ==" }, { "delete": "b" }, { "get": "c" } ],
      "else": [ { "get": "a" } ]
    }`;
    const call = { method: "POST", body: example };
    const first = await fresh.call("/txn", { ...call, member: 2 });
    assertEquals(first.status, 200);
    assertEquals(first.headers.get("content-type"), "application/json");
    assertEquals(first.headers.get("cache-control"), "no-store");
    assertEquals(
      first.text,
      '{"succeeded":true,"revision":9,"results":[{"revision":9},{"deleted":false},{"key":"c","value":"aGk=","revision":4}]}',
    );
    const second = await fresh.call("/txn", { ...call, member: 3 });
    assertEquals(
      second.text,
      '{"succeeded":false,"revision":9,"results":[{"key":"a","value":"MQ==","revision":9}]}',
    );
    await fresh.stop();
  });

  it("treats missing lists like empty ones", async () => {
    const revision = await trio.put("/kv/empty", "1");
    const nothing = { succeeded: true, revision, results: [] };
    assertEquals((await txn({})).json, nothing);
    assertEquals((await txn({ if: [], then: [], else: [] })).json, nothing);
    assertEquals((await txn({ else: [{ delete: "empty" }] })).json, nothing);
    assertEquals((await txn({ if: [{ key: "empty", revision: 0 }] })).json, {
      ...nothing,
      succeeded: false,
    });
  });

  it("returns the result of each kind of operation", async () => {
    const old = await trio.put("/kv/seen", "old");
    await trio.put("/kv/removed", "x");
    const response = await txn({
      then: [
        { get: "seen" },
        { put: "seen", value: btoa("new") },
        { get: "seen" },
        { delete: "removed" },
        { get: "removed" },
      ],
    });
    const revision = old + 2;
    assertEquals(response.json, {
      succeeded: true,
      revision,
      results: [
        { key: "seen", value: btoa("old"), revision: old },
        { revision },
        { key: "seen", value: btoa("new"), revision },
        { deleted: true },
        { key: "removed", value: null },
      ],
    });
  });

  it("stores the bytes of a value under any valid key", async () => {
    const bytes = new Uint8Array(256).map((_, i) => i);
    const value = btoa(String.fromCharCode(...bytes));
    for (const key of ["漢/🌳 ?", "__proto__", "\0", "k".repeat(1024)]) {
      const steps = [{ put: key, value }, { get: key }];
      const { json } = await txn({ then: steps }, { member: 2 });
      const revision = parseRevision(json);
      const results = [{ revision }, { key, value, revision }];
      assertEquals(json, { succeeded: true, revision, results });
      const read = await trio.call(`/kv/${encodeURIComponent(key)}`);
      assertEquals(read.bytes, bytes);
    }
  });

  it("loses no update when members run transactions concurrently", async () => {
    await trio.put("/kv/counter", "0");
    const increment = async (member: number) => {
      for (let done = 0; done < 10;) {
        const read = await trio.call("/kv/counter", { member });
        const revision = Number(read.headers.get("etag")?.slice(1, -1));
        const value = btoa(`${Number(read.text) + 1}`);
        const { json } = await txn({
          if: [{ key: "counter", revision }],
          then: [{ put: "counter", value }],
        }, { member });
        assert(typeof json === "object" && json !== null);
        if ("succeeded" in json && json.succeeded === true) done++;
      }
    };
    await Promise.all([1, 2, 3].map(increment));
    assertEquals((await trio.call("/kv/counter")).text, "30");
  });
});

describe("a condition of a transaction", () => {
  useTrio();

  // The machine's tests cover all combinations. These rows show that each field
  // reaches it, even if it is 0, false or empty. "now" stands for the revision
  // of the key "present".
  const conditions: readonly [Step, ifPresent: boolean, ifMissing: boolean][] =
    [
      [{ revision: "now" }, true, false],
      [{ revision: 0 }, false, true],
      [{ revision: 9_007_199_254_740_991 }, false, false],
      [{ exists: true }, true, false],
      [{ exists: false }, false, true],
      [{ value: "aGk=" }, true, false],
      [{ value: "" }, false, false],
      [{ revision: "now", exists: true, value: "aGo=" }, false, false],
    ];
  for (const [fields, ifPresent, ifMissing] of conditions) {
    it(`must hold in all its fields: ${JSON.stringify(fields)}`, async () => {
      const now = await trio.put("/kv/present", "hi");
      const own = fields["revision"] === "now"
        ? { ...fields, revision: now }
        : fields;
      const cases = [["present", ifPresent], ["missing", ifMissing]] as const;
      for (const [key, expected] of cases) {
        const { json } = await txn({ if: [{ key, ...own }] });
        assertEquals(json, { succeeded: expected, revision: now, results: [] });
      }
    });
  }
});

describe("a put of a transaction", () => {
  useTrio();

  it("adds the key to a lease", async () => {
    const granted = await trio.call("/leases", {
      method: "POST",
      body: '{"ttlMs":60000}',
    });
    const { json } = granted;
    assert(typeof json === "object" && json !== null && "lease" in json);
    const { lease } = json;
    await txn({ then: [{ put: "leased", value: "MQ==", lease }] });
    const revoked = await trio.call(`/leases/${lease}`, { method: "DELETE" });
    assertStringIncludes(revoked.text, `"deleted":["leased"]`);
    assertEquals((await trio.call("/kv/leased")).status, 404);
  });

  it("gets 404 for a missing lease, and the transaction writes nothing", async () => {
    const revision = await trio.put("/kv/lease-free", "1");
    const steps = [
      { put: "lease-free", value: "Mg==" },
      { put: "lease-less", value: "Mg==", lease: 987_654 },
    ];
    assertError(await txn({ then: steps }), 404, "noSuchLease");
    assertEquals((await trio.call("/kv/lease-free")).text, "1");
    assertEquals((await txn({ else: steps })).json, {
      succeeded: true,
      revision,
      results: [],
    });
  });
});

describe("a malformed transaction", () => {
  useTrio();

  /** Each body with a part of the error message. */
  const bodies: readonly [string, string][] = [
    ["", "JSON"],
    ["{", "JSON"],
    ["null", "the body"],
    ["[]", "the body"],
    ['{"then":{}}', "then"],
    ['{"then":null}', "then"],
    ['{"then":["a"]}', "then.0"],
    ['{"then":[{}]}', "then.0"],
    ['{"then":[{"put":"a"}]}', "then.0"],
    ['{"then":[{"value":"MQ=="}]}', "then.0"],
    ['{"then":[{"get":"a"},{"get":"a","delete":"a"}]}', "then.1"],
    ['{"then":[{"get":"a","value":"MQ=="}]}', "then.0"],
    ['{"else":[{"delete":"a","lease":7}]}', "else.0"],
    ['{"then":[{"put":"a","value":"MQ==","lease":"seven"}]}', "then.0.lease"],
    ['{"then":[{"put":"a","value":null}]}', "then.0.value"],
    ['{"then":[{"put":"a","value":"MQ"}]}', "base64"],
    ['{"then":[{"put":"a","value":"M Q=="}]}', "base64"],
    ['{"then":[{"put":"a","value":"_-8="}]}', "base64"],
    ['{"then":[{"put":"","value":"MQ=="}]}', "then.0.put"],
    ['{"then":[{"get":"\\ud800"}]}', "then.0.get"],
    [`{"then":[{"put":"${"é".repeat(513)}","value":""}]}`, "then.0.put"],
    ['{"if":[{"exists":true}]}', "if.0"],
    ['{"if":[{"key":"a"}]}', "if.0"],
    ['{"if":[{"key":"a","revision":"3"}]}', "if.0.revision"],
    ['{"if":[{"key":"a","revision":-1}]}', "if.0.revision"],
    ['{"if":[{"key":"a","revision":1.5}]}', "if.0.revision"],
    ['{"if":[{"key":"a","revision":1e300}]}', "if.0.revision"],
    ['{"if":[{"key":"a","exists":1}]}', "if.0.exists"],
    // JSON.parse would ignore the first of two equal names.
    ['{"then":[{"put":"a","value":"MQ==","put":"b"}]}', '\\"put\\"'],
    ['{"then":[{"get":"a","g\\u0065t":"b"}]}', '\\"get\\"'],
    ['{"then":[{"delete":"a"}],"then":[]}', '\\"then\\"'],
    [`{"then":[${"{},".repeat(300_000)}{}]}`, "More than"],
    ["[".repeat(1_000_000), "More than"],
  ];
  for (const [body, part] of bodies) {
    it(`is refused: ${body.slice(0, 60)}`, async () => {
      const response = await post(body);
      assertError(response, 400, "badRequest");
      assertStringIncludes(response.text, part);
      assertStringIncludes(response.text, `"outcome":"notAppended"`);
    });
  }

  it("is refused if it is not UTF-8", async () => {
    const body = new Uint8Array(
      [...'{"then":[{"get":"?"}]}'].map((unit) =>
        unit === "?" ? 0xff : unit.charCodeAt(0)
      ),
    );
    assertError(await post(body), 400, "badRequest");
  });

  const unknown: readonly [string, string][] = [
    ['{"iff":[]}', "iff"],
    ['{"Then":[],"then":1}', "Then"],
    ['{"if":[{"key":"a","revison":1}]}', "revison"],
    ['{"then":[{"put":"a","val":"MQ=="}]}', "val"],
    ['{"then":[{"pot":"a"}]}', "pot"],
    ['{"else":[{"get":"a","__proto__":1}]}', "__proto__"],
  ];
  for (const [body, name] of unknown) {
    it(`causes an error that names the unknown field: ${body}`, async () => {
      const response = await post(body);
      assertError(response, 400, "badRequest");
      assertStringIncludes(response.text, `\\"${name}\\"`);
    });
  }

  it("is refused if a branch writes a key twice", async () => {
    const write = { put: "twice", value: "MQ==" };
    const remove = { delete: "twice" };
    for (const pair of [[write, write], [write, remove], [remove, remove]]) {
      assertError(await txn({ then: pair }), 400, "duplicateKey");
      assertError(await txn({ else: pair }), 400, "duplicateKey");
    }
    const read = { get: "twice" };
    const allowed = await txn({ then: [read, write, read], else: [remove] });
    assertEquals(allowed.status, 200);
  });

  it("is refused if a list has more than 128 items", async () => {
    const condition = { key: "many", exists: false };
    const operation = { get: "many" };
    for (const count of [128, 129]) {
      const responses = [
        await txn({ if: repeat(condition, count) }),
        await txn({ then: repeat(operation, count) }),
        await txn({ else: repeat(operation, count) }),
      ];
      for (const response of responses) {
        if (count === 128) assertEquals(response.status, 200);
        else assertError(response, 400, "badRequest");
      }
    }
    const writes = Array.from({ length: 128 }, (_, i) => ({ delete: `${i}` }));
    const full = { if: repeat(condition, 128), then: writes, else: writes };
    assertEquals((await txn(full)).status, 200);
  });

  it("can test the holder of a lock, but cannot access other reserved keys", async () => {
    const body = JSON.stringify({ owner: "me", ttlMs: 600_000 });
    const { text } = await trio.call("/locks/job", { method: "POST", body });
    const { token } = JSON.parse(text);
    for (const revision of [token, token + 1]) {
      const fenced = await txn({ if: [{ lock: "job", revision }] });
      assertStringIncludes(fenced.text, `"succeeded":${revision === token}`);
    }
    for (const key of [lockKey("job"), reservedKey("revisions/7")]) {
      for (
        const wrong of [
          { then: [{ put: key, value: "MQ==" }] },
          { then: [{ delete: key }] },
          { then: [{ get: key }] },
          { if: [{ key, exists: true }] },
          { if: [{ key: "a", lock: "job", exists: true }] },
        ]
      ) assertError(await txn(wrong), 400, "badRequest");
    }
  });
});

describe("the size of a transaction", () => {
  useTrio();

  const keys = ["big/1", "big/2", "big/3", "big/4"];

  it("is sufficient to write, compare and read four values of 1 MiB", async () => {
    const value = base64Filler(MIB);
    const written = await txn({ then: keys.map((put) => ({ put, value })) });
    assertEquals(written.status, 200, written.text);
    const read = await txn({
      if: keys.map((key) => ({ key, value })),
      then: keys.map((get) => ({ get })),
    }, { member: 3 });
    const revision = parseRevision(written.json);
    assertEquals(read.json, {
      succeeded: true,
      revision,
      results: keys.map((key) => ({ key, value, revision })),
    });
  });

  it("is limited to 4 MiB of returned values; beyond that, nothing is written", async () => {
    const revision = await currentRevision();
    const steps = [
      { put: "big/more", value: "MQ==" },
      ...keys.map((get) => ({ get })),
      { get: "big/more" },
    ];
    assertError(await txn({ then: steps }), 413, "tooLarge");
    const many = repeat({ get: "big/1" }, 127);
    assertError(await txn({ then: many }), 413, "tooLarge");
    assertEquals(await currentRevision(), revision);
    assertEquals((await trio.call("/kv/big%2Fmore")).status, 404);
    // Now each `get` returns the empty value that the transaction has written.
    const smaller = [{ put: "big/1", value: "" }, ...many];
    assertEquals((await txn({ then: smaller })).status, 200);
  });

  it("responds with 503 if clients leave too many responses unread", async () => {
    const value = await trio.put("/kv/unread", "value");
    const app = trio.members[0]?.app;
    const asked: number[] = [];
    const env = {
      reserve(bytes: number): boolean {
        asked.push(bytes);
        return false;
      },
    };
    const body = '{"then":[{"put":"seen","value":""},{"get":"unread"}]}';
    const url = `http://${clientAddress(1)}`;
    for (const path of ["/txn", "/kv/unread", "/kv?prefix=unread"]) {
      const init = path === "/txn" ? { method: "POST", body } : {};
      const response = await app?.fetch(
        new Request(`${url}${path}`, init),
        env,
      );
      assertEquals(response?.status, 503);
      assertEquals(response?.headers.get("retry-after"), "1");
      const { error } = await response?.json();
      assertEquals(error.code, "overloaded");
      assertEquals(error.outcome, path === "/txn" ? "unknown" : undefined);
    }
    assertEquals(asked, [13, 5, 13]);
    assertEquals(await currentRevision(), value + 1);
  });

  it("does not allow values of more than 1 MiB, or more than 6 MiB of JSON", async () => {
    const value = base64Filler(MIB + 1);
    const long = await txn({ then: [{ put: "long", value }] });
    assertError(long, 413, "tooLarge");
    const compared = await txn({ if: [{ key: "long", value }] });
    assertError(compared, 413, "tooLarge");
    const spaces = " ".repeat(6 * MIB - 2);
    assertEquals((await post(`{${spaces}}`)).status, 200);
    assertError(await post(`{${spaces} }`), 413, "tooLarge");
  });
});

describe("Idempotency-Key of a transaction", () => {
  useTrio();

  it("returns the first response to a retried request, through any member", async () => {
    const old = await trio.put("/kv/once", "old");
    const lists = {
      if: [{ key: "once", revision: old }],
      then: [{ get: "once" }, { put: "once", value: btoa("new") }],
    };
    const headers = { "Idempotency-Key": "txn/1" };
    const first = await txn(lists, { headers, member: 1 });
    assertEquals(first.json, {
      succeeded: true,
      revision: old + 1,
      results: [
        { key: "once", value: btoa("old"), revision: old },
        { revision: old + 1 },
      ],
    });
    await trio.put("/kv/once", "newer");
    for (const member of [1, 2, 3]) {
      const again = await txn(lists, { headers, member });
      assertEquals(again.text, first.text);
    }
    // The order of the fields and the white space do not matter.
    const { if: conditions, then } = lists;
    const other = JSON.stringify({ then, if: conditions }, null, 2);
    assertEquals((await post(other, { headers })).text, first.text);
    assertEquals((await trio.call("/kv/once")).text, "newer");
  });

  it("returns the first response even if it contains a value of 1 MiB", async () => {
    await trio.put("/kv/whole", "v".repeat(MIB));
    const headers = { "Idempotency-Key": "txn/2" };
    const first = await txn({ then: [{ get: "whole" }] }, { headers });
    await trio.put("/kv/whole", "");
    const again = await txn({ then: [{ get: "whole" }] }, { headers });
    assertEquals(again.status, 200);
    assertEquals(again.text, first.text);
  });

  it("is refused with 422 if another request has used it", async () => {
    const headers = { "Idempotency-Key": "txn/3" };
    await txn({ then: [{ put: "reused", value: "MQ==" }] }, { headers });
    const others = [
      await txn({ then: [{ put: "reused", value: "Mg==" }] }, { headers }),
      await txn({ else: [{ put: "reused", value: "MQ==" }] }, { headers }),
      await trio.call("/kv/reused", { method: "PUT", body: "1", headers }),
    ];
    for (const other of others) assertError(other, 422, "sequenceReused");
  });

  it("is refused if it is malformed, and nothing is written", async () => {
    const headers = { "Idempotency-Key": "txn" };
    const steps = [{ put: "unnamed", value: "MQ==" }];
    assertError(await txn({ then: steps }, { headers }), 400, "badRequest");
    assertEquals((await trio.call("/kv/unnamed")).status, 404);
  });
});

describe("the route /txn", () => {
  useTrio();

  it("responds with 405 with Allow to all methods but POST", async () => {
    for (const method of ["GET", "HEAD", "PUT", "DELETE", "PATCH"]) {
      const response = await trio.call("/txn", { method });
      if (method === "HEAD") assertEquals(response.status, 405);
      else assertError(response, 405, "wrongMethod");
      assertEquals(response.headers.get("allow"), "POST");
    }
    const options = await trio.call("/txn", { method: "OPTIONS" });
    assertEquals(options.status, 204);
    assertEquals(options.headers.get("allow"), "POST");
  });

  it("accepts any Content-Type except forms with files", async () => {
    const types: readonly [string, number][] = [
      ["application/json; charset=utf-8", 200],
      ["application/x-www-form-urlencoded", 200],
      ["text/plain", 200],
      ["multipart/form-data; boundary=x", 415],
    ];
    for (const [type, status] of types) {
      const response = await post("{}", { headers: { "Content-Type": type } });
      assertEquals(response.status, status, type);
    }
  });

  it("refuses unknown query parameters, If-Match and If-None-Match", async () => {
    const call = { method: "POST", body: "{}" };
    const query = await trio.call("/txn?consistency=stale", call);
    assertError(query, 400, "badRequest");
    for (const name of ["If-Match", "If-None-Match"]) {
      const headers = { [name]: name === "If-Match" ? '"4"' : "*" };
      const response = await post("{}", { headers });
      assertError(response, 412, "preconditionFailed");
    }
  });

  it("redirects to the leader with forward=no", async () => {
    const path = "/txn?forward=no";
    const { follower, leader } = trio;
    const call = { method: "POST", body: "{}" };
    const redirect = await trio.call(path, { ...call, member: follower });
    assertError(redirect, 307, "notLeader");
    assertEquals(
      redirectTarget(redirect),
      `http://${clientAddress(leader)}${path}`,
    );
    const response = await trio.call(path, { ...call, member: leader });
    assertEquals(response.status, 200);
  });

  it("responds with 503 with Retry-After if there is no quorum", async () => {
    const small = await Trio.start({ timeoutMs: 300 });
    const [survivor = 0, ...others] = [1, 2, 3];
    await small.stop(others);
    const call = { method: "POST", body: "{}", member: survivor };
    const response = await small.call("/txn", call);
    assertEquals(response.status, 503);
    assertEquals(response.headers.get("retry-after"), "1");
    assertStringIncludes(response.text, `"outcome":`);
    await small.stop([survivor]);
  });
});
