/**
 * The contract of transports, as test cases for any test runner.
 *
 * @module
 */
import type { Envelope } from "../../contracts/transport.ts";
import { isSame } from "../../util/is_same.ts";
import {
  check,
  DEPLOYMENT,
  eventually,
  HELLO,
  rejects,
  type TransportCases,
  TransportFixture,
  type TransportSetup,
  type TransportSuiteOptions,
} from "./transport_host.ts";
import type { TestCase } from "./test_case.ts";
import { sampleAppend, sampleFrames } from "./transport_samples.ts";
import { SNAPSHOT_CASES } from "./transport_snapshot_cases.ts";

const BURST_FRAMES = 20_000;
const BURST_ENTRY_BYTES = 64 << 10;
/** Number of frames that arrive before the receiver restarts. */
const RESTART_FRAMES = 5;

/**
 * Returns test cases for your own transport. They check the contract in
 * `src/contracts/transport.ts`. Run them one after the other. For sockets of your
 * own, see `docs/guides/transports.md`.
 *
 * @example Run all cases
 * ```ts
 * import { MemoryNetwork, transportCases } from "@balsa/raft/testing";
 *
 * const network = new MemoryNetwork({ wire: true });
 * let last = 0;
 * const cases = transportCases({
 *   create: (setup) => network.transport(setup),
 *   freeAddress: () => Promise.resolve(`host:${++last}`),
 *   actRaw: (peer) => {
 *     network.inject(peer.from, peer.target, peer.bytes);
 *     return Promise.resolve();
 *   },
 * });
 * // With a test runner: for (const { name, run } of cases) test(name, run);
 * for (const { run } of cases) await run();
 * ```
 */
export function transportCases(
  options: TransportSuiteOptions,
): TestCase[] {
  const cases = { ...MESSAGE_CASES, ...SNAPSHOT_CASES };
  return Object.entries(cases).map(([name, body]) => ({
    name,
    async run() {
      const fixture = new TransportFixture(options);
      try {
        await body(fixture);
      } finally {
        await fixture.close();
      }
    },
  }));
}

