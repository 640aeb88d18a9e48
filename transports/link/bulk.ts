/**
 * Transfers a snapshot on its own connection. The sender announces it, the
 * receiver replies with the offset to resume from, and the chunks
 * follow up to an end frame, which the receiver acknowledges. Throughout, the
 * receiver sends pongs so that a busy disk does not look like a dead peer.
 *
 * @module
 */
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import type { Hello } from "../../src/codec/wire_control.ts";
import {
  decodeControl,
  encodeControlFrame,
  FRAME_KIND,
} from "../../src/codec/wire.ts";
import { noop, serialQueue } from "../../src/util/tasks.ts";
import { type ByteChannel, HandshakeError } from "./channel.ts";
import { type Dialler, openChannel, type OpenedChannel } from "./handshake.ts";
import { Ticker } from "../../src/util/timers.ts";
import type {
  SnapshotTransfer,
  TransportHandler,
} from "../../src/contracts/transport.ts";
import type { FrameReader } from "./frame_reader.ts";
import type { LinkConfig } from "./options.ts";
import { Watchdog } from "./timing.ts";
import { toUtf8Text } from "../../src/util/utf8_text.ts";

/**
 * Maximum size of a chunk. Larger chunks are split. A smaller `maxFrameBytes`
 * reduces this maximum.
 */
const MAX_CHUNK_BYTES = 256 << 10;
/** Maximum size of everything in a chunk frame except the data. */
const CHUNK_OVERHEAD_BYTES = 64;
const PONG = encodeControlFrame("pong", 0);

/**
 * Sends a snapshot. Resolves when the peer has confirmed all of it.
 *
 * @throws {RaftError} `unreachable` if the transfer fails, `handshakeRefused`
 *   if the peer refuses the connection.
 */
export async function sendSnapshot(
  dialler: Dialler,
  address: string,
  { transfer, signal }: { transfer: SnapshotTransfer; signal: AbortSignal },
): Promise<void> {
  const opened = await open(dialler, address, signal);
  const { channel } = opened;
  const watchdog = new Watchdog(channel, dialler.config);
  const abort = () => channel.destroy();
  signal.addEventListener("abort", abort);
  try {
    if (signal.aborted) throw signal.reason;
    // Read and write at the same time. The receiver can report a failure before
    // it has received the whole snapshot.
    const { promise: wanted, resolve: onWanted } = Promise.withResolvers<
      number
    >();
    const outcome = readOutcome(opened, watchdog, onWanted);
    const maxBytes = Math.min(
      MAX_CHUNK_BYTES,
      dialler.config.maxFrameBytes - CHUNK_OVERHEAD_BYTES,
    );
    const written = writeSnapshot(channel, transfer, wanted, maxBytes, signal);
    const problem = await Promise.race([
      outcome,
      written.then(() => outcome, (error) => {
        if (error instanceof BrokenChannelError) return outcome;
        throw error;
      }),
    ]);
    if (problem !== "") throw failed(address, problem);
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  } finally {
    signal.removeEventListener("abort", abort);
    watchdog.stop();
    opened.reader.dispose();
    channel.destroy();
  }
}

async function open(
  dialler: Dialler,
  address: string,
  signal: AbortSignal,
): Promise<OpenedChannel> {
  try {
    return await openChannel(dialler, address, { purpose: "snapshot", signal });
  } catch (error) {
    if (signal.aborted) throw signal.reason;
    throw failed(address, messageOf(error), error);
  }
}

function failed(address: string, what: string, cause?: unknown): RaftError {
  return new RaftError(
    cause instanceof HandshakeError ? "handshakeRefused" : "unreachable",
    `Cannot send a snapshot to ${address}: ${what}`,
    { cause },
  );
}

async function readOutcome(
  { reader }: OpenedChannel,
  watchdog: Watchdog,
  onWanted: (offset: number) => void,
): Promise<string> {
  try {
    for (;;) {
      const frame = await watchdog.next(reader);
      if (frame === null) return "the peer closed the connection";
      if (frame.kind === FRAME_KIND.pong) continue;
      if (frame.kind === FRAME_KIND.snapshotWanted) {
        onWanted(decodeControl("snapshotWanted", frame.body).offset);
        continue;
      }
      if (frame.kind !== FRAME_KIND.snapshotAck) {
        return `the peer responded with a frame of kind ${frame.kind}`;
      }
      const { isAccepted, reason } = decodeControl("snapshotAck", frame.body);
      return isAccepted ? "" : `the peer did not accept it: ${reason}`;
    }
  } catch (error) {
    return messageOf(error);
  }
}

/** An error of the channel, as opposed to an error of the snapshot source. */
class BrokenChannelError extends Error {}

async function write(channel: ByteChannel, frame: Uint8Array): Promise<void> {
  try {
    await channel.write(frame);
  } catch (error) {
    throw new BrokenChannelError(messageOf(error));
  }
}

