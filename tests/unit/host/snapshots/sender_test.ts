import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { unlessAborted } from "../../../../src/util/aborts.ts";
import type { InstallSnapshot } from "../../../../src/core/message.ts";
import type { ProgressStatus } from "../../../../src/core/status.ts";
import {
  EMPTY_CONF,
  type LogIndex,
  type MemberId,
  type Role,
  type SnapshotMeta,
  type Term,
} from "../../../../src/core/types.ts";
import { SnapshotQueue } from "../../../../src/host/limits/snapshot_queue.ts";
import { SnapshotSender } from "../../../../src/host/snapshots/sender.ts";
import type { SnapshotReader } from "../../../../src/contracts/storage.ts";
import type { SnapshotTransfer } from "../../../../src/contracts/transport.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { memberContext } from "../../../support/host/member_context.ts";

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

type Peer = Pick<ProgressStatus, "id" | "state" | "matchIndex">;

/** The parts of a peer's progress that the sender does not read. */
const NEW_PEER = {
  nextIndex: 0,
  pendingSnapshotIndex: 0,
  inflightCount: 0,
  batchBytes: 0,
  recentActive: false,
  paused: false,
  learner: false,
  lostLog: false,
  lagging: false,
};

/** A leader's snapshot sender with fake dependencies. */
class Bench {
  readonly clock = new ManualClock();
  readonly line = new FakeTransport();
  readonly reports: (readonly [MemberId, boolean])[] = [];
  readonly core: {
    role: Role;
    term: Term;
    progress: Peer[];
    commitIndex: LogIndex;
  } = {
    role: "leader",
    term: 1,
    progress: [
      { id: 2, state: "snapshot", matchIndex: 0 },
      { id: 3, state: "snapshot", matchIndex: 0 },
    ],
    commitIndex: 20,
  };
  /** The index and the error code of each snapshot that could not be read. */
  readonly unreadable: (readonly [LogIndex, string])[] = [];
  /** How often the sender has asked for a new snapshot. */
  retakeCount = 0;
  /** Index of the snapshot in the storage. */
  stored = 10;
  /** Without transfers, the log would be compacted up to this index. */
  compactable = 0;
  /** The entries up to this index exceed the log's size limit. */
  excess = 0;
  isAlive = true;
  /** Length that the storage declares. The snapshot actually has no data. */
  bytes = 0;
  lastIndex = 20;
  /** Replaces the storage's `snapshotReader`. */
  open: (() => Promise<SnapshotReader | undefined>) | undefined;
  readonly sender: SnapshotSender;

  constructor() {
    const status = memberContext().core.status();
    const context = memberContext({
      core: Object.assign(
        this.core,
        {
          status: () => ({
            ...status,
            commitIndex: this.core.commitIndex,
            lastIndex: this.lastIndex,
            progress: this.core.progress.map((peer) => ({
              ...NEW_PEER,
              ...peer,
            })),
          }),
          reportSnapshot: (peer, ok) => this.reports.push([peer, ok]),
        } satisfies Partial<RawNode>,
      ),
      storage: {
        snapshotReader: () =>
          this.open?.() ?? Promise.resolve({
            meta: metaAt(this.stored),
            bytes: this.bytes,
            chunks: () => noChunks(),
          }),
      },
      bulk: new SnapshotQueue(this.line, this.clock),
      clock: this.clock,
      electionMs: 200,
      isAlive: () => this.isAlive,
      peers: { addressOf: (id) => `host-${id}` },
      announcer: {
        snapshotFailed: (index, { code }) =>
          this.unreadable.push([index, code]),
      },
    });
    const taker = { retake: () => this.retakeCount++ };
    this.sender = new SnapshotSender(context, taker);
  }

  async send(to: MemberId, index = 10): Promise<void> {
    const message: InstallSnapshot = {
      type: "installSnapshot",
      from: 1,
      to,
      term: this.core.term,
      snapshot: metaAt(index),
    };
    this.sender.send(message);
    await microtasks();
  }

  async tick(ms = 0): Promise<void> {
    this.clock.skip(ms);
    this.sender.tick(this.compactable, this.excess);
    await microtasks();
  }
}

