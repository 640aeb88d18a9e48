/**
 * The second baseline of the HTTP benchmark: the minimum for replication. The
 * leader combines the requests of one event loop turn into a batch. It sends
 * the batch to two followers and writes it to its own disk. It responds when
 * its own flush and the flush of one follower are done. There are no terms, no
 * log and no checks.
 *
 * By default, there is no state either. With `keepsData`, each member also
 * stores the keys and values in the key-value machine of the library.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import type { CommittedCommand } from "@balsa/raft";
import { Hono } from "hono";
import { Journal } from "./journal.ts";
import { concat, connect, listen, serveHttp, type Socket } from "./sockets.ts";

/**
 * Size of an acknowledgement. It contains the number of durable bytes as a
 * float64.
 */
const ACK_BYTES = 8;

/** Size of the two length fields before each key and its value, in bytes. */
const LENGTHS_BYTES = 8;

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** Options of a member. */
export interface NullOptions {
  /** True if the member keeps the written keys and values. */
  readonly keepsData: boolean;
}

/** Starts a follower and returns its port. It runs until the process ends. */
export function startNullFollower(
  path: string,
  { keepsData }: NullOptions,
): Promise<number> {
  const journal = new Journal(path, "reused");
  const data = keepsData ? new Data() : null;
  return listen((leader) => {
    const follower = new Follower({ data, journal, leader });
    return (bytes) => follower.receive(bytes);
  });
}

/**
 * Starts the leader's HTTP server and returns its port. It runs until the
 * process ends.
 */
export async function startNullLeader(
  path: string,
  followers: readonly number[],
  { keepsData }: NullOptions,
): Promise<number> {
  const data = keepsData ? new Data() : null;
  const leader = new Leader(new Journal(path, "reused"), data);
  for (const port of followers) await leader.connect(port);
  const app = new Hono();
  app.put("/kv/:key", async (context) => {
    const value = await context.req.arrayBuffer();
    const key = encoder.encode(context.req.param("key"));
    const revision = await leader.replicate(key, new Uint8Array(value));
    context.header("ETag", `"${revision}"`);
    return context.json({ revision });
  });
  return serveHttp(app.fetch);
}

/** Returns the bytes of a write. */
function recordOf(key: Uint8Array, value: Uint8Array): Uint8Array {
  const lengths = new Uint8Array(LENGTHS_BYTES);
  const view = new DataView(lengths.buffer);
  view.setUint32(0, key.length);
  view.setUint32(4, value.length);
  return concat([lengths, key, value]);
}

/** The keys and values of one member. */
class Data {
  readonly #machine = new KvMachine();
  /** The received part of an incomplete record. */
  #rest: Uint8Array = new Uint8Array();
  #count = 0;

