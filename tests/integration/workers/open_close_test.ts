import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { defineMachine } from "../../../mod.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { Journal } from "../../support/host/machines.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";
import { withWorkerGroup } from "./worker_group.ts";
import { assertMentions } from "../../support/messages.ts";
import { sleep } from "../../support/waiting.ts";

const address = "127.0.0.1:1";

/** Starts a group in a worker. Its machine records `open` and `close`. */
async function start(closeError?: Error) {
  const calls: string[] = [];
  const machines = {
    journal: () =>
      Object.assign(new Journal(), {
        open: () => void calls.push("open"),
        async close() {
          // Let the worker report the stop of the member first.
          await sleep(200);
          calls.push("close");
          if (closeError !== undefined) throw closeError;
        },
      }),
  };
  const host = await WorkerHost.start<typeof machines>({
    log: false,
    deployment: "workers",
    address,
    workers: 1,
    newWorker: () =>
      new LocalThread<undefined>({
        machines,
        storage: () => new MemoryStorage(),
        transport: () => new SilentTransport(),
      }),
    transport: new SilentTransport(),
    tuning: { tickMs: 10 },
  });
  const group = await host.startGroup({
    group: 1,
    id: 1,
    members: [{ id: 1, address }],
    machine: "journal",
  });
  return { calls, group, host };
}

describe("a machine with open() and close() in a worker", () => {
  it("is closed when its host stops", async () => {
    const { calls, host } = await start();
    assertEquals(calls, ["open"]);
    await host.stop();
    assertEquals(calls, ["open", "close"]);
  });

  it("is closed before a failed member's `closed` promise resolves", async () => {
    const { calls, group, host } = await start();
    try {
      await assertRejects(() => group.propose("throw"), RaftError);
      await group.closed;
      assertEquals(calls, ["open", "close"]);
    } finally {
      await host.stop();
    }
  });

  it("makes stop() reject if close() fails", async () => {
    const { group, host } = await start(new Error("the file is broken"));
    try {
      await assertRejects(() => group.stop(), RaftError, "the file is broken");
    } finally {
      await host.stop();
    }
  });
});

describe("a machine with tasks in a worker", () => {
  it("is refused at its start, because they would never run", async () => {
    const machine = defineMachine({
      state: {},
      tasks: { mail: {} },
      commands: {},
    })();
    const { code, message } = await assertRejects(
      () => withWorkerGroup(machine, {}, () => Promise.resolve()),
      RaftError,
    );
    assertEquals(code, "unsupported");
    assertMentions(message, "tasks", "RaftHost");
  });
});
