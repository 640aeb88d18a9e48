/**
 * `Noise_NNpsk0_25519_AESGCM_SHA256`, as specified in revision 34 of
 * https://noiseprotocol.org/noise.html:
 *
 * ```text
 * -> psk, e
 * <- e, ee
 * ```
 *
 * @module
 */
import { x25519 } from "@noble/curves/ed25519.js";
import { hkdf } from "@noble/hashes/hkdf.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { concatBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { AesGcm } from "./aes_gcm.ts";

/** As long as a hash, so it is neither padded nor hashed (§5.2). */
const PROTOCOL_NAME = "Noise_NNpsk0_25519_AESGCM_SHA256";
const KEY_BYTES = 32;
/** At most 256 MiB per key, a thousandth of the limit in TLS 1.3. */
const MESSAGES_PER_KEY = 4_096n;
const REKEY_NONCE = 2n ** 64n - 1n;
const NOTHING: Uint8Array = new Uint8Array(0);

/** Protects one direction of a connection (§5.1). */
export class CipherState {
  #key: Promise<AesGcm>;
  #nonce = 0n;

  constructor(key: Uint8Array) {
    this.#key = Promise.resolve(new AesGcm(key));
  }

  /** Returns the parts of the next message. Calls may overlap. */
  async encrypt(plaintext: Uint8Array): Promise<Uint8Array[]> {
    const [key, nonce] = [this.#key, this.#nonce];
    this.#advance();
    return await (await key).encrypt(nonce, plaintext);
  }

  /** Rejects unless this is the peer's next message. Calls must not overlap. */
  async decrypt(message: Uint8Array): Promise<Uint8Array> {
    const plaintext = await (await this.#key).decrypt(this.#nonce, message);
    this.#advance();
    return plaintext;
  }

  #advance(): void {
    this.#nonce++;
    if (this.#nonce % MESSAGES_PER_KEY === 0n) {
      this.#key = this.#key.then(rekey);
    }
  }
}

/** See §4.2. The nonce keeps counting (§11.3). */
async function rekey(key: AesGcm): Promise<AesGcm> {
  const parts = await key.encrypt(REKEY_NONCE, new Uint8Array(KEY_BYTES));
  return new AesGcm(concatBytes(...parts).subarray(0, KEY_BYTES));
}

/**
 * One side of a handshake (§5.3). The initiator writes, reads and splits. The
 * responder reads, writes and splits, and its `read` needs no X25519 operation.
 */
export class HandshakeState {
  #hash: Uint8Array = utf8ToBytes(PROTOCOL_NAME);
  #chainingKey = this.#hash;
  #privateKey: Uint8Array | undefined;
  #peerKey: Uint8Array | undefined;

  constructor(psk: Uint8Array, prologue: Uint8Array) {
    this.#mixHash(prologue);
    // MixKeyAndHash, without the cipher key that the next token would replace.
    this.#mixHash(this.#mixKey(psk));
  }

  /** Returns this side's message. Only test vectors need the parameters. */
  async write(
    payload: Uint8Array = NOTHING,
    privateKey: Uint8Array = x25519.utils.randomSecretKey(),
  ): Promise<Uint8Array> {
    this.#privateKey = privateKey;
    const publicKey = x25519.getPublicKey(privateKey);
    const key = this.#mixEphemeral(publicKey);
    const parts = await key.encrypt(0n, payload, this.#hash);
    this.#mixHash(...parts);
    return concatBytes(publicKey, ...parts);
  }

  /** Returns whether the peer's message is authentic. If not, discard this. */
  async read(message: Uint8Array): Promise<boolean> {
    this.#peerKey = new Uint8Array(message.subarray(0, KEY_BYTES));
    const ciphertext = message.subarray(KEY_BYTES);
    try {
      const key = this.#mixEphemeral(this.#peerKey);
      await key.decrypt(0n, ciphertext, this.#hash);
    } catch {
      return false;
    }
    this.#mixHash(ciphertext);
    return true;
  }

  /** Returns the ciphers for the initiator's and the responder's messages. */
  split(): [CipherState, CipherState] {
    const second = this.#mixKey(NOTHING);
    return [new CipherState(this.#chainingKey), new CipherState(second)];
  }

  /** Processes `e`, and `ee` in the second message. Returns the payload's key. */
  #mixEphemeral(publicKey: Uint8Array): AesGcm {
    this.#mixHash(publicKey);
    const key = this.#mixKey(publicKey);
    if (this.#privateKey === undefined || this.#peerKey === undefined) {
      return new AesGcm(key);
    }
    const shared = x25519.getSharedSecret(this.#privateKey, this.#peerKey);
    return new AesGcm(this.#mixKey(shared));
  }

  #mixHash(...parts: Uint8Array[]): void {
    this.#hash = sha256(concatBytes(this.#hash, ...parts));
  }

  /** Keeps the first output of HKDF as the chaining key, and returns the second. */
  #mixKey(input: Uint8Array): Uint8Array {
    const keys = hkdf(sha256, input, this.#chainingKey, NOTHING, 2 * KEY_BYTES);
    this.#chainingKey = keys.slice(0, KEY_BYTES);
    return keys.slice(KEY_BYTES);
  }
}