async function writeSnapshot(
  channel: ByteChannel,
  transfer: SnapshotTransfer,
  wanted: Promise<number>,
  maxBytes: number,
  signal: AbortSignal,
): Promise<void> {
  await write(channel, encodeControlFrame("snapshotStart", transfer));
  let offset = await wanted;
  for await (const data of transfer.chunks(offset)) {
    for (let at = 0; at < data.length; at += maxBytes) {
      if (signal.aborted) throw signal.reason;
      const bytes = data.subarray(at, at + maxBytes);
      const chunk = { offset, bytes };
      await write(channel, encodeControlFrame("snapshotChunk", chunk));
      offset += bytes.length;
    }
  }
  const end = { length: offset };
  await write(channel, encodeControlFrame("snapshotEnd", end));
}

/** Dependencies of {@linkcode receiveSnapshot}. */
export interface Receiver {
  readonly handler: TransportHandler;
  readonly config: LinkConfig;
}

/**
 * Receives a snapshot on a connection after its handshake.
 *
 * @throws {RaftError} `malformedFrame` if the sender violates the protocol.
 */
export async function receiveSnapshot(
  { handler, config }: Receiver,
  { channel, reader }: { channel: ByteChannel; reader: FrameReader },
  sender: Pick<Hello, "address" | "storageId">,
): Promise<void> {
  const watchdog = new Watchdog(channel, config);
  // A channel supports only one write at a time.
  const enqueue = serialQueue();
  let pendingWrites = 0;
  const send = (frame: Uint8Array) => {
    pendingWrites++;
    return enqueue(() => channel.write(frame)).finally(() => pendingWrites--);
  };
  const pulse = new Ticker({
    clock: config.clock,
    tickMs: config.keepaliveMs,
    onTick: () => {
      if (pendingWrites === 0) send(PONG).catch(() => channel.destroy());
    },
  }).start();
  const ask = (offset: number) =>
    send(encodeControlFrame("snapshotWanted", { offset }));
  try {
    const problem = await take({ handler, reader, watchdog, ask }, sender);
    pulse.stop();
    await send(
      encodeControlFrame("snapshotAck", {
        isAccepted: problem === "",
        reason: toUtf8Text(problem, 500),
      }),
    );
    await channel.end();
  } finally {
    pulse.stop();
    watchdog.stop();
    await enqueue(noop);
  }
}

/** Dependencies of {@linkcode readChunks}. */
interface Intake {
  readonly reader: FrameReader;
  readonly watchdog: Watchdog;
  /** Asks the sender to start at `offset`. */
  readonly ask: (offset: number) => Promise<void>;
}

/**
 * Passes the snapshot to the host. Returns the reason for a failure, or "" on
 * success.
 */
async function take(
  { handler, ...intake }: Intake & { readonly handler: TransportHandler },
  { address, storageId }: Pick<Hello, "address" | "storageId">,
): Promise<string> {
  const frame = await intake.watchdog.next(intake.reader);
  if (frame === null) return "the connection ended before the snapshot started";
  if (frame.kind !== FRAME_KIND.snapshotStart) throw misplaced(frame.kind);
  const start = decodeControl("snapshotStart", frame.body);
  if (handler.snapshot === undefined) {
    return "the host does not accept snapshots";
  }
  let isWhole = false;
  // The host may replace the error with which its read has failed.
  let violation: RaftError | undefined;
  async function* chunks(fromOffset = 0) {
    try {
      yield* readChunks(intake, fromOffset);
      isWhole = true;
    } catch (error) {
      if (error instanceof RaftError) violation = error;
      throw error;
    }
  }
  try {
    await handler.snapshot(address, { ...start, chunks }, storageId);
  } catch (error) {
    if (violation !== undefined) throw violation;
    return messageOf(error);
  }
  return isWhole ? "" : "the host did not read the whole snapshot";
}

async function* readChunks(
  { reader, watchdog, ask }: Intake,
  fromOffset: number,
): AsyncGenerator<Uint8Array> {
  await ask(fromOffset);
  let offset = fromOffset;
  for (;;) {
    const frame = await watchdog.next(reader);
    if (frame === null) {
      throw new Error("Cannot receive a snapshot: the connection ended");
    }
    if (frame.kind === FRAME_KIND.snapshotEnd) {
      const end = decodeControl("snapshotEnd", frame.body);
      if (end.length !== offset) {
        throw outOfOrder(end.length, offset);
      }
      return;
    }
    if (frame.kind !== FRAME_KIND.snapshotChunk) throw misplaced(frame.kind);
    const chunk = decodeControl("snapshotChunk", frame.body);
    const { bytes, offset: at } = chunk;
    // A member receives one snapshot at a time. Refuse empty chunks, because
    // they would let a sender block other snapshots forever.
    const isEmpty = bytes.length === 0;
    if (at !== offset || isEmpty) throw outOfOrder(at, offset);
    offset += bytes.length;
    yield bytes;
  }
}

function outOfOrder(declared: number, counted: number): RaftError {
  return new RaftError(
    "malformedFrame",
    `Cannot receive a snapshot: the data at offset ${declared} is empty or out of order, expected offset ${counted}`,
  );
}

function misplaced(kind: number): RaftError {
  return new RaftError(
    "malformedFrame",
    `Cannot receive a snapshot: unexpected frame of kind ${kind}`,
  );
}
