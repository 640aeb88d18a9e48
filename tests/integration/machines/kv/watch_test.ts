import { machineWith } from "../../../support/machines/kv/support.ts";
import { assert, assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { describe, it, mock } from "node:test";
import {
  KV_LIMITS,
  type KvCommand,
  KvMachine,
  type KvRevision,
  type KvWatchFilter,
} from "../../../../src/machines/kv/mod.ts";
import { utf8 } from "../../../support/rsm/support.ts";

function run(machine: KvMachine, ...commands: readonly KvCommand[]): void {
  machine.apply(
    commands.map((command, index) => ({ index, term: 1, command })),
  );
}

function put(key: string): KvCommand & { readonly type: "put" } {
  return { type: "put", key, value: utf8(key) };
}

/** Returns the keys of a reported revision. */
function keysOf(found: KvRevision | { readonly compacted: number } | void) {
  assert(found !== undefined && "changes" in found);
  return found.changes.map((change) =>
    change.type === "put" ? change.item.key : `-${change.key}`
  );
}

describe("KvMachine.watch()", () => {
  it("reports each revision once, with the selected changes in order", async () => {
    const machine = new KvMachine();
    run(machine, put("a"));
    const all = machine.watch();
    const some = machine.watch({ after: 0, prefix: "a" });
    const one = machine.watch({ after: 0, key: "a" });
    const next = all.next();
    const then = [put("b"), put("a2"), { type: "delete", key: "a" } as const];
    run(machine, { type: "delete", key: "?" }, { type: "txn", then }, put("c"));
    assertEquals(keysOf((await next).value), ["b", "a2", "-a"]);
    assertEquals(keysOf((await all.next()).value), ["c"]);
    assertEquals(keysOf((await some.next()).value), ["a"]);
    assertEquals(keysOf((await some.next()).value), ["a2", "-a"]);
    assertEquals(keysOf((await one.next()).value), ["a"]);
    assertEquals(keysOf((await one.next()).value), ["-a"]);
  });

  it("ends when its signal aborts, even if more changes are available", async () => {
    const machine = new KvMachine();
    run(machine, put("a"), put("b"));
    const abort = new AbortController();
    const { signal } = abort;
    const busy = machine.watch({ after: 0, signal });
    assertEquals(keysOf((await busy.next()).value), ["a"]);
    const idle = machine.watch({ signal }).next();
    abort.abort();
    assertEquals(await busy.next(), { done: true, value: undefined });
    assertEquals(await idle, { done: true, value: undefined });
  });

  it("misses no changes, even if a single command overflows the history", async () => {
    const machine = machineWith({ history: 2 });
    const keys = ["a1", "a2", "a3", "a4", "a5"];
    run(machine, { type: "txn", then: keys.map(put) });
    const watch = machine.watch();
    const next = watch.next();
    const removal = { type: "deleteRange", key: "a", end: "b" } as const;
    run(machine, put("b"), { type: "txn", then: [removal] }, put("c"));
    assertEquals(keysOf((await next).value), ["b"]);
    const removed = keys.map((key) => `-${key}`);
    assertEquals(keysOf((await watch.next()).value), removed);
    assertEquals(keysOf((await watch.next()).value), ["c"]);
    await watch.return();
  });

  it("wakes only for its own keys, and outlives the history of all others", async () => {
    const key = fc.string({
      unit: fc.constantFrom(..."abä"),
      minLength: 1,
      maxLength: 3,
    });
    const filter: fc.Arbitrary<KvWatchFilter> = fc.record(
      {
        key,
        prefix: key,
        range: fc.record({ key, end: fc.option(key) }),
        locks: fc.boolean(),
      },
      { requiredKeys: [] },
    );
    const command = fc.oneof(
      key.map(put),
      key.map((key) => ({ type: "delete", key } as const)),
      key.map((
        name,
      ) => ({ type: "lock", name, owner: "o", ttlMs: 9_000 } as const)),
      fc.uniqueArray(key, { maxLength: 6 }).map((
        keys,
      ) => ({ type: "txn", then: keys.map(put) } as const)),
    );
    const batches = fc.array(fc.array(command, { maxLength: 6 }), {
      minLength: 10,
    });
    const settle = async () => {
      for (let turn = 0; turn < 100; turn++) await null;
    };
    const property = fc.property(
      fc.array(filter, { minLength: 20 }),
      batches,
      async (filters, batches) => {
        const machine = machineWith({ history: 2 });
        const model = machineWith({ history: "manual" });
        const reads = mock.method(machine, "changesAfter");
        const watches = filters.map((filter) => {
          const [watch, seen] = [machine.watch(filter), [] as unknown[]];
          void (async () => {
            for await (const next of watch) seen.push(next);
          })();
          return { filter, seen, watch };
        });
        await settle();
        for (const commands of batches) {
          const { revision } = model;
          const earlier = reads.mock.callCount();
          for (const one of [machine, model]) run(one, ...commands);
          await settle();
          let matchCount = 0;
          for (const { filter, seen } of watches) {
            const expected = [...model.changesAfter(revision, filter) ?? []];
            assertEquals(seen.splice(0), expected);
            if (expected.length > 0) matchCount++;
          }
          assertEquals(reads.mock.callCount() - earlier, matchCount);
        }
        for (const { watch } of watches) await watch.return();
        run(machine, put("a"));
        assertEquals(machine.watchers.size, 0);
      },
    );
    await fc.assert(property, { numRuns: 30, seed: 1 });
  });

  it("continues after a snapshot, unless that leaves a gap", async () => {
    for (const history of [100, 2]) {
      const machine = machineWith({ history });
      const source = machineWith({ history });
      const watch = machine.watch({ key: "a" });
      const next = watch.next();
      for (const key of "bcdefgh") {
        for (const one of [machine, source]) run(one, put(key));
        await null;
      }
      for (const key of "abcdefg") run(source, put(key));
      await machine.restore(source.snapshot().chunks());
      const { value } = await next;
      if (history === 100) assertEquals(keysOf(value), ["a"]);
      else assertEquals(value, { compacted: machine.oldestRevision });
      await watch.return();
    }
  });

  it("starts at the time of the call", async () => {
    const machine = new KvMachine();
    const watch = machine.watch();
    run(machine, put("a"));
    assertEquals(keysOf((await watch.next()).value), ["a"]);
    await watch.return();
  });

  it("ends at once when `return` is called, even if it waits for a change", async () => {
    const machine = new KvMachine();
    const watch = machine.watch();
    const next = watch.next();
    await watch.return();
    assertEquals(await next, { done: true, value: undefined });
    assertEquals(machine.watchers.size, 0);
  });

  it("ends with the oldest available revision if the next change was compacted", async () => {
    const machine = machineWith({ history: 2 });
    const watch = machine.watch();
    run(machine, put("a"));
    const slow = machine.watch({ after: 0 });
    assertEquals(keysOf((await slow.next()).value), ["a"]);
    run(machine, ...["b", "c", "d", "e"].map(put));
    run(machine, ...["f", "g", "h"].map(put));
    const compacted = machine.oldestRevision;
    assert(compacted > 1);
    assertEquals((await slow.next()).value, { compacted });
    assertEquals(await slow.next(), { done: true, value: undefined });
    await watch.return();
  });
});

describe("the history", () => {
  it("keeps between N and 2N changes, and never splits a transaction", () => {
    const history = 10;
    const machine = machineWith({ history });
    const lengthAt = (revision: number) => 1 + revision % 4;
    let written = 0;
    for (let revision = 1; revision <= 100; revision++) {
      const then = Array.from(
        { length: lengthAt(revision) },
        (_, at) => put(`${at}`),
      );
      run(machine, { type: "txn", then });
      written += then.length;
      let kept = 0;
      let next = machine.oldestRevision;
      for (const found of machine.changesAfter(next) ?? []) {
        next++;
        assertEquals(found.revision, next);
        assertEquals(found.changes.length, lengthAt(next));
        kept += found.changes.length;
      }
      assertEquals(next, revision);
      assert(kept >= Math.min(history, written), `${kept} changes`);
      assert(kept <= 2 * history, `${kept} changes`);
    }
    assert(machine.oldestRevision > 0);
  });

  it("keeps fewer changes if the values that they replaced are large", () => {
    const value = new Uint8Array(1 << 20);
    for (const historyBytes of [undefined, 10 * (1 << 20)]) {
      const machine = machineWith({ historyBytes });
      const most = (historyBytes ?? KV_LIMITS.maxHistoryBytes) /
        (1 << 20);
      for (let revision = 1; revision <= 2 * most; revision++) {
        run(machine, { type: "put", key: "a", value });
        const kept = revision - machine.oldestRevision;
        assert(kept <= most + 1, `${kept} changes`);
        assert(kept >= Math.min(revision, most / 2), `${kept} changes`);
      }
    }
  });
});

describe("a revision whose replaced values exceed the limit", () => {
  it("stays in the history only until the next revision", () => {
    const value = new Uint8Array(100);
    const machine = machineWith({ historyBytes: 1_000 });
    const keys = Array.from({ length: 50 }, (_, at) => `a${at}`);
    run(machine, ...keys.map((key) => ({ type: "put", key, value } as const)));
    const removal = { type: "deleteRange", key: "a", end: "b" } as const;
    run(machine, { type: "txn", then: [removal] });
    const { revision } = machine;
    assertEquals(machine.oldestRevision, revision - 1);
    run(machine, put("b"));
    assertEquals(machine.oldestRevision, revision);
  });
});

describe("KvMachine.changed()", () => {
  it("resolves at once if its signal has aborted", () =>
    new KvMachine().changed(AbortSignal.abort()));

  it("resolves only after a change of the given keys and leases, or after a restore", async () => {
    const machine = new KvMachine();
    const lock = (owner: string) =>
      ({ type: "lock", name: "l", owner, ttlMs: 10_000, wait: true }) as const;
    run(machine, lock("a"), lock("b"), lock("c"), put("ä"));
    const changed: (string | number)[] = [];
    const waiting = [2, 3, "ä", "x"].map((subject) =>
      machine.changed(undefined, [subject, "never"])
        .then(() => changed.push(subject))
    );
    const changedBy = async (...commands: readonly KvCommand[]) => {
      const next = machine.changed();
      run(machine, ...commands);
      await next;
      return changed.splice(0);
    };
    assertEquals(await changedBy({ type: "renew", lease: 2 }, put("b")), []);
    assertEquals(await changedBy({ type: "revoke", lease: 1 }), [2]);
    assertEquals(await changedBy({ type: "revoke", lease: 3 }, put("b")), [3]);
    assertEquals(await changedBy({ type: "delete", key: "ä" }), ["ä"]);
    await machine.restore(machine.snapshot().chunks());
    await Promise.all(waiting);
    assertEquals(changed, ["x"]);
  });
});
