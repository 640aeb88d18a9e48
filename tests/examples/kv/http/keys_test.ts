import { assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { assertError, parseRevision, Trio } from "../support/trio.ts";

describe("the HTTP API for keys", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  describe("PUT, GET and DELETE /kv/{key}", () => {
    it("store, return and remove bytes through any member", async () => {
      const bytes = new Uint8Array(256).map((_, i) => i);
      const written = await trio.call("/kv/bytes", {
        method: "PUT",
        body: bytes,
        member: 1,
      });
      const revision = parseRevision(written.json);
      assertEquals(written.text, `{"revision":${revision}}`);
      assertEquals(written.headers.get("etag"), `"${revision}"`);
      assertEquals(written.headers.get("content-type"), "application/json");
      for (const member of [1, 2, 3]) {
        const read = await trio.call("/kv/bytes", { member });
        assertEquals(read.status, 200);
        assertEquals(read.bytes, bytes);
        assertEquals(read.headers.get("etag"), `"${revision}"`);
      }
      const removed = await trio.call("/kv/bytes", {
        method: "DELETE",
        member: 2,
      });
      assertEquals(removed.status, 200);
      assertEquals(removed.json, { revision: revision + 1, deleted: true });
      const gone = await trio.call("/kv/bytes", { member: 3 });
      assertError(gone, 404, "noSuchKey");
    });

    it("advance a store-wide revision, except when deleting a missing key", async () => {
      const first = await trio.put("/kv/count-a", "1");
      assertEquals(await trio.put("/kv/count-b", "1"), first + 1);
      const nothing = await trio.call("/kv/count-none", { method: "DELETE" });
      assertEquals(nothing.json, { revision: first + 1, deleted: false });
      assertEquals(await trio.put("/kv/count-a", "2"), first + 2);
      const b = await trio.call("/kv/count-b");
      assertEquals(b.headers.get("etag"), `"${first + 1}"`);
    });

    it("treat the keys below /locks/ and /groups/ like any others", async () => {
      await trio.put("/kv//groups/7", "x");
      await trio.put("/kv//locks/job", "x");
      assertError(await trio.call("/locks/job"), 404, "noSuchLock");
      assertError(await trio.call("/groups/7/kv/a"), 404, "noSuchGroup");
    });

    it("check the condition of PUT /cluster/{id}, and apply a retried request once", async () => {
      const put = (value: string, headers: Record<string, string>) =>
        trio.call(`/cluster/1?key=old&value=${value}`, {
          method: "PUT",
          headers,
        });
      const once = { "idempotency-key": "cluster/1" };
      assertEquals((await put("a", once)).status, 200);
      assertEquals((await put("b", {})).status, 200);
      assertEquals((await put("a", once)).status, 200);
      assertError(
        await put("c", { "if-none-match": "*" }),
        412,
        "preconditionFailed",
      );
      assertEquals((await trio.call("/kv/old")).text, "b");
    });

    it("refuse PUT /cluster/{id} without the parameter value", async () => {
      await trio.put("/kv/hello", "world");
      const path = "/cluster/1?key=hello";
      const refused = await trio.call(path, { method: "PUT", body: "new" });
      assertError(refused, 400, "badRequest");
      assertEquals((await trio.call("/kv/hello")).text, "world");
      await trio.call(`${path}&value=`, { method: "PUT" });
      assertEquals((await trio.call("/kv/hello")).text, "");
    });

    it("distinguish an empty value from a missing key", async () => {
      await trio.put("/kv/empty", "");
      const read = await trio.call("/kv/empty");
      assertEquals(read.status, 200);
      assertEquals(read.bytes.length, 0);
    });

    it("accept a value of exactly 1 MiB", async () => {
      const body = new Uint8Array(1 << 20).fill(7);
      const written = await trio.call("/kv/large", { method: "PUT", body });
      assertEquals(written.status, 200, written.text);
      const read = await trio.call("/kv/large", { member: 3 });
      assertEquals(read.bytes, body);
      await trio.call("/kv/large", { method: "DELETE" });
    });

    it("respond to HEAD like GET without the body", async () => {
      const revision = await trio.put("/kv/head", "body");
      const response = await trio.call("/kv/head", { method: "HEAD" });
      assertEquals(response.status, 200);
      assertEquals(response.headers.get("etag"), `"${revision}"`);
      assertEquals(response.bytes.length, 0);
      const none = await trio.call("/kv/no-head", { method: "HEAD" });
      assertEquals(none.status, 404);
    });

    it("return the same content length for HEAD as for GET", async () => {
      await trio.put("/kv/head", "body");
      const paths = ["/kv/head", "/kv?prefix=head", "/kv/no-head", "/nowhere"];
      for (const path of paths) {
        const got = await trio.call(path);
        const head = await trio.call(path, { method: "HEAD" });
        assertEquals(
          head.headers.get("content-length"),
          `${got.bytes.length}`,
          path,
        );
        assertEquals(head.bytes.length, 0);
      }
    });

    it("respond with 304 to a GET if the client already has the current revision", async () => {
      const revision = await trio.put("/kv/cached", "x");
      const cases: readonly [string, number][] = [
        [`"${revision}"`, 304],
        [`W/"${revision}"`, 304],
        [`"1000000", "${revision}"`, 304],
        ["*", 304],
        [`"${revision + 1}"`, 200],
      ];
      for (const [tag, status] of cases) {
        const response = await trio.call("/kv/cached", {
          headers: { "If-None-Match": tag },
        });
        assertEquals(response.status, status, tag);
        assertEquals(response.headers.get("etag"), `"${revision}"`);
      }
    });
  });

  it("respond with 412 to a GET with If-Match if the key has none of the given revisions", async () => {
    const revision = await trio.put("/kv/read-match", "x");
    const cases: readonly [string, number][] = [
      [`"${revision}"`, 200],
      [`"1000000", "${revision}"`, 200],
      ["*", 200],
      [`W/"${revision}"`, 412],
      [`"${revision + 1}"`, 412],
    ];
    for (const [tag, status] of cases) {
      const headers = { "If-Match": tag };
      const response = await trio.call("/kv/read-match", { headers });
      assertEquals(response.status, status, tag);
    }
  });

  describe("conditional writes", () => {
    it("with If-Match succeed only at the given revision", async () => {
      const revision = await trio.put("/kv/match", "1");
      const headers = { "If-Match": `"${revision}"` };
      const next = await trio.put("/kv/match", "2", { headers, member: 2 });
      assertEquals(next, revision + 1);
      const late = await trio.call("/kv/match", {
        method: "PUT",
        body: "3",
        headers,
        member: 3,
      });
      assertError(late, 412, "preconditionFailed");
      assertEquals((await trio.call("/kv/match")).text, "2");
    });

    it("with If-None-Match: * succeed only if the key is missing", async () => {
      const headers = { "If-None-Match": "*" };
      const revision = await trio.put("/kv/create", "1", { headers });
      const again = await trio.call("/kv/create", {
        method: "PUT",
        body: "2",
        headers,
      });
      assertError(again, 412, "preconditionFailed");
      assertEquals(again.headers.get("etag"), `"${revision}"`);
      await trio.call("/kv/create", { method: "DELETE" });
      await trio.put("/kv/create", "3", { headers });
    });

    it("with If-Match: * succeed only if the key exists", async () => {
      const headers = { "If-Match": "*" };
      const none = await trio.call("/kv/present", {
        method: "PUT",
        body: "1",
        headers,
      });
      assertError(none, 412, "preconditionFailed");
      await trio.put("/kv/present", "1");
      await trio.put("/kv/present", "2", { headers });
      assertEquals((await trio.call("/kv/present")).text, "2");
    });

    it("work for DELETE as well", async () => {
      const revision = await trio.put("/kv/delete-match", "1");
      const stale = await trio.call("/kv/delete-match", {
        method: "DELETE",
        headers: { "If-Match": `"${revision + 1}"` },
      });
      assertError(stale, 412, "preconditionFailed");
      const right = await trio.call("/kv/delete-match", {
        method: "DELETE",
        headers: { "If-Match": `"${revision}"` },
      });
      assertEquals(right.status, 200);
    });

    it("do not increase the revision if the condition fails", async () => {
      const revision = await trio.put("/kv/untouched", "1");
      await trio.call("/kv/untouched", {
        method: "PUT",
        body: "2",
        headers: { "If-None-Match": "*" },
      });
      assertEquals(await trio.put("/kv/untouched", "3"), revision + 1);
    });

    // "now" is the current revision of the key, and "old" is an earlier one.
    const conditions: readonly [
      Readonly<Record<string, string>>,
      ifPresent: boolean,
      ifMissing: boolean,
    ][] = [
      [{ "If-Match": `"old", "now"` }, true, false],
      [{ "If-Match": `,"old" ,,\t"now",` }, true, false],
      [{ "If-Match": `"old", "9999999999999999"` }, false, false],
      [{ "If-Match": `"made,elsewhere", "now"` }, true, false],
      [{ "If-Match": `"made-elsewhere"` }, false, false],
      [{ "If-Match": `W/"now"` }, false, false],
      [{ "If-Match": `"0"` }, false, false],
      [{ "If-None-Match": `"now"` }, false, true],
      [{ "If-None-Match": `W/"now"` }, false, true],
      [{ "If-None-Match": `"old"` }, true, true],
      [{ "If-None-Match": `"old", "now"` }, false, true],
      [{ "If-Match": "*", "If-None-Match": "*" }, false, false],
      [{ "If-Match": "*", "If-None-Match": `"old"` }, true, false],
      [{ "If-Match": `"old", "now"`, "If-None-Match": `"old"` }, true, false],
      [{ "If-Match": `"now"`, "If-None-Match": `"now"` }, false, false],
    ];
    for (const [headers, ifPresent, ifMissing] of conditions) {
      it(`follow RFC 9110: ${JSON.stringify(headers)}`, async () => {
        await trio.call("/kv/tags", { method: "DELETE" });
        const old = await trio.put("/kv/tags", "1");
        const now = await trio.put("/kv/tags", "2");
        const sent = Object.fromEntries(
          Object.entries(headers).map(([name, value]) => [
            name,
            value.replaceAll("old", `${old}`).replaceAll("now", `${now}`),
          ]),
        );
        const call = { method: "PUT", body: "3", headers: sent };
        const missing = await trio.call("/kv/no-tags", call);
        assertEquals(missing.status, ifMissing ? 200 : 412, missing.text);
        await trio.call("/kv/no-tags", { method: "DELETE" });
        const present = await trio.call("/kv/tags", call);
        assertEquals(present.status, ifPresent ? 200 : 412, present.text);
      });
    }

    it("accept at most 100 revisions", async () => {
      const tags = Array.from({ length: 101 }, (_, i) => `"${i + 1}"`);
      for (const name of ["If-Match", "If-None-Match"]) {
        const headers = { [name]: tags.join() };
        const call = { method: "PUT", body: "x", headers };
        assertError(await trio.call("/kv/a", call), 400, "invalidCommand");
      }
    });

    const malformed: readonly Readonly<Record<string, string>>[] = [
      { "If-Match": "1" },
      { "If-Match": `"1` },
      { "If-Match": `"1" "2"` },
      { "If-Match": `*, "1"` },
      { "If-Match": `w/"1"` },
      { "If-Match": "," },
      { "If-None-Match": "**" },
    ];
    for (const headers of malformed) {
      it(`are refused if malformed: ${JSON.stringify(headers)}`, async () => {
        const response = await trio.call("/kv/malformed", {
          method: "PUT",
          body: "x",
          headers,
        });
        assertError(response, 400, "badRequest");
        assertEquals((await trio.call("/kv/malformed")).status, 404);
      });
    }
  });

  describe("keys", () => {
    const names: readonly [string, string][] = [
      ["/kv/plain", "plain"],
      ["/kv/with%20space", "with space"],
      ["/kv/a+b", "a+b"],
      ["/kv/a/b/c", "a/b/c"],
      ["/kv/a%2Fb%2fd", "a/b/d"],
      ["/kv/%E6%BC%A2%F0%9F%8C%B3", "漢🌳"],
      ["/kv/%2525", "%25"],
      ["/kv/%00", "\0"],
      ["/kv/__proto__", "__proto__"],
      ["/kv/constructor", "constructor"],
      ["/kv/a%3Fb%23c", "a?b#c"],
      ["/kv/trailing/", "trailing/"],
      [`/kv/${"k".repeat(1024)}`, "k".repeat(1024)],
      [`/kv/${"%C3%A9".repeat(512)}`, "é".repeat(512)],
    ];
    for (const [path, key] of names) {
      const shown = path.length > 40 ? `${path.slice(0, 40)}…` : path;
      it(`are percent-decoded exactly once: ${shown}`, async () => {
        const revision = await trio.put(path, path);
        assertEquals((await trio.call(path)).text, path);
        const prefix = encodeURIComponent(key);
        const list = await trio.call(`/kv?prefix=${prefix}`, { member: 2 });
        assertEquals(list.json, {
          items: [{ key, value: btoa(path), revision }],
          next: null,
        });
        await trio.call(path, { method: "DELETE" });
      });
    }

    const bad: readonly string[] = [
      "/kv/",
      "/kv/%",
      "/kv/%4",
      "/kv/%zz",
      "/kv/a%",
      `/kv/${"k".repeat(32_769)}`,
    ];
    const unwritable: readonly string[] = [
      "/kv/%FF",
      "/kv/%C0%80",
      "/kv/%ED%A0%80",
      "/kv/%E6%BC",
      "/kv/%EF%BB%BFa",
      `/kv/${"k".repeat(1025)}`,
      `/kv/${"%C3%A9".repeat(513)}`,
    ];
    for (const path of unwritable) {
      it(`are refused if they are missing and writable only through etcd: ${path.slice(0, 40)}`, async () => {
        const written = await trio.call(path, { method: "PUT", body: "x" });
        assertError(written, 400, "badKey");
        assertError(await trio.call(path), 400, "badKey");
        assertError(await trio.call(path, { method: "DELETE" }), 400, "badKey");
      });
    }
    for (const path of bad) {
      const shown = path.length > 40 ? `${path.slice(0, 40)}…` : path;
      it(`are refused if invalid: ${shown}`, async () => {
        for (const method of ["GET", "PUT", "DELETE"]) {
          const body = method === "PUT" ? "x" : undefined;
          assertError(await trio.call(path, { method, body }), 400, "badKey");
        }
      });
    }
  });

  describe("request bodies", () => {
    it("are refused if they are longer than 1 MiB", async () => {
      const response = await trio.call("/kv/too-large", {
        method: "PUT",
        body: new Uint8Array((1 << 20) + 1),
      });
      assertError(response, 413, "tooLarge");
      assertEquals((await trio.call("/kv/too-large")).status, 404);
    });
  });
});
