/**
 * Peers that know a shared secret and send raw bytes. They follow the
 * description in `transports/link/secret.ts`, and use none of its functions.
 */
import { Buffer } from "node:buffer";
import {
  createCipheriv,
  createHash,
  createHmac,
  randomBytes,
} from "node:crypto";
import { crc32 } from "node:zlib";
import { x25519 } from "@noble/curves/ed25519.js";
import { RawSocket } from "../../raw_sockets.ts";
import type { ConnectionOptions } from "node:tls";

/** The secret of all hosts in the tests, unless a test says otherwise. */
export const SECRET = "a shared secret with 32 bytes or more";

/** Length of the acceptor's proof, a frame with 48 bytes. */
export const RESPONSE_BYTES = 61;
const NOTHING = new Uint8Array(0);

/** The dialler's end of a connection with a shared secret. */
export class SecretDialler {
  /** The first frame of the connection. */
  readonly proof: Uint8Array;
  readonly #privateKey = randomBytes(32);
  #hash: Uint8Array = Buffer.from("Noise_NNpsk0_25519_AESGCM_SHA256");
  #chainingKey = this.#hash;
  #sentCount = 0n;
  #receiveKey: Uint8Array = NOTHING;

  constructor(secret: string = SECRET) {
    this.#mixHash(Buffer.from("balsa/1"));
    this.#mixHash(this.#mixKey(mac(secret, Buffer.from("balsa/1 psk"))));
    const publicKey = x25519.getPublicKey(this.#privateKey);
    this.#mixHash(publicKey);
    const tag = encrypt(this.#mixKey(publicKey), 0n, NOTHING, this.#hash);
    this.#mixHash(tag);
    this.proof = toFrame(4, Buffer.concat([publicKey, tag]));
  }

  /** Calculates the keys from the frame with the acceptor's proof. */
  finish(response: Uint8Array): void {
    const peerKey = response.subarray(13, 45);
    this.#mixHash(peerKey);
    this.#mixKey(peerKey);
    const key = this.#mixKey(x25519.getSharedSecret(this.#privateKey, peerKey));
    const tag = encrypt(key, 0n, NOTHING, this.#hash);
    if (!toFrame(5, Buffer.concat([peerKey, tag])).equals(response)) {
      throw new Error("Cannot complete the handshake: the proof is wrong");
    }
    this.#receiveKey = this.#mixKey(NOTHING);
  }

  /** Returns the next record. It never rekeys. */
  record(payload: Uint8Array): Uint8Array {
    return toFrame(6, encrypt(this.#chainingKey, this.#sentCount++, payload));
  }

  /** Returns the kind of the frame at the start of the acceptor's first record. */
  peekKind(record: Uint8Array): number | undefined {
    // In counter mode, encrypting again decrypts.
    return encrypt(this.#receiveKey, 0n, record.subarray(13))[4];
  }

  #mixHash(data: Uint8Array): void {
    this.#hash = createHash("sha256").update(this.#hash).update(data).digest();
  }

  #mixKey(input: Uint8Array): Uint8Array {
    const key = mac(this.#chainingKey, input);
    this.#chainingKey = mac(key, Uint8Array.of(1));
    return mac(key, Uint8Array.of(...this.#chainingKey, 2));
  }
}

/** The function `ENCRYPT` of the Noise specification. */
export function encrypt(
  key: Uint8Array,
  nonce: bigint,
  plaintext: Uint8Array,
  associated: Uint8Array = NOTHING,
): Uint8Array {
  const iv = Buffer.alloc(12);
  iv.writeBigUInt64BE(nonce, 4);
  const cipher = createCipheriv("aes-256-gcm", key, iv);
  cipher.setAAD(associated);
  return Buffer.concat([
    cipher.update(plaintext),
    cipher.final(),
    cipher.getAuthTag(),
  ]);
}

function mac(key: string | Uint8Array, data: Uint8Array): Uint8Array {
  return createHmac("sha256", key).update(data).digest();
}

function toFrame(kind: number, body: Uint8Array): Buffer {
  const header = Buffer.alloc(13);
  header.writeUInt32BE(9 + body.length);
  header[4] = kind;
  header.writeUInt32BE(kind === 6 ? 0 : crc32(body), 5);
  header.writeUInt32BE(crc32(header.subarray(0, 9)), 9);
  return Buffer.concat([header, body]);
}

/** Connects over TCP, and proves that the peer knows the secret. */
export async function connectWithSecret(
  target: string,
  tls?: ConnectionOptions,
): Promise<{ socket: RawSocket; dialler: SecretDialler }> {
  const socket = await RawSocket.open(target, tls);
  const dialler = new SecretDialler();
  socket.write(dialler.proof);
  dialler.finish(await socket.read(RESPONSE_BYTES));
  return { socket, dialler };
}