describe("SnapshotSender", () => {
  it("reports each transfer once, even if it was requested several times", async () => {
    const bench = new Bench();
    await bench.send(2);
    await bench.send(2);
    await bench.send(3);
    assertEquals(bench.line.begun, ["host-2", "host-3"]);
    bench.line.open[0]?.pass();
    bench.line.open[1]?.fail();
    await microtasks();
    await bench.tick();
    assertEquals(bench.reports, [[2, true], [3, false]]);
  });

  it("does not report a transfer that the core no longer needs", async () => {
    const ends: ((bench: Bench) => void)[] = [
      (bench) => {
        bench.core.progress = [{ id: 3, state: "snapshot", matchIndex: 0 }];
      },
      (bench) => {
        bench.core.progress = [{ id: 2, state: "replicate", matchIndex: 4 }];
      },
      (bench) => {
        bench.core.role = "follower";
      },
      (bench) => {
        bench.core.term = 2;
      },
    ];
    for (const end of ends) {
      const bench = new Bench();
      await bench.send(2);
      assertEquals(bench.sender.pinnedIndex, 10);
      end(bench);
      await bench.tick();
      assertEquals(bench.sender.pinnedIndex, Infinity);
      bench.line.open[0]?.pass();
      await microtasks();
      assertEquals(bench.reports, []);
    }
  });

  it("sends the stored snapshot if it is recent enough (H66)", async () => {
    const bench = new Bench();
    bench.stored = 30;
    await bench.send(2, 10);
    assertEquals(bench.sender.pinnedIndex, 30);
    bench.stored = 5;
    await bench.send(3, 10);
    assertEquals(bench.line.begun, ["host-2"]);
    assertEquals(bench.reports, [[3, false]]);
  });

  it("increases the delay after each failure, and resets it after a success", async () => {
    const bench = new Bench();
    const waits = [0, 100, 200, 400];
    for (const [at, ms] of waits.entries()) {
      await bench.send(2);
      await bench.tick(Math.max(0, ms - 1));
      assertEquals(bench.line.begun.length, ms === 0 ? at + 1 : at);
      await bench.tick(1);
      assertEquals(bench.line.begun.length, at + 1);
      bench.line.open[at]?.fail();
      await microtasks();
    }
    await bench.tick(800);
    await bench.send(2);
    bench.line.open.at(-1)?.pass();
    await microtasks();
    await bench.send(2);
    assertEquals(bench.line.begun.length, waits.length + 2);
  });

  it("reports a stall for four election timeouts after five failed attempts without a commit", async () => {
    const bench = new Bench();
    const fail = async (commitIndex: number, lastIndex: number) => {
      bench.core.commitIndex = commitIndex;
      bench.lastIndex = lastIndex;
      await bench.send(2);
      await bench.tick(2_000);
      bench.line.open.at(-1)?.fail();
      await microtasks();
      return bench.sender.isBlocked;
    };
    for (let count = 0; count < 4; count++) {
      assertEquals(await fail(15, 20), false);
    }
    // The leader commits without member 2. An entry that is still in flight
    // does not mean that the group is stuck.
    assertEquals(await fail(20, 20), false);
    assertEquals(await fail(20, 21), false);
    assertEquals(await fail(21, 22), false);
    assertEquals(await fail(21, 22), true);
    bench.core.role = "follower";
    await bench.tick(799);
    assertEquals(bench.sender.isBlocked, true);
    await bench.tick(1);
    assertEquals(bench.sender.isBlocked, false);
  });

  it("keeps the log until the member has caught up or the leader has taken five further snapshots (H66)", async () => {
    const bench = new Bench();
    await bench.send(2);
    bench.line.open[0]?.pass();
    await microtasks();
    await bench.tick();
    assertEquals(bench.sender.pinnedIndex, 10);
    bench.compactable = 30;
    for (const matchIndex of [10, 29]) {
      bench.core.progress = [{ id: 2, state: "replicate", matchIndex }];
      await bench.tick();
      assertEquals(bench.sender.pinnedIndex, 10);
    }
    bench.core.progress = [{ id: 2, state: "replicate", matchIndex: 30 }];
    await bench.tick();
    assertEquals(bench.sender.pinnedIndex, Infinity);

    bench.core.progress = [{ id: 2, state: "snapshot", matchIndex: 0 }];
    await bench.send(2);
    for (let count = 0; count < 4; count++) bench.sender.snapshotTaken();
    assertEquals(bench.sender.pinnedIndex, 10);
    bench.sender.snapshotTaken();
    assertEquals(bench.sender.pinnedIndex, Infinity);
    const reportCount = bench.reports.length;
    bench.line.open.at(-1)?.pass();
    await microtasks();
    await bench.tick();
    assertEquals(bench.reports.length, reportCount + 1);
  });

  it("keeps the log beyond its size limit only for a member that is up", async () => {
    const cases = [
      { isAlive: true, matchIndex: 10, pinned: 10 },
      { isAlive: false, matchIndex: 20, pinned: 10 },
      { isAlive: false, matchIndex: 19, pinned: Infinity },
    ];
    for (const { isAlive, matchIndex, pinned } of cases) {
      const bench = new Bench();
      await bench.send(2);
      bench.line.open[0]?.pass();
      await microtasks();
      Object.assign(bench, { isAlive, compactable: 30, excess: 20 });
      bench.core.progress = [{ id: 2, state: "replicate", matchIndex }];
      await bench.tick();
      assertEquals(bench.sender.pinnedIndex, pinned);
    }
  });
});

describe("a stored snapshot", () => {
  const chunks = () => {
    throw new Error("EIO");
  };
  const faults: readonly [string, Bench["open"], string][] = [
    ["is missing", () => Promise.resolve(undefined), "corrupt"],
    [
      "cannot be opened",
      () => Promise.reject(new Error("EIO")),
      "storageFailed",
    ],
    [
      "cannot be read",
      () => Promise.resolve({ meta: metaAt(10), bytes: 1, chunks }),
      "storageFailed",
    ],
  ];
  for (const [fault, open, code] of faults) {
    it(`is reported as unreadable if it ${fault}`, async () => {
      const bench = new Bench();
      bench.line.autoCompletes = true;
      bench.open = open;
      await bench.send(2);
      for (let round = 0; round < 5; round++) await microtasks();
      assertEquals(bench.reports, [[2, false]]);
      assertEquals(bench.unreadable, [[10, code]]);
      assertEquals(bench.retakeCount, 1);
    });
  }

  for (const [bytes, reports] of [[0, [[2, true]]], [1, [[2, false]]]]) {
    it(`is reported as sent only if no bytes are missing: ${bytes} missing (H65)`, async () => {
      const bench = new Bench();
      bench.line.autoCompletes = true;
      bench.bytes = Number(bytes);
      await bench.send(2);
      for (let round = 0; round < 5; round++) await microtasks();
      assertEquals<unknown>(bench.reports, reports);
      assertEquals(
        bench.unreadable.map(([, code]) => code),
        bytes === 0 ? [] : ["corrupt"],
      );
    });
  }
});
