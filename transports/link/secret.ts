/**
 * Connections between hosts that know a shared secret. Both hosts prove that
 * they know it, without sending it. After that, every byte is protected by a
 * tag.
 *
 * `S` is the secret in UTF-8. For each connection, the dialler chooses 32
 * random bytes `D`, and the acceptor chooses 32 random bytes `A`. `MAC` is
 * HMAC-SHA-256, and `|` joins bytes. All numbers are big-endian. Each message
 * is a frame: the total length of kind and body in 4 bytes, the kind in 1 byte,
 * and the body.
 *
 * 1. The dialler sends a frame of kind 4:
 *    `D | MAC(S, "balsa/1 dialler" | D)`.
 * The acceptor finds out which of its secrets the dialler uses. If none of its
 * secrets matches, the acceptor refuses the connection.
 * 2. The acceptor sends a frame of kind 5:
 *    `A | MAC(S, "balsa/1 acceptor" | D | A)`.
 *    The dialler closes the connection if the MAC is wrong.
 * 3. Both calculate one key for each direction:
 *    `K = MAC(S, "balsa/1 to acceptor" | D | A)` and
 *    `K = MAC(S, "balsa/1 to dialler" | D | A)`.
 * 4. All further bytes are in records, which are frames of kind 6:
 *    `MAC(K, n | payload) | payload`, with at most 32,768 bytes of payload. `n`
 *    is the number of earlier records in this direction, in 8 bytes. The
 *    receiver checks the tag before it uses the payload. An empty payload means
 *    that the sender has ended the stream.
 *
 * The payloads are the frames of a connection without a secret, so the first
 * record contains the hello. Its tag proves that the dialler knows `S` now,
 * because `K` depends on `A`. The tag also covers the addresses, the deployment
 * and the purpose in the hello. The acceptor checks the target, so an attacker
 * cannot connect the dialler to another host. Neither host sends this
 * information before the peer has proved that it knows `S`.
 *
 * What the protocol does not provide:
 *
 * - Encryption. Everybody on the network can read the payloads.
 * - Separate identities. A host that knows the secret can use any address.
 * - Protection of a weak secret. An attacker who has recorded a connection can
 *   test guesses offline, so the secret must be random.
 * - Protection after a leak. An attacker who learns the secret can also change
 *   the data of open connections.
 * - Availability. An attacker who can change bytes can break the connection.
 *
 * A later version of this protocol must use other kinds of frames and other
 * labels.
 *
 * @module
 */
import { FRAME_HEADER_BYTES, FRAME_KIND } from "../../src/codec/wire.ts";
import { type ByteChannel, RejectedError } from "./channel.ts";
import type { Frame, FrameReader } from "./frame_reader.ts";
import { isSameMac, mac } from "./hmac.ts";

/** Number of random bytes that each host contributes. */
export const NONCE_BYTES = 32;

const TAG_BYTES = 32;
const RECORD_OVERHEAD_BYTES = FRAME_HEADER_BYTES + TAG_BYTES;
/**
 * A tag costs 4 to 10 microseconds plus 0.6 microseconds per KiB. Larger records
 * save little, because their bytes rarely arrive in one chunk and must then be
 * copied.
 */
const MAX_PAYLOAD_BYTES = 32 << 10;
/**
 * Maximum payload per write to the underlying channel. Bounds the memory used
 * to copy the data into records.
 */
const MAX_WRITE_BYTES = 512 << 10;
const NOTHING = new Uint8Array(0);

/** A host did not prove that it knows the shared secret. */
export class WrongSecretError extends RejectedError {
  readonly code = "wrongSecret";
}

/** The keys of one host for a connection. */
export interface RecordKeys {
  readonly send: Uint8Array;
  readonly receive: Uint8Array;
}

/** Returns message 1. `dialler` are the random bytes `D`. */
export function encodeProof(secret: string, dialler: Uint8Array): Uint8Array {
  const proof = mac(secret, "balsa/1 dialler", dialler);
  return encodeProofFrame(FRAME_KIND.diallerProof, dialler, proof);
}

/**
 * Checks message 1 and returns message 2. `acceptor` are the random bytes `A`.
 *
 * @throws {WrongSecretError} If the dialler uses none of the secrets.
 */
export function respondToProof(
  { kind, body }: Frame,
  secrets: readonly string[],
  acceptor: Uint8Array,
): {
  readonly frame: Uint8Array;
  readonly keys: RecordKeys;
  /** The secret that the dialler uses. */
  readonly secret: string;
} {
  if (kind !== FRAME_KIND.diallerProof) {
    throw new WrongSecretError(
      "The connecting host uses no shared secret, but the accepting host requires one",
    );
  }
  const dialler = body.slice(0, NONCE_BYTES);
  const proof = body.subarray(NONCE_BYTES);
  const secret = secrets.find((secret) =>
    isSameMac(proof, mac(secret, "balsa/1 dialler", dialler))
  );
  if (secret === undefined) {
    throw new WrongSecretError(
      "The connecting host uses a shared secret that the accepting host does not know",
    );
  }
  const response = mac(secret, "balsa/1 acceptor", dialler, acceptor);
  return {
    frame: encodeProofFrame(FRAME_KIND.acceptorProof, acceptor, response),
    keys: {
      send: mac(secret, "balsa/1 to dialler", dialler, acceptor),
      receive: mac(secret, "balsa/1 to acceptor", dialler, acceptor),
    },
    secret,
  };
}

