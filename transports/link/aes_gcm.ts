/**
 * AES-256-GCM from the runtime. JavaScript is much slower, and does not run
 * in constant time.
 *
 * @module
 */
import { builtinModule, isWorkerd } from "../../src/util/runtime.ts";

/** Length of the authentication tag, which follows the ciphertext. */
export const TAG_BYTES = 16;

interface NodeCipher {
  setAAD(data: Uint8Array): unknown;
  update(data: Uint8Array): Uint8Array;
  final(): unknown;
  getAuthTag(): Uint8Array;
  setAuthTag(tag: Uint8Array): unknown;
}

type NodeCrypto = Record<
  "createCipheriv" | "createDecipheriv",
  (algorithm: "aes-256-gcm", key: Uint8Array, iv: Uint8Array) => NodeCipher
>;

/**
 * Has less overhead than Web Crypto. An import would break web bundles. The
 * version that Workers have with `nodejs_compat` fails during the handshake.
 */
const node = isWorkerd() ? undefined : builtinModule<NodeCrypto>("node:crypto");
/** Deno's `node:crypto` takes five times as long per byte as its Web Crypto. */
const MAX_NODE_BYTES = "Deno" in globalThis ? 4 << 10 : Infinity;

/** A key. It must never encrypt twice with the same nonce. */
export class AesGcm {
  readonly #key: Uint8Array;
  #webKey: Promise<CryptoKey> | undefined;

  constructor(key: Uint8Array) {
    this.#key = key;
  }

  /** Returns the ciphertext with its tag, in parts to save a copy. */
  async encrypt(
    nonce: bigint,
    plaintext: Uint8Array,
    associated?: Uint8Array,
  ): Promise<Uint8Array[]> {
    if (node === undefined || plaintext.length > MAX_NODE_BYTES) {
      return [await this.#runWeb("encrypt", nonce, plaintext, associated)];
    }
    const cipher = node.createCipheriv("aes-256-gcm", this.#key, toIv(nonce));
    if (associated !== undefined) cipher.setAAD(associated);
    const ciphertext = cipher.update(plaintext);
    cipher.final();
    return [ciphertext, cipher.getAuthTag()];
  }

  /** Rejects if the tag is wrong. */
  async decrypt(
    nonce: bigint,
    message: Uint8Array,
    associated?: Uint8Array,
  ): Promise<Uint8Array> {
    // `node:crypto` accepts tags that are short enough to guess.
    if (message.length < TAG_BYTES) {
      throw new RangeError("Cannot decrypt: the tag is incomplete");
    }
    if (node === undefined || message.length > MAX_NODE_BYTES) {
      return await this.#runWeb("decrypt", nonce, message, associated);
    }
    const cipher = node.createDecipheriv("aes-256-gcm", this.#key, toIv(nonce));
    if (associated !== undefined) cipher.setAAD(associated);
    cipher.setAuthTag(message.subarray(-TAG_BYTES));
    const plaintext = cipher.update(message.subarray(0, -TAG_BYTES));
    cipher.final();
    return plaintext;
  }

  async #runWeb(
    operation: "encrypt" | "decrypt",
    nonce: bigint,
    data: Uint8Array,
    associated: Uint8Array | undefined,
  ): Promise<Uint8Array> {
    const name = "AES-GCM";
    this.#webKey ??= crypto.subtle.importKey(
      "raw",
      new Uint8Array(this.#key),
      name,
      false,
      ["encrypt", "decrypt"],
    );
    const additionalData = new Uint8Array(associated ?? []);
    return new Uint8Array(
      await crypto.subtle[operation](
        { name, iv: toIv(nonce).slice(), additionalData },
        await this.#webKey,
        data as Uint8Array<ArrayBuffer>,
      ),
    );
  }
}

/** Reused, to save an allocation per message. */
const iv = new Uint8Array(12);
const ivView = new DataView(iv.buffer);

/** The result is valid until the next call. */
function toIv(nonce: bigint): Uint8Array {
  ivView.setBigUint64(4, nonce);
  return iv;
}
