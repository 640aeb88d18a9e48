/** A group of one member in a worker, for tests that need no network. */
import type { ExtendedMachine } from "../../../src/contracts/state_machine.ts";
import type { Storage } from "../../../src/contracts/storage.ts";
import type { GroupOptions } from "../../../src/host/options.ts";
import type { GroupOf } from "../../../src/host/raft_group.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";

type AnyMachine = ExtendedMachine<unknown, unknown, unknown, unknown, unknown>;

export interface WorkerScene<Machine extends AnyMachine> {
  readonly group: GroupOf<() => Machine>;
  readonly host: AsyncDisposable & Pick<WorkerHost, "drain" | "status">;
  readonly logger: RecordingLogger;
  readonly machine: Machine;
  readonly thread: LocalThread<undefined>;
}

export async function withWorkerGroup<Machine extends AnyMachine>(
  machine: Machine,
  limits: GroupOptions<never, never, never, never>["limits"],
  test: (scene: WorkerScene<Machine>) => Promise<void>,
  storage: () => Storage = () => new MemoryStorage(),
): Promise<void> {
  const address = "127.0.0.1:1";
  const machines = { only: (): AnyMachine => machine };
  const thread = new LocalThread<undefined>({
    machines,
    storage,
    transport: () => new SilentTransport(),
  });
  const logger = new RecordingLogger();
  const host = await WorkerHost.start<typeof machines>({
    deployment: "workers",
    log: logger,
    address,
    workers: 1,
    newWorker: () => thread,
    transport: new SilentTransport(),
    tuning: { tickMs: 10 },
  });
  try {
    const group = await host.startGroup({
      group: 1,
      id: 1,
      members: [{ id: 1, address }],
      machine: "only",
      limits,
    });
    await group.ready;
    await test({
      group: group as GroupOf<() => Machine>,
      host,
      logger,
      machine,
      thread,
    });
  } finally {
    await host.stop();
    await thread.ended;
  }
}
