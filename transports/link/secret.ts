/**
 * Authenticates and encrypts connections with a shared secret, using the Noise
 * protocol of `noise.ts`. The prologue is "balsa/1", and the pre-shared key is
 * the HMAC-SHA-256 of "balsa/1 psk" under the secret. Each Noise message is the
 * body of a frame:
 *
 * 1. The dialler sends the first handshake message (kind 4). The acceptor tries
 *    each of its secrets on it.
 * 2. The acceptor sends the second one (kind 5). Neither has a payload.
 * 3. Records (kind 6) carry the frames of a connection without a secret, up to
 *    32 KiB at a time. An empty record ends the stream, so that truncation is
 *    detected.
 *
 * The first message can be replayed, so the dialler is only authenticated by its
 * first record, which contains the hello. The acceptor checks the target in the
 * hello, so an attacker cannot redirect a connection to another host.
 *
 * `docs/deployment/security.md` has the threat model. A later version of this
 * protocol must use other kinds of frames and another prologue.
 *
 * @module
 */
import { hmac } from "@noble/hashes/hmac.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { utf8ToBytes } from "@noble/hashes/utils.js";
import {
  FRAME_HEADER_BYTES,
  FRAME_KIND,
  MIN_FRAME_LENGTH,
  writeHeader,
} from "../../src/codec/wire.ts";
import { TAG_BYTES } from "./aes_gcm.ts";
import { type ByteChannel, HandshakeError, respondToHello } from "./channel.ts";
import type { Frame, FrameReader } from "./frame_reader.ts";
import { type CipherState, HandshakeState } from "./noise.ts";

/**
 * A receiver sees progress only in whole records. With larger ones, a peer on a
 * slow link would be reported as unreachable.
 */
const MAX_PAYLOAD_BYTES = 32 << 10;
/**
 * Maximum payload per write to the underlying channel. Bounds the memory used
 * to copy the data into records.
 */
const MAX_WRITE_BYTES = 512 << 10;
const MAX_REMEMBERED_PROOFS = 16_384;
const NOTHING = new Uint8Array(0);

/** A host did not prove that it knows the shared secret. */
export class WrongSecretError extends HandshakeError {
  readonly code = "wrongSecret";
}

/** The ciphers of one host for a connection. */
interface Ciphers {
  readonly send: CipherState;
  readonly receive: CipherState;
}

/** Returns a key that reveals neither the secret nor another purpose's key. */
export function deriveKey(
  secret: string,
  purpose: "psk" | `upgrade ${string}`,
): Uint8Array {
  return hmac(sha256, utf8ToBytes(secret), utf8ToBytes(`balsa/1 ${purpose}`));
}

function startHandshake(secret: string): HandshakeState {
  return new HandshakeState(deriveKey(secret, "psk"), utf8ToBytes("balsa/1"));
}

/**
 * Runs the dialler's side of the handshake.
 *
 * @throws {WrongSecretError} If the acceptor does not know the secret.
 */
export async function exchangeKeys(
  channel: ByteChannel,
  secret: string,
  readResponse: () => Promise<Frame>,
): Promise<Ciphers> {
  const handshake = startHandshake(secret);
  const proof = await handshake.write();
  await channel.write(encodeFrames(FRAME_KIND.diallerProof, [[proof]]));
  const { kind, body } = await readResponse();
  if (kind !== FRAME_KIND.acceptorProof || !await handshake.read(body)) {
    throw new WrongSecretError(
      "wrongSecret: the accepting host did not prove that it knows the shared secret",
    );
  }
  const [send, receive] = handshake.split();
  return { send, receive };
}

/** Runs the acceptor's side of all handshakes of a transport. */
export class SecretAcceptor {
  /** Prefixes of the latest valid first messages, the oldest first. */
  readonly #seen = new Set<string>();
  readonly #channels: SecretChannels;

  constructor(channels: SecretChannels) {
    this.#channels = channels;
  }

  /**
   * Responds to the first frame of a connection. Returns the channel for the
   * hello.
   *
   * @throws {WrongSecretError} If the dialler uses none of the secrets.
   */
  async accept(
    { channel, reader }: { channel: ByteChannel; reader: FrameReader },
    { kind, body }: Frame,
    secrets: readonly string[],
  ): Promise<ByteChannel> {
    if (kind !== FRAME_KIND.diallerProof) {
      throw new WrongSecretError(
        "The connecting host uses no shared secret, but the accepting host requires one",
      );
    }
    for (const secret of secrets) {
      const handshake = startHandshake(secret);
      if (!await handshake.read(body)) continue;
      this.#refuseReplay(body);
      const proof = await handshake.write();
      const frame = encodeFrames(FRAME_KIND.acceptorProof, [[proof]]);
      await respondToHello(channel, frame, null);
      const [receive, send] = handshake.split();
      const records = new RecordChannel(channel, reader, { send, receive });
      return this.#channels.add(records, secret);
    }
    throw new WrongSecretError(
      "The connecting host uses a shared secret that the accepting host does not know",
    );
  }

