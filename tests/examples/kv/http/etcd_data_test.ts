/** Data that exceeds the HTTP write limits must still be readable over HTTP. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { KvClient } from "@balsa/kv/client";
import { EtcdServer } from "../../../../contrib/etcd/etcd/server.ts";
import { keyFromBytes, KV_LIMITS } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import { after, before, describe, it } from "node:test";
import { changeAt, EventReader } from "../../../support/event_reader.ts";
import { leaseGrant, put, TestClient } from "../etcd/client.ts";
import { assertError, clientAddress, Trio } from "../support/trio.ts";

const bytes = (text: string) => new Uint8Array(Buffer.from(text, "latin1"));

describe("data written by an etcd client", () => {
  let trio: Trio;
  let server: EtcdServer;
  let etcd: TestClient;
  let kv: KvClient;
  let send: (request: Request) => Promise<Response>;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 60_000, realIo: true });
    const [first] = trio.members;
    assert(first !== undefined);
    const { app, group, machine } = first;
    const where = { host: "127.0.0.1", port: 0 };
    const maxRequestBytes = KV_LIMITS.maxValueBytes;
    server = await EtcdServer.listen({
      group,
      machine,
      maxRequestBytes,
      ...where,
    });
    etcd = new TestClient(server.port);
    send = app.fetch;
    kv = new KvClient({
      endpoints: [`http://${clientAddress(1)}`],
      timeoutMs: 60_000,
      fetch: (url, { body = null, ...init }) =>
        send(new Request(url, { ...init, body })),
    });
  });
  after(async () => {
    etcd.close();
    await server.close();
    await trio.stop();
  });

  async function write(key: string, value = bytes("1")): Promise<number> {
    const { header } = await etcd.call(put, { key: bytes(key), value });
    return Number(header?.revision);
  }

  it("can be read, listed in pages and deleted under binary keys", async () => {
    const keys = ["e%FF", "e\xc3\xa9", "e\xfe", "e\xff"];
    const revisions: number[] = [];
    for (const key of keys) revisions.push(await write(key, bytes(key)));
    assertEquals((await trio.call("/kv/e%FF")).bytes, bytes("e\xff"));
    assertEquals((await trio.call("/kv/e%25FF")).text, "e%FF");
    // A percent-encoded group number must not make the router decode a key
    // twice.
    assertEquals((await trio.call("/groups/%31/kv/e%25FF")).status, 404);
    const page = await trio.call("/kv?prefix=e&limit=3");
    const [, text, binary] = JSON.parse(page.text).items;
    assertEquals(Object.keys(text), ["key", "value", "revision"]);
    assertEquals([binary.key, binary.keyBase64], ["e\udcfe", btoa("e\xfe")]);
    assertStringIncludes(page.text, `"nextBase64":"${btoa("e\xfe")}"`);
    const [key, revision] = [btoa("e\xff"), revisions[3]];
    assertEquals((await trio.call("/kv?prefix=e&after=e%FE")).json, {
      items: [{ key: "e\udcff", keyBase64: key, value: key, revision }],
      next: null,
    });
    const listed = [];
    for await (const { key } of kv.list({ prefix: "e" })) listed.push(key);
    assertEquals(listed, keys.map((key) => keyFromBytes(bytes(key))));
    const deleted = await trio.call("/kv/e%FF", { method: "DELETE" });
    assertStringIncludes(deleted.text, `"deleted":true`);
    assertEquals(await kv.delete("e\udcfe"), true);
    assertEquals(await kv.get("e\udcfe"), null);
  });

  it("can be watched by a binary key, and by a prefix that ends within a character", async () => {
    const from = await write("w\xc3\xa9") - 1;
    const revision = await write("w\xff");
    const url = `http://127.0.0.1/watch?key=w%FF&from=${from}`;
    const reader = new EventReader(await send(new Request(url)));
    await reader.next();
    const change = { key: "w\udcff", keyBase64: btoa("w\xff"), value: "MQ==" };
    assertEquals(
      await reader.next(),
      changeAt(revision, { type: "put", ...change }),
    );
    await reader.cancel();
    for (
      const [filter, key] of [
        [{ key: "w\udcff" }, "w\udcff"],
        [{ prefix: "w\udcc3" }, "wé"],
      ] as const
    ) {
      const events = kv.watch({ ...filter, from });
      assertEquals((await events.next()).value?.changes[0]?.key, key);
      await events.return();
    }
  });

  it("can be read, watched and deleted with the longest key and a value of almost 10 MiB", async () => {
    const key = "l".repeat(KV_LIMITS.maxKeyBytes);
    const size = KV_LIMITS.maxValueBytes - 2 * key.length;
    const from = await write(key, new Uint8Array(size)) - 1;
    await write("m");
    assertEquals((await trio.call(`/kv/${key}`)).bytes.length, size);
    const { items, next } = JSON.parse((await trio.call("/kv?after=l")).text);
    assertEquals([items.length, next], [1, key]);
    const rest = await trio.call(`/kv?limit=1&after=${next}`);
    assertStringIncludes(rest.text, `"key":"m"`);
    assertEquals((await kv.get(key))?.value.length, size);
    const events = kv.watch({ key, from });
    const [change] = (await events.next()).value?.changes ?? [];
    assertEquals(change?.type === "put" && change.value.length, size);
    await events.return();
    assertEquals(await kv.delete(key), true);
  });

  for (const id of [-1, -(2 ** 40), 2n ** 63n - 1n, -(2n ** 63n)]) {
    it(`keeps the exact lease id ${id}`, async () => {
      await etcd.call(leaseGrant, { id, ttl: 600 });
      await etcd.call(put, { key: bytes("held\xff"), lease: id });
      const lease = typeof id === "bigint" ? `${id}` : id;
      const path = `/leases/${id}`;
      assertEquals((await trio.call("/leases")).json, { leases: [lease] });
      assertEquals(
        (await trio.call(`${path}/keepalive`, { method: "POST" })).json,
        { lease, ttlMs: 600_000 },
      );
      await trio.put(`/kv/i?lease=${id}`, "");
      const body = JSON.stringify({ then: [{ put: "j", value: "", lease }] });
      await trio.call("/txn", { method: "POST", body });
      await kv.put("k", "", { lease: id });
      assertEquals((await kv.get("held\udcff"))?.lease, id);
      const keys = ["held\xff", "i", "j", "k"].map((key) => btoa(key));
      const found = JSON.parse((await trio.call(path)).text);
      assertEquals([found.lease, found.keysBase64], [lease, keys]);
      const revoked = await trio.call(path, { method: "DELETE" });
      assertEquals(JSON.parse(revoked.text).deletedBase64, keys);
      assertError(await trio.call(path), 404, "noSuchLease");
    });
  }
});
