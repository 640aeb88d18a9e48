import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftHost } from "../../../src/host/raft_host.ts";
import type { ExtendedMachine } from "../../../src/contracts/state_machine.ts";
import type { Transport } from "../../../src/contracts/transport.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { freeAddress } from "../../support/ports.ts";
import { LocalThread } from "./local_thread.ts";
import { machines } from "../../support/workers/machines.ts";

const deployment = "workers";
const tickMs = 10;

/** Starts a host with one worker, which runs in this thread. */
function startHost(
  address: string,
  transport: Transport,
  newJournal = machines.journal,
): Promise<WorkerHost<typeof machines>> {
  const newWorker = () =>
    new LocalThread({
      machines: { journal: newJournal },
      storage: () => new MemoryStorage(),
      transport: () => new TcpTransport({ listen: false }),
    });
  const options = {
    deployment,
    address,
    transport,
    newWorker,
    tuning: { tickMs },
  };
  return WorkerHost.start({ ...options, workers: 1 });
}

/**
 * A transport that breaks the first snapshot after a few chunks. `offsets`
 * contains the first offset of each transfer.
 */
function breakingTransport(offsets: number[]): Transport {
  const transport = new TcpTransport();
  const start = transport.start.bind(transport);
  async function* broken(
    chunks: AsyncIterable<Uint8Array>,
    isFirst: boolean,
  ): AsyncGenerator<Uint8Array> {
    let count = 0;
    for await (const chunk of chunks) {
      if (isFirst && ++count > 3) throw new Error("The connection broke");
      yield chunk;
    }
  }
  transport.start = (identity, handler) =>
    start(identity, {
      ...handler,
      snapshot: async (address, transfer, storageId) => {
        const chunks = (offset = 0) => {
          offsets.push(offset);
          return broken(transfer.chunks(offset), offsets.length === 1);
        };
        const changed = { ...transfer, chunks };
        await handler.snapshot?.(address, changed, storageId);
      },
    });
  return transport;
}

/** Counts how many captured states are in use. */
function countingJournal(used: Set<object>): () => ExtendedMachine<
  string,
  number,
  null,
  string[]
> {
  return () => {
    const machine = machines.journal();
    const snapshot = machine.snapshot.bind(machine);
    machine.snapshot = () => {
      const source = snapshot();
      used.add(source);
      const release = () => {
        used.delete(source);
        source.release?.();
      };
      return { chunks: () => source.chunks(), release };
    };
    return machine;
  };
}

describe("WorkerHost", () => {
  it("resumes an interrupted snapshot from a host without workers", async () => {
    const [address, other] = [await freeAddress(), await freeAddress()];
    const plain = await RaftHost.start({
      log: false,
      ...{ deployment, address, tuning: { tickMs } },
      storage: new MemoryStorage(),
      transport: new TcpTransport(),
    });
    const offsets: number[] = [];
    const host = await startHost(other, breakingTransport(offsets));
    const options = { group: 1, snapshots: { trailing: 0 } };
    const first = await plain.startGroup({
      ...options,
      id: 1,
      members: [{ id: 1, address }],
      ...GUARDED_BOOTSTRAP,
      machine: machines.journal(),
    });
    const line = "x".repeat(200_000);
    for (let count = 0; count < 10; count++) await first.propose(line);
    await first.snapshot();
    const second = await host.startGroup({
      ...{ ...options, id: 2, join: true },
      machine: "journal",
    });
    await first.changeMembership({ add: [{ id: 2, address: other }] });
    assertEquals(await second.read(null), await first.read(null));
    assertEquals(offsets.length, 2);
    assert((offsets[1] ?? 0) > 0);
    await Promise.all([host.stop(), plain.stop()]);
  });

  it("releases a partially read backup", async () => {
    const address = await freeAddress();
    const used = new Set<object>();
    const journal = countingJournal(used);
    const host = await startHost(address, new TcpTransport(), journal);
    const list = await host.startGroup({
      group: 1,
      id: 1,
      members: [{ id: 1, address }],
      machine: "journal",
    });
    await list.propose("x".repeat(1_000_000));
    const untilFree = async () => {
      for (let count = 0; count < 100 && used.size > 0; count++) {
        await list.read(null);
      }
      assertEquals(used.size, 0);
    };
    const unread = await list.backup();
    assertEquals(used.size, 1);
    unread.release();
    await untilFree();
    for await (const _chunk of (await list.backup()).chunks()) break;
    await untilFree();
    // The worker takes this backup, although the caller has given up.
    const reason = new Error("There is no time");
    const given = new AbortController();
    const aborted = list.backup({ signal: given.signal });
    given.abort(reason);
    await assertRejects(() => aborted, Error, reason.message);
    await list.backup().then(({ release }) => release());
    await untilFree();
    await host.stop();
  });
});
