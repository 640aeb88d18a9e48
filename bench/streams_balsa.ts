/**
 * A Raft group per stream. `streams_nats.ts` is the counterpart.
 *
 * @module
 */
import { text } from "node:stream/consumers";
import { defineMachine, RaftHost, Table } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import * as z from "zod";
import type { Place } from "./member_process.ts";
import type { Streams } from "./streams.ts";

/** Like NATS, this only keeps each message. */
class PlainStream {
  readonly command = z.string();
  #messages: string[] = [];

  apply(entries: readonly { readonly command: string }[]): number[] {
    return entries.map(({ command }) => this.#messages.push(command));
  }

  query(): number {
    return this.#messages.length;
  }

  snapshot(): { chunks(): AsyncIterable<Uint8Array> } {
    const bytes = new TextEncoder().encode(JSON.stringify(this.#messages));
    return {
      async *chunks() {
        yield bytes;
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.#messages = JSON.parse(await text(chunks));
  }
}

/** Also runs a transaction on a table, and applies each call exactly once. */
const newStream = defineMachine({
  state: { count: 0, messages: new Table({ key: z.int(), row: z.string() }) },
  commands: {
    append: {
      input: z.string(),
      run(state, message) {
        state.messages.set(++state.count, message);
        return state.count;
      },
    },
  },
});

const PATIENT = { timeoutMs: 60_000 };

/** Starts one of three hosts, and waits for their catalog. */
export async function startStreamHost(
  { directory, id, members }: Place,
  isPlain: boolean,
): Promise<Streams> {
  const host = await RaftHost.start({
    deployment: "bench",
    address: members[id - 1] as string,
    storage: new WalStorage({ directory }),
    transport: new TcpTransport({ insecure: true }),
    log: false,
  });
  if (isPlain) {
    const newMachine = () => new PlainStream();
    const catalog = await startCatalog(host, { members, newMachine });
    await catalog.ready;
    return {
      create: (name) => catalog.create(name, PATIENT),
      append: async (name, message) =>
        (catalog.get(name) ?? await catalog.open(name) ?? missing(name))
          .propose(message),
    };
  }
  const newMachine = () => newStream();
  const catalog = await startCatalog(host, { members, newMachine });
  await catalog.ready;
  return {
    create: (name) => catalog.create(name, PATIENT),
    append: async (name, message) =>
      (catalog.get(name) ?? await catalog.open(name) ?? missing(name))
        .commands.append(message),
  };
}

function missing(name: string): never {
  throw new Error(`Cannot append to ${name}: the group does not exist`);
}
