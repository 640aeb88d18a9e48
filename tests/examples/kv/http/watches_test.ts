import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { describe, it, mock } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { Problem } from "../../../../src/admin/problem.ts";
import { Watches } from "../../../../contrib/etcd/http/watch.ts";
import {
  changeAt,
  EventReader,
  put,
  readyAt,
} from "../../../support/event_reader.ts";
import { machineWith } from "../../../machines/kv/support.ts";
import { until } from "../../../support/waiting.ts";

const MIB = 1 << 20;
const LIMIT_BYTES = 4 * MIB;
/** Interval between checks for clients that do not read. */
const CHECK_MS = 25;
const LARGE = new Uint8Array(MIB);

/** Writes the same value to each key, in a single call of `apply`. */
function write(
  machine: KvMachine,
  keys: readonly string[],
  value = new Uint8Array(),
): void {
  machine.apply(
    keys.map((key, index) => ({
      index,
      term: 1,
      command: { type: "put", key, value },
    })),
  );
}

/** Reads events and compares their revisions. */
async function readRevisions(
  reader: EventReader,
  first: number,
  last: number,
): Promise<void> {
  for (let revision = first; revision <= last; revision++) {
    const event = await reader.next();
    assertEquals([event?.type, event?.id], ["change", revision]);
  }
}