  /** Applies the records in the next part of the journal. */
  apply(bytes: Uint8Array): void {
    const received = this.#rest.length === 0
      ? bytes
      : concat([this.#rest, bytes]);
    const { buffer, byteOffset, length } = received;
    const view = new DataView(buffer, byteOffset, length);
    const commands: CommittedCommand<KvCommand>[] = [];
    let at = 0;
    while (at + LENGTHS_BYTES <= length) {
      const keyAt = at + LENGTHS_BYTES;
      const valueAt = keyAt + view.getUint32(at);
      const end = valueAt + view.getUint32(at + 4);
      if (end > length) break;
      const key = decoder.decode(received.subarray(keyAt, valueAt));
      const value = received.subarray(valueAt, end);
      const command = { type: "put", key, value } as const;
      commands.push({ index: ++this.#count, term: 1, command });
      at = end;
    }
    this.#rest = received.slice(at);
    this.#machine.apply(commands);
  }
}

class Follower {
  readonly #data: Data | null;
  readonly #journal: Journal;
  readonly #leader: Socket;
  /** Number of bytes written to the journal. */
  #written = 0;
  /** Number of bytes that are durable and acknowledged to the leader. */
  #acknowledged = 0;
  #flushing = false;

  constructor({ data, journal, leader }: {
    readonly data: Data | null;
    readonly journal: Journal;
    readonly leader: Socket;
  }) {
    this.#data = data;
    this.#journal = journal;
    this.#leader = leader;
  }

  receive(bytes: Uint8Array): void {
    this.#journal.write(bytes);
    this.#written += bytes.length;
    if (!this.#flushing) this.#flush();
    this.#data?.apply(bytes);
  }

  #flush(): void {
    const written = this.#written;
    this.#flushing = true;
    this.#journal.flush(() => {
      this.#acknowledged = written;
      const ack = new Uint8Array(ACK_BYTES);
      new DataView(ack.buffer).setFloat64(0, written);
      this.#leader.write(ack);
      this.#flushing = false;
      if (this.#written > this.#acknowledged) this.#flush();
    });
  }
}

interface Waiting {
  readonly record: Uint8Array;
  readonly answer: (revision: number) => void;
}

interface Batch {
  /** Number of bytes that were sent up to the end of this batch. */
  readonly end: number;
  readonly bytes: Uint8Array;
  readonly waiting: readonly Waiting[];
}

class Leader {
  readonly #data: Data | null;
  readonly #journal: Journal;
  readonly #followers: Socket[] = [];
  #arrived: Waiting[] = [];
  #unanswered: Batch[] = [];
  /** True while a batch waits to be sent or is being flushed. */
  #busy = false;
  #sent = 0;
  #durable = 0;
  /** The highest number of bytes that a follower has acknowledged. */
  #acknowledged = 0;
  #revision = 0;

  constructor(journal: Journal, data: Data | null) {
    this.#journal = journal;
    this.#data = data;
  }

  async connect(port: number): Promise<void> {
    const acks = new AckReader((end) => {
      this.#acknowledged = Math.max(this.#acknowledged, end);
      this.#answer();
    });
    this.#followers.push(await connect(port, (bytes) => acks.receive(bytes)));
  }

  replicate(key: Uint8Array, value: Uint8Array): Promise<number> {
    return new Promise((answer) => {
      this.#arrived.push({ record: recordOf(key, value), answer });
      if (this.#busy) return;
      this.#busy = true;
      setImmediate(() => this.#turn());
    });
  }

  #turn(): void {
    const waiting = this.#arrived;
    this.#arrived = [];
    const joined = concat(waiting.map(({ record }) => record));
    const end = this.#sent += joined.length;
    this.#unanswered.push({ end, bytes: joined, waiting });
    for (const follower of this.#followers) follower.write(joined);
    this.#journal.write(joined);
    this.#journal.flush(() => {
      this.#durable = end;
      this.#answer();
      this.#busy = this.#arrived.length > 0;
      if (this.#busy) this.#turn();
    });
  }

  #answer(): void {
    const done = Math.min(this.#durable, this.#acknowledged);
    while (this.#unanswered[0] !== undefined) {
      if (this.#unanswered[0].end > done) return;
      const { bytes, waiting } = this.#unanswered[0];
      this.#unanswered.shift();
      this.#data?.apply(bytes);
      for (const { answer } of waiting) answer(++this.#revision);
    }
  }
}

/** Reads acknowledgements, even if one arrives in several parts. */
class AckReader {
  readonly #bytes = new Uint8Array(ACK_BYTES);
  readonly #view = new DataView(this.#bytes.buffer);
  readonly #acknowledged: (end: number) => void;
  #length = 0;

  constructor(acknowledged: (end: number) => void) {
    this.#acknowledged = acknowledged;
  }

  receive(bytes: Uint8Array): void {
    for (const byte of bytes) {
      this.#bytes[this.#length++] = byte;
      if (this.#length < ACK_BYTES) continue;
      this.#length = 0;
      this.#acknowledged(this.#view.getFloat64(0));
    }
  }
}
