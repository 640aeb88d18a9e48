/**
 * Tests the parts of a connection: back-off, addresses, options and checksums.
 */
import { memoryUsage } from "node:process";
import { afterEach, beforeEach, describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { formatHostPort } from "../../../../src/codec/kinds/address.ts";
import { REQUEST_HEADER_BYTES } from "../../../../src/core/message.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Envelope } from "../../../../src/contracts/transport.ts";
import {
  encodeFrame,
  encodeRawFrame,
  FRAME_KIND,
} from "../../../../src/codec/wire.ts";
import {
  type ByteChannel,
  checkPeerAddress,
  DialError,
  type ListenEvents,
  parseAddress,
  type SocketFactory,
} from "../../../../transports/link/channel.ts";
import { ByteBudget } from "../../../../transports/link/frame_reader.ts";
import { openChannel } from "../../../../transports/link/handshake.ts";
import { LinkTransport } from "../../../../transports/link/link_transport.ts";
import { resolveLinkOptions } from "../../../../transports/link/options.ts";
import { Backoff } from "../../../../transports/link/timing.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";
import { encodeHello } from "../../../support/transports/tcp/tcp_peer.ts";
import { NOT_UTF8 } from "../../../support/plain_data.ts";
import { SecretChannels } from "../../../../transports/link/secret.ts";

/** Returns a channel that delivers `chunks` and then ends. */
function channelWith(chunks: Uint8Array[]): ByteChannel {
  return {
    remote: "test",
    read: () => Promise.resolve(chunks.shift() ?? null),
    write: () => Promise.resolve(),
    end: () => Promise.resolve(),
    destroy: () => {},
  };
}

describe("Backoff", () => {
  const range = { minBackoffMs: 50, maxBackoffMs: 250 };

  it("doubles the delay from the minimum to the maximum", () => {
    const backoff = new Backoff({ ...range, random: () => 1 });
    const pauses = [1, 2, 3, 4, 5].map(() => backoff.next());
    assertEquals(pauses, [50, 100, 200, 250, 250]);
  });

  it("restarts at the minimum after a success (H33)", () => {
    const backoff = new Backoff({ ...range, random: () => 1 });
    for (let i = 0; i < 5; i++) backoff.next();
    backoff.reset();
    assertEquals(backoff.next(), 50);
  });

  it("picks a random delay from the upper half of its range", () => {
    const low = new Backoff({ ...range, random: () => 0 });
    assertEquals([low.next(), low.next()], [25, 50]);
  });

  it("returns a finite number after a million failures (H120)", () => {
    const backoff = new Backoff({ ...range, random: () => 0.5 });
    let pause = 0;
    for (let i = 0; i < 1_000_000; i++) pause = backoff.next();
    assertEquals(pause, 187.5);
  });
});

describe("parseAddress()", () => {
  it("accepts host names, IPv4 addresses and IPv6 addresses in brackets", () => {
    for (
      const [address, host, port] of [
        ["127.0.0.1:9000", "127.0.0.1", 9000],
        ["raft-1.example.org:1", "raft-1.example.org", 1],
        ["[::1]:65535", "::1", 65535],
        ["[fe80::1%eth0]:9000", "fe80::1%eth0", 9000],
      ] as const
    ) {
      assertEquals(parseAddress(address), { host, port });
      assertEquals(formatHostPort({ host, port }), address);
    }
  });

  it("rejects invalid addresses and quotes them in the error", () => {
    for (
      const address of [
        "",
        "host",
        "host:",
        ":9000",
        "::1:9000",
        "host:65536",
        "host:-1",
        "host:9000/path",
        "a b:1",
        "[::1]",
      ]
    ) {
      assertThrows(() => parseAddress(address), RangeError, `"${address}"`);
    }
  });
});

describe("checkPeerAddress()", () => {
  it("refuses addresses that no other host can dial", () => {
    for (
      const address of ["a:1", "10.0.0.1:1", "[::1]:1", "[fe80::1%eth0]:1"]
    ) {
      checkPeerAddress(address);
    }
    const wrong = ["a", "a:0", "0.0.0.0:1", "0:1", "[::]:1", "[0:0::0]:1"];
    for (const address of [...wrong, ...NOT_UTF8]) {
      assertThrows(() => checkPeerAddress(address), RangeError, `"${address}"`);
    }
  });
});

describe("LinkTransport", () => {
  let dialCount: number;
  /** Responds to an attempt to connect. */
  let dial: SocketFactory["dial"];
  let listener: ListenEvents | undefined;
  let clock: ManualClock;
  let transport: LinkTransport;

  /** Starts a transport that can reach no other host. */
  beforeEach(async () => {
    dialCount = 0;
    dial = () =>
      Promise.reject(new DialError("unreachable", { refused: true }));
    clock = new ManualClock();
    const sockets: SocketFactory = {
      dial: (...where) => {
        dialCount++;
        return dial(...where);
      },
      listen: (_, events) => {
        listener = events;
        return Promise.resolve({ close: () => Promise.resolve() });
      },
    };
    transport = new LinkTransport(sockets, resolveLinkOptions({}, clock));
    await transport.start(
      { deployment: "tests", address: "a:1" },
      {
        receive: () => {},
        snapshot: () => Promise.resolve(),
        peerState: () => {},
        refused: () => {},
      },
    );
  });
  afterEach(() => transport.close());

  it("stops dialling an unreachable peer, and dials again for the next message", async () => {
    for (let times = 0; times < 3; times++) {
      const before = dialCount;
      assert(transport.send("b:1", []));
      await microtasks();
      assertEquals(dialCount, before + 1);
      const end = clock.now() + 11_000;
      while (clock.fireNext(end)) await microtasks();
      assert(dialCount > before + 1);
      const last = dialCount;
      while (clock.fireNext(end + 11_000)) await microtasks();
      assertEquals(dialCount, last);
    }
  });

  it("dials an unreachable peer at least every 250 ms while there are messages", async () => {
    while (clock.now() < 10_000) {
      transport.send("b:1", []);
      const end = clock.now() + 100;
      while (clock.fireNext(end)) await microtasks();
    }
    assert(dialCount >= 40, `${dialCount}`);
  });

  it("refuses excess frames during the first dial, and evicts old ones only after that dial fails", async () => {
    const message = { type: "timeoutNow", from: 1, to: 2, term: 1 } as const;
    const frame: readonly Envelope[] = [{ group: 1, message }];
    const countAccepted = () =>
      Array.from({ length: 2_000 }, () => transport.send("b:1", frame))
        .filter(Boolean).length;
    assertEquals(countAccepted(), 1_024);
    // The dial fails. From now on, new frames evict old ones.
    await microtasks();
    assertEquals(countAccepted(), 2_000);
    const ordered = [{ group: 1, isOrdered: true, message }];
    assertEquals(transport.send("b:1", ordered), false);
  });

  it("dials an address at most 12 times for one message (H126)", async () => {
    transport.send("b:1", []);
    while (clock.fireNext(60_000)) await microtasks();
    assert(dialCount <= 12, `${dialCount}`);
    // The next message does not wait for the end of a long pause.
    transport.send("c:1", []);
    while (clock.fireNext(clock.now() + 3_000)) await microtasks();
    dialCount = 0;
    transport.send("c:1", []);
    await microtasks();
    assertEquals(dialCount, 1);
  });

  it("restarts a hung dial when the peer connects, unless the dial has only just begun", async () => {
    dial = (_, signal) =>
      new Promise((_, reject) => {
        signal.addEventListener("abort", () => reject(signal.reason));
      });
    const hello = encodeHello({
      deployment: "tests",
      from: "b:1",
      target: "a:1",
    });
    const contact = async () => {
      listener?.accept(channelWith([hello]));
      await microtasks();
    };
    let end = () => {};
    const silent: ByteChannel = {
      ...channelWith([]),
      read: () => new Promise((resolve) => end = () => resolve(null)),
      destroy: () => end(),
    };
    transport.send("b:1", []);
    await microtasks();
    for (const count of [1, 2]) {
      clock.skip(200);
      await contact();
      assertEquals(dialCount, count);
      clock.skip(100);
      await contact();
      assertEquals(dialCount, count + 1);
    }
    // The transport also abandons the current attempt. The next attempt reaches
    // the peer, and the transport keeps this connection although the peer is
    // still silent.
    dial = () => Promise.resolve(silent);
    clock.skip(300);
    await contact();
    clock.skip(300);
    await contact();
    assertEquals(dialCount, 4);
  });

  it("passes the host name of a peer to `dial` on every attempt, so that a new DNS record takes effect", async () => {
    const records = new Map([["b", "10.0.0.1"]]);
    const dialled: (string | undefined)[] = [];
    dial = (address) => {
      dialled.push(records.get(parseAddress(address).host));
      records.set("b", "10.0.0.2");
      return Promise.reject(new DialError("timed out", { refused: false }));
    };
    transport.send("b:1", []);
    while (dialled.length < 2) {
      await microtasks();
      clock.fireNext(clock.now() + 1_000);
    }
    assertEquals(dialled, ["10.0.0.1", "10.0.0.2"]);
  });

  it("allocates no large buffer for an address that it cannot reach (H126)", async () => {
    const before = memoryUsage().external;
    for (let port = 1; port <= 2_000; port++) transport.send(`b:${port}`, []);
    await microtasks();
    const growth = memoryUsage().external - before;
    assert(growth < 16 << 20, `the memory grew by ${growth} bytes`);
  });
});

describe("LinkTransport.start()", () => {
  const identity = {
    deployment: "tests",
    address: "a:1",
    storageId: "disk-1",
  };
  const handler = {
    receive: () => {},
    peerState: () => {},
    refused: () => {},
  };

  /** Starts a transport whose address is in use for `busyMs` milliseconds. */
  async function start(busyMs: number): Promise<void> {
    const clock = new ManualClock();
    const sockets: SocketFactory = {
      dial: () => Promise.reject(new DialError("refused", { refused: true })),
      listen: () =>
        clock.now() < busyMs
          ? Promise.reject(
            Object.assign(new Error("in use"), { code: "EADDRINUSE" }),
          )
          : Promise.resolve({ close: () => Promise.resolve() }),
    };
    const transport = new LinkTransport(sockets, resolveLinkOptions({}, clock));
    const starting = transport.start(identity, handler);
    starting.catch(() => {});
    await microtasks();
    while (clock.fireNext(1_000)) await microtasks();
    await starting;
    await transport.close();
  }

  it("retries an address that is briefly in use", async () => {
    await start(100);
  });

  it("rejects if the address stays in use", async () => {
    await assertRejects(() => start(5_000), RaftError, "Cannot listen on a:1");
  });
});

describe("openChannel()", () => {
  it("releases the memory reserved for an incomplete response", async () => {
    const hello = encodeRawFrame(FRAME_KIND.accept, ["x".repeat(1_000)]);
    const sockets: SocketFactory = {
      dial: () => {
        return Promise.resolve(channelWith([hello.subarray(0, 500)]));
      },
      listen: () => Promise.reject(new Error("Cannot listen")),
    };
    const identity = { deployment: "tests", address: "a:1" };
    const budget = new ByteBudget(2_000);
    const { signal } = new AbortController();
    for (const link of [{}, { secret: "a secret with at least 32 bytes!" }]) {
      const config = resolveLinkOptions(link);
      const dialler = {
        sockets,
        identity,
        config,
        budget,
        secretChannels: new SecretChannels(),
      };
      const options = { purpose: "messages", signal } as const;
      await assertRejects(
        () => openChannel(dialler, "b:1", options),
        DialError,
      );
      assert(budget.take(2_000));
      budget.give(2_000);
    }
  });
});

describe("the options of a network transport", () => {
  it("are refused if they are out of range or contradict each other", () => {
    for (
      const options of [
        { maxFrameBytes: 0 },
        { maxFrameBytes: 2 ** 31 },
        { maxFrameBytes: 1 << 20, tuning: { maxQueueBytes: 1 << 19 } },
        { maxFrameBytes: 1 << 20, tuning: { maxReceiveBytes: 1 << 19 } },
        { tuning: { keepaliveMs: 0 } },
        { tuning: { keepaliveMs: 1.5 } },
        { tuning: { dialTimeoutMs: 2 ** 31 } },
        { tuning: { maxMissedPings: 10_000_000 } },
        { tuning: { minBackoffMs: 300 } },
        { tuning: { maxHalfOpen: NaN } },
        { protocol: { min: 2, max: 1 } },
        { protocol: { min: 0, max: 1 } },
      ]
    ) assertThrows(() => new TcpTransport(options), RangeError, "Cannot");
    new TcpTransport({
      maxFrameBytes: 1 << 20,
      tuning: { maxQueueBytes: 1 << 20 },
    });
  });

  it("leave enough room in a frame for a command of `maxCommandBytes`", () => {
    const options = { maxFrameBytes: 4_096 };
    const { maxCommandBytes } = new TcpTransport(options);
    const index = Number.MAX_SAFE_INTEGER;
    const data = new Uint8Array(maxCommandBytes + REQUEST_HEADER_BYTES);
    const envelope = {
      group: index,
      clusterId: 2 ** 32 - 1,
      message: {
        type: "appendEntries",
        from: index,
        to: index - 1,
        term: index,
        prevLogIndex: index - 1,
        prevLogTerm: index,
        commitIndex: index - 1,
        entries: [{ type: "command", term: index, index, data }],
      },
    } as const;
    const { length } = encodeFrame([envelope]);
    assert(length > maxCommandBytes && length - 4 <= options.maxFrameBytes);
  });
});
