import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import * as z from "zod";
import type { CommittedCommand } from "../../../src/contracts/state_machine.ts";
import { isRaftError, RaftError } from "../../../src/contracts/errors.ts";
import type { GroupEvent, HostEvent } from "../../../src/contracts/status.ts";
import { TOMBSTONE_GROUP } from "../../../src/codec/host_records.ts";
import {
  WorkerHost,
  type WorkerHostOptions,
} from "../../../src/workers/mod.ts";
import { ViewClock } from "../../../src/workers/remote_group.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";
import { Journal } from "../../support/host/machines.ts";
import { sleep } from "../../support/waiting.ts";

/** A list of words. The commands `["throw"]` and `["abort"]` stop the member. */
class Words {
  readonly command = z.array(z.string());
  readonly #journal = new Journal();
  readonly snapshot = () => this.#journal.snapshot();
  readonly restore = this.#journal.restore.bind(this.#journal);

  apply(entries: readonly CommittedCommand<string[]>[]): number[] {
    return entries.map(({ command }) => {
      // Structured clone cannot copy a function.
      if (command[0] === "throw") throw { toString: () => "no room" };
      // The message of a DOMException cannot be changed.
      if (command[0] === "abort") throw new DOMException("no room");
      return this.#journal.lines.push(...command);
    });
  }

  query(): string[] {
    return this.#journal.query(null);
  }
}

const machines = { list: () => new Words() };

type Machines = typeof machines;

const address = "127.0.0.1:1";
const group = {
  group: 1,
  id: 1,
  members: [{ id: 1, address }],
  machine: "list",
} as const;

/** Two disks and the workers that use them. */
class Rig {
  readonly threads: LocalThread<undefined>[] = [];
  readonly transport = new SilentTransport();
  readonly #disks: readonly MemoryStorage[];

  constructor(disks = [new MemoryStorage(), new MemoryStorage()]) {
    this.#disks = disks;
  }

