/**
 * Runs the transport contract tests on the simulated transports. The simulated
 * network has no faults in these tests.
 */
import { describe, it } from "node:test";
import { assert } from "@std/assert";
import type { MemberId } from "../../../src/core/types.ts";
import type { SimProcess } from "../../../src/simulator/platform/process.ts";
import type { VirtualTime } from "../../../src/simulator/base/virtual_time.ts";
import {
  addressOf,
  type HostNetwork,
} from "../../../src/simulator/platform/wiring.ts";
import { type TestCase, transportCases } from "../../../src/testing/mod.ts";
import type {
  Envelope,
  SnapshotTransfer,
  Transport,
  TransportHandler,
} from "../../../src/contracts/transport.ts";
import {
  newNetwork,
  newProcess,
  newTime,
} from "../../support/simulator/fixtures.ts";
import { newBottlenecks } from "../../support/simulator/bottleneck.ts";
import { newRealLinks } from "../../support/simulator/real_links.ts";
import { sleep } from "../../support/waiting.ts";

/** The id of the host at an address. */
function hostAt(address: string): MemberId {
  return Number(/\d+/.exec(address)?.[0]);
}

/**
 * Lets the contract suite use a simulated transport. In the suite, all messages
 * are from member 1 to member 2. The simulator expects the ids of the hosts, so
 * this class replaces the ids during the transfer.
 */
class Readdressed implements Transport {
  readonly #network: HostNetwork;
  readonly #process: SimProcess;
  #id: MemberId = 0;
  #transport: Transport | undefined;

  constructor(network: HostNetwork, process: SimProcess) {
    this.#network = network;
    this.#process = process;
  }

  start(
    identity: Parameters<Transport["start"]>[0],
    handler: TransportHandler,
  ): Promise<void> {
    this.#id = hostAt(identity.address);
    this.#transport ??= this.#network.transport(this.#id, this.#process);
    const original = (envelope: Envelope): Envelope => ({
      ...envelope,
      message: { ...envelope.message, from: 1, to: 2 },
    });
    return this.#transport.start(identity, {
      receive: (address, envelopes, storageId) =>
        handler.receive(address, envelopes.map(original), storageId),
      peerState: (address, state) => handler.peerState(address, state),
      refused: (...about) => handler.refused(...about),
      snapshot: (address, transfer, storageId) =>
        handler.snapshot?.(address, transfer, storageId) ?? Promise.resolve(),
    });
  }

  send(address: string, envelopes: readonly Envelope[]): boolean {
    const from = this.#id;
    const to = hostAt(address);
    return this.#transport?.send(
      address,
      envelopes.map((envelope) => ({
        ...envelope,
        message: { ...envelope.message, from, to },
      })),
    ) ?? false;
  }

  sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    return this.#transport?.sendSnapshot(address, transfer, signal) ??
      Promise.reject(
        new Error("Cannot send a snapshot: the transport is not started"),
      );
  }

  close(): Promise<void> {
    return this.#transport?.close() ?? Promise.resolve();
  }
}

/**
 * Returns the cases of the contract suite, which run on new simulated hosts.
 */
function casesIn(time: VirtualTime, isReal: boolean): TestCase[] {
  const parts = newNetwork(time);
  // The suite repeats large frames until they arrive, which needs a fast link.
  const bottleneckOf = newBottlenecks(time, {
    bytesPerMs: Infinity,
    queueMs: 0,
  });
  const hosts = isReal ? newRealLinks(parts, { bottleneckOf }) : parts.wiring;
  let last = 0;
  return transportCases({
    create: () => new Readdressed(hosts, newProcess(time)),
    freeAddress: () => Promise.resolve(addressOf(++last)),
  });
}

/**
 * Lets virtual time pass until `work` settles. The cases wait with real timers.
 * So let these timers fire regularly. Otherwise, minutes of virtual time could
 * pass on a busy machine, and the transport would close the connections.
 */
async function drive(time: VirtualTime, work: Promise<void>): Promise<void> {
  let isOver = false;
  const end = () => {
    isOver = true;
  };
  work.then(end, end);
  while (!isOver) {
    await time.runUntil(time.now + 100);
    await sleep(0);
  }
  await work;
}

function checkContract(isReal: boolean, leftOut: readonly string[]): void {
  for (const [at, { name }] of casesIn(newTime(), isReal).entries()) {
    if (leftOut.some((start) => name.startsWith(start))) continue;
    it(name, async () => {
      const time = newTime();
      const run = casesIn(time, isReal)[at]?.run;
      assert(run !== undefined);
      await drive(time, run());
    });
  }
}

describe("Simulated message network, as a transport", () => {
  checkContract(false, [
    // Skip these cases, because this network has no connections or queues.
    "messages arrive unchanged",
    "send never throws, and returns false",
    "a peer of another deployment",
    "a peer without a common protocol version",
    "a malformed frame",
    "an oversized frame",
  ]);
});

describe("Real connections on simulated byte streams, as a transport", () => {
  checkContract(true, [
    // Skip these cases. They need a peer that sends arbitrary bytes or has
    // another version. The tests of the TCP and HTTP transports include them.
    "a peer without a common protocol version",
    "a malformed frame",
    "an oversized frame",
  ]);
});
