/** Tests the suite as the author of an engine uses it, with public names only. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertExists, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import type { KvGuard, OrderedKv, RowOperation } from "@balsa/raft/storage/kv";
import { storageCases } from "@balsa/raft/testing";

/** For each defect, a part of the name of the case that must find it. */
const DEFECTS = {
  "sorts keys as signed bytes": "list sorts",
  "includes the end of a range": "list sorts",
  "ignores the limit": "list sorts",
  "ignores the direction": "list sorts",
  "deletes before it sets": "take effect in order",
  "lets small commits overtake": "take effect in order",
  "ignores guards": "whose guard",
  "ignores guards without a value": "whose guard",
  "checks the guard before the transaction": "whose guard",
  "claims a lock that it does not have": "a second engine",
  "caches reads": "a second engine",
  "flushes only when it closes": "a crash keeps resolved",
  "commits row by row": "a crash keeps resolved",
  "keeps the caller's buffer": "keeps its arguments",
  "truncates long values": "as large as the limits",
  "lists only the first page": "as large as the limits",
  "works after close": "a closed engine",
};

const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");
type Rows = Map<string, Uint8Array>;

/** Like the client of a database server, it has no lock and returns `Buffer`s. */
function connect(disk: Rows, defect?: string): OrderedKv {
  const has = (name: keyof typeof DEFECTS) => name === defect;
  const rows = has("flushes only when it closes") ? new Map(disk) : disk;
  const cache = new Map<string, Uint8Array | undefined>();
  let isClosed = false;
  async function roundTrip() {
    await Promise.resolve();
    if (isClosed && !has("works after close")) throw new Error("Closed");
  }
  function checkGuard(guard?: KvGuard) {
    if (guard === undefined || has("ignores guards")) return;
    if (!guard.value && has("ignores guards without a value")) return;
    if (rows.get(hex(guard.key))?.join() === guard.value?.join()) return;
    throw new RaftError("locked", "The guard does not hold");
  }
  function apply(operation: RowOperation) {
    const key = hex(operation.key);
    cache.delete(key);
    if (operation.type === "delete") return void rows.delete(key);
    const value = operation.value.subarray(
      0,
      has("truncates long values") ? 65_535 : undefined,
    );
    rows.set(
      key,
      has("keeps the caller's buffer") ? value : Buffer.from(value),
    );
  }
  return {
    name: "map",
    limits: {
      keyBytes: 64,
      valueBytes: 65_536,
      batchBytes: 1e6,
      batchOps: 500,
    },
    isExclusive: has("claims a lock that it does not have"),
    async get(key) {
      await roundTrip();
      const value = cache.get(hex(key)) ?? rows.get(hex(key));
      if (has("caches reads")) cache.set(hex(key), value);
      return value && Buffer.from(value);
    },
    async *list({ end, limit, reverse, start }) {
      await roundTrip();
      const [from, to] = [hex(start), hex(end)];
      const rank = (key: string) =>
        has("sorts keys as signed bytes") && key >= "80" ? `-${key}` : key;
      const found = [...rows].filter(([key]) =>
        key >= from && key < to ||
        key === to && has("includes the end of a range")
      ).sort(([a], [b]) => rank(a) < rank(b) ? -1 : 1);
      if (reverse && !has("ignores the direction")) found.reverse();
      if (has("ignores the limit")) limit = undefined;
      if (has("lists only the first page")) limit ??= 100;
      for (const [key, value] of found.slice(0, limit)) {
        yield [Buffer.from(key, "hex"), Buffer.from(value)];
      }
    },
    async commit([...operations], guard) {
      const isEarly = has("checks the guard before the transaction");
      if (isEarly) checkGuard(guard);
      await roundTrip();
      if (has("lets small commits overtake") && operations.length > 1) {
        await roundTrip();
      }
      if (!isEarly) checkGuard(guard);
      if (has("deletes before it sets")) {
        operations.sort((a, b) => a.type.localeCompare(b.type));
      }
      for (const operation of operations) {
        apply(operation);
        if (has("commits row by row")) await roundTrip();
      }
    },
    close() {
      isClosed = true;
      for (const [key, value] of rows) disk.set(key, value);
      return Promise.resolve();
    },
  };
}

function casesFor(defect?: string) {
  return storageCases({
    engine() {
      let disk: Rows = new Map();
      return {
        open: () => connect(disk, defect),
        crash: () => void (disk = new Map(disk)),
      };
    },
  });
}

describe("storageCases() with a correct engine that has no lock", () => {
  for (const { name, run } of casesFor()) it(name, run);
});

describe("storageCases() fails an engine that", () => {
  for (const [defect, rule] of Object.entries(DEFECTS)) {
    it(defect, async () => {
      const found = casesFor(defect).find(({ name }) => name.includes(rule));
      assertExists(found);
      await assertRejects(found.run);
    });
  }
});