  start(
    options: Partial<WorkerHostOptions> = {},
    newStorage = (disk: MemoryStorage) => disk.attach(),
  ): Promise<WorkerHost<Machines>> {
    const newWorker = () => {
      const thread = new LocalThread<undefined>({
        machines,
        storage: (worker) =>
          newStorage(this.#disks[worker] ?? new MemoryStorage()),
        transport: () => new SilentTransport(),
      });
      this.threads.push(thread);
      return thread;
    };
    return WorkerHost.start<Machines>({
      log: false,
      deployment: "workers",
      address,
      workers: this.#disks.length,
      newWorker,
      transport: this.transport,
      tuning: { tickMs: 10 },
      ...options,
    });
  }

  /** Restarts the host after a stop. */
  again(): Rig {
    return new Rig([...this.#disks]);
  }
}

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

function catchError(call: Promise<unknown>): Promise<unknown> {
  return call.then(() => undefined, (error) => error);
}

describe("WorkerHost with interrupted workers", () => {
  it("fails to start if a worker does not call runWorker()", async () => {
    const { setTimeout } = globalThis;
    // Make the timeout fire immediately.
    const hurried = (callback: () => void) => setTimeout(callback, 0);
    const silent = { on: () => {}, postMessage: () => {}, terminate: () => {} };
    Object.assign(globalThis, { setTimeout: hurried });
    try {
      await assertRejects(
        () => new Rig().start({ newWorker: () => silent }),
        RaftError,
        "it did not call runWorker() within 60 s",
      );
    } finally {
      Object.assign(globalThis, { setTimeout });
    }
  });

  it("settles every call and iteration when a thread ends", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const [list, other] = [
      await host.startGroup(group),
      await host.startGroup({ ...group, group: 2 }),
    ];
    await list.propose(["a"]);
    const hostEvents = all(host.events());
    const events = all(list.events());
    const leading = list.whileLeading((signal) =>
      new Promise((done) => signal.addEventListener("abort", done))
    );
    const [thread] = rig.threads;
    thread?.block();
    const lost = [
      catchError(list.propose(["b"])),
      catchError(list.session("client").propose(["c"])),
      catchError(list.read(undefined)),
    ];
    thread?.crash();
    const found = (await Promise.all(lost)).map((error) =>
      isRaftError(error, "machineFailed") && error.outcome
    );
    assertEquals(found, ["unknown", "unknown", undefined]);
    // Some runtimes continue to run a thread after an error.
    assert(thread?.ended !== undefined);
    const late = await catchError(list.propose(["d"]));
    assert(isRaftError(late, "machineFailed"));
    assertEquals(late.outcome, "notAppended");
    assertEquals((await events).filter(isStopped).length, 1);
    assertEquals((await all(list.events())).filter(isStopped).length, 1);
    assertEquals(list.status().stopped, await list.closed);
    assertEquals(list.explain().serving, false);
    await leading;
    await list.stop();

    // The other worker takes all new groups.
    for (const id of [3, 4]) await host.startGroup({ ...group, group: id });
    await other.propose(["a"]);
    await host.stop();
    const stopped = (await hostEvents).filter(isStopped);
    assertEquals(stopped.length, 4);
    await Promise.all(rig.threads.map(({ ended }) => ended));
    const next = await rig.again().start();
    const again = await next.startGroup(group);
    assertEquals((await again.read(undefined))[0], "a");
    await next.stop();
  });

  it("still closes its transport if a thread dies during shutdown", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const list = await host.startGroup(group);
    const [thread] = rig.threads;
    thread?.block();
    const stopping = host.stop();
    thread?.crash();
    await stopping;
    assert(rig.transport.isClosed);
    assertEquals((await list.closed).code, "machineFailed");
  });

  it("stops even if a state machine blocks a thread for ever", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const list = await host.startGroup({
      ...group,
      tuning: { electionTicks: 800 },
    });
    rig.threads[0]?.block();
    const { setTimeout } = globalThis;
    // Skip the host's wait of 15 s plus four election timeouts of 8 s.
    Reflect.set(
      globalThis,
      "setTimeout",
      (call: () => void, ms = 0) => setTimeout(call, ms >= 15_000 ? 0 : ms),
    );
    const stopping = host.stop();
    Reflect.set(globalThis, "setTimeout", setTimeout);
    await stopping;
    assert(rig.transport.isClosed);
    const { code, message } = await list.closed;
    assertEquals(code, "machineFailed");
    assertStringIncludes(message, "did not stop within 47 seconds");
  });

  it("limits the messages and reports queued for a blocked worker", async () => {
    const rig = new Rig([new MemoryStorage()]);
    const host = await rig.start();
    const [thread] = rig.threads;
    thread?.block();
    const { handler } = rig.transport;
    const receive = (bytes: number) => {
      const commands = [new Uint8Array(bytes)];
      const header = { from: 2, to: 1, term: 1, requestId: 1 };
      const type = "propose";
      const message = { type, ...header, commands, change: null } as const;
      handler?.receive("127.0.0.1:2", [{ group: 1, message }], null);
    };
    // The limit is 64 MiB. One MiB is left for about 1,000 small calls.
    receive(63 << 20);
    for (let count = 0; count < 1_000; count++) {
      receive(1);
      handler?.refused("127.0.0.1:3", "wrongSecret", "The secret is wrong");
    }
    thread?.unblock();
    await host.stop();
    const { length = 0 } = thread?.received ?? [];
    assert(length > 500 && length < 1_100, `${length} messages`);
  });

  it("gives a new group to the worker with the fewest groups, not counting destroyed ones", async () => {
    const disks = [new MemoryStorage(), new MemoryStorage()] as const;
    const host = await new Rig([...disks]).start();
    for (const id of [1, 2, 3, 4]) {
      const started = await host.startGroup({ ...group, group: id });
      if (id % 2 === 0) continue;
      await started.stop();
      await host.destroyGroup(id, { wholeGroup: true });
    }
    await host.stop();
    const { groups } = await disks[0].open({ deployment: "workers" });
    assertEquals(groups.map((it) => it.group).sort(), [2, TOMBSTONE_GROUP]);
  });

  it("gives no new groups to a worker whose storage has failed", async () => {
    for (const isUsed of [false, true]) {
      let isBroken = false;
      const onFlush = () => {
        if (isBroken) throw new Error("The disk is broken");
      };
      const disks = [new MemoryStorage({ onFlush }), new MemoryStorage()];
      const host = await new Rig(disks).start();
      const start = (id: number) => host.startGroup({ ...group, group: id });
      const list = isUsed ? await start(1) : undefined;
      isBroken = true;
      const error = await catchError(list?.propose(["a"]) ?? start(1));
      assert(isRaftError(error, "storageFailed"));
      await list?.closed;
      for (const id of [2, 3, 4]) await (await start(id)).propose(["a"]);
      // The broken disk may have data of this group.
      assert(isRaftError(await catchError(start(1)), "storageFailed"));
      await host.stop();
    }
  });

  it("closes a storage that is opening when another worker fails", async () => {
    const log: string[] = [];
    let open = () => {};
    const isOpen = new Promise<void>((resolve) => open = resolve);
    let workers = 0;
    const rig = new Rig();
    const starting = rig.start({}, (disk) => {
      if (++workers === 2) {
        // The first worker is still opening its storage when this one fails.
        setTimeout(open, 20);
        throw new Error("There is no disk");
      }
      const storage = disk.attach();
      const [begin, end] = [storage.open.bind(storage), storage.close];
      storage.open = async (identity) => {
        log.push("open");
        await isOpen;
        return await begin(identity);
      };
      storage.close = async () => {
        await end.call(storage);
        log.push("close");
      };
      return storage;
    });
    const [first] = rig.threads;
    assert(first !== undefined);
    first.terminate = () => {
      log.push("terminate");
      return Promise.resolve();
    };
    await assertRejects(() => starting, Error, "There is no disk");
    assertEquals(log, ["open", "close", "terminate"]);
  });

  it("delivers all events before it stops", async () => {
    const host = await new Rig().start();
    const hostEvents = all(host.events());
    const ids = Array.from({ length: 50 }, (_, index) => index + 1);
    const lists = await Promise.all(
      ids.map((id) => host.startGroup({ ...group, group: id })),
    );
    const [list] = lists;
    assert(list !== undefined);
    const events = list.events()[Symbol.asyncIterator]();
    await list.ready;
    await host.stop();
    // This reader was too slow to read any event before.
    const types: GroupEvent["type"][] = [];
    for (;;) {
      const next = await events.next();
      if (next.done === true) break;
      types.push(next.value.type);
    }
    assertEquals(types.slice(-2), ["stopping", "stopped"]);
    const later = await all(list.events());
    assertEquals(later.map(({ type }) => type), [
      ...["role", "leader", "membership", "ready", "stopped"],
    ]);
    assertEquals((await hostEvents).filter(isStopped).length, ids.length);
    assertEquals(host.status().groupCount, 0);
  });

  it("does not start a destroyed member on another worker", async () => {
    const rig = new Rig();
    const host = await rig.start();
    for (const id of [1, 2, 3, 4]) {
      const list = await host.startGroup({ ...group, group: id });
      await list.stop();
    }
    // Only group 3 remains. It is on the same worker as the destroyed group 1.
    for (const id of [1, 2, 4]) await host.destroyGroup(id);
    await host.stop();
    const next = await rig.again().start();
    assertEquals(next.groups(), [3]);
    const error = await catchError(next.startGroup(group));
    assert(isRaftError(error, "removedMember"));
    await next.stop();
  });

  it("rejects a wrong address, and recovery.moved without groups", async () => {
    const rig = new Rig();
    const refused = await catchError(rig.start({ recovery: { moved: true } }));
    assert(isRaftError(refused, "identityMismatch"));
    const host = await rig.again().start();
    await (await host.startGroup(group)).ready;
    await host.stop();
    const moved = { address: "127.0.0.1:2" };
    await assertRejects(
      () => rig.again().start(moved),
      RaftError,
      'this host has the address "127.0.0.1:1"',
    );
    const next = await rig.again().start({
      ...moved,
      recovery: { moved: true },
    });
    assertEquals(next.groups(), [1]);
    await next.stop();
  });
});

