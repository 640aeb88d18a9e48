/**
 * Compares the key-value machine with a simple model that copies its whole
 * state after every command.
 */
import { machineWith } from "../../../support/machines/kv/support.ts";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  isKvKey,
  keyToBytes,
  type KvChange,
  type KvCommand,
  type KvExpectation,
  type KvItem,
  type KvLeaseId,
  KvMachine,
  type KvOperation,
  type KvOperationResult,
  type KvResult,
  lockKey,
} from "../../../../src/machines/kv/mod.ts";
import { inChunks, readAll, utf8 } from "../../../support/rsm/support.ts";
import { below, seededRandom } from "../../../support/random.ts";
import { scaled } from "../../../support/effort.ts";

interface ModelLease {
  readonly ttlMs: number;
  renewals: number;
}

interface ModelClient {
  readonly lease: number;
  readonly owner: string;
}

class Model {
  revision = 0;
  keys = new Map<string, KvItem>();
  /** The keys after each revision. */
  readonly past: Map<string, KvItem>[] = [new Map()];
  readonly changes: KvChange[][] = [[]];
  readonly leases = new Map<KvLeaseId, ModelLease>();
  readonly locks = new Map<string, { token: number; clients: ModelClient[] }>();
  lastLease = 0;
  #changes: KvChange[] = [];

  apply(command: KvCommand): KvResult {
    const result = this.#apply(command);
    if (this.#changes.length > 0) {
      this.revision++;
      this.past.push(new Map(this.keys));
      this.changes.push(this.#changes);
      this.#changes = [];
    }
    return result;
  }

  get #now(): number {
    return this.revision + (this.#changes.length > 0 ? 1 : 0);
  }

  #apply(command: KvCommand): KvResult {
    switch (command.type) {
      case "put": {
        const { expect, key, lease = 0, value } = command;
        if (lease !== 0 && !this.leases.has(lease)) {
          return { type: "noSuchLease", lease };
        }
        const found = this.keys.get(key)?.revision ?? 0;
        if (!this.#holds(expect, found)) {
          return { type: "conflict", revision: found };
        }
        return { type: "put", revision: this.#write(key, value, lease) };
      }
      case "delete": {
        const { expect, key } = command;
        const found = this.keys.get(key)?.revision ?? 0;
        if (!this.#holds(expect, found)) {
          return { type: "conflict", revision: found };
        }
        const deleted = this.#remove(key);
        return { type: "delete", revision: this.#now, deleted };
      }
      case "txn": {
        const succeeded = (command.if ?? []).every((condition) => {
          if ("field" in condition) throw notModelled("comparison");
          const item = this.keys.get(condition.key);
          return (condition.revision ?? item?.revision ?? 0) ===
              (item?.revision ?? 0) &&
            (condition.exists ?? item !== undefined) === (item !== undefined) &&
            (condition.value === undefined ||
              item !== undefined && `${item.value}` === `${condition.value}`);
        });
        const operations = (succeeded ? command.then : command.else) ?? [];
        for (const operation of operations) {
          if (operation.type !== "put") continue;
          const { lease = 0 } = operation;
          if (lease !== 0 && !this.leases.has(lease)) {
            return { type: "noSuchLease", lease };
          }
        }
        const results = operations.map((one): KvOperationResult => {
          if (one.type === "get") {
            return { type: "get", item: this.keys.get(one.key) ?? null };
          }
          if (one.type === "delete") {
            return { type: "delete", deleted: this.#remove(one.key) };
          }
          if (one.type !== "put") throw notModelled(one.type);
          const revision = this.#write(one.key, one.value, one.lease ?? 0);
          return { type: "put", revision };
        });
        return { type: "txn", revision: this.#now, succeeded, results };
      }
      case "grant": {
        const { ttlMs } = command;
        return { type: "lease", lease: this.#grant(ttlMs), ttlMs };
      }
      case "renew": {
        const { lease } = command;
        const found = this.leases.get(lease);
        if (found === undefined) return { type: "noSuchLease", lease };
        found.renewals++;
        return { type: "lease", lease, ttlMs: found.ttlMs };
      }
      case "revoke": {
        const { lease, renewals, waiting } = command;
        const found = this.leases.get(lease);
        const isWaiting = [...this.locks.values()].some(({ clients }) =>
          clients.slice(1).some((client) => client.lease === lease)
        );
        if (
          found === undefined ||
          (renewals ?? found.renewals) !== found.renewals ||
          waiting === true && !isWaiting
        ) {
          return { type: "noSuchLease", lease };
        }
        return this.#revoke(lease);
      }
      case "lock": {
        const { name, owner, ttlMs, wait } = command;
        const lock = this.locks.get(name);
        const [holder] = lock?.clients ?? [];
        if (lock !== undefined && holder !== undefined) {
          if (wait !== true) return { type: "locked", owner: holder.owner };
          const lease = this.#grant(ttlMs);
          lock.clients.push({ lease, owner });
          return { type: "lock", lease, token: null };
        }
        const lease = this.#grant(ttlMs);
        const token = this.#write(lockKey(name), utf8(owner), lease);
        this.locks.set(name, { token, clients: [{ lease, owner }] });
        return { type: "lock", lease, token };
      }
      default:
        throw notModelled(command.type);
    }
  }

  #revoke(lease: KvLeaseId): KvResult {
    this.leases.delete(lease);
    let nextHolder: [string, ModelClient] | undefined;
    for (const [name, lock] of this.locks) {
      const held = lock.clients[0]?.lease === lease;
      lock.clients = lock.clients.filter((client) => client.lease !== lease);
      const [next] = lock.clients;
      if (next === undefined) this.locks.delete(name);
      else if (held) nextHolder = [name, next];
    }
    const deleted: string[] = [];
    const all = [...this.keys].sort(([a], [b]) => utf8Order(a, b));
    for (const [key, item] of all) {
      if (item.lease !== lease) continue;
      if (nextHolder !== undefined && key === lockKey(nextHolder[0])) continue;
      this.#remove(key);
      if (isKvKey(key)) deleted.push(key);
    }
    if (nextHolder !== undefined) {
      const [name, { lease: next, owner }] = nextHolder;
      const token = this.#write(lockKey(name), utf8(owner), next);
      const lock = this.locks.get(name);
      if (lock !== undefined) lock.token = token;
      const found = this.leases.get(next);
      if (found !== undefined) found.renewals++;
    }
    return { type: "revoke", revision: this.#now, deleted };
  }

  #grant(ttlMs: number): number {
    this.leases.set(++this.lastLease, { ttlMs, renewals: 0 });
    return this.lastLease;
  }

  #write(key: string, value: Uint8Array, lease: KvLeaseId): number {
    const before = this.keys.get(key);
    const revision = this.revision + 1;
    const item = {
      key,
      value: new Uint8Array(value),
      revision,
      created: before?.created ?? revision,
      version: (before?.version ?? 0) + 1,
      lease,
    };
    this.keys.set(key, item);
    this.#changes.push({ type: "put", item });
    return revision;
  }

  #remove(key: string): boolean {
    if (!this.keys.delete(key)) return false;
    this.#changes.push({ type: "delete", key });
    return true;
  }

  #holds(expect: KvExpectation | undefined, found: number): boolean {
    switch (expect?.type) {
      case "revision":
        return found === expect.revision;
      case "present":
        return found > 0;
      case "absent":
        return found === 0;
      case "oneOf":
        return expect.revisions.some((revision) => revision === found);
      case "noneOf":
        return !expect.revisions.some((revision) => revision === found);
      default:
        return true;
    }
  }
}

/** Draws commands that often refer to existing keys, leases and revisions. */
class Draw {
  readonly #random: () => number;

