import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { Worker as NodeWorker } from "node:worker_threads";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../src/contracts/errors.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import type { GroupStatus, HostEvent } from "../../../src/contracts/status.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import type { WorkerThread } from "../../../src/workers/threads.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { startVirtualTime } from "../../support/host/virtual_time.ts";
import { freeAddress } from "../../support/ports.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";
import { machines } from "../../support/workers/machines.ts";
import { until } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { fulfilled } from "../../support/host/outcomes.ts";

type Machines = typeof machines;

const isNode = !("Deno" in globalThis) && !("Bun" in globalThis);
/** Each worker would take longer to load the sources than to run its test. */
const file = pathToFileURL(bundleOf("tests/support/workers/journal_worker.ts"));

function newWorker(from: URL = file): WorkerThread {
  return isNode ? new NodeWorker(from) : new Worker(from, { type: "module" });
}

const directory = temporaryDirectory();
const deployment = "workers";

function startHost(
  address: string,
  thread: () => WorkerThread = newWorker,
  workers = 2,
): Promise<WorkerHost<Machines>> {
  return WorkerHost.start<Machines>({
    log: false,
    deployment,
    address,
    workers,
    newWorker: () => thread(),
    tuning: { tickMs: 20 },
    transport: new TcpTransport(),
    data: join(directory, address.replace(":", "-")),
  });
}

/** Starts a host without workers. */
function startPlain(address: string): Promise<RaftHost> {
  const storage = new MemoryStorage();
  return RaftHost.start({
    log: false,
    deployment,
    address,
    storage,
    transport: new TcpTransport(),
    tuning: { tickMs: 20 },
  });
}

/** Starts a host, runs the test, and stops the host. */
async function withHost(
  address: string,
  test: (host: WorkerHost<Machines>) => Promise<void>,
  thread?: () => WorkerThread,
): Promise<void> {
  const host = await startHost(address, thread);
  try {
    await test(host);
  } finally {
    await host.stop();
  }
}