describe("RaftGroup in a worker", () => {
  it("ignores mutations of a command after propose()", async () => {
    const host = await new Rig().start();
    const list = await host.startGroup(group);
    const command = ["a"];
    const proposed = [
      list.propose(command),
      list.session().propose(command),
      list.session("client").propose(command),
    ];
    command.push("b");
    await Promise.all(proposed);
    assertEquals(await list.read(undefined), ["a", "a", "a"]);
    await host.stop();
  });

  it("shows the current status after each event, and after snapshot() and stop()", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const list = await host.startGroup(group);
    for await (const { type } of list.events()) {
      if (type !== "leading") continue;
      assertEquals(list.status().role, "leader");
      break;
    }
    await list.read(undefined);
    // The loop has ended, so the worker was told to stop sending events.
    assert(rig.threads.some(({ received }) => received.includes("abort")));
    await list.propose(["a"]);
    assertEquals(await list.snapshot(), list.status().snapshotIndex);
    await list.stop();
    assertEquals(list.status().stopped?.code, "stopped");
    await host.stop();
  });

  it("limits the number and size of calls queued for a blocked worker", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const limits = [
      { maxPendingCount: 2, maxPendingReads: 1 },
      { maxPendingBytes: 12 }, // Three commands of four bytes.
    ];
    for (const limit of limits) {
      const list = await host.startGroup({ ...group, limits: limit });
      await list.ready;
      for (const thread of rig.threads) thread.block();
      const waiting = [1, 2, 3].map(() => catchError(list.propose(["a"])));
      let error: unknown;
      list.propose(["a"]).catch((thrown) => error = thrown);
      await sleep(0);
      assert(isRaftError(error, "overloaded"));
      assertEquals(error.outcome, "notAppended");
      for (const thread of rig.threads) thread.unblock();
      await Promise.all(waiting);
      await list.stop();
    }
    await host.stop();
  });

  it("counts aborted calls toward the limit until the worker receives them", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const list = await host.startGroup({
      ...group,
      limits: { maxPendingBytes: 12 }, // Three commands of four bytes.
    });
    await list.ready;
    for (const thread of rig.threads) thread.block();
    for (let count = 0; count < 3; count++) {
      const given = new AbortController();
      const call = catchError(list.propose(["a"], { signal: given.signal }));
      given.abort("no time");
      assertEquals(await call, "no time");
    }
    let error: unknown;
    list.propose(["a"]).catch((thrown) => error = thrown);
    await sleep(0);
    assert(isRaftError(error, "overloaded"));
    for (const thread of rig.threads) thread.unblock();
    await list.read(undefined);
    assertEquals(list.pendingCount, 0);
    await list.propose(["a"]);
    await host.stop();
  });

  it("limits the size of session commands queued for a worker", async () => {
    const rig = new Rig();
    const host = await rig.start();
    const list = await host.startGroup({
      ...group,
      limits: { maxPendingBytes: 12 }, // Three commands of four bytes.
    });
    await list.ready;
    for (const thread of rig.threads) thread.block();
    const waiting = [1, 2, 3].map(() =>
      catchError(list.session().propose(["a"]))
    );
    let error: unknown;
    list.session().propose(["a"]).catch((thrown) => error = thrown);
    await sleep(0);
    assert(isRaftError(error, "overloaded"));
    assertEquals(error.outcome, "notAppended");
    for (const thread of rig.threads) thread.unblock();
    await Promise.all(waiting);
    await host.stop();
  });

  it("reports machine errors even if they are uncloneable or immutable", async () => {
    for (const command of ["throw", "abort"]) {
      const host = await new Rig().start();
      const list = await host.startGroup(group);
      await catchError(list.propose([command]));
      const { cause, code, message } = await list.closed;
      assertEquals(code, "machineFailed");
      assertStringIncludes(message, "no room");
      assert(cause instanceof Error);
      assertEquals(cause.message, "no room");
      await host.stop();
    }
  });

  it("reports its staleness as unknown after a system suspend", () => {
    let [now, wall] = [100, 1_000];
    const clock = new ViewClock({ now: () => now, wallNow: () => wall });
    now += 50;
    wall += 50;
    assertEquals(clock.age(100), { ageMs: 50, isCertain: true });
    wall += 60_000;
    assertEquals(clock.age(100).isCertain, false);
    now += 10;
    wall += 10;
    assertEquals(clock.age(155), { ageMs: 5, isCertain: true });
  });
});

function isStopped({ type }: GroupEvent | HostEvent): boolean {
  return type === "stopped";
}