  constructor(seed: number) {
    this.#random = seededRandom(seed);
  }

  below(limit: number): number {
    return below(this.#random, limit);
  }

  command(model: Model): KvCommand {
    const lease = 1 + this.below(model.lastLease + 1);
    const ttlMs = 1_000 + this.below(1_000);
    switch (this.below(16)) {
      case 0:
        return { type: "grant", ttlMs };
      case 1:
        return { type: "renew", lease };
      case 2:
        return { type: "revoke", lease, waiting: this.below(2) === 0 };
      case 3:
        return { type: "revoke", lease, renewals: this.below(2) };
      case 4:
      case 5: {
        const name = `${this.below(3)}`;
        const owner = `owner ${this.below(100)}`;
        const wait = this.below(3) > 0;
        return { type: "lock", name, owner, ttlMs, wait };
      }
      case 6:
      case 7:
      case 8:
        return this.#txn(model);
      case 9:
      case 10:
      case 11: {
        const key = this.#key();
        return { type: "delete", key, expect: this.#expect(model, key) };
      }
      default: {
        const key = this.#key();
        const expect = this.#expect(model, key);
        const value = utf8(`${this.below(5)}`);
        return this.below(3) === 0
          ? { type: "put", key, value, expect, lease }
          : { type: "put", key, value, expect };
      }
    }
  }

  #key(): string {
    return `${["a", "é", "\uffff", "\u{1f600}", "\udcc3"][this.below(5)]}${
      this.below(6)
    }`;
  }

  #expect(model: Model, key: string): KvExpectation | undefined {
    const found = model.keys.get(key)?.revision ?? 0;
    const expectations: (KvExpectation | undefined)[] = [
      undefined,
      undefined,
      { type: "any" },
      { type: "absent" },
      { type: "present" },
      { type: "revision", revision: Math.max(found, 1) },
      { type: "revision", revision: found + 1 },
      { type: "oneOf", revisions: [found + 1, found] },
      { type: "oneOf", revisions: [0, model.revision + 1] },
      { type: "noneOf", revisions: [found + 1, found] },
      { type: "noneOf", revisions: [0, model.revision + 1] },
    ];
    return expectations[this.below(expectations.length)];
  }