describe("WorkerHost", () => {
  // Two hosts with two workers each, and a host without workers.
  let hosts: WorkerHost<Machines>[];
  let plain: RaftHost;
  const members: { id: number; address: string }[] = [];

  before(async () => {
    for (let id = 1; id <= 3; id++) {
      members.push({ id, address: await freeAddress() });
    }
    const [first = "", second = "", third = ""] = members.map((one) =>
      one.address
    );
    hosts = await Promise.all([startHost(first), startHost(second)]);
    plain = await startPlain(third);
  });

  after(async () => {
    await Promise.all([...hosts, plain].map((host) => host.stop()));
  });

  /** Starts a group on all hosts. Returns its members. */
  async function startGroup(group: number) {
    const options = { group, members };
    const [first, second, third] = await Promise.all([
      hosts[0]?.startGroup({ ...options, id: 1, machine: "journal" }),
      hosts[1]?.startGroup({ ...options, id: 2, machine: "journal" }),
      plain.startGroup({ ...options, id: 3, machine: machines.journal() }),
    ]);
    assert(first !== undefined && second !== undefined);
    // Five threads of one process run their first handshakes at once, which must
    // not use up the deadline of the first call.
    await Promise.all([first.ready, second.ready, third.ready]);
    return { first, second, third };
  }

  it("runs groups that also have a member on a host without workers", async () => {
    const groups = await Promise.all([1, 2, 3].map(startGroup));
    for (const { first, second, third } of groups) {
      // If the leader's thread gets no CPU time for a second, another member
      // becomes the leader. A session then retries an unanswered command.
      await first.session("first").propose("a");
      await third.session("third").propose("b");
      const { index } = await second.session("second").propose("c");
      const lines = ["a", "b", "c"];
      assertEquals(await first.read(null), lines);
      assertEquals(await third.read(null), lines);
      await until(() => first.status().appliedIndex >= index);
      assertEquals(first.status().conf.voters, [1, 2, 3]);
      // The hosts can move the leadership at any time. `explain` reports this.
      await until(() => first.explain().reasons.length === 0);
      assertEquals(first.explain().serving, true);
    }
    assertEquals(hosts[0]?.groups(), [1, 2, 3]);
  });

  it("runs work only while its member leads", async () => {
    const { first, second } = await startGroup(11);
    const terms: number[] = [];
    const ended = new AbortController();
    const working = first.whileLeading(async (signal, term) => {
      terms.push(term);
      if (!signal.aborted) {
        await new Promise((stop) => signal.addEventListener("abort", stop));
      }
    }, { signal: ended.signal });
    await second.session("second").propose("a");
    while (first.status().role !== "leader") {
      await second.transferLeadership(1).catch(() => {});
    }
    await until(() => terms.length > 0);
    ended.abort();
    await working;
    // The member can lead in several terms, but it runs the work once in each.
    assertEquals(terms, [...new Set(terms)]);
  });

  it("rejects invalid calls just as RaftHost does", async () => {
    const { first } = await startGroup(12);
    const options = { group: 13, id: 1, members } as const;
    await assertRejects(
      () =>
        Reflect.apply(hosts[0]?.startGroup ?? String, hosts[0], [{
          ...options,
          machine: "other",
        }]),
      TypeError,
      'machine is "other" (a string), expected journal',
    );
    await assertRejects(
      () => first.propose("a", Object({ timeout: 5 })),
      TypeError,
      'there is no option "timeout"',
    );
    await assertRejects(
      () => first.propose(Object(() => {})),
      TypeError,
      "Cannot copy a value to another thread",
    );
    const error = await first.propose(Object(5)).catch((error) => error);
    assert(isRaftError(error, "invalidCommand"));
    assertEquals(error.outcome, "notAppended");
    const reason = new Error("no time");
    const signal = AbortSignal.abort(reason);
    assertEquals(
      await first.propose("a", { signal }).catch((error) => error),
      reason,
    );
    // The errors above did not disturb other calls.
    assertEquals((await first.session("first").propose("b")).result, 1);
  });

  it("restarts a stopped group and destroys its data", async () => {
    const { first, second, third } = await startGroup(15);
    await first.session("first").propose("a");
    await first.stop();
    assertEquals((await first.closed).code, "stopped");
    const again = await hosts[0]?.startGroup({
      group: 15,
      id: 1,
      machine: "journal",
    });
    assertEquals(await again?.read(null), ["a"]);
    await Promise.all([again, second, third].map((one) => one?.stop()));
    await hosts[0]?.destroyGroup(15, { wholeGroup: true });
    assertEquals(hosts[0]?.groups().includes(15), false);
  });
});

// Virtual time rules out unplanned elections. It does not reach other threads,
// so these workers run in the thread of the test.
describe("WorkerHost on virtual time", () => {
  const hosts: WorkerHost<Machines>[] = [];
  const members: { id: number; address: string }[] = [];
  let stopTime: () => void;

  before(async () => {
    stopTime = startVirtualTime({ realIo: true });
    const newThread = () =>
      new LocalThread({
        machines,
        storage: () => new MemoryStorage(),
        transport: () => new TcpTransport({ listen: false }),
      });
    for (const id of [1, 2, 3]) {
      const address = await freeAddress();
      members.push({ id, address });
      hosts.push(await startHost(address, newThread));
    }
  });

  after(async () => {
    await Promise.all(hosts.map((host) => host.stop())).finally(stopTime);
  });

  it("supports every group method", async () => {
    const [first, second] = await Promise.all(
      hosts.map((host, at) =>
        host.startGroup({ group: 1, id: at + 1, members, machine: "journal" })
      ),
    );
    assert(first !== undefined && second !== undefined);
    await first.ready;

    const appended: number[] = [];
    const onAppended = ({ index }: { index: number }) => appended.push(index);
    const both = await fulfilled(first.proposeAll(["a", "b"], { onAppended }));
    assertEquals(appended, both.map(({ index }) => index));

    const session = first.session("client");
    const sequence = 1;
    const { result } = await session.propose("c", { sequence });
    const again = second.session("client");
    assertEquals((await again.propose("c", { sequence })).result, result);
    await second.clearClient("client");
    await assertRejects(() => session.propose("c", { sequence }), RaftError);
    const unnamed = first.session();
    await unnamed.propose("d");
    assertEquals((await first.session(unnamed.client).propose("e")).result, 5);

    assertEquals(await first.read(null, { consistency: "stale" }), [
      ..."abcde",
    ]);
    await first.transferLeadership(2);
    await until(() =>
      second.status().role === "leader" && first.status().leader === 2
    );
    assert(await first.snapshot() > 0);
    const backup = await second.backup();
    let bytes = 0;
    for await (const chunk of backup.chunks()) bytes += chunk.length;
    assertEquals(backup.manifest.group, 1);
    assert(bytes > 0);
    backup.release();

    const { conf } = await first.changeMembership({ demote: [3] });
    assertEquals(conf.learners, [3]);
    assertEquals(first.pendingCount, 0);
    assertEquals(first.term, first.status().term);
  });
});