  /**
   * A replay would fail at its first record anyway, but only after a key
   * exchange, which blocks the thread for a millisecond or two.
   */
  #refuseReplay(proof: Uint8Array): void {
    const id = proof.subarray(0, 8).toHex();
    if (this.#seen.has(id)) {
      throw new WrongSecretError(
        "The connecting host replayed an earlier handshake",
      );
    }
    this.#seen.add(id);
    const [oldest = id] = this.#seen;
    if (this.#seen.size > MAX_REMEMBERED_PROOFS) this.#seen.delete(oldest);
  }
}

/** The open channels of a transport, in both directions, with their secrets. */
export class SecretChannels {
  readonly #open = new Map<
    RecordChannel,
    { readonly secret: string; isOutdated: boolean }
  >();

  /** Watches a channel until it is destroyed. Returns the channel. */
  add(channel: RecordChannel, secret: string): RecordChannel {
    this.#open.set(channel, { secret, isOutdated: false });
    channel.onDestroy = () => this.#open.delete(channel);
    return channel;
  }

  /**
   * Destroys the channels whose secret is missing in two consecutive calls. The
   * delay gives the peer time to learn the new secret.
   */
  review(secrets: readonly string[]): void {
    for (const [channel, use] of this.#open) {
      const wasOutdated = use.isOutdated;
      use.isOutdated = !secrets.includes(use.secret);
      if (wasOutdated && use.isOutdated) channel.destroy();
    }
  }
}

/** A channel that sends its bytes in records over another channel. */
export class RecordChannel implements ByteChannel {
  readonly remote: string;
  onDestroy: (() => void) | undefined;
  readonly #channel: ByteChannel;
  readonly #reader: FrameReader;
  readonly #ciphers: Ciphers;

  /** `reader` has read the handshake from `channel`. */
  constructor(channel: ByteChannel, reader: FrameReader, ciphers: Ciphers) {
    this.remote = channel.remote;
    this.#channel = channel;
    this.#reader = reader;
    this.#ciphers = ciphers;
    reader.maxBytes = MIN_FRAME_LENGTH + TAG_BYTES + MAX_PAYLOAD_BYTES;
  }

  async read(): Promise<Uint8Array | null> {
    const frame = await this.#reader.next();
    if (frame === null) {
      throw new Error("Cannot read: the connection broke");
    }
    const payload = frame.kind === FRAME_KIND.record
      ? await this.#ciphers.receive.decrypt(frame.body).catch(() => undefined)
      : undefined;
    if (payload === undefined) {
      throw new WrongSecretError(
        "Cannot read a record: its tag is wrong, so it was changed, inserted or replayed, or an earlier one is missing",
      );
    }
    return payload.length > 0 ? payload : null;
  }

  async write(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length; at += MAX_WRITE_BYTES) {
      const part = bytes.subarray(at, at + MAX_WRITE_BYTES);
      await this.#channel.write(await this.#encode(part));
    }
  }

  async end(): Promise<void> {
    try {
      await this.#channel.write(await this.#encode(NOTHING));
    } catch {
      // The connection is already broken.
    }
    await this.#channel.end();
  }

  destroy(): void {
    this.#channel.destroy();
    this.#reader.dispose();
    this.onDestroy?.();
  }

  /** Encodes bytes as records. Without bytes, there is one empty record. */
  async #encode(bytes: Uint8Array): Promise<Uint8Array> {
    const records = [];
    let at = 0;
    do {
      const payload = bytes.subarray(at, at += MAX_PAYLOAD_BYTES);
      records.push(this.#ciphers.send.encrypt(payload));
    } while (at < bytes.length);
    return encodeFrames(FRAME_KIND.record, await Promise.all(records));
  }
}

/** Encodes frames whose bodies are raw bytes, each given in parts. */
function encodeFrames(
  kind: number,
  bodies: readonly (readonly Uint8Array[])[],
): Uint8Array {
  let length = bodies.length * FRAME_HEADER_BYTES;
  for (const parts of bodies) for (const part of parts) length += part.length;
  const frames = new Uint8Array(length);
  let end = 0;
  for (const parts of bodies) {
    const start = end;
    end += FRAME_HEADER_BYTES;
    for (const part of parts) {
      frames.set(part, end);
      end += part.length;
    }
    writeHeader(frames.subarray(start, end), kind);
  }
  return frames;
}