const MESSAGE_CASES: TransportCases = {
  async "messages arrive unchanged and only at the host that they were sent to"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    const c = await fixture.host();
    const frames = sampleFrames();
    await a.connect(b);
    await a.connect(c);
    for (const frame of frames) await a.deliver(b, frame);
    const sent = [...frames, HELLO].flat();
    for (const envelope of b.envelopes) {
      check(
        sent.some((original) => isSame(original, envelope)),
        "a message was delivered that was never sent",
      );
    }
    const strays = c.received.filter(({ envelopes }) =>
      !isSame(envelopes, HELLO)
    );
    check(strays.length === 0, "a frame went to the wrong host");
  },

  async "send never throws, and returns false for a frame that does not fit into the peer's queue"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    await a.connect(b);
    const frame = [sampleAppend(1, new Uint8Array(BURST_ENTRY_BYTES))];
    let taken = 0;
    while (taken < BURST_FRAMES && a.transport.send(b.address, frame)) taken++;
    check(taken > 0, "no frame was accepted");
    check(
      taken < BURST_FRAMES,
      `send accepted ${taken} frames at once, but the peer's queue must be bounded`,
    );
    const before = b.received.length;
    await eventually(
      "the queue accepts frames after it was drained",
      () => b.received.length > before && a.transport.send(b.address, HELLO),
    );
  },

  async "send never throws for an absent peer, and the transport reports the peer as unreachable"(
    fixture,
  ) {
    const a = await fixture.host();
    const nobody = await fixture.options.freeAddress();
    const { detectsRefusal = true } = fixture.options;
    // On a busy host, the first attempts to connect can time out.
    await eventually(
      `an unused address is reported as unreachable (detectsRefusal: ${detectsRefusal})`,
      () => {
        a.transport.send(nobody, HELLO);
        return a.states(nobody).some((state) =>
          state.type === "unreachable" && state.refused === detectsRefusal
        );
      },
    );
  },

  async "receive gets the address and the storage id from the sender's handshake"(
    fixture,
  ) {
    const [a, b] = [await fixture.host(), await fixture.host("clients:1")];
    await a.connect(b);
    await b.connect(a);
    for (const [host, other] of [[a, b], [b, a]] as const) {
      for (const { address, storageId } of host.received) {
        check(
          address === other.address,
          `a frame has the wrong sender ${address}`,
        );
        check(
          storageId === other.identity.storageId,
          `a frame has the wrong storage id ${storageId}`,
        );
      }
    }
    const [state] = a.statesSinceConnected(b.address);
    check(
      state?.type === "connected" && state.clientAddress === "clients:1",
      "the peer's client address was not reported",
    );
    check(
      state?.type === "connected" &&
        state.storageId === b.identity.storageId,
      "the peer's storage id was not reported",
    );
  },

  "a peer of another deployment is refused and reported without effects on other peers":
    (fixture) => refuses(fixture, { deployment: "elsewhere" }),

  "a peer without a common protocol version is refused and reported without effects on other peers":
    (fixture) => refuses(fixture, { protocol: { min: 900, max: 901 } }),

  "a malformed frame only closes its own connection": (fixture) =>
    closesOn(fixture, MALFORMED),

  "an oversized frame only closes its own connection": (fixture) =>
    closesOn(fixture, OVERSIZED),

  async "a peer that restarts is connected again, and no earlier message arrives twice"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    await a.connect(b);
    const earlier = () =>
      b.received.filter(({ envelopes }) => !isSame(envelopes, HELLO));
    let last = 0;
    await eventually("some frames arrive", () => {
      a.transport.send(b.address, [sampleAppend(++last, new Uint8Array(10))]);
      return earlier().length >= RESTART_FRAMES;
    });
    await b.transport.close();
    await eventually("the stopped peer is reported as unreachable", () => {
      a.transport.send(b.address, HELLO);
      return a.states(b.address).at(-1)?.type === "unreachable";
    });
    const again = await fixture.host(undefined, { address: b.address });
    await a.connect(again);
    await eventually(
      "the restarted peer is reported as connected",
      () => a.states(b.address).at(-1)?.type === "connected",
    );
    const repeated = again.received.filter(({ envelopes }) =>
      earlier().some((frame) => isSame(frame.envelopes, envelopes))
    );
    check(
      repeated.length === 0,
      "after a restart of the receiver, a frame arrived a second time",
    );
  },

  async "the receiver owns the messages that it receives"(fixture) {
    const [a, b] = await fixture.pair();
    await a.connect(b);
    const copies: Envelope[][] = [];
    const kept: unknown[] = [];
    for (let round = 1; round <= 50; round++) {
      const data = new Uint8Array(10 + 40 * round).fill(round);
      kept.push(await a.deliver(b, [sampleAppend(round, data)]));
      copies.push([sampleAppend(round, data.slice())]);
      data.fill(0xaa);
    }
    check(
      isSame(kept, copies),
      "the bytes of a message changed after its delivery",
    );
  },

  async "after close has resolved, nothing is delivered and the address is free"(
    fixture,
  ) {
    const [a, b] = await fixture.pair();
    await a.connect(b);
    for (let i = 0; i < 100; i++) a.transport.send(b.address, HELLO);
    await Promise.all([b.transport.close(), b.transport.close()]);
    const count = b.received.length + b.states(a.address).length;
    check(
      !b.transport.send(a.address, HELLO),
      "a closed transport accepted a frame",
    );
    const again = await fixture.host(undefined, { address: b.address });
    await a.connect(again);
    check(
      b.received.length + b.states(a.address).length === count,
      "something was delivered after close",
    );
    await rejects(
      "a closed transport started again",
      again.transport.close().then(() => again.start()),
    );
  },
};

async function refuses(
  fixture: TransportFixture,
  unknownPeer: { readonly deployment?: string } & TransportSetup,
): Promise<void> {
  const [a, b] = await fixture.pair();
  await a.connect(b);
  const { deployment = DEPLOYMENT, ...setup } = unknownPeer;
  const foreign = await fixture.host(undefined, { deployment, setup });
  await eventually("the foreign peer is refused and notified", () => {
    foreign.transport.send(b.address, HELLO);
    return b.refusals.length > 0 &&
      foreign.states(b.address).some(({ type }) => type === "handshakeRefused");
  });
  await a.connect(b);
  check(
    b.received.every(({ address }) => address === a.address),
    "a foreign peer's frame was delivered",
  );
}

async function closesOn(
  fixture: TransportFixture,
  bytes: Uint8Array,
): Promise<void> {
  const [a, b] = await fixture.pair();
  await a.connect(b);
  const from = await fixture.sendRaw(b.address, bytes);
  await eventually(
    "the invalid frame is reported",
    () => b.refusals.length > 0,
  );
  check(
    b.received.every(({ address }) => address !== from),
    "an invalid frame was delivered",
  );
  await a.connect(b);
  // Late responses on an open connection only mean that the host is busy.
  const lost = a.statesSinceConnected(b.address).filter((state) =>
    state.type === "unreachable"
      ? !state.isOpen
      : state.type === "handshakeRefused"
  );
  check(lost.length === 0, "the connection of another peer was lost");
}

/** A message frame that is shorter than its header. */
const MALFORMED = new Uint8Array([0, 0, 0, 2, 0x11, 0xa1]);
/** A frame that declares a length of 4 GiB - 1 and has no body. */
const OVERSIZED = new Uint8Array([0xff, 0xff, 0xff, 0xff, 0x11]);