describe("WorkerHost with one member", () => {
  it("resumes from its data after a restart", async () => {
    const address = await freeAddress();
    const members = [{ id: 1, address }];
    const groups = [1, 2, 3];
    for (const round of [1, 2]) {
      await withHost(address, async (host) => {
        if (round === 2) assertEquals(host.groups(), groups);
        for (const group of groups) {
          const options = {
            group,
            id: 1,
            members,
            machine: "journal",
          } as const;
          const journal = await host.startGroup(options);
          assertEquals((await journal.propose("line")).result, round);
        }
      });
    }
  });

  it("streams a backup from its worker", async () => {
    const address = await freeAddress();
    const members = [{ id: 1, address }];
    const options = { group: 1, id: 1, members, machine: "journal" } as const;
    await withHost(address, async (host) => {
      const journal = await host.startGroup(options);
      await journal.propose("a line");
      const backup = await journal.backup();
      let text = "";
      for await (const chunk of backup.chunks()) {
        text += new TextDecoder().decode(chunk);
      }
      backup.release();
      assert(text.includes("a line"), text);
    });
  });

  it("sends a snapshot to a new member", async () => {
    const [address, other] = [await freeAddress(), await freeAddress()];
    await withHost(address, (host) =>
      withHost(other, async (joining) => {
        const options = {
          group: 1,
          machine: "journal",
          snapshots: { trailing: 0 },
        } as const;
        const members = [{ id: 1, address }];
        const alone = await host.startGroup({ ...options, id: 1, members });
        await alone.ready;
        await alone.stop();
        const first = await host.startGroup({ ...options, id: 1, join: true });
        const line = "x".repeat(100_000);
        for (let count = 0; count < 20; count++) await first.propose(line);
        await first.snapshot();
        const second = await joining.startGroup({
          ...options,
          id: 2,
          join: true,
        });
        await first.changeMembership({ add: [{ id: 2, address: other }] });
        const lines = await second.read(null);
        assertEquals(lines.length, 20);
        assert(lines.every((one) => one === line));
        await until(() => second.status().snapshotIndex > 0);
      }));
  });

  it("reports why a member has stopped", async () => {
    const address = await freeAddress();
    const members = [{ id: 1, address }];
    const options = { group: 1, id: 1, members, machine: "journal" } as const;
    await withHost(address, async (host) => {
      const journal = await host.startGroup(options);
      await assertRejects(() => journal.propose("throw"), RaftError);
      const { code, cause } = await journal.closed;
      assertEquals(code, "machineFailed");
      assert(cause instanceof Error);
      assertEquals(cause.message, "the machine broke");
      await journal.stop();
      assertEquals(journal.status().stopped?.code, "machineFailed");
      const types = [];
      for await (const { type } of journal.events()) types.push(type);
      assertEquals(types.at(-1), "stopped");
    });
  });

  it("keeps running after some workers have exited", async () => {
    const address = await freeAddress();
    const members = [{ id: 1, address }];
    const host = await startHost(address, newWorker, 3);
    const seen: HostEvent[] = [];
    const watching = (async () => {
      for await (const event of host.events()) seen.push(event);
    })();
    const start = (from: WorkerHost<Machines>, group: number) =>
      from.startGroup({ group, id: 1, members, machine: "journal" });
    const [first, second, third] = [
      await start(host, 1),
      await start(host, 2),
      await start(host, 3),
    ];
    await Promise.allSettled([first.propose("crash"), second.propose("exit")]);
    const { code, message } = await first.closed;
    assertEquals(code, "machineFailed");
    assert(message.includes("The thread has crashed"), message);
    assertEquals((await second.closed).code, "machineFailed");
    assertEquals((await third.propose("a")).result, 1);
    // The groups of the lost workers no longer count.
    assert(host.status().groupCount <= 1);
    await host.stop();
    await watching;
    const stopped = seen.flatMap((event) =>
      event.type === "stopped" ? [[event.group, event.reason.code]] : []
    );
    assertEquals(stopped.sort(), [
      ...[[1, "machineFailed"], [2, "machineFailed"], [3, "stopped"]],
    ]);
    // The data of the workers is not locked.
    const again = await startHost(address, newWorker, 3);
    assertEquals(again.groups(), [1, 2, 3]);
    await again.stop();
  });

  it("accepts the Worker of node:worker_threads on each runtime", async () => {
    const address = await freeAddress();
    const members = [{ id: 1, address }];
    await withHost(address, async (host) => {
      const [first, second] = await Promise.all(
        [1, 2].map((group) =>
          host.startGroup({ group, id: 1, members, machine: "journal" })
        ),
      );
      await first?.propose("crash").catch(() => {});
      assertEquals((await first?.closed)?.code, "machineFailed");
      assertEquals((await second?.propose("a"))?.result, 1);
    }, () => new NodeWorker(file));
  });

  for (const failing of ["thread", "storage"]) {
    it(`wakes a quiesced group if the ${failing} of its leader fails`, async () => {
      let isBroken = false;
      const onFlush = () => {
        if (isBroken) throw new Error("The disk is broken");
      };
      const members: { id: number; address: string }[] = [];
      for (let id = 1; id <= 3; id++) {
        members.push({ id, address: await freeAddress() });
      }
      const [own = "", ...others] = members.map(({ address }) => address);
      const thread = new LocalThread({
        machines,
        storage: () => new MemoryStorage({ onFlush }),
        transport: () => new TcpTransport({ listen: false }),
      });
      const end = thread.terminate.bind(thread);
      const host = await startHost(own, () => thread, 1);
      const plain = await Promise.all(others.map((one) => startPlain(one)));
      const options = { group: 1, members, tuning: { quiesceTicks: 20 } };
      const machine = "journal";
      const first = await host.startGroup({ ...options, id: 1, machine });
      const groups = await Promise.all(plain.map((one, at) => {
        const machine = machines.journal();
        return one.startGroup({ ...options, id: at + 2, machine });
      }));
      const all = (holds: (status: GroupStatus) => boolean) =>
        until(() => groups.every((group) => holds(group.status())));
      await first.ready;
      await first.transferLeadership(1);
      await all(({ leader, quiesced }) => leader === 1 && quiesced);
      if (failing === "thread") {
        // A dead thread does not stop its groups gracefully.
        thread.terminate = () => Promise.resolve();
        thread.crash();
      } else {
        isBroken = true;
        const other = { group: 2, id: 1, members, machine } as const;
        await assertRejects(() => host.startGroup(other), RaftError);
      }
      await all(({ leader }) => leader === 2 || leader === 3);
      await Promise.all([host, ...plain].map((one) => one.stop()));
      await end();
    });
  }

  it("ignores mutations of its options after start()", async () => {
    const names: string[] = [];
    const newWorker = () =>
      new LocalThread<{ name: string }>({
        machines,
        storage: (_worker, { name }) => {
          names.push(name);
          return new MemoryStorage();
        },
        transport: () => new SilentTransport(),
      });
    const address = "127.0.0.1:1";
    const [transport, other] = [new SilentTransport(), new SilentTransport()];
    const data = { name: "first" };
    const options = { deployment, address, workers: 1, newWorker, data };
    const changing = { ...options, transport };
    const starting = WorkerHost.start(changing);
    changing.transport = other;
    data.name = "second";
    await (await starting).stop();
    assertEquals(names, ["first"]);
    assertEquals([transport.isClosed, other.isClosed], [true, false]);
  });

  it("does not start if a worker cannot load its file or open its storage", async () => {
    const address = await freeAddress();
    const missing = new URL("./missing.ts", import.meta.url);
    await assertRejects(
      () =>
        WorkerHost.start({
          log: false,
          deployment,
          address,
          workers: 2,
          newWorker: () => newWorker(missing),
          transport: new TcpTransport(),
        }),
      RaftError,
      "has ended",
    );
    await withHost(address, async () => {
      await assertRejects(() => startHost(address), RaftError, "is using it");
    });
  });
});
