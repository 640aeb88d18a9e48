/**
 * Sends the requests that the Kubernetes API server sends to etcd. Each object
 * is a key below `/registry/`. Its resource version is the revision of its last
 * write.
 */
import type { KvLeaseId } from "../../../../../src/machines/kv/mod.ts";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { Message, Reply } from "../../../etcd/messages.ts";
import {
  CallError,
  compact,
  leaseGrant,
  range,
  type Rpc,
  Status,
  type TestClient,
  txn,
  watch,
} from "../../support/etcd/client.ts";
import { withMembers } from "../../support/etcd/cluster.ts";

const encoder = new TextEncoder();
const decoder = new TextDecoder();
const bytes = (text: string) => encoder.encode(text);

const PODS = {
  key: bytes("/registry/pods/"),
  rangeEnd: bytes("/registry/pods0"),
};
const STATUS: Rpc<"StatusRequest", "StatusResponse"> = {
  path: "/etcdserverpb.Maintenance/Status",
  request: "StatusRequest",
  response: "StatusResponse",
};
/** With this header, calls fail if the member knows no leader. */
const HEADERS = { hasleader: "true" };

/** The objects of an API server. */
class Registry {
  readonly #client: TestClient;

  constructor(client: TestClient) {
    this.#client = client;
  }

  /** Writes an object if its last write has this revision; 0 for a new one. */
  put(name: string, value: string, modRevision: number, lease: KvLeaseId = 0) {
    const key = bytes(`/registry/pods/${name}`);
    return this.#change(key, modRevision, {
      requestPut: { key, value: bytes(value), lease },
    });
  }

  delete(name: string, modRevision: number) {
    const key = bytes(`/registry/pods/${name}`);
    return this.#change(key, modRevision, { requestDeleteRange: { key } });
  }

  /**
   * Returns the new revision, or the current object if the write has failed.
   */
  async #change(
    key: Uint8Array,
    modRevision: number,
    operation: Reply<"RequestOp">,
  ): Promise<number | Message<"KeyValue"> | undefined> {
    const { responses: [response], succeeded } = await this.#client.call(txn, {
      compare: [{ result: "EQUAL", target: "MOD", key, modRevision }],
      success: [operation],
      failure: [{ requestRange: { key } }],
    }, HEADERS);
    assert(response !== undefined);
    const { responseDeleteRange, responsePut, responseRange } = response;
    return succeeded
      ? (responsePut ?? responseDeleteRange)?.header?.revision
      : responseRange?.kvs[0];
  }

  /** Returns one page of the list, and its revision. */
  async list(limit: number, after = "", revision = 0) {
    const { count, header, kvs, more } = await this.#client.call(range, {
      rangeEnd: PODS.rangeEnd,
      key: after === "" ? PODS.key : bytes(`/registry/pods/${after}\0`),
      limit,
      revision,
    }, HEADERS);
    const names = kvs.map(({ key }) => decoder.decode(key).slice(15));
    return { names, count, more, revision: revision || header?.revision || 0 };
  }
}

describe("The calls of the Kubernetes API server", () => {
  it("create, update, list, watch and delete objects, and compact the history", () =>
    withMembers(1, async ({ client }) => {
      const registry = new Registry(client);
      const status = await client.call(STATUS, {});
      assert(status.version === "3.5.30" && status.leader === 1);

      const first = await registry.put("a", "1", 0);
      assert(typeof first === "number");
      const existing = await registry.put("a", "other", 0);
      assert(typeof existing === "object" && existing.modRevision === first);
      const second = await registry.put("a", "2", first);
      assert(second === first + 1);
      const { id: lease } = await client.call(leaseGrant, { ttl: 3_600 });
      for (const name of ["b", "c", "d"]) {
        await registry.put(name, "1", 0, lease);
      }

      // The pages of a list all show the same revision.
      const page = await registry.list(3);
      assertEquals(page, {
        names: ["a", "b", "c"],
        count: 4,
        more: true,
        revision: first + 4,
      });
      await registry.put("e", "1", 0);
      const rest = await registry.list(3, "c", page.revision);
      assertEquals([rest.names, rest.more], [["d"], false]);

      const events = client.stream(watch, HEADERS);
      const startRevision = page.revision + 1;
      events.send({
        createRequest: {
          ...PODS,
          startRevision,
          prevKv: true,
          progressNotify: true,
        },
      });
      assertEquals(await registry.delete("a", first), {
        key: bytes("/registry/pods/a"),
        createRevision: first,
        modRevision: second,
        version: 2,
        value: bytes("2"),
        lease: 0,
      });
      const deleted = await registry.delete("a", second);
      const seen = () => events.responses.flatMap(({ events }) => events);
      await events.until(() => seen().length === 2);
      assertEquals(
        seen().map(({ kv, prevKv, type }) => [
          type,
          decoder.decode(kv?.key),
          kv?.modRevision,
          decoder.decode(prevKv?.value),
        ]),
        [
          ["PUT", "/registry/pods/e", startRevision, ""],
          ["DELETE", "/registry/pods/a", deleted, "2"],
        ],
      );
      // A progress notification shows that no events up to its revision are
      // missing. The API server then answers lists from its cache.
      events.send({ progressRequest: {} });
      await events.until((responses) => {
        const last = responses.at(-1);
        return last?.events.length === 0 && !last.created &&
          last.header?.revision === deleted;
      });
      events.close();

      const mark = { key: bytes("compact_rev_key"), value: bytes("x") };
      const { succeeded } = await client.call(txn, {
        compare: [
          { result: "EQUAL", target: "VERSION", key: mark.key, version: 0 },
        ],
        success: [{ requestPut: mark }],
        failure: [{ requestRange: { key: mark.key } }],
      });
      assertEquals(succeeded, true);
      await client.call(compact, { revision: startRevision + 1 });
      const error = await assertRejects(
        () => registry.list(3, "c", page.revision),
        CallError,
        "required revision has been compacted",
      );
      assertEquals(error.code, Status.OutOfRange);
      const late = client.stream(watch, HEADERS);
      late.send({ createRequest: { ...PODS, startRevision: first } });
      await late.until((responses) =>
        responses.some(({ canceled, compactRevision }) =>
          canceled && compactRevision === startRevision + 1
        )
      );
      late.close();
    }));
});
