/**
 * Tests snapshot transfers: broken connections and partial snapshots (H65).
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { sampleSnapshot } from "../../../../src/testing/suites/transport_samples.ts";
import { Host } from "../../../../src/testing/suites/transport_host.ts";
import {
  encodeControlFrame,
  encodeRawFrame,
  FRAME_KIND,
} from "../../../../src/codec/wire.ts";
import { receiveSnapshot } from "../../../../transports/link/bulk.ts";
import {
  ByteBudget,
  FrameReader,
} from "../../../../transports/link/frame_reader.ts";
import {
  type LinkConfig,
  resolveLinkOptions,
} from "../../../../transports/link/options.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";

const SAMPLE = sampleSnapshot();

/** Creates a host that receives snapshots and never connects to other hosts. */
function receiver(): Host {
  const transport = new TcpTransport();
  const host = new Host(transport, { deployment: "d", address: "r:1" });
  host.keepsParts = true;
  return host;
}

function start(): Uint8Array {
  const start = { ...SAMPLE.transfer, bytes: undefined };
  return encodeControlFrame("snapshotStart", start);
}

function chunkFrame(...content: readonly unknown[]): Uint8Array {
  return encodeRawFrame(FRAME_KIND.snapshotChunk, content);
}

function end(offset: number): Uint8Array {
  return encodeControlFrame("snapshotEnd", { length: offset });
}

/** Sends frames to a host and returns its responses. */
async function feed(
  host: Host,
  frames: readonly Uint8Array[],
  { said = [], config = resolveLinkOptions({}) }: {
    /** Gets the responses while the transfer runs. */
    readonly said?: Uint8Array[];
    readonly config?: LinkConfig;
  } = {},
): Promise<Uint8Array[]> {
  const rest = [start(), ...frames];
  const channel = {
    remote: "test",
    read: () => Promise.resolve(rest.shift() ?? null),
    write: (bytes: Uint8Array) => Promise.resolve(void said.push(bytes)),
    end: () => Promise.resolve(),
    destroy: () => {},
  };
  const budget = new ByteBudget(1 << 20);
  const reader = new FrameReader(channel, budget);
  reader.maxBytes = 1 << 20;
  await receiveSnapshot(
    { handler: host, config },
    { channel, reader },
    { address: "s:1", storageId: null },
  );
  return said;
}

const A = new Uint8Array([1, 2, 3]);
const B = new Uint8Array([4, 5]);
const AB = new Uint8Array([...A, ...B]);

describe("a snapshot transfer", () => {
  it("keeps only undamaged data", async () => {
    const host = receiver();
    const spoilt = chunkFrame(3, B).with(-1, 6);
    const error = await assertRejects(
      () => feed(host, [chunkFrame(0, A), spoilt]),
      RaftError,
    );
    assertEquals(error.code, "malformedFrame");
    assertEquals(host.kept, A);
  });

  it("can resume only where the retained data ends", async () => {
    const host = receiver();
    await feed(host, [chunkFrame(0, A)]);
    assertEquals(host.kept, A);
    for (const at of [0, 2, 4]) {
      const error = await assertRejects(
        () => feed(host, [chunkFrame(at, B)]),
        RaftError,
      );
      assertEquals(error.code, "malformedFrame");
      assertEquals(host.kept, A);
    }
    const said = await feed(host, [
      chunkFrame(3, B),
      end(5),
    ]);
    assertEquals(said, [
      encodeControlFrame("snapshotWanted", { offset: 3 }),
      encodeControlFrame("snapshotAck", { isAccepted: true, reason: "" }),
    ]);
    assertEquals(host.snapshots.map(({ bytes }) => bytes), [AB]);
  });

  it("is not complete without a correct end frame (H65)", async () => {
    const ends = [[], [end(4)]];
    for (const last of ends) {
      const host = receiver();
      const frames = [chunkFrame(0, AB), ...last];
      await feed(host, frames).catch(() => {});
      assertEquals(host.snapshots, []);
    }
  });

  it("is refused if it contains an empty chunk", async () => {
    const empty = chunkFrame(0, new Uint8Array(0));
    const error = await assertRejects(
      () => feed(receiver(), [empty]),
      RaftError,
    );
    assertEquals(error.code, "malformedFrame");
  });
});

describe("a snapshot in large chunks", () => {
  it("is split into frames of the configured size", async () => {
    const setup = { maxFrameBytes: 4_096 };
    const [a, b] = await Promise.all(
      [1, 2].map(async () =>
        new Host(new TcpTransport({ ...LONG_TIMEOUT, ...setup }), {
          deployment: "d",
          address: await freeAddress(),
        })
      ),
    );
    assert(a !== undefined && b !== undefined);
    const bytes = Uint8Array.from({ length: 10_000 }, (_, at) => at * 7);
    async function* whole(): AsyncGenerator<Uint8Array> {
      yield bytes;
    }
    try {
      for (const host of [a, b]) await host.start();
      await a.sendSnapshot(b, { ...SAMPLE.transfer, chunks: whole });
      assertEquals(b.snapshots[0]?.bytes, bytes);
    } finally {
      for (const host of [a, b]) await host.transport.close();
    }
  });
});

describe("a slow snapshot transfer", () => {
  it("gets a pong every `keepaliveMs`", async () => {
    const clock = new ManualClock();
    const host = receiver();
    let finish = () => {};
    host.snapshot = () => new Promise((resolve) => finish = resolve);
    const said: Uint8Array[] = [];
    const receiving = feed(host, [], {
      said,
      config: resolveLinkOptions({ tuning: { keepaliveMs: 1_000 } }, clock),
    });
    for (let second = 1; second <= 5; second++) {
      await microtasks();
      while (clock.fireNext(second * 1_000)) await microtasks();
    }
    const pong = encodeControlFrame("pong", 0);
    assertEquals(said, Array(5).fill(pong));
    finish();
    await receiving;
  });
});
