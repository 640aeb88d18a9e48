import { createHash } from "node:crypto";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { maintenanceMethods } from "../../../etcd/maintenance.ts";
import { sleep, until } from "../../../../../tests/support/waiting.ts";
import { EtcdError } from "../../../etcd/errors.ts";
import { JSON_FORMAT } from "../../../etcd/json.ts";
import { decode } from "../../../etcd/protobuf.ts";
import { snapshotChunks } from "../../../etcd/snapshot.ts";
import { EtcdStore } from "../../../etcd/store.ts";
import { Status } from "../../support/etcd/client.ts";
import { onOneMember, withMembers } from "../../support/etcd/cluster.ts";

const PAGE_BYTES = 4_096;
const decoder = new TextDecoder();

/** A minimal bbolt reader for etcd snapshots. */
class Database {
  readonly #bytes: Uint8Array;
  readonly #view: DataView;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  }

  /** Returns the rows of a bucket in the order of the file. */
  bucket(name: string): (readonly [key: Uint8Array, value: Uint8Array])[] {
    const root = this.#view.getUint32(16 + 16, true);
    const found = this.#rows(root).find(([key]) =>
      decoder.decode(key) === name
    );
    assert(found !== undefined, `The database has no bucket ${name}`);
    const [, value] = found;
    return this.#rows(
      new DataView(value.buffer, value.byteOffset).getUint32(0, true),
    );
  }

  #rows(page: number): (readonly [key: Uint8Array, value: Uint8Array])[] {
    const start = page * PAGE_BYTES;
    const read = (at: number) => this.#view.getUint32(at, true);
    const cut = (at: number, length: number) =>
      this.#bytes.subarray(at, at + length);
    assertEquals(read(start), page);
    const isLeaf = this.#view.getUint16(start + 8, true) === 2;
    const count = this.#view.getUint16(start + 10, true);
    return Array.from({ length: count }, (_, at) => start + 16 * (at + 1))
      .flatMap((at) => {
        if (!isLeaf) return this.#rows(read(at + 8));
        const [offset, keyLength] = [read(at + 4), read(at + 8)];
        const key = cut(at + offset, keyLength);
        return [[key, cut(at + offset + keyLength, read(at + 12))] as const];
      });
  }
}

describe("A snapshot for etcdctl", () => {
  it(
    "is aborted when it stalls, but only if another snapshot is waiting",
    onOneMember(async ({ group, machine }) => {
      const store = new EtcdStore({ group, machine });
      const method = maintenanceMethods(store, 1).Snapshot;
      assert(method?.type === "stream");
      const outcomes: unknown[] = [];
      const request = (send: () => Promise<void>) => {
        const receiver = method.open(JSON_FORMAT, {
          send,
          end(error) {
            outcomes.push(error instanceof EtcdError ? error.code : error);
            receiver.close();
          },
        });
        return receiver.receive({});
      };
      let sent = 0;
      const stalled = [1, 2].map(() =>
        request(() => new Promise(() => sent++))
      );
      await until(() => sent === 2);
      await sleep(5);
      assertEquals(outcomes, []);
      await Promise.all([...stalled, request(() => Promise.resolve())]);
      assertEquals(outcomes, [
        Status.ResourceExhausted,
        Status.ResourceExhausted,
        undefined,
      ]);
    }),
  );

  it("contains all keys in the order of their revisions, and the leases", () =>
    withMembers(1, async ({ group, machine }) => {
      const value = new Uint8Array(50);
      const keys = Array.from({ length: 10_000 }, (_, at) => `key ${at}`);
      const writes = keys.map((key) => ({ type: "put", key, value }) as const);
      for (let at = 0; at < writes.length; at += 1_000) {
        const commands = writes.slice(at, at + 1_000);
        await group.propose({ type: "batch", commands });
      }
      await group.propose({ type: "grant", ttlMs: 90_500 });
      await group.propose({ type: "grant", ttlMs: 5_000_000, lease: -1 });
      const large = new Uint8Array(100_000).fill(7);
      await group.propose({
        type: "txn",
        then: [
          { type: "put", key: "large", value: large },
          { type: "put", key: "key 0", value, lease: 1 },
        ],
      });
      await group.propose({ type: "delete", key: "key 1" });
      const parts: Uint8Array[] = [];
      const left: number[] = [];
      const store = new EtcdStore({ group, machine });
      for await (const chunk of snapshotChunks(store)) {
        parts.push(chunk.bytes);
        left.push(chunk.remainingBytes);
      }
      const hash = parts.pop();
      const file = new Uint8Array(
        await new Blob(parts.map((part) => new Uint8Array(part))).arrayBuffer(),
      );
      assertEquals(left[0], file.length - (parts[0]?.length ?? 0));
      assertEquals(left.slice(-2), [0, 0]);
      assertEquals(
        new Uint8Array(createHash("sha256").update(file).digest()),
        hash,
      );

      const database = new Database(file);
      const rows = database.bucket("key");
      const items = rows.map(([, value]) => decode("KeyValue", value));
      assertEquals(
        items.map(({ key }) => decoder.decode(key)),
        [...keys.slice(2), "key 0", "large"],
      );
      const revisions = rows.map(([key]) => {
        const view = new DataView(key.buffer, key.byteOffset);
        return [Number(view.getBigUint64(0)), Number(view.getBigUint64(9))];
      });
      assertEquals(revisions.slice(-3), [
        [10_000, 0],
        [10_001, 0],
        [10_001, 1],
      ]);
      const [first, last] = [items.at(-2), items.at(-1)];
      assertEquals(
        [first?.version, first?.lease, first?.createRevision],
        [2, 1, 1],
      );
      assertEquals(last?.value, large);
      const leases = database.bucket("lease");
      assertEquals(leases.map(([, value]) => decode("Lease", value)), [
        { id: 1, ttl: 91 },
        { id: -1, ttl: 5_000 },
      ]);
      const compacted = database.bucket("meta").at(-1)?.[0];
      assertEquals(decoder.decode(compacted), "finishedCompactRev");
    }));
});