  #txn(model: Model): KvCommand {
    const conditions = Array.from({ length: this.below(3) }, () => {
      const key = this.#key();
      const found = model.keys.get(key);
      const right = this.below(4) > 0;
      switch (this.below(3)) {
        case 0:
          return { key, exists: right === (found !== undefined) };
        case 1:
          return { key, revision: (found?.revision ?? 0) + (right ? 0 : 1) };
        default:
          return { key, value: right ? found?.value ?? utf8("0") : utf8("?") };
      }
    });
    const then = this.#operations(model);
    const otherwise = this.#operations(model);
    return { type: "txn", if: conditions, then, else: otherwise };
  }

  #operations(model: Model): KvOperation[] {
    const written = new Set<string>();
    return Array.from({ length: this.below(5) }, (): KvOperation => {
      const key = this.#key();
      const type = ["put", "delete", "get"][this.below(3)];
      if (type === "get" || written.has(key)) return { type: "get", key };
      written.add(key);
      if (type === "delete") return { type: "delete", key };
      const value = utf8(`${this.below(5)}`);
      return this.below(3) === 0 && model.lastLease > 0
        ? { type: "put", key, value, lease: 1 + this.below(model.lastLease) }
        : { type: "put", key, value };
    });
  }
}

function notModelled(what: string): Error {
  return new Error(`The model cannot apply ${what}`);
}

function compareState(machine: KvMachine, model: Model, draw: Draw): void {
  const { revision } = model;
  assertEquals(machine.revision, revision);
  const oldest = machine.oldestRevision;
  const at = oldest + draw.below(revision - oldest + 1);
  const keys = [...(model.past[at] ?? [])].sort(([a], [b]) => utf8Order(a, b));
  const answer = machine.query({ type: "list", revision: at, limit: 1_000 });
  assert(answer.type === "list");
  const items = keys.map(([, item]) => item);
  assertEquals(answer.items, items.filter(({ key }) => isKvKey(key)));
  for (const [key, item] of keys.slice(0, 3)) {
    const one = machine.query({ type: "get", key, revision: at });
    assertEquals(one, { type: "get", item });
  }
  for (const prefix of ["", lockKey("")]) {
    const wanted = model.changes.flatMap((all, revision) => {
      const changes = all.filter((one) =>
        isKvKey(one.type === "put" ? one.item.key : one.key) === (prefix === "")
      );
      return revision > at && changes.length > 0 ? [{ revision, changes }] : [];
    });
    assertEquals([...machine.changesAfter(at, { prefix }) ?? []], wanted);
  }
  assertEquals(machine.changesAfter(oldest - 1), null);
  const leases = machine.query({ type: "leases" });
  assertEquals(leases, {
    type: "leases",
    leases: [...model.leases].map(([lease, { ttlMs }]) => ({
      lease,
      ttlMs,
      keys: [...model.keys.values()].filter((item) => item.lease === lease)
        .map(({ key }) => key).filter(isKvKey).sort(utf8Order),
    })),
  });
  assertEquals(machine.query({ type: "leaseIds" }), {
    type: "leaseIds",
    leases: [...model.leases.keys()],
  });
  for (const name of ["0", "1", "2"]) {
    const lock = model.locks.get(name);
    const [first] = lock?.clients ?? [];
    assertEquals(machine.query({ type: "lock", name }), {
      type: "lock",
      holder: lock === undefined || first === undefined ? null : {
        owner: first.owner,
        lease: first.lease,
        token: lock.token,
        waiting: lock.clients.length - 1,
      },
    });
  }
}

function utf8Order(left: string, right: string): number {
  const [a, b] = [keyToBytes(left), keyToBytes(right)];
  const at = a.findIndex((byte, at) => byte !== b[at]);
  return at < 0 ? a.length - b.length : (a[at] ?? 0) - (b[at] ?? -1);
}

describe("KvMachine and a simple model", () => {
  it("have equal results, states and histories for random commands", async () => {
    for (let seed = 1; seed <= scaled(12); seed++) {
      const draw = new Draw(seed);
      const history = 10 + draw.below(50);
      const model = new Model();
      let machine = machineWith({ history });
      const twin = machineWith({ history });
      for (let step = 1; step <= 1_500; step++) {
        const command = machine.command.parse(draw.command(model));
        const entry = { index: step, term: 1, command };
        const wanted = model.apply(command);
        assertEquals(machine.apply([entry]), [wanted], `${seed} ${step}`);
        twin.apply([entry]);
        if (step % 25 === 0) compareState(machine, model, draw);
        if (step % 250 === 0) {
          // Continue with a restored copy.
          const bytes = await readAll(machine.snapshot());
          machine = new KvMachine();
          await machine.restore(inChunks(bytes, 1_000));
          compareState(machine, model, draw);
          assertEquals(machine.checksum(), twin.checksum());
          assertEquals(await readAll(twin.snapshot()), bytes);
        }
      }
      assert(machine.revision - machine.oldestRevision <= 2 * history);
      assert(model.revision > 300, `${model.revision} revisions`);
      assert(model.lastLease > 100, `${model.lastLease} leases`);
    }
  });
});
