import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { unlessAborted } from "../../../src/util/aborts.ts";
import type { InstallSnapshot } from "../../../src/core/message.ts";
import type { ProgressStatus } from "../../../src/core/status.ts";
import {
  EMPTY_CONF,
  type LogIndex,
  type MemberId,
  type Role,
  type SnapshotMeta,
  type Term,
} from "../../../src/core/types.ts";
import { BulkLane } from "../../../src/host/engine/bulk_lane.ts";
import { paced } from "../../../src/host/snapshots/chunk_streams.ts";
import { SnapshotReceiver } from "../../../src/host/snapshots/receiver.ts";
import { SnapshotSender } from "../../../src/host/snapshots/sender.ts";
import { noop } from "../../../src/util/tasks.ts";
import type { SnapshotReader } from "../../../src/contracts/storage.ts";
import type { SnapshotTransfer } from "../../../src/contracts/transport.ts";
import { ManualClock } from "../support/manual_clock.ts";
import { microtasks, watch } from "../support/world.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import { memberContext } from "../support/member_context.ts";

const NEVER = new AbortController().signal;

/** A transport whose snapshot transfers end when the test ends them. */
class FakeLine {
  readonly begun: string[] = [];
  /**
   * If true, each transfer succeeds by itself after it has read all data of the
   * snapshot.
   */
  isDrawing = false;
  /** Functions that end the running transfers. */
  readonly open: { readonly pass: () => void; readonly fail: () => void }[] =
    [];