/**
 * Checks message 2. `dialler` are the random bytes of message 1.
 *
 * @throws {WrongSecretError} If the acceptor does not know the secret.
 */
export function checkAcceptorProof(
  { kind, body }: Frame,
  secret: string,
  dialler: Uint8Array,
): RecordKeys {
  const acceptor = body.slice(0, NONCE_BYTES);
  const proof = mac(secret, "balsa/1 acceptor", dialler, acceptor);
  if (
    kind !== FRAME_KIND.acceptorProof ||
    !isSameMac(body.subarray(NONCE_BYTES), proof)
  ) {
    throw new WrongSecretError(
      "Cannot connect: wrongSecret: the accepting host did not prove that it knows the shared secret",
    );
  }
  return {
    send: mac(secret, "balsa/1 to acceptor", dialler, acceptor),
    receive: mac(secret, "balsa/1 to dialler", dialler, acceptor),
  };
}

/** A channel that sends its bytes in records over another channel. */
export class RecordChannel implements ByteChannel {
  readonly remote: string;
  readonly #channel: ByteChannel;
  readonly #reader: FrameReader;
  readonly #keys: RecordKeys;
  #sentCount = 0;
  #receivedCount = 0;

  /** `reader` has read the handshake from `channel`. */
  constructor(channel: ByteChannel, reader: FrameReader, keys: RecordKeys) {
    this.remote = channel.remote;
    this.#channel = channel;
    this.#reader = reader;
    this.#keys = keys;
    reader.maxBytes = 1 + TAG_BYTES + MAX_PAYLOAD_BYTES;
  }

  async read(): Promise<Uint8Array | null> {
    const frame = await this.#reader.next();
    if (frame === null) {
      throw new Error("Cannot read: the connection broke");
    }
    const payload = frame.body.subarray(TAG_BYTES);
    const tag = tagOf(this.#keys.receive, this.#receivedCount, payload);
    if (
      frame.kind !== FRAME_KIND.record ||
      !isSameMac(frame.body.subarray(0, TAG_BYTES), tag)
    ) {
      throw new WrongSecretError(
        "Cannot read a record: its tag is wrong, so it was changed, inserted or replayed, or an earlier one is missing",
      );
    }
    this.#receivedCount++;
    return payload.length > 0 ? payload : null;
  }

  async write(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length; at += MAX_WRITE_BYTES) {
      const part = bytes.subarray(at, at + MAX_WRITE_BYTES);
      await this.#channel.write(this.#encode(part));
    }
  }

  async end(): Promise<void> {
    try {
      await this.#channel.write(this.#encode(NOTHING));
    } catch {
      // The connection is already broken.
    }
    await this.#channel.end();
  }

  destroy(): void {
    this.#channel.destroy();
    this.#reader.dispose();
  }

  /** Encodes bytes as records. Without bytes, there is one empty record. */
  #encode(bytes: Uint8Array): Uint8Array {
    const count = Math.max(1, Math.ceil(bytes.length / MAX_PAYLOAD_BYTES));
    const records = new Uint8Array(
      bytes.length + count * RECORD_OVERHEAD_BYTES,
    );
    let end = 0;
    for (let i = 0; i < count; i++) {
      const start = i * MAX_PAYLOAD_BYTES;
      const payload = bytes.subarray(start, start + MAX_PAYLOAD_BYTES);
      const body = [
        tagOf(this.#keys.send, this.#sentCount++, payload),
        payload,
      ];
      end += writeFrame(records.subarray(end), FRAME_KIND.record, body);
    }
    return records;
  }
}

function tagOf(
  key: Uint8Array,
  count: number,
  payload: Uint8Array,
): Uint8Array {
  const number = new Uint8Array(8);
  new DataView(number.buffer).setBigUint64(0, BigInt(count));
  return mac(key, number, payload);
}

/** Writes a frame whose body is not a CBOR item. Returns its length. */
function writeFrame(
  target: Uint8Array,
  kind: number,
  parts: readonly Uint8Array[],
): number {
  let end = FRAME_HEADER_BYTES;
  for (const part of parts) {
    target.set(part, end);
    end += part.length;
  }
  new DataView(target.buffer, target.byteOffset).setUint32(0, end - 4);
  target[4] = kind;
  return end;
}

function encodeProofFrame(
  kind: number,
  nonce: Uint8Array,
  proof: Uint8Array,
): Uint8Array {
  const frame = new Uint8Array(FRAME_HEADER_BYTES + NONCE_BYTES + TAG_BYTES);
  writeFrame(frame, kind, [nonce, proof]);
  return frame;
}