describe("Watches", () => {
  it("send all changes to an active reader, even if one batch exceeds the buffer limit", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    const reader = new EventReader(watches.open(machine, {}, 0));
    assertEquals(await reader.next(), readyAt(0));
    write(machine, Array(8).fill("a"), LARGE);
    write(machine, ["b"]);
    await readRevisions(reader, 1, 8);
    write(machine, ["c"]);
    assertEquals(await reader.next(), changeAt(9, put("b", "")));
    assertEquals(await reader.next(), changeAt(10, put("c", "")));
    watches.close();
    assertEquals(await reader.next(), undefined);
  });

  it("send every change to every one of many clients", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    const readers = Array.from(
      { length: 120 },
      () => new EventReader(watches.open(machine, {}, 0)),
    );
    for (const reader of readers) {
      assertEquals(await reader.next(), readyAt(0));
    }
    for (let revision = 1; revision <= 20; revision++) {
      write(machine, ["a"]);
      await readers[revision]?.next();
    }
    for (const [at, reader] of readers.entries()) {
      const isAhead = at >= 1 && at <= 20;
      await readRevisions(reader, isAhead ? 2 : 1, 20);
    }
    watches.close();
  });

  it("send a revision with very many changes", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    const keys = Array.from({ length: 30_000 }, (_, at) => `${1e5 + at}`);
    write(machine, keys);
    const from = machine.revision;
    const range = { type: "deleteRange", key: "", end: null } as const;
    machine.apply([
      { index: 2, term: 1, command: { type: "txn", then: [range] } },
    ]);
    const reader = new EventReader(watches.open(machine, {}, from));
    assertEquals(await reader.next(), readyAt(from));
    const event = await reader.next();
    const revision = from + 1;
    assertEquals([event?.type, event?.id], ["change", revision]);
    const changes = keys.map((key) => ({ type: "delete", key }));
    assertEquals(event?.data, { revision, changes });
    watches.close();
  });

  it("send all changes of a batch that is longer than the history", async () => {
    const watches = new Watches();
    const machine = machineWith({ history: 2 });
    const reader = new EventReader(watches.open(machine, {}, 0));
    assertEquals(await reader.next(), readyAt(0));
    write(machine, Array(8).fill("a"));
    await readRevisions(reader, 1, 8);
    watches.close();
  });

  it("replay a history that exceeds the buffer limit", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    write(machine, Array(8).fill("a"), LARGE);
    const reader = new EventReader(watches.open(machine, {}, 2));
    assertEquals(await reader.next(), readyAt(2));
    await readRevisions(reader, 3, 8);
    watches.close();
  });

  it("send a last event to a client with 4 MiB of unread data, and end its stream", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    const reader = new EventReader(watches.open(machine, {}, 0));
    write(machine, Array(8).fill("a"), LARGE);
    await until(() => watches.count === 0);
    assertEquals(await reader.next(), readyAt(0));
    let sent = 0;
    let event = await reader.next();
    for (; event?.type === "change"; event = await reader.next()) {
      assertEquals(event.id, sent + 1);
      sent++;
    }
    assertEquals(event, { type: "lagging", data: { revision: sent } });
    assertEquals(await reader.next(), undefined);
    const bytes = sent * MIB * 4 / 3;
    assert(bytes >= LIMIT_BYTES && bytes < LIMIT_BYTES + 2 * MIB, `${bytes}`);
    // The client loses nothing if it continues after the last event.
    const next = new EventReader(watches.open(machine, {}, sent));
    assertEquals(await next.next(), readyAt(sent));
    await readRevisions(next, sent + 1, 8);
    watches.close();
  });

  it("do not disconnect a client that reads while the process is suspended", async () => {
    const now = performance.now();
    const clock = mock.method(performance, "now", () => now);
    mock.timers.enable({ apis: ["setInterval"] });
    try {
      const watches = new Watches();
      const machine = new KvMachine();
      const reader = new EventReader(watches.open(machine, {}, 0));
      write(machine, Array(8).fill("a"), LARGE);
      await until(() => watches.unreadBytes >= LIMIT_BYTES);
      mock.timers.tick(CHECK_MS);
      clock.mock.mockImplementation(() => now + 10_000);
      // This check runs before the process notices that the client has read.
      mock.timers.tick(CHECK_MS);
      assertEquals(await reader.next(), readyAt(0));
      await readRevisions(reader, 1, 8);
      watches.close();
    } finally {
      mock.timers.reset();
      clock.mock.restore();
    }
  });

  it("do not disconnect a client that has less than 4 MiB of unread data", async () => {
    const watches = new Watches({ watchCommentMs: 5 });
    const machine = new KvMachine();
    const lazy = new EventReader(watches.open(machine, {}, 0));
    const eager = new EventReader(watches.open(machine, {}, 0));
    assertEquals(await eager.next(), readyAt(0));
    write(machine, ["a", "b"], LARGE);
    await readRevisions(eager, 1, 2);
    for (let i = 0; i < 10; i++) await eager.comment();
    assertEquals(await lazy.next(), readyAt(0));
    await readRevisions(lazy, 1, 2);
    assertEquals(watches.count, 2);
    watches.close();
  });

  it("evict the longest-stalled client when unread events exceed the budget", async () => {
    const watches = new Watches({ maxWatchBytes: 4_000_000 });
    const machine = new KvMachine();
    const open = (prefix: string) => watches.open(machine, { prefix }, 0);
    const oldest = open("");
    // These clients share one event of 1.4 MB.
    const equal = Array.from({ length: 50 }, () => open("a"));
    write(machine, ["abc"], LARGE);
    await until(() => watches.unreadBytes > 2 * MIB);
    assertEquals(watches.count, 51);
    const last = new EventReader(open("ab"));
    assertEquals(watches.count, 51);
    await assertRejects(() => oldest.text());
    for (const response of equal) {
      const reader = new EventReader(response);
      assertEquals(await reader.next(), readyAt(0));
      await readRevisions(reader, 1, 1);
    }
    assertEquals(await last.next(), readyAt(0));
    await readRevisions(last, 1, 1);
    await until(() => watches.unreadBytes === 0);
    watches.close();
  });

  it("serve a new client whose arrival evicted the only other one", async () => {
    const machine = new KvMachine();
    write(machine, ["a"], LARGE);
    const measured = new Watches();
    measured.open(machine, {}, 0);
    const watches = new Watches({ maxWatchBytes: measured.unreadBytes });
    measured.close();
    const lazy = watches.open(machine, {}, 0);
    assertEquals(watches.count, 1);
    const reader = new EventReader(watches.open(machine, {}, 1));
    await assertRejects(() => lazy.text());
    assertEquals(await reader.next(), readyAt(1));
    write(machine, ["b"]);
    assertEquals(await reader.next(), changeAt(2, put("b", "")));
    watches.close();
    assertEquals(await reader.next(), undefined);
  });

  it("send an event that exceeds the shared memory budget", async () => {
    const watches = new Watches({ maxWatchBytes: 1_000 });
    const machine = new KvMachine();
    const reader = new EventReader(watches.open(machine, {}, 0));
    write(machine, ["a"], LARGE);
    assertEquals(await reader.next(), readyAt(0));
    await readRevisions(reader, 1, 1);
    watches.close();
  });

  it("continue after the member receives a snapshot", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    write(machine, ["a"]);
    const reader = new EventReader(watches.open(machine, {}, 0));
    assertEquals(await reader.next(), readyAt(0));
    assertEquals(await reader.next(), changeAt(1, put("a", "")));
    const leader = new KvMachine();
    write(leader, ["a", "b", "c"]);
    await machine.restore(leader.snapshot().chunks());
    assertEquals(await reader.next(), changeAt(2, put("b", "")));
    assertEquals(await reader.next(), changeAt(3, put("c", "")));
    watches.close();
  });

  it("end a stream with the event `lagging` if a snapshot lacks the next change", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    write(machine, ["a"]);
    const reader = new EventReader(watches.open(machine, {}, 1));
    assertEquals(await reader.next(), readyAt(1));
    const leader = machineWith({ history: 1 });
    write(leader, ["a", "b", "c", "d"]);
    assert(leader.oldestRevision > 1);
    await machine.restore(leader.snapshot().chunks());
    const lagging = { type: "lagging", data: { revision: 1 } };
    assertEquals(await reader.next(), lagging);
    assertEquals(await reader.next(), undefined);
    assertEquals(watches.count, 0);
    watches.close();
  });

  it("send the resume revision to an idle client with keep-alive comments", async () => {
    const watches = new Watches({ watchCommentMs: 5 });
    const machine = new KvMachine();
    const reader = new EventReader(watches.open(machine, { key: "a" }, 0));
    assertEquals(await reader.next(), readyAt(0));
    await reader.comment();
    assertEquals(reader.lastId, "0");
    write(machine, ["b", "b"]);
    while (reader.lastId !== "2") await reader.comment();
    write(machine, ["a"]);
    assertEquals(await reader.next(), changeAt(3, put("a", "")));
    watches.close();
  });

  it("report progress to an idle client on shutdown", async () => {
    const watches = new Watches();
    const machine = machineWith({ history: 2 });
    const reader = new EventReader(watches.open(machine, { key: "a" }, 0));
    write(machine, ["a", ...Array(8).fill("b")]);
    watches.close();
    assertEquals(await reader.next(), readyAt(0));
    assertEquals(await reader.next(), changeAt(1, put("a", "")));
    assertEquals([await reader.next(), reader.lastId], [undefined, "9"]);
  });

  it("report progress to a lagging client", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    write(machine, ["b", "b"]);
    const reader = new EventReader(watches.open(machine, { key: "a" }, 0));
    const leader = machineWith({ history: 1 });
    write(leader, Array(8).fill("b"));
    await machine.restore(leader.snapshot().chunks());
    assertEquals(await reader.next(), readyAt(0));
    const lagging = { type: "lagging", data: { revision: 2 } };
    assertEquals([await reader.next(), reader.lastId], [lagging, "2"]);
    watches.close();
  });

  it("give an idle client a newer event ID before its last one is compacted", async () => {
    const watches = new Watches({ watchCommentMs: 2 ** 30 });
    const machine = machineWith({ history: 100 });
    write(machine, Array(1_000).fill("b"));
    const reader = new EventReader(watches.open(machine, { key: "a" }, 1_000));
    assertEquals(await reader.next(), readyAt(1_000));
    write(machine, Array(60).fill("b"));
    await reader.comment();
    assertEquals(reader.lastId, "1060");
    watches.close();
  });

  it("forget a client that disconnects", async () => {
    const watches = new Watches({ maxWatches: 1 });
    const machine = new KvMachine();
    const reader = new EventReader(watches.open(machine, {}, 0));
    const error = assertThrows(() => watches.open(machine, {}, 0), Problem);
    assertEquals([error.status, error.code], [503, "overloaded"]);
    await reader.cancel();
    assertEquals(watches.count, 0);
    const next = new EventReader(watches.open(machine, {}, 0));
    write(machine, ["a"]);
    assertEquals(await next.next(), readyAt(0));
    assertEquals(await next.next(), changeAt(1, put("a", "")));
    watches.close();
  });

  it("end all streams and refuse new ones after close()", async () => {
    const watches = new Watches();
    const machine = new KvMachine();
    write(machine, ["a"]);
    const reader = new EventReader(watches.open(machine, {}, 0));
    watches.close();
    assertEquals(await reader.next(), readyAt(0));
    assertEquals(await reader.next(), changeAt(1, put("a", "")));
    assertEquals(await reader.next(), undefined);
    const error = assertThrows(() => watches.open(machine, {}, 0), Problem);
    assertEquals([error.status, error.code], [503, "stopping"]);
  });
});