  async sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    this.begun.push(address);
    if (this.isDrawing) {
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
  priority: 0,
};

/** A leader's snapshot sender with fake dependencies. */
class Bench {
  readonly clock = new ManualClock();
  readonly line = new FakeLine();
  readonly reports: (readonly [MemberId, boolean])[] = [];
  /** Members to which the sender has handed over the leadership. */
  readonly successors: MemberId[] = [];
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
  /** Length that the storage declares. The snapshot actually has no data. */
  bytes = 0;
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
            lastIndex: 20,
            progress: this.core.progress.map((peer) => ({
              ...NEW_PEER,
              ...peer,
            })),
          }),
          reportSnapshot: (peer, ok) => this.reports.push([peer, ok]),
          transferLeadership: (to) => {
            this.successors.push(to);
            return "pending";
          },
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
      bulk: new BulkLane(this.line, this.clock),
      clock: this.clock,
      electionMs: 100,
      peers: { addressOf: (id) => `host-${id}` },
      announcer: {
        snapshotFailed: (index, { code }) =>
          this.unreadable.push([index, code]),
      },
    });
    const taker = { retake: () => this.retakeCount++ };
    this.sender = new SnapshotSender(context, taker, { successor: () => 3 });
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
    this.sender.tick(this.compactable);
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
      assertEquals(bench.sender.activeCount, 1);
      end(bench);
      await bench.tick();
      assertEquals(bench.sender.activeCount, 0);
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

  it("hands over the leadership if five attempts have failed and nothing is committed", async () => {
    const bench = new Bench();
    const fail = async (commitIndex: number) => {
      bench.core.commitIndex = commitIndex;
      await bench.send(2);
      await bench.tick(2_000);
      bench.line.open.at(-1)?.fail();
      await microtasks();
    };
    for (let count = 0; count < 4; count++) await fail(15);
    // The leader still commits entries without member 2, or no entries wait.
    for (const commitIndex of [17, 18, 20, 20, 19]) await fail(commitIndex);
    assertEquals(bench.successors, []);
    await fail(19);
    assertEquals(bench.successors, [3]);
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
    for (let count = 0; count < 4; count++) bench.sender.took();
    assertEquals(bench.sender.pinnedIndex, 10);
    bench.sender.took();
    assertEquals(bench.sender.pinnedIndex, Infinity);
    assertEquals(bench.sender.activeCount, 1);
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
      bench.line.isDrawing = true;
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
      bench.line.isDrawing = true;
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

describe("BulkLane", () => {
  it("sends at most four snapshots at a time, in the order of the calls (H110)", async () => {
    const line = new FakeLine();
    const lane = new BulkLane(line, new ManualClock());
    const fates = [1, 2, 3, 4, 5, 6].map((to) =>
      watch(lane.send(`${to}`, transferTo(to), new AbortController()))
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
      fates.map((fate) => fate().type),
      ["resolved", "pending", "rejected", "pending", "pending", "pending"],
    );
  });

  it("sends at most two snapshots at a time to one host (H110)", async () => {
    const line = new FakeLine();
    const lane = new BulkLane(line, new ManualClock());
    for (const to of ["1", "1", "1", "1", "2", "3", "4"]) {
      watch(lane.send(to, transferTo(Number(to)), new AbortController()));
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
    const line = new FakeLine();
    const clock = new ManualClock();
    const lane = new BulkLane(line, clock);
    const fates = ["1", "1", "2", "2", "3"].map((to) =>
      watch(lane.send(to, transferTo(Number(to)), new AbortController()))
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
    const types = fates.map((fate) => fate().type);
    assertEquals(types, [...Array(4).fill("rejected"), "resolved"]);
    assertEquals(clock.timerCount, 0);
  });

  it("removes an aborted transfer from the queue", async () => {
    const line = new FakeLine();
    const lane = new BulkLane(line, new ManualClock());
    for (const to of [1, 2, 3, 4]) {
      watch(lane.send(`${to}`, transferTo(to), new AbortController()));
    }
    const controller = new AbortController();
    const waiting = watch(lane.send("5", transferTo(5), controller));
    watch(lane.send("6", transferTo(6), new AbortController()));
    controller.abort(new Error("enough"));
    await microtasks();
    assertEquals(waiting().type, "rejected");
    line.open[0]?.pass();
    await microtasks();
    assertEquals(line.begun.at(-1), "6");
  });
});

describe("paced()", () => {
  async function* chunks(count: number, bytes: number) {
    for (let at = 0; at < count; at++) yield new Uint8Array(bytes).fill(at);
  }

  it("lets other work run after each slice, and does not change the chunks (H74)", async () => {
    for (const [count, bytes] of [[16, 100_000], [2_000, 10]] as const) {
      const clock = new ManualClock();
      const taken: number[] = [];
      const draw = async () => {
        const source = paced(chunks(count, bytes), { clock, signal: NEVER });
        for await (const chunk of source) taken.push(chunk[0] ?? -1);
      };
      const drawn = watch(draw());
      let slices = 0;
      while (drawn().type === "pending") {
        // Wait longer than any slice needs.
        for (let wait = 0; wait < 100; wait++) await microtasks();
        if (clock.runScheduled()) slices++;
      }
      const wanted = Array.from({ length: count }, (_, at) => at % 256);
      assertEquals(taken, wanted);
      assert(slices >= 5, `${slices} slices`);
    }
  });

  it("stops waiting for the next chunk when it is aborted", async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    async function* hanging() {
      yield new Uint8Array(1);
      await new Promise<void>(() => {});
    }
    const source = paced(hanging(), { clock, signal: controller.signal });
    assertEquals((await source.next()).done, false);
    const next = source.next();
    controller.abort(new Error("enough"));
    await assertRejects(() => next, Error, "enough");
  });

  it("pauses between slices if `inBackground` is true (H74)", async () => {
    const clock = new ManualClock();
    const taken: number[] = [];
    const draw = async () => {
      const pace = { clock, signal: NEVER, inBackground: true };
      const source = paced(chunks(4, 1 << 20), pace);
      for await (const chunk of source) taken.push(chunk[0] ?? -1);
    };
    const drawn = watch(draw());
    for (let slice = 1; slice <= 4; slice++) {
      for (let wait = 0; wait < 100; wait++) await microtasks();
      assertEquals(taken.length, slice);
      assertEquals(clock.scheduledCount, 0);
      assert(clock.fireNext(clock.now() + 10));
    }
    for (let wait = 0; wait < 100; wait++) await microtasks();
    assertEquals(drawn().type, "resolved");
    assertEquals(clock.timerCount, 0);
  });

  it("ends a pause immediately when it is aborted, and leaves no timer", async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    const pace = { clock, signal: controller.signal, inBackground: true };
    const source = paced(chunks(2, 1 << 20), pace);
    assertEquals((await source.next()).done, false);
    const next = source.next();
    await microtasks();
    assertEquals(clock.timerCount, 1);
    controller.abort(new Error("enough"));
    await assertRejects(() => next, Error, "enough");
    assertEquals(clock.timerCount, 0);
  });

  it("closes its source when the reader stops", async () => {
    let isOpen = true;
    async function* source() {
      try {
        for (;;) yield new Uint8Array(1);
      } finally {
        isOpen = false;
      }
    }
    const options = { clock: new ManualClock(), signal: NEVER };
    for await (const chunk of paced(source(), options)) {
      assertEquals(chunk.length, 1);
      break;
    }
    await microtasks();
    assertEquals(isOpen, false);
  });
});

describe("SnapshotReceiver", () => {
  /**
   * Receives a part of a snapshot and then changes the state of the core.
   * Returns the calls that the storage got for the partial data.
   */
  async function givenUp(
    change: (core: { term: number; commitIndex: number }) => void,
  ): Promise<string[]> {
    const events: string[] = [];
    const tell = (event: string) => () =>
      Promise.resolve(void events.push(event));
    const core = {
      term: 1,
      commitIndex: 0,
      appliedIndex: 0,
      leader: null,
      liveLeader: null,
      termAt: () => undefined,
      step: () => "accepted" as const,
    };
    const context = memberContext({
      core,
      storage: {
        snapshotWriter: (_group, _meta, options) => {
          events.push(`begin ${options?.token}`);
          return Promise.resolve({
            offset: 0,
            write: () => Promise.resolve(true),
            commit: tell("commit"),
            abort: tell("abort"),
            suspend: tell("suspend"),
          });
        },
      },
    });
    const taker = { hold: () => Promise.resolve(), resume: noop };
    const receiver = new SnapshotReceiver(context, taker);
    async function* chunks(): AsyncGenerator<Uint8Array> {
      yield new Uint8Array(10);
      await new Promise(() => {});
    }
    const coming = watch(
      receiver.receive(
        { ...transferTo(2), token: "these bytes", chunks },
        () => null,
      ),
    );
    await microtasks();
    change(core);
    receiver.tick();
    await microtasks();
    assertEquals(coming().type, "rejected");
    return events;
  }

  it("keeps the partial data if only the leader was replaced, because the old leader may lead again (H66)", async () => {
    const events = await givenUp((core) => core.term = 9);
    assertEquals(events, ["begin these bytes", "suspend", "abort"]);
  });

  it("deletes a partial snapshot if the member already knows that all its entries are committed", async () => {
    const events = await givenUp((core) => core.commitIndex = 1000);
    assertEquals(events, ["begin these bytes", "abort"]);
  });
});
