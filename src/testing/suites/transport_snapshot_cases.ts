/**
 * Transport cases about snapshots.
 *
 * @module
 */
import type { SnapshotTransfer } from "../../contracts/transport.ts";
import { isSame } from "../../util/is_same.ts";
import {
  check,
  eventually,
  rejects,
  type TransportCases,
} from "./transport_host.ts";
import { sampleSnapshot } from "./transport_samples.ts";

export const SNAPSHOT_CASES: TransportCases = {
  async "a snapshot arrives completely, in order and with its metadata"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    const { transfer, bytes } = sampleSnapshot();
    await a.sendSnapshot(b, transfer);
    const [arrived] = b.snapshots;
    check(arrived !== undefined, "no snapshot arrived");
    check(arrived?.address === a.address, "a snapshot has a wrong sender");
    const { chunks: _, ...rest } = transfer;
    check(
      isSame(arrived?.transfer, rest),
      "the metadata of a snapshot changed",
    );
    check(isSame(arrived?.bytes, bytes), "the bytes of a snapshot changed");
  },

  async "sendSnapshot rejects if the receiver does not accept the snapshot"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    b.snapshotFailure = new Error(
      "Cannot store the snapshot: the disk is full",
    );
    const { transfer } = sampleSnapshot();
    await rejects(
      "sendSnapshot resolved for a rejected snapshot",
      a.sendSnapshot(b, transfer),
    );
    b.snapshotFailure = undefined;
    b.skipsSnapshots = true;
    const skipped = sampleSnapshot().transfer;
    await rejects(
      "sendSnapshot resolved for an incomplete snapshot",
      a.sendSnapshot(b, skipped),
    );
    b.skipsSnapshots = false;
    const source = new Error("Cannot read: damaged");
    const next = sampleSnapshot().transfer;
    await rejects(
      "sendSnapshot resolved although its source failed",
      a.sendSnapshot(b, { ...next, chunks: () => failing(next, source) }),
    );
    await eventually("the receiver's call ends", () => b.openSnapshots === 0);
    check(b.snapshots.length === 0, "an incomplete snapshot was accepted");
    await a.sendSnapshot(b, sampleSnapshot().transfer);
    check(b.snapshots.length === 1, "the next snapshot did not arrive");
  },

  async "an aborted snapshot rejects and is never accepted as complete"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    const controller = new AbortController();
    const { transfer } = sampleSnapshot();
    const chunks = () => abortAfterFirst(transfer, controller);
    const sending = a.sendSnapshot(
      b,
      { ...transfer, chunks },
      controller.signal,
    );
    await rejects("sendSnapshot resolved although it was aborted", sending);
    await eventually("the receiver's call ends", () => b.openSnapshots === 0);
    check(b.snapshots.length === 0, "an incomplete snapshot was accepted");
  },

  async "a snapshot starts at the offset that its receiver requests, even after its connection broke"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    b.keepsParts = true;
    const { transfer, bytes } = sampleSnapshot();
    let sent = 0;
    for (let attempt = 1; b.snapshots.length === 0; attempt++) {
      check(attempt < 9, "a snapshot never arrives after its connection broke");
      const controller = new AbortController();
      const before = b.kept.length;
      const chunks = async function* (fromOffset = 0) {
        check(
          fromOffset === before,
          `the receiver requested offset ${fromOffset}, expected ${before}`,
        );
        for await (const chunk of transfer.chunks(fromOffset)) {
          sent += chunk.length;
          yield chunk;
          if (chunk.length < 300_000) continue;
          await eventually("the chunk arrives", () => b.snapshotBytes === sent);
          const cut = new Error("The connection is cut");
          controller.abort(cut);
          throw cut;
        }
      };
      const sending = { ...transfer, chunks };
      await a.sendSnapshot(b, sending, controller.signal).catch(() => {});
      await eventually("the receiver's call ends", () => b.openSnapshots === 0);
    }
    check(
      isSame(b.snapshots[0]?.bytes, bytes),
      "the bytes of a snapshot changed",
    );
    check(
      sent === bytes.length,
      `${sent} bytes were sent, expected ${bytes.length}`,
    );
  },
};

async function* failing(
  { chunks }: SnapshotTransfer,
  error: Error,
): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks()) {
    yield chunk;
    throw error;
  }
}

async function* abortAfterFirst(
  { chunks }: SnapshotTransfer,
  controller: AbortController,
): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks()) {
    yield chunk;
    controller.abort(new Error("The sender aborts"));
  }
}
