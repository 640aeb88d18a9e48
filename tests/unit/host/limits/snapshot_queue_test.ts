import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { unlessAborted } from "../../../../src/util/aborts.ts";
import type { ProgressStatus } from "../../../../src/core/status.ts";
import {
  EMPTY_CONF,
  type MemberId,
  type SnapshotMeta,
} from "../../../../src/core/types.ts";
import { SnapshotQueue } from "../../../../src/host/limits/snapshot_queue.ts";
import type { SnapshotTransfer } from "../../../../src/contracts/transport.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks, watch } from "../../../support/host/world.ts";

/** A transport whose snapshot transfers end when the test ends them. */
class FakeTransport {
  readonly begun: string[] = [];
  /** If true, transfers complete on their own once all data is read. */
  autoCompletes = false;
  /** Functions that end the running transfers. */
  readonly open: { readonly pass: () => void; readonly fail: () => void }[] =
    [];

  async sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    this.begun.push(address);
    if (this.autoCompletes) {
      for await (const _ of transfer.chunks());
      return;
    }
    const work = new Promise<void>((resolve, reject) => {
      const fail = () => reject(new Error("The transfer broke"));
      this.open.push({ pass: resolve, fail });
    });
    return unlessAborted(work, signal);
  }
}

function metaAt(index: number): SnapshotMeta {
  return { index, term: 1, conf: { ...EMPTY_CONF, voters: [1] } };
}

async function* noChunks(): AsyncGenerator<Uint8Array> {}

function transferTo(to: MemberId): SnapshotTransfer {
  const chunks = () => noChunks();
  return { group: 1, from: 1, to, term: 1, meta: metaAt(1), chunks };
}

type Peer = Pick<ProgressStatus, "id" | "state" | "matchIndex">;

describe("SnapshotQueue", () => {
  it("sends at most four snapshots at a time, in the order of the calls (H110)", async () => {
    const line = new FakeTransport();
    const queue = new SnapshotQueue(line, new ManualClock());
    const states = [1, 2, 3, 4, 5, 6].map((to) =>
      watch(queue.send(`${to}`, transferTo(to), new AbortController()))
    );
    await microtasks();
    assertEquals(line.begun, ["1", "2", "3", "4"]);
    line.open[2]?.fail();
    await microtasks();
    assertEquals(line.begun, ["1", "2", "3", "4", "5"]);
    line.open[0]?.pass();
    await microtasks();
    assertEquals(line.begun.at(-1), "6");
    assertEquals(
      states.map((state) => state().type),
      ["resolved", "pending", "rejected", "pending", "pending", "pending"],
    );
  });

  it("sends at most two snapshots at a time to one host (H110)", async () => {
    const line = new FakeTransport();
    const queue = new SnapshotQueue(line, new ManualClock());
    for (const to of ["1", "1", "1", "1", "2", "3", "4"]) {
      watch(queue.send(to, transferTo(Number(to)), new AbortController()));
    }
    await microtasks();
    assertEquals(line.begun, ["1", "1", "2", "3"]);
    line.open[2]?.pass();
    line.open[3]?.pass();
    await microtasks();
    assertEquals(line.begun.slice(4), ["4"]);
    line.open[0]?.pass();
    await microtasks();
    assertEquals(line.begun.slice(5), ["1"]);
  });

  it("aborts a transfer if the receiver takes no data for a minute", async () => {
    const line = new FakeTransport();
    const clock = new ManualClock();
    const queue = new SnapshotQueue(line, clock);
    const states = ["1", "1", "2", "2", "3"].map((to) =>
      watch(queue.send(to, transferTo(Number(to)), new AbortController()))
    );
    await microtasks();
    assertEquals(line.begun, ["1", "1", "2", "2"]);
    while (clock.fireNext(59_999));
    await microtasks();
    assertEquals(line.begun.length, 4);
    while (clock.fireNext(60_000));
    await microtasks();
    assertEquals(line.begun.at(-1), "3");
    line.open.at(-1)?.pass();
    await microtasks();
    const types = states.map((state) => state().type);
    assertEquals(types, [...Array(4).fill("rejected"), "resolved"]);
    assertEquals(clock.timerCount, 0);
  });

  it("frees the slot of a transfer whose receiver hangs in `restore`", async () => {
    let begunCount = 0;
    const clock = new ManualClock();
    const queue = new SnapshotQueue({
      async sendSnapshot(_address, transfer) {
        begunCount++;
        for await (const _ of transfer.chunks());
        await new Promise(() => {});
      },
    }, clock);
    for (let count = 0; count < 5; count++) {
      watch(queue.send("1", transferTo(1), new AbortController()));
    }
    await microtasks();
    assertEquals(begunCount, 2);
    while (clock.fireNext(5_000));
    await microtasks();
    assertEquals(begunCount, 4);
  });

  it("removes an aborted transfer from the queue", async () => {
    const line = new FakeTransport();
    const queue = new SnapshotQueue(line, new ManualClock());
    for (const to of [1, 2, 3, 4]) {
      watch(queue.send(`${to}`, transferTo(to), new AbortController()));
    }
    const controller = new AbortController();
    const waiting = watch(queue.send("5", transferTo(5), controller));
    watch(queue.send("6", transferTo(6), new AbortController()));
    controller.abort(new Error("enough"));
    await microtasks();
    assertEquals(waiting().type, "rejected");
    line.open[0]?.pass();
    await microtasks();
    assertEquals(line.begun.at(-1), "6");
  });
});
