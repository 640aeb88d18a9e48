/**
 * Measures three hosts in one process with storage and network in memory. The
 * result is the cost of a commit without disk, sockets and encoding. The
 * baseline needs the same number of event loop turns.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { type RaftGroup, RaftHost, type StateMachine } from "@balsa/raft";
import { MemoryStorage } from "../storage/memory.ts";
import { MemoryNetwork } from "../transports/memory.ts";
import { type Cell, formatRatio, rate, spread, type Table } from "./stats.ts";
import { sleep } from "../tests/support/waiting.ts";

const IDS = [1, 2, 3];
const IN_FLIGHT = [1, 64, 1_024];
const PAYLOAD_BYTES = 256;
const ROUNDS = 3;

/**
 * Measures commits per second, alternating between the hosts and the baseline.
 * This takes `seconds` for each number of concurrent proposals, plus a warm-up.
 */
export async function measureHosts(seconds: number): Promise<Table> {
  const hosts = await startHosts();
  const leader = await leaderOf(hosts.groups);
  const command = new Uint8Array(PAYLOAD_BYTES).fill(120);
  const real = () => leader.propose(command);
  const bare = new NullGroup();
  const none = () => bare.propose(command);
  const rows: Cell[][] = [];
  for (const inFlight of IN_FLIGHT) {
    const slice = seconds / ROUNDS / 2;
    await rate(real, inFlight, slice);
    await rate(none, inFlight, slice);
    const figures: number[] = [];
    const nullFigures: number[] = [];
    for (let round = 0; round < ROUNDS; round++) {
      figures.push(await rate(real, inFlight, slice));
      nullFigures.push(await rate(none, inFlight, slice));
    }
    const [ours, base] = [spread(figures), spread(nullFigures)];
    rows.push([inFlight, ours, base, formatRatio(ours.median, base.median)]);
  }
  await hosts.stop();
  return {
    title: "Three hosts in one process, storage and network in memory",
    head: ["in flight", "commits/s", "bare turns/s", "ratio"],
    rows,
  };
}

interface Hosts {
  readonly groups: readonly RaftGroup<Uint8Array, number, null, number>[];
  stop(): Promise<void>;
}

async function startHosts(): Promise<Hosts> {
  const network = new MemoryNetwork();
  const members = IDS.map((id) => ({ id, address: `node-${id}:1` }));
  const hosts: RaftHost[] = [];
  const groups: RaftGroup<Uint8Array, number, null, number>[] = [];
  for (const { id, address } of members) {
    const host = await RaftHost.start({
      deployment: "bench",
      address,
      storage: new MemoryStorage(),
      transport: network.transport(),
    });
    hosts.push(host);
    groups.push(
      await host.startGroup({
        group: 1,
        id,
        members,
        machine: new CountingMachine(),
      }),
    );
  }
  const stop = async () => {
    for (const host of hosts) await host.stop();
  };
  return { groups, stop };
}

/** Waits until the group has a leader and returns it. */
export async function leaderOf<C, R, Q, A>(
  groups: readonly RaftGroup<C, R, Q, A>[],
): Promise<RaftGroup<C, R, Q, A>> {
  for (;;) {
    const leader = groups.find((group) => group.status().role === "leader");
    if (leader !== undefined) return leader;
    await sleep(20);
  }
}

/** A state machine that only counts commands, so that it costs little. */
export class CountingMachine
  implements StateMachine<Uint8Array, number, null, number> {
  readonly command = { parse: parseBytes };
  #count = 0;

  apply(entries: readonly unknown[]): number[] {
    return entries.map(() => ++this.#count);
  }

  query(): number {
    return this.#count;
  }

  snapshot(): { chunks: () => AsyncIterable<Uint8Array> } {
    const count = this.#count;
    return {
      async *chunks() {
        yield new TextEncoder().encode(String(count));
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    let text = "";
    for await (const chunk of chunks) text += new TextDecoder().decode(chunk);
    this.#count = Number(text);
  }
}

function parseBytes(input: unknown): Uint8Array {
  if (input instanceof Uint8Array) return input;
  throw new TypeError("Cannot parse a command: it is not a Uint8Array");
}

interface Waiting {
  readonly command: Uint8Array;
  readonly answer: (index: number) => void;
}

/**
 * The baseline. It collects the proposals of one event loop turn into a batch.
 * Then it waits two turns, one for the way to the followers and one for the way
 * back, and responds to the proposals. So each batch takes three turns. Like a
 * host, it creates one promise for each proposal.
 */
class NullGroup {
  #arrived: Waiting[] = [];
  #scheduled = false;
  #index = 0;

  propose(command: Uint8Array): Promise<number> {
    return new Promise((answer) => {
      this.#arrived.push({ command, answer });
      if (this.#scheduled) return;
      this.#scheduled = true;
      setImmediate(() => this.#send());
    });
  }

  #send(): void {
    const batch = this.#arrived;
    this.#arrived = [];
    this.#scheduled = false;
    setImmediate(() => setImmediate(() => this.#answer(batch)));
  }

  #answer(batch: readonly Waiting[]): void {
    for (const { answer } of batch) answer(++this.#index);
  }
}
